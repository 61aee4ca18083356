//! Users' writes of migrations, and what other writes change in a running one.

use dunlin_model::capabilities::{DriverPower, unsupported};
use dunlin_model::event::EventLevel;
use dunlin_model::host::Host;
use dunlin_model::migration::{
    Migration, MigrationCause, MigrationOutcome, MigrationPhase, MigrationSpec, MigrationStatus, WhenStuck,
};
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::{ErrorCode, HostId, Kind, Labels, Level, MigrationId, Name};

use super::{may_have_gone_on, offline, steps};
use crate::command::MigrationEvent;
use crate::disks::volume;
use crate::draft::Draft;
use crate::{Rejected, State, task};

impl State {
    /// The host of a VM, if the VM can be live-migrated now. The error says why it cannot.
    pub fn check_movable(&self, vm: &Vm) -> Result<&Host, Rejected> {
        self.check_movable_unless(vm, self.held(vm.metadata.uid))
    }

    /// The same, for a VM that is `held` on its host for this reason.
    fn check_movable_unless(&self, vm: &Vm, held: Option<String>) -> Result<&Host, Rejected> {
        let name = &vm.metadata.name;
        let wrong = |why: String| Rejected::new(ErrorCode::WrongState, format!("VM {name} {why}"));
        if let Some(migration) = self.migration_of(vm) {
            return Err(wrong(format!("is already being migrated (migration {})", migration.metadata.name)));
        }
        if let Some(what) = task::hold(self, vm) {
            return Err(wrong(what));
        }
        if !matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused) || vm.spec.power == Power::Stopped {
            let phase = if vm.spec.power == Power::Stopped {
                "being stopped".to_owned()
            } else {
                vm.status.phase.to_string()
            };
            return Err(wrong(format!("is {phase}; only a running or paused VM can be migrated")));
        }
        let host = vm.status.host.and_then(|host| self.host(host));
        let host = host.ok_or_else(|| wrong("has no host".to_owned()))?;
        let driver = host.status.capabilities.driver(vm.spec.driver);
        let can = |power| driver.is_some_and(|driver| !driver.lacks(power));
        let lacks = |what: &str| {
            let verb = format!("migrate {what}").trim_end().to_owned();
            Rejected::new(ErrorCode::Unsupported, unsupported(vm.spec.driver, &verb))
        };
        if !can(DriverPower::Migrate) {
            return Err(lacks(""));
        }
        if vm.spec.has_local_disks() && !can(DriverPower::MigrateStorage) {
            return Err(lacks("with disks that are not shared"));
        }
        if let Some(why) = held {
            return Err(wrong(format!("cannot be migrated: {why}")));
        }
        Ok(host)
    }
}

pub(crate) fn create(
    draft: &mut Draft,
    uid: MigrationId,
    name: &Name,
    spec: &MigrationSpec,
) -> Result<(), Rejected> {
    spec.limits.validate()?;
    let mut vm = draft.take::<Vm>(spec.vm)?;
    // The snapshot of a backup that has just ended is gone in a moment: the migration waits for that.
    let waits = draft.state.level() >= Level::BACKUP_SCHEDULES;
    let held = if waits { draft.state.held_beyond_cleanup(spec.vm) } else { draft.state.held(spec.vm) };
    let offline = offline::applies(draft.state, &vm, spec);
    let from = match offline {
        true => offline::source(draft.state, &vm, spec.to.as_ref())?.clone(),
        false => draft.state.check_movable_unless(&vm, held)?.clone(),
    };
    let driver = from.status.capabilities.driver(vm.spec.driver);
    if spec.limits.when_stuck == WhenStuck::PostCopy
        && driver.is_none_or(|driver| driver.lacks(DriverPower::PostCopy))
    {
        let verb = "migrate with post_copy";
        return Err(Rejected::new(ErrorCode::Unsupported, unsupported(vm.spec.driver, verb)));
    }
    if let Some(to) = &spec.to {
        let to = draft.state.find::<Host>(to)?;
        if to.metadata.uid == from.metadata.uid {
            let message = format!("VM {} is on host {} already", vm.metadata.name, to.metadata.name);
            return Err(Rejected::new(ErrorCode::WrongState, message));
        }
    }
    let staying =
        volume::awaited_on_host(draft.state, &vm).filter(|_| draft.state.level() >= Level::ADMISSION);
    if let Some(volume) = staying.map(|volume| volume.called().clone()) {
        let name = &vm.metadata.name;
        draft.warn(format!(
            "the pending changes of VM {name} can take effect only on the host of volume {volume}"
        ));
    }
    let metadata = draft.new_metadata::<Migration, _>(uid, uid.0, name, &Labels::new())?;
    let status = MigrationStatus {
        from: Some(from.metadata.uid),
        from_name: Some(from.metadata.name.clone()),
        history: vec![(MigrationPhase::Planned, draft.now())],
        offline,
        ..MigrationStatus::default()
    };
    let spec = MigrationSpec { vm_name: vm.metadata.name.clone(), ..spec.clone() };
    let migration = Migration { metadata, spec: spec.into(), status };
    vm.status.migration = Some(uid);
    let message = format!("VM {} is to leave host {}", vm.metadata.name, from.metadata.name);
    draft.event(EventLevel::Normal, "MigrationPlanned", &migration, message);
    draft.put(migration);
    draft.put(vm);
    Ok(())
}

