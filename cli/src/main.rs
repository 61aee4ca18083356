//! The main program. It reads the arguments and the environment, and leaves everything else to other modules.
//!
//! It uses the system's allocator. With jemalloc or mimalloc a cluster made 3 to 14 % more writes per second, which is not worth a
//! dependency.

#![allow(clippy::large_futures)] // A verb is one call, and then the process ends.

mod clusters;
mod command;
mod daemon;
mod dispatch;
mod habits;
mod help;
mod local;
mod manual;
mod offline;
mod program;
mod setup;
mod terraform;

use std::process::ExitCode;

use crate::command::{Cli, ControllerArgs, Noun};
use dunlin_commands::args::Format;
use dunlin_commands::failure::Failure;
use dunlin_commands::{output, trace, verbs};
use dunlin_model::{Invalid, Name, Secret};

fn main() -> ExitCode {
    // Chosen explicitly, because with two linked providers the first TLS handshake would panic.
    dunlin_pki::install_provider();
    let arguments: Vec<_> = std::env::args_os().collect();
    let program = arguments.first().and_then(|path| std::path::Path::new(path).file_name()?.to_str());
    // In a mirror of providers, a version may follow the name.
    let (format, result) = if program.is_some_and(|name| name.starts_with(dunlin_terraform::PROGRAM)) {
        (Format::Table, serve_terraform())
    } else {
        let cli = help::parse(&arguments).unwrap_or_else(|error| error.exit());
        (cli.output, run(cli))
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            output::failed(format, &failure);
            ExitCode::from(failure.exit())
        }
    }
}

fn run(cli: Cli) -> Result<(), Failure> {
    let contexts = contexts_path();
    let collector = cli.otlp_endpoint.clone().or_else(|| variable("DUNLIN_OTLP_ENDPOINT"));
    let around = surroundings();
    let several = clusters::chosen(&cli, &around)?;
    match cli.noun {
        Noun::Controller(ControllerArgs { verb: None, daemon: Some(mut args) }) => {
            // Not read by clap: it would treat the variable like an argument, and then allow no verb.
            args.token = args.token.or_else(join_token);
            args.selftest_guests =
                args.selftest_guests.or_else(|| variable("DUNLIN_SELFTEST_GUESTS").map(Into::into));
            daemon::controller(args, logs().as_deref(), collector.as_deref())
        }
        Noun::Terraform(terraform::TerraformVerb::Install) => terraform::install(std::env::home_dir()),
        Noun::Restore(args) => offline::restore(&args),
        Noun::Agent(args) => daemon::agent(args, logs().as_deref(), collector.as_deref()),
        Noun::LeaseDaemon(args) => daemon::lease_daemon(args, logs().as_deref()),
        Noun::Init(args) => wait_for(setup::init(&args, &contexts, cli.output)),
        Noun::Join(args) => wait_for(setup::join(&args, join_token(), &contexts, cli.output)),
        Noun::Leave(args) => wait_for(setup::leave(&args, &contexts)),
        Noun::SetAddress(args) => wait_for(setup::set_address(&args, &contexts)),
        Noun::Up(args) => wait_for(local::up(args, &contexts)),
        Noun::Down(args) => wait_for(local::down(&args, &contexts)),
        Noun::NatDaemon(args) => wait_for(async {
            daemon::begin(false, true, logs().as_deref(), None)?;
            local::keep_open(&args.data_dir).await
        }),
        _ => {
            let cli = Cli { in_project: cli.in_project.map(Ok).or_else(project).transpose()?, ..cli };
            wait_for(trace::command(collector.as_deref(), async {
                match several {
                    Some(names) => clusters::run(&cli, &names, &around).await,
                    None => dispatch::run(cli, &around).await,
                }
            }))
        }
    }
}

/// An empty variable counts as missing.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

fn surroundings() -> verbs::Surroundings {
    let is_set = |name: &&str| std::env::var_os(name).is_some();
    verbs::Surroundings {
        contexts: contexts_path(),
        endpoint: variable("DUNLIN_ENDPOINT"),
        authority: variable("DUNLIN_AUTHORITY"),
        token: std::env::var_os("DUNLIN_API_TOKEN").map(|token| Secret::new(token.to_string_lossy())),
        has_desktop: ["DISPLAY", "WAYLAND_DISPLAY", "BROWSER"].iter().any(is_set),
    }
}

fn serve_terraform() -> Result<(), Failure> {
    if variable("TF_PLUGIN_MAGIC_COOKIE").is_none() {
        return Err(Failure::Local("this is a plugin, which OpenTofu or Terraform starts".to_owned()));
    }
    wait_for(dunlin_terraform::serve(dunlin_terraform::Environment {
        surroundings: surroundings(),
        project: project().transpose()?,
        data_dir: variable("TF_DATA_DIR").as_deref().unwrap_or(".terraform").into(),
        workspace: variable("TF_WORKSPACE"),
        uses_tls: variable("PLUGIN_CLIENT_CERT").is_some(),
    }))
}

/// Runs a command to its end. One thread is enough, because it mostly waits.
fn wait_for(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(Failure::io("starting the runtime"))?;
    let done = runtime.block_on(command);
    // A read from the terminal cannot be cancelled. Waiting for its thread would mean waiting for the next key.
    runtime.shutdown_background();
    done
}

fn project() -> Option<Result<Name, Invalid>> {
    let text = variable("DUNLIN_PROJECT")?;
    Some(text.parse().map_err(|e| Invalid { field: "DUNLIN_PROJECT".to_owned(), ..e }))
}

fn join_token() -> Option<String> {
    variable("DUNLIN_TOKEN")
}

/// The log filter from the environment.
fn logs() -> Option<String> {
    std::env::var("RUST_LOG").ok()
}

fn contexts_path() -> std::path::PathBuf {
    if let Some(path) = std::env::var_os("DUNLIN_CONFIG") {
        return path.into();
    }
    let home = || std::env::var_os("HOME").map(|home| std::path::PathBuf::from(home).join(".config"));
    let config = std::env::var_os("XDG_CONFIG_HOME").map(Into::into).or_else(home).unwrap_or_default();
    config.join("dunlin/contexts.yaml")
}
