//! Makes the configuration of a daemon from its arguments, and refuses those that contradict each other.

use std::collections::BTreeSet;

use dunlin_agent::{Network, SimulatedHost};
use dunlin_client::endpoint;
use dunlin_model::{Invalid, Level, Name, Secret};
use dunlin_pki::{Clock, JoinToken};

use super::{AgentArgs, DaemonArgs, DriverArg};
use dunlin_commands::args::{MemberArg, once};

/// The libvirt connection of a host without `--libvirt-uri`.
const LIBVIRT_URI: &str = "qemu:///system";

pub(super) fn controller(args: DaemonArgs) -> Result<dunlin_controller::Config, Invalid> {
    let me = own_member(&args)?;
    let others = args.members.iter().filter(|member| member.id != me.id);
    Ok(dunlin_controller::Config {
        id: me.id,
        data_dir: args.data_dir,
        api_listen: args.listen,
        api_endpoint: format!("https://{}", me.api),
        raft_listen: args.raft_listen,
        raft_endpoint: me.raft,
        peers: others
            .map(|member| dunlin_controller::Peer {
                id: member.id,
                api_endpoint: format!("https://{}", member.api),
                raft_endpoint: member.raft.clone(),
            })
            .collect(),
        cluster_name: args.cluster,
        // Even if this is not empty, a controller that joined with a token never founds a cluster.
        init: if args.join { Vec::new() } else { args.members.iter().map(|member| member.id).collect() },
        join_at: endpoints(&args.controllers, args.token.as_deref())?,
        token: args.token.map(Secret::new),
        clock: Clock::system(),
        provider: args.oidc_issuer.zip(args.oidc_client_id).map(|(issuer, client_id)| {
            dunlin_controller::ProviderConfig {
                issuer,
                client_id,
                client_secret_file: args.oidc_client_secret_file,
                scope: args.oidc_scope,
                name_claim: args.oidc_name_claim,
                groups_claim: args.oidc_groups_claim,
            }
        }),
        public_certificate: args
            .public_certificate
            .zip(args.public_key)
            .map(|(chain, key)| dunlin_pki::PublicFiles { chain, key }),
        libvirt: dunlin_controller::LibvirtConfig {
            listen: args.libvirt_listen,
            system_socket: args.libvirt_system,
            display_ports: args.libvirt_display_ports.unwrap_or_default(),
        },
        selftest_guests: args.selftest_guests.unwrap_or_else(|| dunlin_controller::SELFTEST_GUESTS.into()),
        timers: dunlin_controller::Timers { leader_timeout_ms: args.leader_timeout_ms, ..Default::default() },
        snapshots: dunlin_controller::SnapshotPolicy::default(),
        level: Level(args.level),
    })
}

/// The controllers that are given, and then those in the token. What is wrong with a token is reported when it is needed.
fn endpoints(given: &[String], token: Option<&str>) -> Result<Vec<String>, Invalid> {
    let in_token = token.and_then(|text| text.parse::<JoinToken>().ok()).map(|token| token.controllers);
    given.iter().chain(in_token.iter().flatten()).map(|text| endpoint(text)).collect()
}

/// The member that is this controller. Every member may be given only once.
pub(crate) fn own_member(args: &DaemonArgs) -> Result<MemberArg, Invalid> {
    let me = args.members.iter().find(|member| member.id.0 == args.id).ok_or_else(|| {
        let problem = format!("controller {} itself is missing", args.id);
        Invalid::new("--member", problem, format!("one for every controller, as in --member {}=...", args.id))
    })?;
    let mut seen = BTreeSet::new();
    if let Some(twice) = args.members.iter().find(|member| !seen.insert(member.id)) {
        let problem = format!("controller {} is given twice", twice.id);
        return Err(Invalid::new("--member", problem, "one for every controller"));
    }
    if args.join && args.members.len() > 1 {
        let problem = "names other controllers, which --join discovers automatically";
        return Err(Invalid::new("--member", problem, "only this controller"));
    }
    Ok(me.clone())
}

pub(super) fn agent(args: AgentArgs, name: Name) -> Result<dunlin_agent::Config, Invalid> {
    let has = |driver: DriverArg| args.drivers.contains(&driver);
    Ok(dunlin_agent::Config {
        data_dir: args.data_dir,
        controllers: endpoints(&args.controllers, args.token.as_deref())?,
        token: args.token.map(Secret::new),
        name,
        labels: once("--label", &args.labels)?,
        address: args.address.to_string(),
        migration_address: args.migration_address.map(|address| address.to_string()),
        manages_networks: !args.no_managed_networks,
        qemu: has(DriverArg::Qemu),
        qemu_program: args.qemu_program,
        maintenance_program: args.maintenance_program,
        libvirt: args.libvirt_uri.or_else(|| has(DriverArg::Libvirt).then(|| LIBVIRT_URI.to_owned())),
        libvirt_peer: args.libvirt_peer_uri,
        lxc: has(DriverArg::Lxc),
        uml: has(DriverArg::Uml),
        test: has(DriverArg::Test)
            .then_some(SimulatedHost { cpus: args.sim_cpus, mem_mib: args.sim_mem_mib }),
        image_cache_mib: args.image_cache_mib,
        metrics_listen: args.metrics_listen,
        level: Level(args.level),
        networks: args.networks.iter().map(network).collect::<Result<_, _>>()?,
    })
}

/// Reads a name with `user` or `bridge:INTERFACE`.
fn network((name, kind): &(String, String)) -> Result<(Name, Network), Invalid> {
    let network = match kind.split_once(':') {
        None if kind == "user" => Network::User,
        Some(("bridge", interface)) if !interface.is_empty() => Network::Bridge(interface.to_owned()),
        _ => {
            return Err(Invalid::new(
                "--network",
                format!("{kind:?} is not a network type"),
                "user or bridge:INTERFACE",
            ));
        }
    };
    Ok((name.parse()?, network))
}
