//! Keeps the nftables tables `bridge dunlin` and `inet dunlin` as planned. Each change is one transaction.
//!
//! ```text
//!  guest --> sources --> conntrack --> outbound rules --> bridge --> inbound rules --> guest
//!                                                           +--> gateway: isolation, NAT, published ports
//! ```

mod closed;
mod gateway;
mod groups;
mod nat;
mod ruleset;
mod sources;

use std::path::Path;

pub(crate) use self::gateway::{PROBE_CHAINS, VXLAN_SOURCE_PORT_MIN};
pub(crate) use self::nat::masquerade;
pub(crate) use self::ruleset::TABLE;
use self::ruleset::{INET, Ruleset};
use crate::Error;
use crate::forwarding::{BRIDGES_SET, GUARD_HOOK, Guard};
use crate::netlink::Netfilter;
use crate::plan::Plan;
use crate::tool::NFT;

/// How a bridge learns whether a packet belongs to an open connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tracking {
    /// From `nf_conntrack_bridge`.
    Bridge,
    /// From `br_netfilter`, through a packet mark. That module is never loaded from here, because it would filter every bridge.
    Mark,
    /// It does not.
    None,
}

#[derive(Debug)]
pub(crate) struct Firewall {
    pub(crate) tracking: Tracking,
    netfilter: Netfilter,
    /// What was loaded last, and the kernel's count of transactions after that.
    loaded: Option<(Ruleset, u32)>,
}

impl Firewall {
    /// Finds out what the kernel can do.
    pub(crate) async fn open() -> Result<Self, Error> {
        let probe = |rule: &str| {
            format!("table bridge {TABLE} {{\nchain probe {{\n{rule}\n}}\n}}\ntable inet {TABLE} {{\n}}\n")
        };
        let tracking =
            if NFT.run(&["--check", "--file", "-"], &probe("ct state established accept")).await.is_ok() {
                Tracking::Bridge
            } else {
                NFT.run(&["--check", "--file", "-"], &probe("accept")).await?;
                if Path::new("/proc/sys/net/bridge").exists() { Tracking::Mark } else { Tracking::None }
            };
        let netfilter = Netfilter::open().map_err(Error::system("open a netfilter socket"))?;
        Ok(Self { tracking, netfilter, loaded: None })
    }

    /// Has anybody else changed any table since the last load?
    pub(crate) fn has_foreign_changes(&self) -> bool {
        self.loaded
            .as_ref()
            .is_some_and(|(_, generation)| self.netfilter.generation().ok() != Some(*generation))
    }

    pub(crate) fn may_have_drifted(&self) -> bool {
        self.loaded.as_ref().is_some_and(|(ruleset, _)| !ruleset.is_empty()) && self.has_foreign_changes()
    }

    /// Loads the chains and sets that have changed, or all of them if it is not certain what the kernel has.
    pub(crate) async fn converge(&mut self, plan: &Plan, guard: Option<&Guard>) -> Result<(), Error> {
        let mut ruleset = Ruleset::default();
        if !plan.topology.segments.is_empty() {
            sources::add(&mut ruleset, plan, self.tracking);
            groups::add(&mut ruleset, plan, self.tracking);
            gateway::add(&mut ruleset, plan);
            nat::add(&mut ruleset, plan);
        }
        closed::add(&mut ruleset, plan);
        if let Some(rules) = guard.map(Guard::rules).filter(|rules| !rules.is_empty()) {
            ruleset.dynamic_set(INET, BRIDGES_SET);
            ruleset.hook(INET, "only_guests", GUARD_HOOK, rules);
        }
        let mut generation = self.netfilter.generation()?;
        let loaded = self
            .loaded
            .take()
            .filter(|(loaded, then)| loaded.is_empty() || *then == generation)
            .map(|(loaded, _)| loaded);
        if loaded.as_ref() != Some(&ruleset) {
            NFT.run(&["--file", "-"], &ruleset.script(loaded.as_ref())).await?;
            generation = generation.wrapping_add(1);
        }
        self.loaded = Some((ruleset, generation));
        Ok(())
    }
}
