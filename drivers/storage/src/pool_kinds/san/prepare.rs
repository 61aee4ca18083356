//! Makes a LUN that of a pool. Tags of the volume group say whose it is; that of the pool is set last, so each step can be repeated.

use std::io;
use std::path::Path;
use std::time::Duration;

use dunlin_model::desired::PoolOrder;
use dunlin_model::{ClusterId, PoolId};

use super::device::{BLOCK_BYTES, Device};
use super::group::Editor;
use super::layout::{EXTENT_BYTES, Layout};
use super::leases::{LEASES, LeaseVolume};
use super::lun::Lun;
use super::program::run;
use super::reservations::Key;
use super::{documents, names, reservations, stale_guests};
use crate::zeros::are_zeros;

/// Smallest LUN: the pool keeps about 100 MiB for itself.
const LUN_BYTES_MIN: u64 = 256 << 20;
/// So much is checked, or erased, at each end of a LUN. Partition tables, file systems and volume managers have their headers there.
const EDGE_BYTES: usize = 4 << 20;
/// So many blocks in between are checked, for data without a header. Reading all would take hours.
const SAMPLES: u64 = 64;
/// For so many seconds the leases of an earlier pool have to stay the same: three times the interval in which its hosts change them.
const QUIET_S: usize = 30;

/// How a LUN comes to belong to a pool.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Claim {
    /// It gets a new volume group.
    Format,
    /// It keeps the volume group of an earlier pool.
    Adopt,
}

/// Decides about a LUN that does not have the pool. The error says why the pool cannot have it.
pub(super) fn claim(lun: &Lun, layout: &Layout, order: &PoolOrder) -> io::Result<Claim> {
    let refuse = |why: &str| Err(io::Error::other(why));
    let cluster = layout.tags.get::<ClusterId>("cluster");
    if order.prepared_by.is_some() || order.readopt && cluster.is_none() {
        return refuse(if cluster.is_some() {
            "another pool has taken it over; `dunlin pool adopt` takes it back"
        } else {
            "its volume group cannot be read"
        });
    }
    if lun.size_bytes() < LUN_BYTES_MIN {
        return refuse(&format!("it is smaller than {} MiB", LUN_BYTES_MIN >> 20));
    }
    match cluster {
        Some(_) if order.adopt => Ok(Claim::Adopt),
        _ if order.san.as_ref().is_some_and(|lun| lun.wipe) => Ok(Claim::Format),
        Some(cluster) if cluster == order.cluster => Ok(Claim::Adopt),
        Some(_) => refuse(
            "it belongs to another cluster; if that one is gone, create the pool with --adopt to keep its disks, or --wipe to erase them",
        ),
        None => match content(lun)? {
            Some(content) => refuse(&format!("it holds {content}; to erase it, create the pool with --wipe")),
            None => Ok(Claim::Format),
        },
    }
}

/// What the LUN holds, for a message. None: it is blank.
fn content(lun: &Lun) -> io::Result<Option<String>> {
    let signatures = run("wipefs", &["--no-act", "--noheadings", "--output=TYPE", &lun.device()])?;
    if let Some(signature) = signatures.split_whitespace().next() {
        return Ok(Some(format!("data ({signature})")));
    }
    let device = Device::read_only(Path::new(&lun.device()))?;
    let step = lun.size_bytes() / SAMPLES / EXTENT_BYTES * EXTENT_BYTES;
    let samples = (1..SAMPLES).map(|number| (number * step, BLOCK_BYTES));
    for (offset, bytes) in samples.chain(edges(lun).map(|offset| (offset, EDGE_BYTES))) {
        if !are_zeros(&device.read(offset, bytes)?) {
            return Ok(Some("data".to_owned()));
        }
    }
    // A preparation that was interrupted may have left its keys, on any host.
    let is_registered = reservations::keys(lun).is_ok_and(|keys| keys.iter().any(|key| !key.is_preparing()));
    Ok(is_registered.then(|| "reservation keys of other machines".to_owned()))
}

fn edges(lun: &Lun) -> [u64; 2] {
    [0, lun.size_bytes() - EDGE_BYTES as u64]
}

