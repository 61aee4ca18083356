//! Storage pools. One in maintenance is inactive, whatever clients have done with it.

use dunlin_domain_xml::storage as xml;
use dunlin_libvirt_wire::calls::{
    ConnectListAllPools, ConnectListDefinedPools, ConnectListPools, ConnectNumOfDefinedPools,
    ConnectNumOfPools, PoolBuild, PoolCreate, PoolCreateXml, PoolDefineXml, PoolDelete, PoolDestroy,
    PoolGetAutostart, PoolGetInfo, PoolGetXml, PoolInfo, PoolIsActive, PoolIsPersistent, PoolLookupByName,
    PoolLookupByTargetPath, PoolLookupByUuid, PoolLookupByVolume, PoolRefresh, PoolSetAutostart,
    PoolUndefine,
};
use dunlin_libvirt_wire::fault::NO_POOL;
use dunlin_libvirt_wire::types as wire;
use dunlin_model::Kind;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolKind;
use dunlin_service::calls::writes::{Ask, Deletion};
use uuid::Uuid;

use super::definable::{self, Definable as _, Mode};
use super::lists::{count, counted, first, passes, passes_activation};
use super::pool_definition::define;
use super::pool_directories::{self, build, until_discarded, until_ready};
use super::pool_files;
use crate::activation::{Activation, Phase};
use crate::error::{Error, Result, check_flags};
use crate::events::Message;
use crate::session::Session;
use crate::table::Table;
use crate::view::{PoolView, View};

/// The flags for the types of pools, of which the first is `dir`.
const TYPES: (u32, u32) = (6, 14);
const NETFS: u32 = 2;
/// The flags with which the start of a pool builds it first.
const WITH_BUILD: u32 = 0b111;
const INACTIVE: u32 = 0;
const RUNNING: u32 = 2;
/// Documents are always validated.
const DEFINE_VALIDATE: u32 = 1;

pub(super) fn add(table: &mut Table) {
    table.read(|view, call: &ConnectListAllPools| {
        let pools = view.pools().filter(|pool| {
            let phase = if pool.is_in_maintenance { Phase::Stopped } else { pool.activation.phase };
            let is_share = || view.with_real_path(&pool.name).is_some_and(|pool| pool.spec.nfs.is_some());
            passes_activation(call.flags, Activation { phase, ..pool.activation })
                && passes(call.flags, TYPES, || if is_share() { NETFS } else { 0 })
        });
        counted(call.need_results, pools.map(|pool| pool.reference()))
    });
    table.read(|view, _: &ConnectNumOfPools| count(names(view, true)));
    table.read(|view, call: &ConnectListPools| first(call.max, names(view, true)));
    table.read(|view, _: &ConnectNumOfDefinedPools| count(names(view, false)));
    table.read(|view, call: &ConnectListDefinedPools| first(call.max, names(view, false)));
    table.read(|view, call: &PoolLookupByName| Ok(view.pool(&call.name)?.reference()));
    table.read(|view, call: &PoolLookupByVolume| Ok(view.pool_of(&call.volume)?.reference()));
    table.read(|view, call: &PoolLookupByUuid| {
        find(view, "uuid", &Uuid::from_bytes(call.uuid).to_string(), |pool| pool.uid.to_string())
    });
    table.read(|view, call: &PoolLookupByTargetPath| {
        find(view, "target path", call.path.trim_end_matches('/'), PoolView::path)
            .or_else(|missing| view.pool_in(&call.path).map(|pool| pool.reference()).ok_or(missing))
    });
    table.read(|view, call: &PoolGetInfo| view.pool(&call.pool.name).map(|pool| info(&pool)));
    table.read(|view, call: &PoolGetXml| {
        let pool = view.pool(&call.pool.name)?;
        let real =
            view.with_real_path(&pool.name).map(|real| (real.spec.path.clone(), real.spec.nfs.clone()));
        let (path, nfs) = real.unwrap_or_else(|| (pool.path(), None));
        Ok(xml::write_pool(&pool.name, pool.uid, &path, nfs.as_ref(), &pool.room)?)
    });
    table.read(|view, call: &PoolIsActive| Ok(view.pool(&call.pool.name)?.is_active().into()));
    table.read(|view, call: &PoolIsPersistent| {
        Ok(view.pool(&call.pool.name)?.activation.is_persistent().into())
    });
    table.read(|view, call: &PoolGetAutostart| Ok(view.pool(&call.pool.name)?.activation.autostart.into()));
    table.call(set_autostart);
    table.call(|session, call: PoolDefineXml| async move {
        check_flags(call.flags, DEFINE_VALIDATE)?;
        Box::pin(define(&session, &call.xml, Mode::Define)).await
    });
    table.call(create);
    table.call(refresh);
    table.call(|session, call: PoolBuild| build(session, call.pool));
    table.call(start);
    table.call(destroy);
    table.call(delete);
    table.call(|session, PoolUndefine { pool }| async move {
        definable::undefine(&session, &*removable(&session, &pool).await?).await
    });
}

