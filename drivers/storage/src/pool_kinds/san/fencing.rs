//! Which hosts may write to a LUN.
//!
//! Nothing in SCSI keeps a preempted host from registering again, so it must not try while guests that were taken from it could write.
//! A witness revokes the epoch before it preempts the key, and a host reads its revocation before and after it registers.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::sync::Mutex;

use super::group::Group;
use super::layout::Layout;
use super::leases::{LEASES, LeaseVolume};
use super::lock::locked;
use super::lun::Lun;
use super::reservations::{Key, keys, preempt, register, reserve};
use crate::pools::barrier::HostEpoch;
use crate::pools::metadata::Leases as _;

/// This host's keys on a LUN.
#[derive(Debug, Default)]
pub(super) struct Registration {
    /// The last epoch in which this host had no guests that were taken from it.
    pub(super) admitted: Mutex<Option<HostEpoch>>,
    /// Held during a renewal, so that a slow one does not bring back an older key.
    renewing: Mutex<()>,
}

impl Registration {
    /// Registers the paths that have no key or an older one. Returns whether this host can write.
    pub(super) fn renew(&self, group: &Group, leases: &LeaseVolume) -> io::Result<bool> {
        let (lun, host) = (group.lun()?, group.identity()?.host);
        let has_key = || Ok::<_, io::Error>(keys(&lun)?.iter().any(|key| key.is_of(host)));
        let _renewing = locked(&self.renewing);
        let Some(own) = *locked(&self.admitted) else { return has_key() };
        let refuse_revoked = || match leases.is_revoked(host, own.epoch)? {
            true => Err(io::Error::other("this host was fenced, and has not rejoined the cluster yet")),
            false => Ok(()),
        };
        let (key, paths) = (Key::of(own), lun.paths()?.active);
        let missing: Vec<_> = paths.iter().filter(|path| reserve(path, key).is_err()).collect();
        if missing.is_empty() {
            return Ok(true);
        }
        let _idle = if has_key()? { None } else { Some(quiesce(group)?) };
        refuse_revoked()?;
        let add = |path: &&String| register(path, key).and_then(|()| reserve(path, key)).err();
        let mut errors: Vec<_> = missing.iter().filter_map(add).collect();
        if let Err(error) = refuse_revoked() {
            unregister(missing);
            return Err(error);
        }
        // A path may have failed without multipath having noticed yet.
        if errors.len() < paths.len() { Ok(true) } else { Err(errors.swap_remove(0)) }
    }
}

/// Ensures that nothing from before this host was fenced can do harm once it writes again. Returns the local lock.
fn quiesce(group: &Group) -> io::Result<File> {
    // A change of the metadata has lost its grant, and must fail first.
    let (idle, layout) = (group.lock.acquire_locally()?, group.layout()?);
    for mapping in group.lun()?.mappings()? {
        if layout.volumes.values().all(|volume| volume.mapping_uuid != mapping.uuid) {
            let in_use =
                |_| io::Error::other(format!("a process still has the deleted volume {} open", mapping.name));
            mapping.remove().map_err(in_use)?;
        } else if mapping.has_queued_writes()? {
            // A guest that was killed without paths may still hang in them.
            return Err(io::Error::other(format!("writes to {} are still queued", mapping.name)));
        }
    }
    Ok(idle)
}

pub(super) fn unregister<'a>(paths: impl IntoIterator<Item = &'a String>) {
    for path in paths {
        if let Err(error) = register(path, Key::NONE) {
            tracing::error!(path, %error, "could not remove this host's reservation key");
        }
    }
}

/// Activates and opens the volume of leases.
pub(super) fn leases(group: &Group, layout: &Layout) -> io::Result<LeaseVolume> {
    group.activate(layout, LEASES)?;
    LeaseVolume::open(group, group.identity()?.pool)
}

/// Returns once the LUN refuses all writes of the failed host.
pub(super) fn bar(group: &Group, own: HostEpoch, failed: HostEpoch) -> io::Result<()> {
    let (lun, layout) = (group.lun()?, group.layout()?);
    if !layout.has_reservations() {
        return Err(io::Error::other("the LUN has no working reservations"));
    }
    leases(group, &layout)?.revoke(failed.host, failed.epoch)?;
    let (key, paths) = (Key::of(own), lun.paths()?.active);
    let path = paths.iter().find(|path| reserve(path, key).is_ok());
    let path = path.ok_or_else(|| io::Error::other("this host has no reservation on the LUN itself"))?;
    for victim in keys_until(&lun, failed)? {
        preempt(path, key, victim)?;
    }
    match keys_until(&lun, failed)?.first() {
        Some(left) => Err(io::Error::other(format!("the LUN has kept the reservation key {left}"))),
        None => reserve(path, key),
    }
}

/// The keys that a host has registered up to this epoch. A path that failed right after the host prepared the pool still has that key.
fn keys_until(lun: &Lun, last: HostEpoch) -> io::Result<BTreeSet<Key>> {
    let is_old =
        |key: &Key| key.is_of(last.host) && *key <= Key::of(last) || *key == Key::preparing(last.host);
    Ok(keys(lun)?.into_iter().filter(is_old).collect())
}
