//! Finds the tracked connections that a change of floating addresses or published ports has outdated. Pure.
//!
//! NAT rules see only the first packet of a connection, and a client that keeps sending keeps its entry for ever.

use std::collections::BTreeSet;
use std::net::IpAddr;

use dunlin_model::network::Transport;

use crate::conntrack::Entry;
use crate::plan::Topology;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outside {
    Floating(IpAddr),
    /// The port of the host, and that of the guest.
    Udp(u16, u16),
}

/// The ways into guests, each with the address of its guest.
#[derive(Debug, Default)]
pub(crate) struct Exposures {
    attached: BTreeSet<(Outside, IpAddr)>,
    /// Without the floating addresses of guests that are arriving or have left.
    active: BTreeSet<(Outside, IpAddr)>,
}

impl Exposures {
    pub(crate) fn of(topology: &Topology) -> Self {
        let mut all = Self::default();
        for port in topology.attachments.values().map(|nic| &nic.port) {
            for udp in port.publish.iter().filter(|published| published.transport == Transport::Udp) {
                all.active.extend(port.addresses().map(|guest| (Outside::Udp(udp.host, udp.guest), guest)));
            }
            if let Some((floating, guest)) = port.floating.zip(port.ip) {
                let set =
                    if topology.floating.contains(&floating) { &mut all.active } else { &mut all.attached };
                set.insert((Outside::Floating(floating.into()), guest.into()));
            }
        }
        all.attached.extend(&all.active);
        all
    }

    /// Selects what is outdated on a host with the `local` addresses. None: nothing can be.
    pub(crate) fn outdated_since(
        &self,
        before: &Self,
        local: BTreeSet<IpAddr>,
    ) -> Option<impl Fn(&Entry<'_>) -> bool + use<>> {
        let (added, removed) = (&self.active - &before.active, &before.attached - &self.attached);
        (!added.is_empty() || !removed.is_empty()).then_some(
            move |Entry { original, reply, .. }: &Entry<'_>| {
                let is_for = |outside| match outside {
                    Outside::Floating(address) => original.to.ip() == address,
                    Outside::Udp(port, _) => {
                        original.transport == Some(Transport::Udp)
                            && original.to.port() == port
                            && local.contains(&original.to.ip())
                    }
                };
                let misses = |&(outside, guest): &(Outside, IpAddr)| {
                    is_for(outside) && reply.from.is_ipv4() == guest.is_ipv4() && reply.from.ip() != guest
                };
                let uses = |&(outside, guest): &(Outside, IpAddr)| {
                    (is_for(outside) && reply.from.ip() == guest)
                        || (outside, guest) == (Outside::Floating(reply.to.ip()), original.from.ip())
                };
                added.iter().any(misses) || removed.iter().any(uses)
            },
        )
    }
}
