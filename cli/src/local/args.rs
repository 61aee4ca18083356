//! Arguments for a cluster on this machine.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::daemon::DriverArg;

#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    /// Directory for everything that the cluster creates
    #[arg(long, default_value = "dunlin-fleet")]
    pub(crate) dir: PathBuf,
    /// Number of controllers: 1, 3 or 5
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=5))]
    pub(crate) controllers: u8,
    /// Number of hosts, each with its own agent, 0 to 64
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(0..=64))]
    pub(crate) hosts: u8,
    /// Give each host its own network namespace (needs root)
    #[arg(long, value_enum, default_value_t = Namespaces::Auto)]
    pub(crate) namespaces: Namespaces,
    /// Hypervisor drivers to enable on each host
    #[arg(long = "driver", value_delimiter = ',', default_value = "qemu")]
    pub(crate) drivers: Vec<DriverArg>,
    /// First TCP port of the controllers
    #[arg(long, default_value_t = 7400)]
    pub(crate) port: u16,
    /// First three octets of the /24 network between the namespaces [default: a free one, 10.77.0 first]
    #[arg(long)]
    pub(crate) subnet: Option<String>,
    /// Give the host namespaces no external connectivity, and leave this machine's forwarding and firewall unchanged
    #[arg(long)]
    pub(crate) isolated: bool,
    /// Name of the context to create [default: local]
    #[arg(long = "as", value_name = "CONTEXT")]
    pub(crate) save_as: Option<String>,
    /// Replace the context even if it belongs to another cluster
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Namespaces {
    /// If run as root
    Auto,
    Always,
    Never,
}

#[derive(Debug, Args)]
pub(crate) struct DownArgs {
    /// Directory given to `up`
    #[arg(long, default_value = "dunlin-fleet")]
    pub(crate) dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct NatDaemonArgs {
    /// The daemon's subdirectory in the cluster directory
    #[arg(long)]
    pub(crate) data_dir: PathBuf,
}
