//! The host's side of device passthrough: finds PCI and USB devices, takes them from the host's drivers, and gives them back.
//!
//! Every change is journaled before it is made, and can be undone whether it was made or not. All calls block.

mod change;
mod function;
mod inventory;
mod names;
mod plan;
mod program;
mod sysfs;
mod usage;
mod vgpu_memory;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use dunlin_model::VmId;
use dunlin_model::passthrough::{AssignedDevice, HostDevice};
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use self::inventory::Inventory;
use self::plan::Plan;
use self::sysfs::Sysfs;
use crate::hypervisor::LaunchDevice;

/// The format of the journal.
const VERSION: u32 = 1;

/// Why a device cannot be taken or given back.
#[derive(Debug, Error)]
pub enum PassthroughError {
    /// The device is not as it was when it was reserved.
    #[error("device {address} cannot be passed through: {why}")]
    Unavailable {
        /// Its address.
        address: String,
        /// The reason.
        why: String,
    },
    /// The kernel refuses a change, or the journal cannot be written.
    #[error("{path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        #[source]
        source: io::Error,
    },
    /// A network card refuses the settings of its function.
    #[error("cannot configure the SR-IOV function: {0}")]
    Function(String),
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> PassthroughError {
    move |source| PassthroughError::File { path: path.to_owned(), source }
}

/// What was done for the VMs. A reboot undoes all of it, so the file need not outlast one.
#[derive(Debug, Serialize, Deserialize)]
struct Journal {
    version: u32,
    boot_id: String,
    claims: BTreeMap<VmId, Claim>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Claim {
    plans: Vec<Plan>,
    #[serde(skip)]
    start: Weak<()>,
}

/// Devices that are ready for a guest. They are not given back while this exists.
#[derive(Debug, Default)]
pub struct Acquired {
    /// What the driver needs of each.
    pub devices: Vec<LaunchDevice>,
    start: Arc<()>,
}

/// The devices of one host.
#[derive(Debug)]
pub struct Passthrough {
    sysfs: Sysfs,
    file: PathBuf,
    journal: Journal,
    names: names::Names,
}

impl Passthrough {
    /// Reads the journal in `file`. `root` has the kernel's `sys`, `proc` and `dev`.
    #[must_use]
    pub fn open(root: &Path, file: PathBuf) -> Self {
        let sysfs = Sysfs(root.to_owned());
        let boot_id = sysfs::read(sysfs.path("proc/sys/kernel/random/boot_id"));
        let stored = serde_json::from_str::<Journal>(&sysfs::read(&file)).ok();
        let claims = stored.filter(|stored| stored.boot_id == boot_id).map(|stored| stored.claims);
        let journal = Journal { version: VERSION, boot_id, claims: claims.unwrap_or_default() };
        Self { sysfs, file, journal, names: names::Names::default() }
    }

    /// The devices as they are now. `is_unknown`: the cluster does not know that this VM has any, as after a restore.
    pub fn inventory(&mut self, is_unknown: impl Fn(VmId) -> bool) -> Inventory {
        let mut inventory = inventory::scan(&self.sysfs);
        vgpu_memory::limit(&self.sysfs, &mut inventory.devices);
        self.names.describe(&self.sysfs, &mut inventory.devices);
        for device in &mut inventory.devices {
            if let Some(vm) = self.holder(device).filter(|vm| is_unknown(*vm)) {
                device.problem = format!("guest {vm} has it");
            }
        }
        inventory
    }

    fn holder(&self, device: &HostDevice) -> Option<VmId> {
        let has_it = |claim: &Claim| claim.plans.iter().any(|plan| plan.exclusive.contains(&device.address));
        self.journal.claims.iter().find(|(_, claim)| has_it(claim)).map(|(vm, _)| *vm)
    }

    /// Takes all devices of a VM from the host, or none.
    pub fn acquire(&mut self, vm: VmId, assigned: &[AssignedDevice]) -> Result<Acquired, PassthroughError> {
        self.release(vm)?;
        let inventory = inventory::scan(&self.sysfs).devices;
        let mut plans = Vec::new();
        for (index, wanted) in (0..).zip(assigned) {
            let refuse = |why: String| PassthroughError::Unavailable { address: wanted.address.clone(), why };
            let device = inventory.iter().find(|device| wanted.is(device));
            let device = device
                .ok_or_else(|| refuse(format!("there is no {} at this address any more", wanted.id)))?;
            if self.holder(device).is_some() {
                return Err(refuse("another guest still has it".to_owned()));
            }
            plans.push(Plan::new(&self.sysfs, (vm, index), wanted, device).map_err(refuse)?);
        }
        let mut acquired = Acquired::default();
        self.journal
            .claims
            .insert(vm, Claim { plans: plans.clone(), start: Arc::downgrade(&acquired.start) });
        let applied = self.store().and_then(|()| plans.iter().map(|plan| plan.apply(&self.sysfs)).collect());
        acquired.devices = applied.inspect_err(|_| self.try_release(vm))?;
        Ok(acquired)
    }

    /// Gives back the devices of all VMs that are not starting and have no process.
    pub fn release_idle(&mut self, has_process: impl Fn(VmId) -> bool) {
        let idle = self
            .journal
            .claims
            .iter()
            .filter(|(vm, claim)| claim.start.strong_count() == 0 && !has_process(**vm));
        for vm in idle.map(|(vm, _)| *vm).collect::<Vec<_>>() {
            self.try_release(vm);
        }
    }

    fn try_release(&mut self, vm: VmId) {
        if let Err(error) = self.release(vm) {
            tracing::warn!(%vm, %error, "its devices cannot be given back yet");
        }
    }

    fn release(&mut self, vm: VmId) -> Result<(), PassthroughError> {
        let Some(claim) = self.journal.claims.get(&vm) else { return Ok(()) };
        claim.plans.iter().rev().try_for_each(|plan| plan.undo(&self.sysfs))?;
        self.journal.claims.remove(&vm);
        self.store()
    }

    /// Creates the SR-IOV functions of a card, unless it has some: a change of their number would destroy them.
    pub fn create_functions(&self, card: &str, count: u32) -> Result<(), PassthroughError> {
        let file = self.sysfs.pci(card).join("sriov_numvfs");
        if sysfs::read(&file) == "0" { sysfs::write(file, &count.to_string()) } else { Ok(()) }
    }

    fn store(&self) -> Result<(), PassthroughError> {
        let (draft, text) = (self.file.with_extension("new"), serde_json::json!(self.journal).to_string());
        std::fs::write(&draft, text)
            .and_then(|()| std::fs::rename(&draft, &self.file))
            .map_err(failed(&self.file))
    }
}
