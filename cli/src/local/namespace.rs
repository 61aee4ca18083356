//! Network namespaces for the hosts of a local cluster. A bridge connects them with the controllers.

use super::record::FleetRecord;
use super::subnet::holder;
use dunlin_commands::failure::Failure;

/// Creates the bridge and all missing namespaces.
pub(super) fn make(plan: &FleetRecord) -> Result<(), Failure> {
    let bridge = plan.bridge();
    if !exists(&["link", "show", &bridge]) {
        // The network was free when the cluster was created, but may be in use by now.
        if let Some(interface) = holder(&plan.subnet, &routes()?) {
            let why = format!(
                "the network {}.0/24 of this cluster is now in use on {interface}: free it, or remove this cluster with `dunlin down`",
                plan.subnet
            );
            return Err(Failure::Local(why));
        }
        ip(&["link", "add", &bridge, "type", "bridge", "forward_delay", "0"])?;
        ip(&["address", "add", &format!("{}/24", plan.controller_host()), "dev", &bridge])?;
        ip(&["link", "set", &bridge, "up"])?;
    }
    for number in 1..=plan.hosts {
        let name = plan.namespace(number);
        let inside = |words: &[&str]| ip(&[&["-n", &name], words].concat());
        if exists(&["-n", &name, "address", "show", "eth0"]) {
            continue;
        }
        if !exists(&["netns", "pids", &name]) {
            ip(&["netns", "add", &name])?;
        }
        let outer = format!("dl{}{number}", plan.tag);
        ip(&["link", "add", &outer, "type", "veth", "peer", "name", "eth0", "netns", &name])?;
        ip(&["link", "set", &outer, "master", &bridge, "up"])?;
        inside(&["address", "add", &format!("{}/24", plan.host_address(number)), "dev", "eth0"])?;
        inside(&["link", "set", "lo", "up"])?;
        inside(&["link", "set", "eth0", "up"])?;
    }
    Ok(())
}

/// Removes what [`make`] created. Missing parts are no error.
pub(super) fn remove(plan: &FleetRecord) -> Result<(), Failure> {
    for number in 1..=plan.hosts {
        let (name, outer) = (plan.namespace(number), format!("dl{}{number}", plan.tag));
        // The namespace would keep it for as long as the kernel has one of its connections.
        if exists(&["link", "show", &outer]) {
            ip(&["link", "delete", &outer])?;
        }
        if exists(&["netns", "pids", &name]) {
            ip(&["netns", "delete", &name])?;
        }
    }
    let bridge = plan.bridge();
    if exists(&["link", "show", &bridge]) {
        ip(&["link", "delete", &bridge])?;
    }
    Ok(())
}

/// The routes of this machine with their interfaces.
pub(super) fn routes() -> Result<String, Failure> {
    said(&["-4", "route", "show"])
}

fn exists(words: &[&str]) -> bool {
    said(words).is_ok()
}

pub(super) fn ip(words: &[&str]) -> Result<(), Failure> {
    said(words).map(drop)
}

fn said(words: &[&str]) -> Result<String, Failure> {
    crate::program::run("ip", words)
}
