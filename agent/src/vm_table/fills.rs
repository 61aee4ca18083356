//! How far the disks of guests are filled from their backups.

use dunlin_drivers::hypervisor::Run;
use dunlin_model::capabilities::DriverName;
use dunlin_model::vm::fill::{Fill, FillProgress};
use dunlin_model::{Incarnation, Name, VmId};

use super::VmTable;

/// A disk of a running guest that is not known to be filled.
#[derive(Debug)]
pub(crate) struct Unfilled {
    pub(crate) vm: VmId,
    pub(crate) incarnation: Incarnation,
    pub(crate) driver: DriverName,
    pub(crate) disk: Name,
    pub(crate) fill: Fill,
}

impl VmTable {
    pub(crate) fn unfilled(&self) -> Vec<Unfilled> {
        let mut all = Vec::new();
        for (vm, slot) in &self.lock().slots {
            let guest = slot.guest.as_ref().filter(|guest| matches!(guest.run, Run::Running | Run::Paused));
            let Some((guest, desired)) = guest.zip(slot.desired.as_ref()) else { continue };
            let (incarnation, driver) = (guest.incarnation, desired.spec.driver);
            let is_done = |disk: &Name| {
                slot.fills.0 == incarnation && slot.fills.1.get(disk) == Some(&FillProgress::DONE)
            };
            all.extend(desired.spec.disks.iter().filter(|disk| !is_done(&disk.name)).filter_map(|disk| {
                Some(Unfilled {
                    vm: *vm,
                    incarnation,
                    driver,
                    disk: disk.name.clone(),
                    fill: Fill::of(&desired.fills, disk)?,
                })
            }));
        }
        all
    }

    pub(crate) fn note_fill(&self, of: &Unfilled, mut progress: FillProgress) {
        let mut inner = self.lock();
        let Some(slot) = inner.slots.get_mut(&of.vm) else { return };
        if slot.fills.0 != of.incarnation {
            slot.fills = (of.incarnation, Default::default());
        }
        // A job that starts again counts from 0.
        progress.percent = progress
            .percent
            .max(slot.fills.1.get(&of.disk).map_or(of.fill.progress.percent, |last| last.percent));
        if slot.fills.1.insert(of.disk.clone(), progress.clone()) != Some(progress) {
            inner.dirty.insert(of.vm);
            drop(inner);
            self.changed.notify_one();
        }
    }
}
