//! What a host has found when it checked the backups in a storage pool: damage, missing files, and backups that the cluster does not know.
//!
//! Unknown backups may be from a cluster that no longer exists, or newer than the backup from which this cluster was restored.

use dunlin_model::backup::{Backup, BackupPhase, BackupSpec, BackupStatus, CheckedBackup, CheckedBackups};
use dunlin_model::event::EventLevel;
use dunlin_model::task::{Act, Task, TaskPhase};
use dunlin_model::{BackupId, ErrorCode, Kind, Labels, Level, Name, PoolId, TaskId, Timestamp};

use super::{is_followed, is_foreign, named, refuse_needed};
use crate::draft::Draft;
use crate::project_identity::{assign_backup, disown_succeeded, matched_by_name};
use crate::{Rejected, State, Typed as _, act};

/// Storing a backup takes a day at most, ms: if an older one was not found, it is missing.
const MAKING_MAX_MS: u64 = 24 * 3_600_000;
/// Hosts remember for a minute which files a share has. This is far more, ms.
const LISTING_MAX_MS: u64 = 3_600_000;
/// Message of a backup that is missing in its pool.
const MISSING: &str = "its file is missing in the storage pool";
/// The name of the VM of a backup whose manifest cannot be read.
const UNKNOWN_VM: &str = "unknown";

