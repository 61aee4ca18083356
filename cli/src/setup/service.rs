//! The controller or the agent of this machine: its files, and how it is started, by systemd or as a process in the background.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::program::run;
use clap::Args;
use dunlin_client::IdentityFiles;
use dunlin_commands::args::MemberArg;
use dunlin_commands::failure::Failure;
use dunlin_model::Invalid;
use dunlin_pki::{fingerprint, read_roots, write_private};

use super::env_file;
use crate::daemon;
use crate::local::{Daemon, stop_daemon};

/// Limit for a daemon to become ready. It takes a second, and much longer on a busy machine with cold caches.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between checks meanwhile.
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// The names and places are those of the units in `charts/systemd`.
#[derive(Clone, Debug)]
pub(super) struct Service {
    /// The command of the daemon.
    pub(super) noun: &'static str,
    pub(super) data_dir: PathBuf,
    /// Its certificate, and the authorities that it trusts.
    pub(super) identity: IdentityFiles,
    pub(super) options_file: PathBuf,
    root: PathBuf,
    has_systemd: bool,
}

impl Service {
    /// The controller and the agent, for a user who may change them.
    pub(super) fn both(root: Option<&Path>, has_systemd: bool) -> Result<[Self; 2], Failure> {
        if root.is_none() && !rustix::process::geteuid().is_root() {
            return Err(Failure::Local("this command needs root: run it with sudo".to_owned()));
        }
        let root = std::path::absolute(root.unwrap_or(Path::new("/"))).map_err(Failure::io("--root"))?;
        Ok([Self::controller(&root, has_systemd), Self::agent(&root, has_systemd)])
    }

    pub(super) fn controller(root: &Path, has_systemd: bool) -> Self {
        Self::new(root, "controller", ("var/lib/dunlin", "tls"), has_systemd)
    }

    pub(super) fn agent(root: &Path, has_systemd: bool) -> Self {
        Self::new(root, "agent", ("var/lib/dunlin-agent", ""), has_systemd)
    }

    fn new(root: &Path, noun: &'static str, (data, keys): (&str, &str), has_systemd: bool) -> Self {
        let data_dir = root.join(data);
        let keys = data_dir.join(keys);
        let identity = IdentityFiles { shown: keys.join("identity.pem"), authorities: keys.join("ca.pem") };
        let options_file = root.join(format!("etc/dunlin/{noun}.env"));
        Self { noun, data_dir, identity, options_file, root: root.to_owned(), has_systemd }
    }

    /// The name of its unit, and of its package.
    pub(super) fn unit(&self) -> String {
        format!("dunlin-{}", self.noun)
    }

    pub(super) fn is_installed(&self) -> bool {
        systemctl(&["cat", &self.unit()]).is_ok()
    }

    /// Whether it belongs to a cluster. From then on its options are the admin's, and are not written again.
    pub(super) fn has_joined(&self) -> bool {
        self.identity.shown.exists()
    }

    /// The fingerprints of the authorities of that cluster.
    pub(super) fn fingerprints(&self) -> Result<Vec<String>, Failure> {
        let roots = read_roots(&self.identity.authorities)?.unwrap_or_default();
        Ok(roots.iter().map(|root| fingerprint(root)).collect())
    }

    fn variable(&self) -> String {
        format!("DUNLIN_{}", self.noun.to_uppercase())
    }

    fn options_text(&self) -> Result<String, Failure> {
        match std::fs::read_to_string(&self.options_file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
            read => read.map_err(Failure::io(format!("reading {}", self.options_file.display()))),
        }
    }

    pub(super) fn options(&self) -> Result<Vec<String>, Failure> {
        env_file::get(&self.options_text()?, &self.variable()).ok_or_else(|| {
            let (noun, data, file) = (self.noun, self.data_dir.display(), self.options_file.display());
            Failure::Local(format!(
                "{data} belongs to a {noun} whose options are not in {file}: put them there"
            ))
        })
    }

    pub(super) fn write_options(&self, options: &[String]) -> Result<(), Failure> {
        let text = env_file::set(&self.options_text()?, &self.variable(), options);
        Ok(write_private(&self.options_file, text.as_bytes())?)
    }

    /// Reads options as the daemon will.
    pub(super) fn parse<A: Args>(&self, options: &[String]) -> Result<A, Invalid> {
        let global = clap::Arg::new("otlp-endpoint").long("otlp-endpoint");
        let command = A::augment_args(clap::Command::new(self.noun).arg(global));
        let matches = command.try_get_matches_from(self.arguments(self.noun, options));
        matches.and_then(|matches| A::from_arg_matches(&matches)).map_err(|error| {
            let message = error.to_string();
            let problem = message.lines().next().unwrap_or_default().trim_start_matches("error: ");
            let noun = self.noun;
            Invalid::new(format!("{noun} options"), problem, format!("the options in `dunlin {noun} --help`"))
        })
    }

