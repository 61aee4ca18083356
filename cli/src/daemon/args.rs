//! Arguments of the daemons.

use std::convert::Infallible;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use dunlin_commands::args::{MemberArg, key_value, whole};

/// How long guests may take to shut down with their host if nobody says otherwise, seconds.
const SHUTDOWN_TIMEOUT_S: u64 = 120;
/// The longest time that can be set for it, seconds: a day.
const SHUTDOWN_TIMEOUT_MAX_S: u64 = 86_400;

/// A busy machine stalls for less than the first. With more than the second, an election would take longer than the forecast of HA allows.
const LEADER_TIMEOUT_MS: std::ops::RangeInclusive<u64> = 1_000..=5_000;

/// What a controller is told.
#[derive(Debug, Args)]
pub(crate) struct DaemonArgs {
    /// ID of this controller within the cluster, 1 and up
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u64>("1 and up"))]
    pub(crate) id: u64,
    /// Directory for the log, the state and the images
    #[arg(long)]
    pub(crate) data_dir: PathBuf,
    /// Address to listen on for API clients and agents
    #[arg(long, default_value = "127.0.0.1:7400")]
    pub(crate) listen: std::net::SocketAddr,
    /// Address to listen on for the other controllers
    #[arg(long, default_value = "127.0.0.1:7401")]
    pub(crate) raft_listen: std::net::SocketAddr,
    /// Cluster member: ID=API_ADDRESS/RAFT_ADDRESS; give one for each controller, this one included
    #[arg(long = "member", value_name = "ID=API/RAFT", required = true)]
    pub(crate) members: Vec<MemberArg>,
    /// Wait to be added to an existing cluster by `controller add` instead of forming a new one; list only this controller as --member
    #[arg(long)]
    pub(crate) join: bool,
    /// One-time token for joining an existing cluster; needed for the first start only [env: DUNLIN_TOKEN]
    #[arg(long)]
    pub(crate) token: Option<String>,
    /// Issuer URL of the OpenID Connect identity provider that authenticates users, https://...
    #[arg(long, value_name = "URL", requires = "oidc_client_id")]
    pub(crate) oidc_issuer: Option<String>,
    /// Client ID of this cluster at the identity provider
    #[arg(long, value_name = "ID", requires = "oidc_issuer")]
    pub(crate) oidc_client_id: Option<String>,
    /// File with the client secret, if the identity provider has issued one; it is read again for each login
    #[arg(long, value_name = "FILE", requires = "oidc_issuer")]
    pub(crate) oidc_client_secret_file: Option<PathBuf>,
    /// Scopes to request from the identity provider
    #[arg(long, value_name = "WORDS", default_value = "openid profile groups")]
    pub(crate) oidc_scope: String,
    /// Claim that becomes the user name
    #[arg(long, value_name = "CLAIM", default_value = "preferred_username")]
    pub(crate) oidc_name_claim: String,
    /// Claim that lists the groups of a user
    #[arg(long, value_name = "CLAIM", default_value = "groups")]
    pub(crate) oidc_groups_claim: String,
    /// Your own certificate for browsers, with its chain, as PEM; it is served under its DNS names, and reloaded when it changes
    #[arg(long, value_name = "FILE", requires = "public_key")]
    pub(crate) public_certificate: Option<PathBuf>,
    /// Private key for --public-certificate, as PEM
    #[arg(long, value_name = "FILE", requires = "public_certificate")]
    pub(crate) public_key: Option<PathBuf>,
    /// Folder with the guests of `dunlin selftest` [default: /usr/lib/dunlin-selftest] [env: DUNLIN_SELFTEST_GUESTS]
    #[arg(long, value_name = "DIR")]
    pub(crate) selftest_guests: Option<PathBuf>,
    /// Address to listen on for libvirt clients using qemu+tls://, e.g. 0.0.0.0:16514 [default: none]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) libvirt_listen: Option<std::net::SocketAddr>,
    /// Serve qemu:///system on this machine, unless a libvirt daemon does
    #[arg(long)]
    pub(crate) libvirt_system: bool,
    /// Ports for unencrypted display connections from libvirt viewers, e.g. 5900-5999 [default: none]
    #[arg(long, value_name = "PORTS")]
    pub(crate) libvirt_display_ports: Option<dunlin_model::network::Ranges>,
    /// Controllers of the cluster to join, when joining with a token
    #[arg(long = "controller", value_name = "URL")]
    pub(crate) controllers: Vec<String>,
    /// Name of the cluster: set when it is created and checked at every later start [default for a new cluster: dunlin]
    #[arg(long)]
    pub(crate) cluster: Option<dunlin_model::Name>,
    /// How long a silent leader is waited for before another is elected, 1000 to 5000; give all controllers the same
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(LEADER_TIMEOUT_MS))]
    #[arg(default_value_t = dunlin_controller::Timers::default().leader_timeout_ms)]
    pub(crate) leader_timeout_ms: u64,
    /// Log format on standard error
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub(crate) log_format: LogFormat,
    /// Same as --log-format json
    #[arg(long, hide = true)]
    pub(crate) log_json: bool,
    /// Highest feature level to support, if lower than this release's own; for testing rolling upgrades
    #[arg(long, hide = true, default_value_t = dunlin_model::Level::NEWEST.0)]
    pub(crate) level: u32,
    /// Detach from the terminal session; used by `up`
    #[arg(long, hide = true)]
    pub(crate) own_session: bool,
}

