//! Whose storage a pool is, and how that changes. Neither change removes anything from the storage.
//!
//! ```text
//!  create --follow --> followed --adopt--> owned --its marker is taken or lost--> away --adopt--> owned
//!                      any of them --forget--> no pool
//! ```

use dunlin_model::backup::Backup;
use dunlin_model::event::EventLevel;
use dunlin_model::pool::Pool;
use dunlin_model::task::{Act, TaskPhase, TaskSpec};
use dunlin_model::volume::Volume;
use dunlin_model::{BackupId, ErrorCode, Kind, Name, PoolId, TaskId};

use crate::draft::Draft;
use crate::plain::{self, Plain as _};
use crate::{Rejected, act, backup, holders, image, pool, task};

/// Adopts or forgets a pool. The task has ended at once.
pub(crate) fn change(draft: &mut Draft, uid: TaskId, name: &Name, spec: &TaskSpec) -> Result<(), Rejected> {
    act::refuse_kind(spec, Kind::Pool)?;
    let pool = draft.take::<Pool>(PoolId(spec.uid))?;
    let spec = TaskSpec { name: pool.metadata.name.clone(), ..spec.clone() };
    if let Some(other) = draft.state.active_tasks().find(|task| task.spec.uid == spec.uid) {
        let message =
            format!("pool {} is busy: wait for task {}, or cancel it", spec.name, other.metadata.name);
        return Err(Rejected::new(ErrorCode::InUse, message));
    }
    let message = match spec.act {
        Act::ForgetPool { key_saved } => refuse_lost_key(&pool, key_saved).and_then(|()| forget(draft, pool)),
        _ => adopt(draft, pool),
    }?;
    task::begin(draft, uid, name, spec, None)?;
    act::progress(draft, uid, TaskPhase::Succeeded, 100, &message, None)?;
    draft.answer(Kind::Task, uid.0);
    Ok(())
}

/// Has the pool prepared again, whoever its marker names.
fn adopt(draft: &mut Draft, mut pool: Pool) -> Result<String, Rejected> {
    let name = &pool.metadata.name;
    let refuse =
        |why: &str| Err(Rejected::new(ErrorCode::WrongState, format!("cannot adopt pool {name}: {why}")));
    if !pool.spec.kind().has_backups() && !pool.spec.kind().is_block_storage() {
        return refuse("it has no marker, and belongs to no cluster");
    }
    if pool.spec.s3.as_ref().is_some_and(|bucket| bucket.as_of.is_some()) {
        return refuse("it shows its bucket as of an earlier time");
    }
    if pool.spec.maintenance || pool.spec.remove_directory {
        return refuse("it is in maintenance, or its directory is being removed");
    }
    pool::refuse_planned(draft.state, name, "adopt")?;
    // A second marker on other storage under the same path would split the pool.
    if let Some(host) = draft.state.hosts().find(|host| !pool.spec.follow && draft.state.has_pool(host, name))
    {
        let host = &host.metadata.name;
        return refuse(&format!(
            "host {host} finds the marker of this cluster there; see `dunlin pool list -o wide`"
        ));
    }
    if pool.spec.follow {
        (pool.spec.follow, pool.spec.adopt) = (false, true);
        pool.metadata.generation = pool.metadata.generation.next();
    }
    (pool.status.prepared_by, pool.status.keeper, pool.status.readopting) = (None, None, true);
    // Another cluster may have used what this one deleted meanwhile. It shows up as leftovers.
    pool.status.discard.clear();
    let message = "the hosts take its storage over; another cluster can no longer use it";
    draft.event(EventLevel::Normal, "PoolAdopted", &pool, message.to_owned());
    draft.put(pool);
    pool::settle(draft);
    Ok(message.to_owned())
}

/// The cluster may have the only copy of the key. That of a followed pool came from elsewhere.
fn refuse_lost_key(pool: &Pool, is_saved: bool) -> Result<(), Rejected> {
    if is_saved || pool.spec.follow || pool.spec.backup_key.is_none() {
        return Ok(());
    }
    let name = &pool.metadata.name;
    let message = format!(
        "the cluster would forget the key of pool {name} too, without which its backups are lost; test your copy with \
         `dunlin pool set {name} --backup-key-file FILE`, and then add --key-saved"
    );
    Err(Rejected::new(ErrorCode::WrongState, message))
}

/// Removes the pool and the objects in it from the state. Removals that no host has carried out yet are dropped with it.
fn forget(draft: &mut Draft, mut pool: Pool) -> Result<String, Rejected> {
    let (state, name) = (&*draft.state, &pool.metadata.name);
    pool::refuse_needed(state, &pool, "forget")?;
    let backups: Vec<_> =
        state.backups().filter(|one| one.spec.pool == *name).map(|one| one.metadata.uid).collect();
    let volumes: Vec<_> =
        state.volumes().filter(|one| one.spec.pool == *name).map(|one| one.metadata.uid).collect();
    let images = state.images().filter(|one| one.spec.pool.as_ref() == Some(name));
    let images: Vec<_> = images.map(|one| one.metadata.uid).collect();
    let context = format!("cannot forget pool {name}");
    let mut forget_contents = || {
        backups.iter().try_for_each(|uid| forget_backup(draft, *uid))?;
        volumes.iter().try_for_each(|uid| plain::remove::<Volume>(draft, uid.0).map(drop))?;
        images.iter().try_for_each(|uid| image::delete(draft, *uid))
    };
    forget_contents().map_err(|refusal| refusal.after(&context))?;
    pool.status.discard.clear();
    pool::unused(draft.state, &pool, "forget")?;
    holders::warn_of_deletion(draft, pool.clone());
    let (backups, volumes, images) = (backups.len(), volumes.len(), images.len());
    let message = format!("{backups} backups, {volumes} volumes and {images} images stay in its storage");
    draft.event(EventLevel::Normal, "PoolForgotten", &pool, message.clone());
    draft.remove(Kind::Pool, pool.metadata.uid.0);
    pool.gone(draft);
    Ok(message)
}

fn forget_backup(draft: &mut Draft, uid: BackupId) -> Result<(), Rejected> {
    let backup = draft.take::<Backup>(uid)?;
    backup::refuse_needed(draft.state, &backup)?;
    draft.remove(Kind::Backup, uid.0);
    Ok(())
}
