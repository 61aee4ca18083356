//! Snapshots in the simulation: which ones each host has, what users do with them, and what must hold at rest.

use dunlin_model::desired::ActOrder;
use dunlin_model::observed::{ActReport, EndCause, SavedFile};
use dunlin_model::snapshot::{SnapshotPhase, SnapshotSpec};
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::{Kind, Labels, SnapshotId, TaskId, VmId};
use dunlin_state::Write;

use super::World;
use super::agent::{Host, Stage};

impl Host {
    /// Carries out an act on a snapshot at once. Interrupted acts are tested with the journal of the real agent.
    pub(super) fn keep(&mut self, order: &ActOrder) {
        let snapshot = order.snapshot.as_ref().expect("an act on a snapshot says which");
        let key = (order.vm, snapshot.uid);
        let guest = self.processes.get(&order.vm);
        let ready = guest.is_some_and(|guest| matches!(guest.stage, Stage::Running | Stage::Paused));
        let other = guest.is_some_and(|guest| guest.incarnation != order.incarnation);
        let done = match order.act {
            Act::Snapshot { .. } if other || guest.is_some() != ready || snapshot.memory != ready => false,
            Act::Snapshot { .. } => self.disk.contains_key(&order.vm) && self.kept.insert(key),
            Act::Revert { .. } if other || !self.kept.contains(&key) => false,
            Act::Revert { .. } => {
                self.end(order.vm, EndCause::Told, "reverted");
                let saved = SavedFile {
                    path: format!("/saved/{}", order.task),
                    size_bytes: 1,
                    incarnation: order.incarnation,
                };
                let record = self.disk.get_mut(&order.vm);
                record.into_iter().for_each(|record| record.saved = snapshot.memory.then(|| saved.clone()));
                true
            }
            _ => {
                self.kept.remove(&key);
                true
            }
        };
        let report = ActReport {
            task: order.task,
            phase: if done { TaskPhase::Succeeded } else { TaskPhase::Failed },
            progress_percent: 100,
            message: "as it was found".to_owned(),
            size: None,
            backup: None,
            boot_entries: Default::default(),
        };
        self.journal.insert(order.task, report);
    }
}

impl World {
    pub(super) fn snapshots(&mut self, vm: VmId) {
        let known = self.state.snapshots_of(vm).map(|snapshot| snapshot.metadata.uid).collect::<Vec<_>>();
        let one = self.rng.pick(&known).and_then(|uid| self.state.snapshot(uid)).cloned();
        match (one, self.rng.below(4)) {
            (Some(one), 0) => self.write(Write::DeleteSnapshot { uid: one.metadata.uid }),
            (Some(one), 1 | 2) => self.task(Act::Revert { snapshot: one.metadata.name }, Kind::Vm, vm.0),
            _ => {
                let spec = SnapshotSpec {
                    vm,
                    vm_name: "any".parse().unwrap(),
                    memory: self.rng.chance(50),
                    quiesce: false,
                    copy_before_write: false,
                    description: String::new(),
                };
                let (uid, task) = (SnapshotId(self.rng.uuid()), TaskId(self.rng.uuid()));
                self.write(Write::CreateSnapshot {
                    uid,
                    name: format!("s{}", self.index).parse().unwrap(),
                    labels: Labels::new(),
                    task,
                    task_name: format!("k{}", self.index).parse().unwrap(),
                    spec,
                });
            }
        }
    }

    /// At rest, every snapshot is on its host or was never made, and no host has one that the cluster does not know.
    pub(super) fn snapshots_at_rest(&self) {
        for snapshot in self.state.snapshots() {
            let (uid, phase) = (snapshot.metadata.uid, snapshot.status.phase);
            let mut keepers = self.hosts.iter().filter(|host| host.kept.contains(&(snapshot.spec.vm, uid)));
            let held = keepers.next().map(|host| host.id);
            let lost = self.hosts.iter().any(|host| host.lost_disk);
            let right = match phase {
                SnapshotPhase::Ready => lost || held.is_some() && held == self.state.snapshot_host(snapshot),
                SnapshotPhase::Failed => held.is_none(),
                SnapshotPhase::Creating | SnapshotPhase::Deleting => false,
            };
            if !right {
                self.fail(&format!("snapshot {} is {phase}, and {held:?} has it", snapshot.metadata.name));
            }
        }
        for (vm, uid) in self.hosts.iter().flat_map(|host| &host.kept) {
            if self.state.snapshot(*uid).is_none() {
                self.fail(&format!("a snapshot of {vm} is left that nobody knows"));
            }
        }
    }
}