#[derive(Debug, Args)]
pub(crate) struct AgentArgs {
    #[command(subcommand)]
    pub(crate) verb: Option<AgentVerb>,
    /// Directory for identity, journal, images and volumes
    #[arg(long)]
    pub(crate) data_dir: PathBuf,
    /// Controllers to join; remembered after the first join
    #[arg(long = "controller", value_name = "URL")]
    pub(crate) controllers: Vec<String>,
    /// One-time token, needed for the first start only
    #[arg(long, env = "DUNLIN_TOKEN", hide_env_values = true)]
    pub(crate) token: Option<String>,
    /// Name of this host [default: the kernel's node name]
    #[arg(long)]
    pub(crate) name: Option<dunlin_model::Name>,
    /// Labels of this host, set when it joins
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = key_value)]
    pub(crate) labels: Vec<(String, String)>,
    /// Address at which other hosts reach this one, for overlay networks and migrations
    #[arg(long, default_value = "127.0.0.1")]
    pub(crate) address: std::net::IpAddr,
    /// Address on which this host receives migrations, to keep them on a dedicated network [default: --address]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) migration_address: Option<std::net::IpAddr>,
    /// Hypervisor drivers to enable
    #[arg(long = "driver", value_delimiter = ',', default_value = "qemu")]
    pub(crate) drivers: Vec<DriverArg>,
    /// Network for VMs, and how this host provides it: NAME=user or NAME=bridge:INTERFACE; replaces the default one
    #[arg(long = "network", value_name = "NAME=KIND", value_parser = key_value, default_value = "default=user")]
    pub(crate) networks: Vec<(String, String)>,
    /// Never change interfaces or firewall rules for managed networks; VMs on such networks cannot run here
    #[arg(long)]
    pub(crate) no_managed_networks: bool,
    /// Maximum size of the image cache, MiB; the least recently used images are removed first, unless a VM on this host needs them
    #[arg(long, default_value_t = 20_480, value_parser = clap::value_parser!(u64).range(..=1 << 30))]
    pub(crate) image_cache_mib: u64,
    /// QEMU executable for the qemu driver [default: qemu-system-x86_64, or on Arm qemu-system-aarch64, in PATH, otherwise /usr/libexec/qemu-kvm]
    #[arg(long, value_name = "PATH")]
    pub(crate) qemu_program: Option<std::path::PathBuf>,
    /// Program that `dunlin host maintain` runs on this host once it is drained, to patch or reboot it
    #[arg(long, value_name = "PATH", env = "DUNLIN_MAINTENANCE_PROGRAM")]
    pub(crate) maintenance_program: Option<PathBuf>,
    /// URI of the libvirt daemon for the libvirt driver, e.g. qemu:///system; also enables that driver
    #[arg(long, value_name = "URI")]
    pub(crate) libvirt_uri: Option<String>,
    /// URI that other hosts' agents use to reach this libvirt daemon for migrations; ADDRESS is replaced by the value of
    /// --address [default: TLS at that address]
    #[arg(long, value_name = "URI")]
    pub(crate) libvirt_peer_uri: Option<String>,
    /// Loopback address to serve this host's metrics and health on, e.g. 127.0.0.1:7490 [default: not served]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) metrics_listen: Option<std::net::SocketAddr>,
    /// Number of CPUs that the test driver simulates
    #[arg(long, default_value_t = 16)]
    pub(crate) sim_cpus: u32,
    /// Memory that the test driver simulates, MiB
    #[arg(long, default_value_t = 65_536)]
    pub(crate) sim_mem_mib: u64,
    /// Log format on standard error
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub(crate) log_format: LogFormat,
    /// Same as --log-format json
    #[arg(long, hide = true)]
    pub(crate) log_json: bool,
    /// Highest feature level to support, if lower than this release's own; for testing rolling upgrades
    #[arg(long, hide = true, default_value_t = dunlin_model::Level::NEWEST.0)]
    pub(crate) level: u32,
    /// Detach from the terminal session; used by `up`
    #[arg(long, hide = true)]
    pub(crate) own_session: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LeaseDaemonArgs {
    /// Data directory of this host's agent
    #[arg(long)]
    pub(crate) data_dir: PathBuf,
    /// Watchdog that resets this machine if the daemon fails while protecting guests, such as /dev/watchdog; ignored if it does not exist
    #[arg(long, value_name = "DEVICE")]
    pub(crate) watchdog: Option<PathBuf>,
    /// Log format on standard error
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub(crate) log_format: LogFormat,
    /// Detach from the terminal session; used by `up`
    #[arg(long, hide = true)]
    pub(crate) own_session: bool,
}

