//! Arguments of `init`, `join`, `leave` and `set-address`.

use std::io::{IsTerminal as _, Read};
use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use dunlin_client::endpoint;
use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_model::network::Subnet;
use dunlin_model::{Invalid, Name, Role};
use dunlin_pki::JoinToken;

use super::service::{Service, runs_systemd};

/// Most that is read for a token, bytes: one with five long host names has a tenth of it.
const TOKEN_BYTES_MAX: u64 = 16 << 10;
/// The port of an agent's health and metrics is so far above that of the API: 7490 beside 7400.
pub(super) const METRICS_PORT_OFFSET: u16 = 90;

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Name of the cluster [default: dunlin]
    #[arg(long)]
    pub(super) cluster: Option<Name>,
    /// Subnet of the network `default` [default: 10.78.0.0/16, or the next subnet that is not routed here]
    #[arg(long, conflicts_with = "no_host")]
    pub(super) subnet: Option<Subnet>,
    /// Set up only a controller; this machine will not run VMs
    #[arg(long)]
    pub(super) no_host: bool,
    #[command(flatten)]
    pub(super) machine: MachineArgs,
}

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Token from `dunlin token create --for host|controller|both`; read from standard input if omitted or - [env: DUNLIN_TOKEN]
    #[arg(value_name = "TOKEN")]
    token: Vec<String>,
    /// Read the token from this file
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Controller to contact instead of those in the token: host:port
    #[arg(long = "controller", value_name = "ADDRESS")]
    controllers: Vec<String>,
    #[command(flatten)]
    pub(super) machine: MachineArgs,
}

#[derive(Debug, Args)]
pub(crate) struct LeaveArgs {
    /// Run the checks without removing anything
    #[arg(long, visible_alias = "dry-run")]
    pub(super) check: bool,
    /// Leave even if the cluster is unreachable or ends with this machine; shuts down the VMs here, and keeps all data
    #[arg(long)]
    pub(super) force: bool,
    /// Do not ask for confirmation with --force
    #[arg(long, short = 'y')]
    pub(super) yes: bool,
    #[command(flatten)]
    pub(super) installation: InstallationArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SetAddressArgs {
    /// New IP address of this machine
    #[arg(required_unless_present = "controller")]
    pub(super) address: Option<IpAddr>,
    /// On a host that has lost contact with its only controller: that controller's new address
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) controller: Option<String>,
    #[command(flatten)]
    pub(super) installation: InstallationArgs,
}

/// How `init` or `join` has set up this machine.
#[derive(Debug, Args)]
pub(super) struct InstallationArgs {
    /// The machine was set up with --no-systemd
    #[arg(long)]
    no_systemd: bool,
    /// The machine was set up with this --root
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
}

impl InstallationArgs {
    /// The controller and the agent.
    pub(super) fn services(&self) -> Result<[Service; 2], Failure> {
        Service::both(self.root.as_deref(), !self.no_systemd && self.root.is_none() && runs_systemd())
    }
}

/// What `init` and `join` both take.
#[derive(Debug, Args)]
pub(super) struct MachineArgs {
    /// Name of this machine in the cluster [default: its hostname]
    #[arg(long)]
    pub(super) name: Option<Name>,
    /// IP address that other machines use to reach this one [default: the source address used to reach the cluster, or the default gateway]
    #[arg(long)]
    pub(super) address: Option<IpAddr>,
    /// Controller API port; raft uses this port + 1, and the agent's loopback metrics this port + 90
    #[arg(long, default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1..=i64::from(u16::MAX - METRICS_PORT_OFFSET)))]
    pub(super) port: u16,
    /// Name of the admin context to create on a controller
    #[arg(long = "as", value_name = "CONTEXT", default_value = "default")]
    pub(super) save_as: String,
    /// Run the checks without changing anything
    #[arg(long, visible_alias = "dry-run")]
    pub(super) check: bool,
    /// Start the daemons in the background, and print the commands for another init system
    #[arg(long)]
    pub(super) no_systemd: bool,
    /// Keep options, data and logs under this directory instead of /
    #[arg(long, value_name = "DIR", requires = "no_systemd")]
    pub(super) root: Option<PathBuf>,
    /// Extra agent options, e.g. -- --network lan=bridge:br0 --label disk=ssd
    #[arg(last = true, value_name = "AGENT_OPTIONS")]
    pub(super) agent_options: Vec<String>,
}

impl JoinArgs {
    /// The token, with at least one address.
    pub(super) fn token(&self, from_environment: Option<String>) -> Result<JoinToken, Failure> {
        let mut token: JoinToken = self.token_text(from_environment)?.parse()?;
        if token.role == Role::Admin {
            let problem = format!("it is {token}, which `dunlin context join` takes");
            return Err(Invalid::new("token", problem, "one from `dunlin token create --for`").into());
        }
        if !self.controllers.is_empty() {
            let address = |text: &String| Ok::<_, Invalid>(endpoint(text)?.replace("https://", ""));
            token.controllers = self.controllers.iter().map(address).collect::<Result<_, _>>()?;
        }
        if token.controllers.is_empty() {
            let allowed =
                "one from `dunlin token create --for host`, or this one with --controller HOST:7400";
            return Err(Invalid::new("token", "it has no addresses to connect to", allowed).into());
        }
        Ok(token)
    }

    fn token_text(&self, from_environment: Option<String>) -> Result<String, Failure> {
        if let Some(path) = &self.token_file {
            return std::fs::File::open(path).and_then(read).map_err(Failure::io(path.display().to_string()));
        }
        // A token that was copied with white space in it arrives as several arguments.
        match (self.token.concat().as_str(), from_environment) {
            ("", Some(text)) => Ok(text),
            ("" | "-", _) => {
                if std::io::stdin().is_terminal() {
                    output::remark("paste the token, then press Enter and Ctrl-D");
                }
                read(std::io::stdin()).map_err(Failure::io("reading the token from standard input"))
            }
            (text, _) => Ok(text.to_owned()),
        }
    }
}

fn read(source: impl Read) -> std::io::Result<String> {
    std::io::read_to_string(source.take(TOKEN_BYTES_MAX))
}