fn names(view: &View<'_>, is_active: bool) -> impl Iterator<Item = String> {
    view.pools().filter(move |pool| pool.is_active() == is_active).map(|pool| pool.name.to_string())
}

fn find(view: &View<'_>, key: &str, value: &str, of_pool: fn(&PoolView) -> String) -> Result<wire::Pool> {
    let found = view.pools().find(|pool| of_pool(pool) == value).map(|pool| pool.reference());
    found.ok_or_else(|| Error::new(NO_POOL, format_args!("no storage pool with matching {key} '{value}'")))
}

fn info(pool @ PoolView { room, .. }: &PoolView) -> PoolInfo {
    let [capacity, allocation, available] =
        [Some(room.total_mib), room.used_mib, room.free_mib].map(|mib| mib.unwrap_or(0) << 20);
    PoolInfo { state: if pool.is_active() { RUNNING } else { INACTIVE }, capacity, allocation, available }
}

/// The pool of the cluster that has the volumes of this one. None for the images.
pub(super) fn stored(view: &View<'_>, pool: &wire::Pool) -> Result<Option<Box<Pool>>> {
    let pool = view.pool(&pool.name)?;
    let stored = view.inventory.named::<Pool>(pool.target.as_str()).filter(|_| !pool.has_images());
    Ok(stored.map(|stored| Box::new(stored.into_owned())))
}

fn built_in(pool: &wire::Pool) -> Error {
    Error::wrong_state(format_args!("pool '{}' is built in", pool.name))
}

/// A pool that is not built in, once the files of its deleted volumes are gone.
async fn removable(session: &Session, pool: &wire::Pool) -> Result<Box<Pool>> {
    let found = stored(&session.view()?, pool)?
        .filter(|found| found.metadata.name.as_str() == pool.name && !found.spec.local)
        .ok_or_else(|| built_in(pool))?;
    until_discarded(session, found.metadata.uid.0).await;
    Ok(found)
}

async fn create(session: Session, PoolCreateXml { xml, flags }: PoolCreateXml) -> Result<wire::Pool> {
    check_flags(flags, WITH_BUILD)?;
    let pool = Box::pin(define(&session, &xml, Mode::Create)).await?;
    let started = Box::pin(start(session.clone(), PoolCreate { pool: pool.clone(), flags })).await;
    if started.is_err() {
        destroy(session, PoolDestroy { pool: pool.clone() }).await?;
    }
    started.map(|()| pool)
}

async fn start(session: Session, PoolCreate { pool, flags }: PoolCreate) -> Result<()> {
    let Some(stored) = stored(&session.view()?, &pool)? else { return Ok(()) };
    if flags & WITH_BUILD == 0 {
        until_ready(session.clone(), pool).await?;
    } else {
        build(session.clone(), pool).await?;
    }
    pool_files::forget(&session);
    definable::start(&session, &*stored).await
}

async fn destroy(session: Session, PoolDestroy { pool }: PoolDestroy) -> Result<()> {
    definable::destroy(&session, &*removable(&session, &pool).await?).await
}

async fn delete(session: Session, call: PoolDelete) -> Result<()> {
    check_flags(call.flags, 0)?;
    let pool = removable(&session, &call.pool).await?;
    if pool.activation(&session.view()?).is_active() {
        return Err(Error::wrong_state(format_args!("storage pool '{}' is still active", call.pool.name)));
    }
    if matches!(pool.spec.kind(), PoolKind::Directory) {
        return pool_directories::remove(&session, &pool).await;
    }
    // Other storage belongs to its server, so it only has to be unused.
    session.dry_run(Ask::Delete(Deletion::of(Kind::Pool, pool.metadata.uid.to_string()))).await?;
    Ok(())
}

async fn set_autostart(
    session: Session,
    PoolSetAutostart { pool, autostart }: PoolSetAutostart,
) -> Result<()> {
    // The handle of a stand-in from `define`.
    if Uuid::from_bytes(pool.uuid).is_nil() {
        return Ok(());
    }
    let Some(stored) = stored(&session.view()?, &pool)? else {
        return if autostart == 0 { Err(built_in(&pool)) } else { Ok(()) };
    };
    definable::set_autostart(&session, &*stored, autostart != 0).await
}

/// virt-manager reads the list of volumes only after the event.
async fn refresh(session: Session, call: PoolRefresh) -> Result<()> {
    let pool = session.view()?.started_pool(&call.pool.name)?;
    pool_files::forget(&session);
    session.subscriptions.publish(Message::refresh(&pool)).await;
    Ok(())
}
