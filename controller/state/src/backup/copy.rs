//! Backups that are copied from another storage pool. A copy has one task, with its own uid, and ends like any backup. Once complete, it
//! does not need its original.

use dunlin_model::backup::{Backup, BackupPhase, BackupSpec, BackupStatus, CopyOrder, EarlierCopy};
use dunlin_model::host::Host;
use dunlin_model::pool::Pool;
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::{ErrorCode, Incarnation, Invalid, Kind, Name, TaskId, VmId};

use super::named;
use crate::draft::Draft;
use crate::state::OrderFor;
use crate::{Lookup, Rejected, State, task};

impl State {
    /// The Ready backup of a VM in a pool whose disks are the newest.
    #[must_use]
    pub fn newest_backup(&self, vm: VmId, pool: &Name) -> Option<&Backup> {
        self.ready_backups(vm, pool).max_by_key(|backup| backup.status.taken)
    }

    fn ready_backups(&self, vm: VmId, pool: &Name) -> impl Iterator<Item = &Backup> {
        let backups = self.backups_of(vm);
        backups.filter(move |backup| backup.spec.pool == *pool && backup.status.phase == BackupPhase::Ready)
    }

    /// What a host has to know to fill this copy.
    #[must_use]
    pub fn copy_order(&self, copy: &Backup) -> Option<CopyOrder> {
        let original = self.original_of(copy)?;
        let from = original.spec.pool.clone();
        let pair = |other: &Backup| {
            let original = self.original_of(other).filter(|original| original.spec.pool == from)?;
            Some(EarlierCopy { original: original.metadata.uid, copy: other.metadata.uid })
        };
        let earlier = copy.status.vm.and_then(|vm| self.ready_backups(vm, &copy.spec.pool).find_map(pair));
        Some(CopyOrder { backup: copy.clone().into(), from, original: original.metadata.uid, earlier })
    }

    /// Its name may belong to another backup by now.
    fn original_of(&self, copy: &Backup) -> Option<&Backup> {
        let original = self.backup_named(copy.spec.copy_of.as_ref()?)?;
        ((original.status.vm, original.status.taken) == (copy.status.vm, copy.status.taken))
            .then_some(original)
    }

    /// A copy that is being filled from this backup.
    pub(super) fn unfinished_copy_of(&self, original: &Name) -> Option<&Backup> {
        let mut unfinished = self.lookup::<Backup>(Lookup::Phase(BackupPhase::Creating as usize));
        unfinished.find(|copy| copy.spec.copy_of.as_ref() == Some(original))
    }
}

/// Orders a host that has both pools to fill a new copy.
pub(super) fn begin(draft: &mut Draft<'_>, copy: &Backup, original: &Name) -> Result<(), Rejected> {
    let (state, uid) = (&*draft.state, copy.metadata.uid);
    let (original, pool) = (state.find::<Backup>(original)?, state.find::<Pool>(&copy.spec.pool)?);
    let host = host_for(state, original, &copy.spec.pool)?;
    let spec = BackupSpec { vm_name: original.spec.vm_name.clone(), ..copy.spec.clone() };
    let status = BackupStatus {
        phase: BackupPhase::Creating,
        attempt: 0,
        host_name: Some(host.metadata.name.clone()),
        stored_bytes: 0,
        read_bytes: 0,
        read_whole: [].into(),
        verified: None,
        message: String::new(),
        ..original.status.clone()
    };
    let act = Act::CopyBackup { backup: copy.metadata.name.clone() };
    let task = TaskSpec { act, kind: Kind::Pool, uid: pool.metadata.uid.0, name: spec.pool.clone() };
    // As for other tasks on pools, the pool's uid takes the place of a VM's.
    let order = OrderFor { vm: VmId(task.uid), host: host.metadata.uid, incarnation: Incarnation::default() };
    draft.put(Backup { metadata: copy.metadata.clone(), spec, status });
    draft.state.orders.insert(TaskId(uid.0), order);
    task::begin(draft, TaskId(uid.0), &named(&copy.metadata.name, "copy", uid), task, None)?;
    draft.answer(Kind::Backup, uid.0);
    Ok(())
}

/// The host that has made the original comes first, which spreads the copies of a schedule.
fn host_for<'a>(state: &'a State, original: &Backup, to: &Name) -> Result<&'a Host, Rejected> {
    let (name, from, phase) = (&original.metadata.name, &original.spec.pool, original.status.phase);
    if from == to {
        let problem = format!("backup {name} is in pool {to} already");
        return Err(Invalid::new("spec.pool", problem, "another pool").into());
    }
    let refusal =
        |why: String| Rejected::new(ErrorCode::WrongState, format!("cannot copy backup {name}: {why}"));
    if phase != BackupPhase::Ready {
        return Err(refusal(format!("it is {phase}")));
    }
    let maker = original.status.host_name.as_ref().and_then(|host| state.host_named(host));
    let has_both = |host: &Host| state.has_pool(host, from) && state.has_pool(host, to);
    let host =
        state.able_host(maker.map(|host| host.metadata.uid), has_both).and_then(|host| state.host(host));
    host.ok_or_else(|| refusal(format!("no host that is up has both pool {from} and pool {to}")))
}
