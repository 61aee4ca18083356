//! Runs the daemons: their runtime, their logs, and their end after a signal.

mod args;
mod config;

use std::time::Duration;

use dunlin_agent::lease;
use dunlin_model::capabilities::DriverName;
use dunlin_model::causes::chain;
use dunlin_model::{Invalid, Name};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use self::args::AgentVerb;
pub(crate) use self::args::{AgentArgs, DaemonArgs, DriverArg, LeaseDaemonArgs, LogFormat};
pub(crate) use self::config::own_member;
use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_commands::trace::{Sender, Traces};

/// A controller has a worker thread for each core, and at least so many: one slow call must not hold up the sessions.
const CONTROLLER_THREADS_MIN: usize = 2;
/// Most worker threads. All writes pass one log, and a large machine has its cores for guests.
const CONTROLLER_THREADS_MAX: usize = 16;
/// Threads of an agent for blocking work, such as copying an image with `qemu-img`. More would only compete for the disk.
const AGENT_BLOCKING_THREADS_MAX: usize = 8;
/// Stack of an agent's blocking threads. Small, because their calls are not deep and it counts as resident memory.
const AGENT_STACK_BYTES: usize = 512 << 10;
/// Limit for a daemon to stop after a signal: longer than its orderly steps take. Every daemon is safe to end at any point.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// What is logged by default: the messages of dunlin itself. openraft reports every missed heartbeat as an error, and `controller/raft`
/// logs what matters of that. The callers of the other crates report their errors. `RUST_LOG=debug` does not enable these crates,
/// `RUST_LOG=openraft=info` enables one.
const LOGS: &str = "info,openraft=off,opentelemetry-otlp=off,sled=warn,h2=warn,hyper=warn,hyper_util=warn,tonic=warn,tower=warn,reqwest=warn,rustls=warn";

/// Raises the limit of open files and connections to the highest that the host allows. The default, usually 1,024, is meant for programs
/// that use `select`. A controller has that many agents, and an agent has five files for each guest.
fn open_many_files() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    // The hard limit is always allowed.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// Runs a controller until it gets a signal to stop.
pub(crate) fn controller(
    args: DaemonArgs,
    logs: Option<&str>,
    collector: Option<&str>,
) -> Result<(), Failure> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = cores.clamp(CONTROLLER_THREADS_MIN, CONTROLLER_THREADS_MAX);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .on_thread_start(dunlin_controller::yield_to_core)
        .enable_all()
        .build();
    let runtime = runtime.map_err(Failure::io("starting the runtime"))?;
    let sender = Sender { service: "dunlin-controller", instance: args.id.to_string(), root: None };
    let collector = collector.map(|endpoint| (endpoint, sender));
    let json = args.log_json || args.log_format == LogFormat::Json;
    let traces = runtime.block_on(async { begin(json, args.own_session, logs, collector) })?;
    // The log contains the key of the cluster's certificate authority, so other users must not read any file of a controller.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let config = config::controller(args)?;
    runtime.block_on(async {
        let stop = on_signal()?;
        let done = dunlin_controller::run(config, stop.cancelled_owned()).await;
        end(traces).await;
        done.map_err(|e| Failure::Local(format!("controller: {}", chain(&e))))
    })
}

/// Runs an agent until it is told to stop. Its guests go on; or it is they who are stopped, and no agent runs.
pub(crate) fn agent(args: AgentArgs, logs: Option<&str>, collector: Option<&str>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(AGENT_BLOCKING_THREADS_MAX)
        .thread_stack_size(AGENT_STACK_BYTES)
        .build();
    let runtime = runtime.map_err(Failure::io("starting the runtime"))?;
    let name = args.name.clone().map_or_else(node_name, Ok)?;
    let sender = Sender { service: "dunlin-agent", instance: name.to_string(), root: None };
    let collector = collector.map(|endpoint| (endpoint, sender));
    let json = args.log_json || args.log_format == LogFormat::Json;
    let traces = runtime.block_on(async { begin(json, args.own_session, logs, collector) })?;
    let verb = args.verb;
    let config = config::agent(args, name)?;
    runtime.block_on(async {
        let done = match verb {
            Some(AgentVerb::StopGuests { timeout_s, service_timeout_s }) => {
                let patience = Duration::from_secs(timeout_s.unwrap_or(service_timeout_s));
                dunlin_agent::stop_guests(config, patience).await
            }
            None => {
                let stop = on_signal()?;
                tokio::spawn(dunlin_agent::rest());
                dunlin_agent::run(config, stop.cancelled_owned()).await
            }
        };
        end(traces).await;
        done.map_err(|e| Failure::Local(format!("agent: {}", chain(&e))))
    })
}

