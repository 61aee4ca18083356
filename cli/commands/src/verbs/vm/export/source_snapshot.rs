//! The snapshot from which an export reads. That of a running VM is kept by copy-before-write, so it can be lost, and is then taken again.

use dunlin_client::{Change, idempotency_key};
use dunlin_model::snapshot::SnapshotSpec;
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::{ErrorCode, Fault, Kind, Labels, Level, Name, Object};

use crate::args::{ListArgs, WaitArgs};
use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;
use crate::verbs::shared::vms::{derived_name, fetch};
use crate::verbs::shared::{feature_level, listing};
use crate::verbs::snapshot::{self, temporary};
use crate::wait::{self, Verdict};

/// Limit for the snapshot. It has no memory, and takes a moment.
const SNAPSHOT_WAIT: WaitArgs = WaitArgs { wait: true, wait_s: 300, since: None };
/// Limit for a backup or a migration of the VM: as long as a backup may take.
const VM_WAIT: WaitArgs = WaitArgs { wait: true, wait_s: 24 * 3600, since: None };
/// Snapshots that may be lost. The next one is stored in the disks: that pauses the guest for longer, but nothing interrupts it.
const LOSSES_MAX: u32 = 2;

pub(super) struct SourceSnapshot<'a> {
    session: &'a Session,
    quiesce: bool,
    /// How many more snapshots are kept by copy-before-write.
    tries_left: u32,
    /// Set before the snapshot is created, because it may exist even if no response arrives.
    name: Option<Name>,
    /// The snapshot was created, but not taken.
    has_failed: bool,
}

impl<'a> SourceSnapshot<'a> {
    pub(super) async fn new(session: &'a Session, quiesce: bool) -> Self {
        let is_able =
            feature_level::level(session).await.is_some_and(|level| level >= Level::COPY_BEFORE_WRITE);
        Self {
            session,
            quiesce,
            tries_left: if is_able { LOSSES_MAX } else { 0 },
            name: None,
            has_failed: false,
        }
    }

    /// Waits for the backup that a new snapshot would interrupt. Returns the VM as it is then.
    pub(super) async fn await_backups(&self, mut vm: Vm) -> Result<Vm, Failure> {
        let fleet = &self.session.fleet;
        let of_vm =
            ListArgs { field_selector: format!("spec.vm_name={}", vm.metadata.name), ..ListArgs::default() };
        for object in fleet.select(listing::ask(Kind::Snapshot, &of_vm)?).await?.objects {
            if matches!(&object, Object::Snapshot(one) if one.spec.copy_before_write && one.status.backup.is_some())
            {
                output::remark("waiting for the VM's running backup to finish");
                wait::until(fleet, VM_WAIT, object, wait::gone).await?;
                vm = self.settled(&vm).await?;
            }
        }
        Ok(vm)
    }

    /// The name of the snapshot, which is taken at the first call.
    pub(super) async fn name(&mut self, vm: &Vm) -> Result<Name, Failure> {
        if let Some(name) = &self.name {
            return Ok(name.clone());
        }
        let name = derived_name(&format!("export-{}", vm.metadata.name), uuid::Uuid::new_v4())?;
        self.name = Some(name.clone());
        let spec = SnapshotSpec {
            vm: vm.metadata.uid,
            vm_name: vm.metadata.name.clone(),
            memory: false,
            quiesce: self.quiesce,
            copy_before_write: self.tries_left > 0,
            description: "made to export the VM, and deleted afterwards".to_owned(),
        };
        let fleet = &self.session.fleet;
        let created =
            fleet.create(snapshot::new_snapshot(name.clone(), Labels::new(), spec), &idempotency_key()).await;
        let created = created.map_err(|fault| Fault {
            message: format!("exporting takes a snapshot of the VM: {}", fault.message),
            ..fault
        })?;
        let taken = wait::until(fleet, SNAPSHOT_WAIT, created, wait::snapshot_taken).await;
        self.has_failed = taken.is_err();
        taken.map(|_| name)
    }

    /// Gives the snapshot up, and returns the VM once another can be taken. Returns the failure if that would not help.
    pub(super) async fn begin_again(&mut self, vm: &Vm, failure: Failure) -> Result<Vm, Failure> {
        let is_lost = self.has_failed || failure.code() == Some(ErrorCode::NotFound);
        if !is_lost || self.tries_left == 0 {
            return Err(failure);
        }
        output::remark(&format!("{failure}; beginning again"));
        (self.tries_left, self.has_failed) = (self.tries_left - 1, false);
        let vm = self.settled(vm).await?;
        self.delete().await;
        Ok(vm)
    }

    /// The VM, once it runs or is off, and no task or migration works on it.
    async fn settled(&self, vm: &Vm) -> Result<Vm, Failure> {
        let uid = vm.metadata.uid.to_string();
        wait::until(&self.session.fleet, VM_WAIT, fetch(self.session, &uid).await?.into(), is_settled)
            .await?;
        fetch(self.session, &uid).await
    }

    pub(super) async fn delete(&mut self) {
        if let Some(name) = &self.name {
            temporary::remove(self.session, Kind::Snapshot, name).await;
        }
        self.name = None;
    }
}

fn is_settled(change: &Change) -> Verdict {
    let (Object::Vm(Vm { spec, status, .. }), false) = (&change.object, change.deleted) else {
        return Verdict::Missed("deleted".to_owned());
    };
    let is_steady = match status.phase {
        VmPhase::Running | VmPhase::Paused => spec.power != Power::Stopped,
        phase => matches!(phase, VmPhase::Stopped | VmPhase::Saved | VmPhase::Failed),
    };
    if is_steady && status.task.is_none() && status.migration.is_none() {
        return Verdict::Reached;
    }
    Verdict::Going(0, "busy".to_owned())
}