pub(crate) fn cancel(draft: &mut Draft, uid: MigrationId) -> Result<(), Rejected> {
    let mut migration = draft.take::<Migration>(uid)?;
    let wrong = |why: &str| {
        Rejected::new(ErrorCode::WrongState, format!("migration {} {why}", migration.metadata.name))
    };
    match migration.status.phase {
        MigrationPhase::Done | MigrationPhase::Aborted => return Err(wrong("has already ended")),
        MigrationPhase::Switching => {
            return Err(wrong(
                "can no longer be cancelled: its VM already belongs to the destination; migrate it back instead",
            ));
        }
        MigrationPhase::Aborting => return Ok(()),
        MigrationPhase::Planned
        | MigrationPhase::Reserved
        | MigrationPhase::Prepared
        | MigrationPhase::Copying => {}
    }
    migration.status.cancel = true;
    "Cancelled".clone_into(&mut migration.status.reason);
    "cancelled on request".clone_into(&mut migration.status.message);
    draft.put(migration);
    Ok(())
}

/// Cancels the migrations of a cancelled drain, except those that are already handed over.
pub(crate) fn call_off_drain(draft: &mut Draft, host: HostId) -> Result<(), Rejected> {
    let moves: Vec<Migration> = draft.state.host_migrations(host).cloned().collect();
    for mut migration in moves {
        let ours = migration.spec.cause == MigrationCause::Drain && migration.status.from == Some(host);
        if ours && migration.status.phase.is_before_hand_over() && !migration.status.cancel {
            migration.status.cancel = true;
            "Cancelled".clone_into(&mut migration.status.reason);
            "the drain of its host was cancelled".clone_into(&mut migration.status.message);
            draft.put(migration);
        }
    }
    Ok(())
}

/// Ends the migrations of a host that is removed. The admin vouches that nothing runs there any more.
pub(crate) fn host_removed(draft: &mut Draft, host: HostId) -> Result<(), Rejected> {
    let moves: Vec<Migration> = draft.state.host_migrations(host).cloned().collect();
    for migration in moves {
        let id = migration.metadata.uid;
        let reason = "HostRemoved".to_owned();
        let message = "a host of the migration was removed".to_owned();
        if migration.status.phase.is_before_hand_over() {
            steps::step(draft, id, &MigrationEvent::Abort { reason, message })?;
        } else if migration.status.phase == MigrationPhase::Switching && migration.status.to == Some(host) {
            let deleting =
                draft.state.vm(migration.spec.vm).is_none_or(|vm| vm.status.phase == VmPhase::Deleting);
            let event = if deleting {
                let figures = migration.status.figures.unwrap_or_default();
                MigrationEvent::Arrived { figures, outcome: MigrationOutcome::Gone }
            } else {
                MigrationEvent::HandBack { reason, message }
            };
            let vm = draft.take::<Vm>(migration.spec.vm)?;
            let gone_on = may_have_gone_on(&migration, &vm) && draft.state.level() >= Level::UNSEEN_MOVES;
            steps::step(draft, id, &event)?;
            if gone_on && !deleting {
                steps::start_afresh(draft, migration.spec.vm)?;
            }
        }
    }
    draft.answer(Kind::Host, host.0);
    Ok(())
}