/// Runs the lease daemon until it is told to stop. Its guests stay as they are.
pub(crate) fn lease_daemon(args: LeaseDaemonArgs, logs: Option<&str>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(Failure::io("starting the runtime"))?.block_on(async {
        begin(args.log_format == LogFormat::Json, args.own_session, logs, None)?;
        let stop = on_signal()?;
        let started = lease::daemon::Daemon::start(lease::daemon::Config {
            data_dir: args.data_dir,
            watchdog: args.watchdog,
        });
        let daemon = started.map_err(|e| Failure::Local(format!("lease daemon: {e}")))?;
        stop.cancelled().await;
        daemon.stop();
        Ok(())
    })
}

pub(crate) fn driver_name(driver: DriverArg) -> DriverName {
    match driver {
        DriverArg::Qemu => DriverName::Qemu,
        DriverArg::Test => DriverName::Test,
        DriverArg::Libvirt => DriverName::Libvirt,
        DriverArg::Lxc => DriverName::Lxc,
        DriverArg::Uml => DriverName::Uml,
    }
}

/// What an agent makes of these arguments.
pub(crate) fn agent_config(args: AgentArgs) -> Result<dunlin_agent::Config, Failure> {
    let name = args.name.clone().map_or_else(node_name, Ok)?;
    Ok(config::agent(args, name)?)
}

pub(crate) fn node_name() -> Result<Name, Invalid> {
    rustix::system::uname().nodename().to_string_lossy().parse()
}

/// Starts logging to standard error, filtered by `RUST_LOG`. A daemon that `up` started gets its own session, so that closing the terminal
/// or pressing Ctrl-C does not stop it. Spans are sent to a collector if there is one, whatever is logged.
pub(crate) fn begin(
    json: bool,
    own_session: bool,
    asked: Option<&str>,
    collector: Option<(&str, Sender)>,
) -> Result<Option<Traces>, Failure> {
    open_many_files();
    if own_session {
        // Fails only if the process already leads its group, and then it is not needed.
        let _ = rustix::process::setsid();
    }
    let filter = log_filter(asked)?;
    let begun = collector.map(|(endpoint, sender)| Traces::begin(endpoint, sender)).transpose()?;
    let (traces, spans) = begun.unzip();
    let logs = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let logs = if json { logs.json().boxed() } else { logs.with_ansi(false).boxed() };
    tracing_subscriber::registry().with(spans).with(logs.with_filter(filter)).init();
    Ok(traces)
}

async fn end(traces: Option<Traces>) {
    if let Some(traces) = traces {
        traces.end().await;
    }
}

/// The default filter, changed by the one from the environment.
fn log_filter(asked: Option<&str>) -> Result<EnvFilter, Invalid> {
    let asked = asked.unwrap_or_default();
    EnvFilter::try_new(format!("{LOGS},{asked}")).map_err(|e| {
        Invalid::new("RUST_LOG", format!("{asked:?}: {e}"), "a log filter, as in debug or info,openraft=warn")
    })
}

/// A token that SIGTERM and SIGINT cancel. The process then ends within [`STOP_TIMEOUT`].
fn on_signal() -> Result<CancellationToken, Failure> {
    let stop = CancellationToken::new();
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut signals = signal(kind).map_err(Failure::io("listening for signals"))?;
        let stop = stop.clone();
        tokio::spawn(async move {
            signals.recv().await;
            stop.cancel();
            // A thread, because dropping the runtime waits for its blocking work, which may hang on a client or a file server.
            std::thread::spawn(|| {
                std::thread::sleep(STOP_TIMEOUT);
                output::remark("work is still under way; stopping without it");
                std::process::exit(0);
            });
        });
    }
    Ok(stop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other crates log only if they are named. An invalid filter is refused and not ignored.
    #[test]
    fn logs_are_ours() {
        let shown = |asked| log_filter(asked).map(|filter| filter.to_string());
        for asked in [None, Some(""), Some("debug")] {
            assert!(shown(asked).unwrap().contains("openraft=off"), "{asked:?}");
        }
        let debug = shown(Some("debug")).unwrap();
        assert!(debug.split(',').any(|part| part == "debug") && !debug.contains("info"), "{debug}");
        let raft = shown(Some("openraft=info")).unwrap();
        assert!(raft.contains("openraft=info") && !raft.contains("openraft=off"), "{raft}");
        assert!(log_filter(Some("openraft=loud")).unwrap_err().to_string().starts_with("RUST_LOG: "));
    }
}
