//! SCSI-3 persistent reservations, by `sg_persist`. A key is registered for one path; only paths with a key can write.

use std::collections::BTreeSet;
use std::fmt;
use std::io;

use dunlin_model::HostId;
use dunlin_pki::Sha256;

use super::lun::Lun;
use super::program::run;
use crate::pools::barrier::HostEpoch;

/// `sg_persist` lists no more keys. One that it left out could not be preempted.
const KEYS_MAX: usize = 1_023;
/// Each change of reservations makes one command on each path fail with a unit attention. So many of these are skipped.
const ATTENTIONS_MAX: usize = 16;
/// Write exclusive, all registrants.
const TYPE: &str = "--prout-type=7";

/// A hash of the host in the upper half, and its epoch in the lower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key(u64);

impl Key {
    /// Registering it removes the key of a path.
    pub(super) const NONE: Self = Self(0);
    /// The key that is preempted in a probe. Its upper half, "Dunl", marks the keys with which a pool is prepared.
    const PROBE: Self = Self(0x4475_6e6c << 32);

    pub(super) fn of(HostEpoch { host, epoch }: HostEpoch) -> Self {
        let hash = Sha256::digest(host.0.as_bytes());
        let host = u32::from_be_bytes(std::array::from_fn(|at| hash[at])).max(1);
        Self((u64::from(host) << 32) | (epoch & u64::from(u32::MAX)))
    }

    /// The key with which a host prepares a pool, until it has joined that pool: its hash in the lower half.
    pub(super) fn preparing(host: HostId) -> Self {
        Self(Self::PROBE.0 | Self::of(HostEpoch { host, epoch: 0 }).0 >> 32)
    }

    pub(super) const fn is_preparing(self) -> bool {
        self.0 >> 32 == Self::PROBE.0 >> 32
    }

    pub(super) fn is_of(self, host: HostId) -> bool {
        self.0 >> 32 == Self::of(HostEpoch { host, epoch: 0 }).0 >> 32
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

/// The key of each registered path of each host.
pub(super) fn keys(lun: &Lun) -> io::Result<Vec<Key>> {
    let listing = sg_persist(&lun.device(), &["--read-keys"])?;
    let key = |line: &str| u64::from_str_radix(line.trim().strip_prefix("0x")?, 16).ok().map(Key);
    let keys: Vec<_> = listing.lines().filter_map(key).collect();
    if keys.len() < KEYS_MAX {
        Ok(keys)
    } else {
        Err(io::Error::other("it has too many reservation keys to list"))
    }
}

fn sg_persist(device: &str, args: &[&str]) -> io::Result<String> {
    // udev examines a device anew each time that it was open for writing.
    let args = [&["--no-inquiry", "--readonly", device], args].concat();
    for _ in 0..ATTENTIONS_MAX {
        match run("sg_persist", &args) {
            Err(error) if error.to_string().to_lowercase().contains("unit attention") => {}
            result => return result,
        }
    }
    run("sg_persist", &args)
}

fn send(path: &str, args: &[&str]) -> io::Result<()> {
    sg_persist(path, &[&["--out"], args].concat()).map(drop)
}

/// Replaces the key of a path. It outlasts a restart of the array, if that supports it.
pub(super) fn register(path: &str, key: Key) -> io::Result<()> {
    let args = ["--param-aptpl", "--register-ignore", &format!("--param-sark={key}")];
    send(path, &args).or_else(|_| send(path, &args[1..]))
}

/// Creates the reservation if it is missing. Fails unless the path has this key.
pub(super) fn reserve(path: &str, key: Key) -> io::Result<()> {
    send(path, &["--reserve", TYPE, &format!("--param-rk={key}")])
}

/// Removes a key from all paths, and aborts the commands that are queued on them.
pub(super) fn preempt(path: &str, own: Key, victim: Key) -> io::Result<()> {
    send(path, &["--preempt-abort", TYPE, &format!("--param-rk={own}"), &format!("--param-sark={victim}")])
}

/// Leaves this host the only one that can write. A reservation that exists is held throughout.
pub(super) fn seize(lun: &Lun, own: Key) -> io::Result<()> {
    let paths = lun.paths()?.active;
    let path = paths.first().ok_or_else(|| io::Error::other("all paths have failed"))?;
    paths.iter().try_for_each(|path| register(path, own))?;
    // This fails if the reservation is of another type. Preempting its holder then replaces it.
    let _ = reserve(path, own);
    for victim in keys(lun)?.into_iter().filter(|key| *key != own).collect::<BTreeSet<_>>() {
        preempt(path, own, victim)?;
    }
    reserve(path, own)
}

/// Removes the keys of all hosts, and the reservation.
pub(super) fn clear(lun: &Lun, own: Key) -> io::Result<()> {
    // A LUN that does not support reservations has none.
    if keys(lun).unwrap_or_default().is_empty() {
        return Ok(());
    }
    let path = lun.paths()?.active.pop().ok_or_else(|| io::Error::other("all paths have failed"))?;
    register(&path, own)?;
    send(&path, &["--clear", &format!("--param-rk={own}")])
}

/// Seizes a LUN, and has one path fence another.
pub(super) fn probe(lun: &Lun, own: Key) -> io::Result<()> {
    let (paths, victim) = (lun.paths()?.active, Key::PROBE);
    let [own_path, .., victim_path] = paths.as_slice() else {
        return Err(io::Error::other("the probe needs two paths"));
    };
    seize(lun, own)?;
    register(victim_path, victim)?;
    reserve(victim_path, victim)?;
    preempt(own_path, own, victim)?;
    if keys(lun)?.contains(&victim) || reserve(victim_path, victim).is_ok() {
        return Err(io::Error::other("a preempted path has kept its key"));
    }
    reserve(own_path, own)?;
    register(victim_path, own)
}
