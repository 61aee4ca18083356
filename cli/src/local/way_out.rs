//! The way out of a local cluster: this machine routes for the namespaces of its hosts, and a daemon relays their DNS queries.

use std::path::{Path, PathBuf};

use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_network::LocalRouter;

use super::NAT_DAEMON;
use super::namespace::ip;
use super::process::Daemon;
use super::record::FleetRecord;

/// Where `ip netns` keeps namespaces.
const NAMESPACES: &str = "/run/netns";

/// Opens the way out, and returns its daemon. Where that is impossible, the cluster is still of use without it.
pub(super) async fn open(plan: &FleetRecord, dir: &Path) -> Result<Option<Daemon>, Failure> {
    match router(plan)?.set_up().await {
        Ok(chains) => chains.iter().for_each(|chain| output::remark(&firewall_advice(chain, &plan.bridge()))),
        Err(error) => {
            output::remark(&format!(
                "guests will not be able to reach anything beyond this machine: {error}"
            ));
            return Ok(None);
        }
    }
    add_routes(plan)?;
    let folder = dir.join(NAT_DAEMON);
    let words = [NAT_DAEMON, "--data-dir", &folder.display().to_string()].map(str::to_owned);
    let daemon = Daemon::new(folder, words.to_vec(), None)?;
    daemon.start()?;
    Ok(Some(daemon))
}

/// Takes away what [`open`] has changed on this machine. The daemon has to be stopped by now.
pub(super) async fn close(plan: &FleetRecord) -> Result<(), Failure> {
    router(plan)?.remove().await.map_err(|error| Failure::Local(format!("removing the NAT: {error}")))
}

/// The work of the daemon with this folder.
pub(crate) async fn keep_open(folder: &Path) -> Result<(), Failure> {
    let plan = folder.parent().map(FleetRecord::read).transpose()?.flatten().filter(|plan| plan.has_way_out);
    let plan = plan
        .ok_or_else(|| Failure::Local(format!("{} is not part of a cluster with NAT", folder.display())))?;
    router(&plan)?.run().await.map_err(|error| Failure::Local(error.to_string()))
}

fn router(plan: &FleetRecord) -> Result<LocalRouter, Failure> {
    let mut subnets = vec![format!("{}.0/24", plan.subnet).parse()?];
    if has_ipv6(plan) {
        subnets.push(format!("{}::/64", plan.prefix6()).parse()?);
    }
    let address = plan.controller_host();
    Ok(LocalRouter {
        bridge: plan.bridge(),
        address: address.parse().map_err(|_| Failure::Local(format!("{address} is not an address")))?,
        subnets,
        namespaces: (1..=plan.hosts)
            .map(|number| Path::new(NAMESPACES).join(plan.namespace(number)))
            .collect(),
        resolv_conf: PathBuf::from("/etc/resolv.conf"),
    })
}

fn has_ipv6(plan: &FleetRecord) -> bool {
    let setting = format!("/proc/sys/net/ipv6/conf/{}/disable_ipv6", plan.bridge());
    std::fs::read_to_string(setting).is_ok_and(|value| value.trim() == "0")
}

fn add_routes(plan: &FleetRecord) -> Result<(), Failure> {
    let (prefix, has_ipv6) = (plan.prefix6(), has_ipv6(plan));
    let gateway6 = format!("{prefix}::254");
    if has_ipv6 {
        ip(&["address", "replace", &format!("{gateway6}/64"), "dev", &plan.bridge(), "nodad"])?;
    }
    for number in 1..=plan.hosts {
        let name = plan.namespace(number);
        let inside = |words: &[&str]| ip(&[&["-n", &name], words].concat());
        inside(&["route", "replace", "default", "via", &plan.controller_host()])?;
        if has_ipv6 {
            inside(&["address", "replace", &format!("{prefix}::{number}/64"), "dev", "eth0", "nodad"])?;
            inside(&["-6", "route", "replace", "default", "via", &gateway6])?;
        }
    }
    Ok(())
}

/// In nftables, no table can accept what another drops.
fn firewall_advice(chain: &str, bridge: &str) -> String {
    format!(
        "the firewall's chain {chain} drops by default, and may cut guests off; to let them through: \
         nft insert rule {chain} iifname {bridge} accept; nft insert rule {chain} oifname {bridge} accept"
    )
}