#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum AgentVerb {
    /// Shut down all guests on this host after its agent has been stopped
    ///
    /// The dunlin-guests service runs this at system shutdown. The guests restart when the agent does. Put the agent's options
    /// before this command.
    StopGuests {
        /// Seconds to wait for guests to shut down before forcing them off [env: DUNLIN_SHUTDOWN_TIMEOUT_S]
        /// [default: 120]
        #[arg(long, value_parser = clap::value_parser!(u64).range(..=SHUTDOWN_TIMEOUT_MAX_S))]
        timeout_s: Option<u64>,
        /// The same timeout, set in the service options
        #[arg(
            long,
            hide = true,
            env = "DUNLIN_SHUTDOWN_TIMEOUT_S",
            default_value_t = SHUTDOWN_TIMEOUT_S,
            value_parser = timeout_of_service
        )]
        service_timeout_s: u64,
    },
}

/// The time in the options of the service. A mistake there is first read when the machine is being shut down, and must not cost its guests
/// their shutdown: the default is used.
fn timeout_of_service(text: &str) -> Result<u64, Infallible> {
    let set = text.trim().parse::<u64>().ok().filter(|seconds| *seconds <= SHUTDOWN_TIMEOUT_MAX_S);
    Ok(set.unwrap_or(SHUTDOWN_TIMEOUT_S))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Plain text lines
    Text,
    /// One JSON object per line
    Json,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DriverArg {
    Qemu,
    Lxc,
    Uml,
    Test,
    Libvirt,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_timeout_of_the_service_is_not_used() {
        for (text, expected) in [("300", 300), ("0", 0), ("5min", 120), ("", 120), ("86401", 120)] {
            assert_eq!(timeout_of_service(text), Ok(expected), "{text:?}");
        }
    }
}