pub(super) fn prepare(editor: &mut Editor<'_>, order: &PoolOrder) -> io::Result<()> {
    let (group, lun) = (editor.group, editor.group.lun()?);
    if editor.layout.tags.get("pool") == Some(order.uid) {
        return Ok(());
    }
    let claim = claim(&lun, &editor.layout, order)?;
    let (host, earlier) = (group.identity()?.host, &editor.layout);
    // A replica has the group of another LUN.
    let was_reserved = earlier.group == group.name && earlier.has_reservations();
    if !was_reserved {
        refuse_active(editor)?;
    }
    if claim == Claim::Format {
        unmap(&lun)?;
    }
    let has_reservations = take_reservation(&lun, Key::preparing(host), was_reserved)?;
    match claim {
        Claim::Format => format(&lun, editor, order.cluster)?,
        Claim::Adopt => adopt(editor, order)?,
    }
    if editor.layout.tags.get::<PoolId>("pool").is_none() {
        documents::format(editor)?;
    }
    LeaseVolume::format(editor, order.uid)?;
    // Hosts of an earlier pool could register until its leases were gone.
    if has_reservations {
        reservations::seize(&lun, Key::preparing(host))?;
    }
    let (host, pool) = (host.to_string(), order.uid.to_string());
    editor.set_tags(None, &[("reservations", has_reservations.to_string()), ("host", host), ("pool", pool)])
}

/// Shuts out all other hosts, if the LUN can. One that was reserved never loses its reservation, which alone stops guests without an agent.
fn take_reservation(lun: &Lun, key: Key, was_reserved: bool) -> io::Result<bool> {
    if was_reserved {
        return reservations::seize(lun, key).map(|()| true);
    }
    let Err(error) = reservations::probe(lun, key) else { return Ok(true) };
    tracing::warn!(device = lun.device(), %error, "a LUN has no working reservations");
    reservations::clear(lun, key).map(|()| false)
}

/// Refuses a LUN on which hosts of an earlier pool still run guests.
fn refuse_active(Editor { group, layout, .. }: &Editor<'_>) -> io::Result<()> {
    let is_shared = layout.group == group.name && layout.volumes.contains_key(LEASES);
    let Some(earlier) = layout.tags.get::<PoolId>("pool").filter(|_| is_shared) else { return Ok(()) };
    group.activate(layout, LEASES)?;
    let leases = LeaseVolume::open(group, earlier)?;
    // An interrupted adoption has already emptied the leases, and their hosts were gone then.
    if !leases.is_of_pool()? {
        return Ok(());
    }
    let before = leases.activity()?;
    for _ in 0..if are_zeros(&before) { 0 } else { QUIET_S } {
        std::thread::sleep(Duration::from_secs(1));
        if leases.activity()? != before {
            return Err(io::Error::other(
                "another cluster still runs guests on it, and without reservations they cannot be shut out; stop them, or power their hosts off",
            ));
        }
    }
    Ok(())
}

fn unmap(lun: &Lun) -> io::Result<()> {
    for mapping in lun.mappings()? {
        mapping.remove().map_err(|_| io::Error::other(format!("this host uses it as {}", mapping.name)))?;
    }
    Ok(())
}

fn format(lun: &Lun, editor: &mut Editor<'_>, cluster: ClusterId) -> io::Result<()> {
    let (group, path) = (editor.group, lun.device());
    // It refuses a device that is mounted.
    run("wipefs", &["--all", &path])?;
    for offset in edges(lun) {
        Device::open(Path::new(&path))?.zero(offset..offset + EDGE_BYTES as u64)?;
    }
    editor.lvm(&[
        "vgcreate",
        &group.name,
        &path,
        &format!("--physicalextentsize={EXTENT_BYTES}b"),
        &format!("--addtag=dunlin.cluster={cluster}"),
        "--metadatasize=32m",
        "--dataalignment=1m",
        "--setautoactivation=n",
    ])
}

fn adopt(editor: &mut Editor<'_>, order: &PoolOrder) -> io::Result<()> {
    // A replica of the LUN has another WWID.
    let (group, found) = (editor.group, editor.layout.group.clone());
    if found != group.name {
        editor.lvm(&["vgrename", &found, &group.name])?;
    }
    let retaken =
        stale_guests::is_taken(&editor.layout, order).then(|| (stale_guests::RETAKEN, order.uid.to_string()));
    editor.set_tags(
        None,
        &Vec::from_iter(retaken.into_iter().chain([("cluster", order.cluster.to_string())])),
    )?;
    editor.remove_all(names::is_draft)
}
