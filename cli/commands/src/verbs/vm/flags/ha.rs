//! Flags for the high availability of a VM.

use clap::Args;
use dunlin_model::Name;
use dunlin_model::vm::VmSpec;

use crate::args::whole;
use crate::verbs::shared::flags::{named, set};

#[derive(Debug, Default, Args)]
pub(super) struct HaFlags {
    /// Restart the VM elsewhere if its host fails; the other --ha flags imply this
    #[arg(long)]
    ha: bool,
    /// HA restart priority, 0 to 100; higher priorities restart first [default: 50]
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("0 to 100"))]
    ha_priority: Option<u32>,
    /// VMs that must be running before this one starts, replacing the current list; '' for none
    #[arg(long, value_name = "VM", value_delimiter = ',')]
    ha_after: Option<Vec<String>>,
    /// Storage pool through which the VM's host renews its lease [default: the pool of its first disk in a shared directory, Ceph or a SAN]
    #[arg(long, value_name = "POOL")]
    ha_lease_pool: Option<Name>,
    /// Add a watchdog device, which resets the VM if its guest hangs; the guest has to start it
    #[arg(long)]
    watchdog: bool,
}

impl HaFlags {
    pub(super) fn apply(&self, spec: &mut VmSpec) -> Result<(), dunlin_model::Invalid> {
        spec.watchdog |= self.watchdog;
        if !self.ha && self.ha_priority.is_none() && self.ha_after.is_none() && self.ha_lease_pool.is_none() {
            return Ok(());
        }
        let ha = spec.ha.get_or_insert_default();
        set(&mut ha.priority, self.ha_priority);
        set(&mut ha.lease_pool, self.ha_lease_pool.clone().map(Some));
        if let Some(names) = &self.ha_after {
            let names = names.iter().map(|name| name.trim()).filter(|name| !name.is_empty());
            ha.after = names.map(|name| named("--ha-after", name)).collect::<Result<_, _>>()?;
        }
        Ok(())
    }
}
