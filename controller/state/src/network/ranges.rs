//! Keeps the cluster's ranges apart from hosts and networks, and takes the subnets of projects from theirs.

use core::net::{IpAddr, SocketAddr};

use dunlin_model::network::{Network, Networking, Subnet};
use dunlin_model::{ErrorCode, Invalid, VmId};

use super::{host_addresses, refuse_used};
use crate::{Rejected, State};

/// The size of a subnet that the cluster chooses.
const PREFIX_LEN: u8 = 24;
const FLOATING_FIELD: &str = "spec.networking.floating_range";

/// Refuses new ranges that contain what belongs to others, or lack an address that is in use.
pub(crate) fn admit(state: &State, new: Networking) -> Result<(), Rejected> {
    if new == state.networking() {
        return Ok(());
    }
    for (machine, address) in machine_addresses(state) {
        let field = match new {
            Networking { floating_range: Some(range), .. } if range.contains(address) => FLOATING_FIELD,
            Networking { project_range: Some(range), .. } if range.contains(address) => {
                "spec.networking.project_range"
            }
            _ => continue,
        };
        return Err(Invalid::new(
            field,
            format!("contains {address}, an address of {machine}"),
            "addresses that nothing uses",
        )
        .into());
    }
    state
        .networks()
        .try_for_each(|network| refuse_overlap(new, network))
        .map_err(|invalid| Invalid { field: FLOATING_FIELD.to_owned(), ..invalid })?;
    let mut reserved =
        state.floating_addresses().filter_map(|one| Some((&one.metadata.name, one.spec.address?)));
    if let Some((name, address)) =
        reserved.find(|(_, address)| new.floating_range.is_none_or(|range| !range.contains(*address)))
    {
        let problem = format!("lacks {address}, which is reserved as {name}");
        return Err(Invalid::new(FLOATING_FIELD, problem, "a range with all reserved addresses").into());
    }
    let is_outside = |vm: &VmId| {
        let ports = state.vm(*vm).into_iter().flat_map(|vm| &vm.status.ports);
        ports
            .filter_map(|port| port.floating)
            .any(|address| new.floating_range.is_none_or(|range| !range.contains(address)))
    };
    refuse_used(
        state,
        "a floating address outside the new range",
        state.vms_with_floating().filter(is_outside),
    )
}

/// All known addresses of hosts and controllers, each with its machine.
pub(super) fn machine_addresses(state: &State) -> impl Iterator<Item = (String, IpAddr)> {
    let others = state.hosts().flat_map(|host| {
        host.status.capabilities.other_addresses.iter().map(|address| (&host.metadata.name, *address))
    });
    let controllers = state.cluster().into_iter().flat_map(|cluster| &cluster.status.controllers).filter_map(
        |controller| {
            let address: SocketAddr = controller.endpoint.trim_start_matches("https://").parse().ok()?;
            Some((format!("controller {}", controller.id), address.ip()))
        },
    );
    host_addresses(state)
        .chain(others)
        .map(|(host, address)| (format!("host {host}"), address))
        .chain(controllers)
}

/// A LAN may have the floating range in its subnet, but not among the addresses that it assigns.
pub(super) fn refuse_overlap(
    networking: Networking,
    Network { metadata, spec, .. }: &Network,
) -> Result<(), Invalid> {
    let Some((floating, subnet)) = networking.floating_range.zip(spec.subnet) else { return Ok(()) };
    let overlaps = match spec.range.filter(|_| spec.is_lan()) {
        Some(range) => {
            range.contains(*floating.addresses().start()) || floating.contains(*range.addresses().start())
        }
        None => floating.overlaps(subnet),
    };
    if !overlaps {
        return Ok(());
    }
    let problem =
        format!("the floating range {floating} overlaps the addresses of network {}", metadata.name);
    Err(Invalid::new("spec.subnet", problem, "separate addresses; a LAN can have a range"))
}

/// The first subnet in the project range that no network has.
pub(super) fn free_subnet(state: &State) -> Result<Subnet, Rejected> {
    let range = state.networking().project_range.ok_or_else(|| {
        Invalid::new(
            "spec.subnet",
            "is missing",
            "a subnet, or none after `dunlin cluster set --project-range`",
        )
    })?;
    let mut taken: Vec<_> = state.networks().filter_map(|network| network.spec.subnet).collect();
    // The widest first: each of them rules out many.
    taken.sort_by_key(|subnet| subnet.prefix_len());
    let free = range.split(PREFIX_LEN).find(|subnet| !taken.iter().any(|taken| taken.overlaps(*subnet)));
    free.ok_or_else(|| {
        Rejected::new(ErrorCode::WrongState, format!("all subnets of the project range {range} are in use"))
    })
}