/// Stores the results for some backups. The last of them end the task, which fails if the pool has damaged backups.
pub(crate) fn checked(draft: &mut Draft<'_>, uid: TaskId, checked: &CheckedBackups) -> Result<(), Rejected> {
    let mut task = draft.take::<Task>(uid)?;
    if task.status.checked != checked.after || task.status.phase.is_terminal() {
        let message = format!("task {}: these backups were checked already", task.metadata.name);
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    let (pool, begun) = (task.spec.name.clone(), task.metadata.created);
    let verify = task.spec.act == Act::CheckBackups { verify: true };
    for one in &checked.backups {
        note(draft, &pool, verify, one)?;
        task.status.checked = Some(one.uid);
    }
    let pool_uid = PoolId(task.spec.uid);
    let only_lists = task.spec.act == Act::ListBackups;
    draft.put(task);
    if only_lists {
        let gone = checked.gone.iter().filter_map(|uid| draft.state.backup(*uid));
        let gone: Vec<_> = gone
            .filter(|backup| backup.spec.pool == pool && is_foreign(draft.state, backup))
            .cloned()
            .collect();
        gone.into_iter().for_each(|backup| lose(draft, backup));
    } else {
        miss(draft, &pool, begun, checked);
    }
    if !checked.is_last {
        return Ok(());
    }
    disown_succeeded(draft);
    if only_lists {
        return act::progress(draft, uid, TaskPhase::Succeeded, 100, "the backups are listed", None);
    }
    let ours = || draft.state.backups().filter(|backup| backup.spec.pool == pool);
    let damaged = ours().filter(|backup| backup.status.phase == BackupPhase::Damaged).count();
    let matched = matched_by_name(draft.state, begun);
    let message = format!("{} backups, {damaged} of them damaged{matched}", ours().count());
    if draft.state.level() < Level::BACKUP_DAMAGE {
        return act::progress(draft, uid, TaskPhase::Succeeded, 100, &message, None);
    }
    if let Some(mut pool) = draft.state.pool(pool_uid).cloned() {
        // Also if that is earlier than what another check has seen: this one may have called backups sound from what it read before.
        pool.status.damage_checked = checked.damage_met;
        pool.status.verified = pool.status.verified.max(verify.then_some(begun));
        draft.put(pool);
    }
    let phase = if damaged == 0 { TaskPhase::Succeeded } else { TaskPhase::Failed };
    act::progress(draft, uid, phase, 100, &message, None)
}

fn note(draft: &mut Draft<'_>, pool: &Name, verify: bool, one: &CheckedBackup) -> Result<(), Rejected> {
    if one.backup.is_some() && draft.state.backup(one.uid).is_some_and(|known| is_unreadable(known, pool)) {
        draft.remove(Kind::Backup, one.uid.0);
    }
    let backup = match (draft.state.backup(one.uid).cloned(), &one.backup) {
        // Its host had stored the backup, but was lost before it could report that, or this state was restored from before the report.
        (Some(known), Some(found))
            if known.spec.pool == *pool && known.status.phase == BackupPhase::Failed =>
        {
            let status = BackupStatus { phase: BackupPhase::Ready, ..found.status.clone() };
            let mut whole = Backup { status, ..known };
            assign_backup(draft.state, &mut whole);
            draft.put(whole.clone());
            whole
        }
        (Some(mut known), _) if known.spec.pool == *pool => {
            if known.status.lost_project.is_some() {
                assign_backup(draft.state, &mut known);
                draft.put(known.clone());
            }
            known
        }
        (None, Some(found)) => match adopted(draft, pool, one, found)? {
            Some(adopted) => adopted,
            None => return Ok(()),
        },
        (None, None) if draft.state.level() >= Level::UNREADABLE_BACKUPS && !one.damage.is_empty() => {
            return add_unreadable(draft, pool, one);
        }
        _ => return Ok(()),
    };
    match backup.status.phase {
        BackupPhase::Failed => {}
        // The backup is in the pool, but its host has yet to report it. The damage counts from then on.
        BackupPhase::Creating => {
            // A check that only lists the files says nothing about what is in them.
            if (verify || !one.damage.is_empty()) && backup.status.message != one.damage {
                let mut made = backup;
                made.status.message.clone_from(&one.damage);
                draft.put(made);
            }
        }
        BackupPhase::Ready | BackupPhase::Damaged => {
            if !one.damage.is_empty() {
                damage(draft, backup, &one.damage);
            } else if verify || backup.status.message == MISSING {
                let mut sound = backup;
                sound.status.phase = BackupPhase::Ready;
                sound.status.message.clear();
                if verify {
                    sound.status.verified = Some(draft.now());
                }
                draft.put(sound);
            }
        }
    }
    Ok(())
}

pub(super) fn damage(draft: &mut Draft<'_>, mut backup: Backup, why: &str) {
    if backup.status.phase != BackupPhase::Damaged {
        let message = format!("VM {}: {why}", backup.spec.vm_name);
        draft.event(EventLevel::Warning, "BackupDamaged", &backup, message);
    }
    backup.status.phase = BackupPhase::Damaged;
    why.clone_into(&mut backup.status.message);
    draft.put(backup);
}

/// Not if it is being deleted, or if there are too many backups.
fn may_add(state: &State, uid: BackupId) -> bool {
    let is_doomed = state.pools().any(|pool| pool.status.discard.contains(&uid.0));
    !is_doomed && state.count(Kind::Backup) < state.backups_max()
}

/// Gives a name to a backup of which only the uid is known, so that it can be deleted: it keeps all data in its pool from being reclaimed.
fn add_unreadable(draft: &mut Draft<'_>, pool: &Name, one: &CheckedBackup) -> Result<(), Rejected> {
    if may_add(draft.state, one.uid) {
        let vm_name: Name = UNKNOWN_VM.parse()?;
        let name = named(&vm_name, "unreadable", one.uid);
        let metadata = draft.new_metadata::<Backup, _>(one.uid, one.uid.0, &name, &Labels::new())?;
        let spec = BackupSpec::new(vm_name, pool.clone());
        damage(draft, Backup { metadata, spec, status: BackupStatus::default() }, &one.damage);
    }
    Ok(())
}

fn is_unreadable(backup: &Backup, pool: &Name) -> bool {
    let spec = &backup.spec;
    spec.pool == *pool && spec.vm_name.as_str() == UNKNOWN_VM && backup.status.vm.is_none()
}

/// Adds a backup that is in the pool but not in the state, if it may be added.
fn adopted(
    draft: &mut Draft<'_>,
    pool: &Name,
    one: &CheckedBackup,
    found: &Backup,
) -> Result<Option<Backup>, Rejected> {
    if !may_add(draft.state, one.uid) {
        return Ok(None);
    }
    let name = match draft.state.backup_named(&found.metadata.name) {
        Some(_) => named(&found.metadata.name, "found", one.uid),
        None => found.metadata.name.clone(),
    };
    let metadata = draft.new_metadata::<Backup, _>(one.uid, one.uid.0, &name, &found.metadata.labels)?;
    let spec = BackupSpec { pool: pool.clone(), ..found.spec.clone() };
    let mut adopted = Backup { metadata, spec, status: found.status.clone() };
    adopted.status.phase = BackupPhase::Ready;
    assign_backup(draft.state, &mut adopted);
    draft.state.share_spec(&mut adopted.status);
    // Between sites that happens all the time.
    if !draft.state.pool_named(pool).is_some_and(|pool| pool.spec.failover) {
        let message = format!("VM {}: found in storage pool {pool}", adopted.spec.vm_name);
        draft.event(EventLevel::Normal, "BackupFound", &adopted, message);
    }
    draft.put(adopted.clone());
    Ok(Some(adopted))
}

/// Marks backups as missing that should have been among the checked ones: a host lists all backups in the pool, in the order of their uids.
fn miss(draft: &mut Draft<'_>, pool: &Name, begun: Timestamp, checked: &CheckedBackups) {
    let (state, last) = (&*draft.state, checked.backups.last().map(|one| one.uid));
    let is_followed = is_followed(state, pool);
    let is_past = |uid: BackupId| !checked.is_last && last.is_none_or(|last| uid > last);
    let is_missing = |backup: &&Backup| {
        let uid = backup.metadata.uid;
        checked.after.is_none_or(|after| uid > after)
            && backup.spec.pool == *pool
            && checked.backups.iter().all(|one| one.uid != uid)
            && match is_followed {
                // Another check, which began later, may have found a newer one.
                true => backup.metadata.created <= begun,
                false => backup.status.phase == BackupPhase::Ready && was_there(state, backup, begun),
            }
    };
    let from = (Kind::Backup, checked.after.map_or(uuid::Uuid::nil(), |after| after.0));
    let later = state.objects.range(from..).map_while(|(_, object)| Backup::of(object));
    let missing: Vec<Backup> =
        later.take_while(|backup| !is_past(backup.metadata.uid)).filter(is_missing).cloned().collect();
    missing.into_iter().for_each(|backup| lose(draft, backup));
}

/// Another cluster deletes backups all the time. A hold keeps the data of one from which a disk is being filled.
fn lose(draft: &mut Draft<'_>, backup: Backup) {
    let user = crate::disks::backup_disk::awaiting(draft.state, &backup.metadata.name);
    let is_held = user.is_some_and(|vm| {
        vm.status.restoring.is_empty() && vm.status.fills.values().all(|fill| fill.hold.is_some())
    });
    if is_foreign(draft.state, &backup) && refuse_needed(draft.state, &backup).is_ok() {
        draft.remove(Kind::Backup, backup.metadata.uid.0);
    } else if !is_held {
        damage(draft, backup, MISSING);
    }
}

/// Was the backup complete so long before `then` that every host would have listed it?
fn was_there(state: &State, backup: &Backup, then: Timestamp) -> bool {
    let made = state.task(TaskId(backup.metadata.uid.0)).and_then(|task| task.status.ended);
    match (made, backup.status.taken) {
        // From this level on, hosts make sure that their listing is fresh.
        (Some(made), _) if state.level() >= Level::BACKUP_DAMAGE => then > made,
        (Some(made), _) => then.millis_since(made) > LISTING_MAX_MS,
        (None, taken) => taken.is_some_and(|taken| then.millis_since(taken) > MAKING_MAX_MS),
    }
}