    /// The number and addresses in the options of a controller.
    pub(super) fn member(&self) -> Result<MemberArg, Failure> {
        Ok(daemon::own_member(&self.parse(&self.options()?)?)?)
    }

    /// The configuration of an agent. None: it has not joined.
    pub(super) fn host(&self) -> Result<Option<dunlin_agent::Config>, Failure> {
        self.has_joined().then(|| daemon::agent_config(self.parse(&self.options()?)?)).transpose()
    }

    fn arguments(&self, noun: &str, options: &[String]) -> Vec<String> {
        let own = [noun.to_owned(), "--data-dir".to_owned(), self.data_dir.display().to_string()];
        own.into_iter().chain(options.iter().cloned()).collect()
    }

    /// The arguments of each process that an init system has to start for it.
    pub(super) fn commands(&self) -> Result<Vec<Vec<String>>, Failure> {
        let own = self.arguments(self.noun, &self.options()?);
        if self.noun != "agent" {
            return Ok(vec![own]);
        }
        // Below another root the machine is not this host's to reset.
        let watchdog = (self.root == Path::new("/")).then(|| "--watchdog=/dev/watchdog".to_owned());
        Ok(vec![self.arguments("lease-daemon", watchdog.as_slice()), own])
    }

    fn daemons(&self) -> Result<Vec<Daemon>, Failure> {
        let daemon = |mut arguments: Vec<String>| {
            arguments.insert(1, "--own-session".to_owned());
            Daemon::new(self.log_dir().join(&arguments[0]), arguments, None)
        };
        self.commands()?.into_iter().map(daemon).collect()
    }

    /// Starts it unless it runs. With systemd it also starts at every boot from now on.
    pub(super) fn start(&self) -> Result<(), Failure> {
        if self.has_systemd {
            return systemctl(&["enable", "--now", &self.unit()]).map(drop);
        }
        self.daemons()?.iter().try_for_each(|daemon| daemon.start().map(drop))
    }

    /// Stops it. The guests of an agent keep running, and so does their lease daemon.
    pub(super) fn stop(&self) -> Result<(), Failure> {
        if self.has_systemd && self.is_installed() {
            systemctl(&["stop", &self.unit()])?;
        }
        stop_daemon(self.noun, &self.data_dir)
    }

    /// Stops it for good, together with the lease daemon of an agent.
    pub(super) fn disable(&self) -> Result<(), Failure> {
        self.stop()?;
        if self.has_systemd && self.is_installed() {
            systemctl(&["disable", &self.unit()])?;
            if self.noun == "agent" && systemctl(&["cat", "dunlin-lease"]).is_ok() {
                systemctl(&["stop", "dunlin-lease"])?;
            }
        }
        stop_daemon("lease-daemon", &self.data_dir)
    }

    pub(super) fn log_dir(&self) -> PathBuf {
        self.root.join("var/log/dunlin")
    }

    /// Fails with the last line of its log if it has ended.
    fn check(&self) -> Result<(), Failure> {
        if !self.has_systemd {
            return self.daemons()?.iter().try_for_each(Daemon::check);
        }
        let unit = self.unit();
        if systemctl(&["show", "--property=SubState", "--value", &unit])?.trim() == "running" {
            return Ok(());
        }
        let last =
            run("journalctl", &["--lines=1", "--output=cat", &format!("_SYSTEMD_UNIT={unit}.service")]);
        let last = last.unwrap_or_default();
        Err(Failure::Local(format!("{unit} has ended: {}; see {}", last.trim(), self.log())))
    }

    fn log(&self) -> String {
        if self.has_systemd {
            return format!("`journalctl -u {}`", self.unit());
        }
        self.log_dir().join(self.noun).join("log").display().to_string()
    }

    /// Waits for the condition, as long as the daemon runs.
    pub(super) async fn wait(&self, is_ready: impl AsyncFn() -> bool) -> Result<(), Failure> {
        let ready = async {
            while !is_ready().await {
                tokio::time::sleep(POLL_PAUSE).await;
            }
        };
        let ended = async {
            loop {
                tokio::time::sleep(POLL_PAUSE * 5).await;
                self.check()?;
            }
        };
        tokio::select! {
            ended = ended => ended,
            ready = tokio::time::timeout(READY_TIMEOUT, ready) => ready.map_err(|_| {
                let (noun, seconds, log) = (self.noun, READY_TIMEOUT.as_secs(), self.log());
                Failure::Wait(format!("the {noun} is not ready after {seconds} s: see {log}, then run this command again"))
            }),
        }
    }
}

/// The test of `sd_booted(3)`.
pub(super) fn runs_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

fn systemctl(arguments: &[&str]) -> Result<String, Failure> {
    run("systemctl", arguments)
}
