//! Copies of the firmware state that snapshots have kept, beside the disks of their VM in a storage pool.
//!
//! ```text
//!  volumes/<uid>/<snapshot uid>.firmware    the state, as its driver gives it
//! ```
//! The host that has taken a snapshot has the state in a file of its own, and so has every host that has reverted the VM to it. The state
//! never changes.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use dunlin_model::{SnapshotId, VmId};

use super::firmware::COPY_BYTES_MAX;
use super::write;
use crate::durable;

/// Ending of the names of all such files.
pub const ENDING: &str = ".firmware";

fn file_in(folder: &Path, snapshot: SnapshotId) -> PathBuf {
    folder.join(format!("{snapshot}{ENDING}"))
}

/// This host's own file of such a state, in its folder `saves`.
pub fn own_file(saves: &Path, vm: VmId, snapshot: SnapshotId) -> PathBuf {
    saves.join(format!("{vm}-{snapshot}{ENDING}"))
}

/// Reads such a file. None: there is none.
fn read(file: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut state = Vec::new();
    match File::open(file) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?.take(COPY_BYTES_MAX).read_to_end(&mut state)?,
    };
    Ok(Some(state))
}

/// Copies all such files that this host has of a VM to the folder of the VM in a pool. Does nothing if there is no such folder.
pub fn share(saves: &Path, vm: VmId, folder: &Path) -> io::Result<()> {
    if !folder.try_exists()? {
        return Ok(());
    }
    let ours = format!("{vm}-");
    for entry in std::fs::read_dir(saves)? {
        let own = entry?.path();
        let name = own.file_name().unwrap_or_default().to_string_lossy();
        let snapshot = name.strip_prefix(&ours).and_then(|rest| rest.strip_suffix(ENDING));
        let Some(Ok(snapshot)) = snapshot.map(str::parse::<SnapshotId>) else { continue };
        let copy = file_in(folder, snapshot);
        if copy.try_exists()? {
            continue;
        }
        if let Some(state) = read(&own)? {
            write(&copy, &state)?;
        }
        // If the snapshot was removed meanwhile, this file was too, and the copy has to follow.
        if !own.try_exists()? {
            durable::remove(&copy)?;
        }
    }
    Ok(())
}

/// Makes this host's own file from the first of these folders that has a copy. Returns whether the host has the file then.
pub fn fetch(folders: &[PathBuf], snapshot: SnapshotId, own: &Path) -> io::Result<bool> {
    if own.try_exists()? {
        return Ok(true);
    }
    for folder in folders {
        if let Some(state) = read(&file_in(folder, snapshot))? {
            return write(own, &state).map(|()| true);
        }
    }
    Ok(false)
}

/// Moves the copies to the folder of the VM in another storage pool, to which a disk has moved. They stay if there is no such folder.
pub fn follow(from: &Path, to: &Path) -> io::Result<()> {
    if !from.try_exists()? || !to.try_exists()? {
        return Ok(());
    }
    for entry in std::fs::read_dir(from)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let snapshot = name.strip_suffix(ENDING).map(str::parse::<SnapshotId>);
        let Some(Ok(snapshot)) = snapshot else { continue };
        let [old, new] = [from, to].map(|folder| file_in(folder, snapshot));
        if let Some(state) = read(&old)?.filter(|_| !new.exists()) {
            write(&new, &state)?;
        }
        durable::remove(&old)?;
    }
    Ok(())
}

/// Removes the copy of a snapshot's state from the folder of its VM, and the folder if it is then empty.
pub fn remove(folder: &Path, snapshot: SnapshotId) -> io::Result<()> {
    let copy = file_in(folder, snapshot);
    if copy.try_exists()? {
        durable::remove(&copy)?;
        // This fails if there is more in the folder.
        let _ = std::fs::remove_dir(folder);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    /// Another host can revert to a snapshot with the state that the first one has kept. When the snapshot is removed, nothing of that is
    /// left.
    #[test]
    fn a_snapshot_is_kept_for_every_host() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second, pool, other] = ["a", "b", "pool", "other"].map(|name| dir.path().join(name));
        let (vm, snapshot) = (VmId(Uuid::from_u128(1)), SnapshotId(Uuid::from_u128(2)));
        for folder in [&first, &second] {
            std::fs::create_dir(folder).unwrap();
        }
        let [taken, back] = [&first, &second].map(|saves| own_file(saves, vm, snapshot));
        std::fs::write(&taken, "then").unwrap();
        std::fs::write(own_file(&first, VmId(Uuid::from_u128(3)), snapshot), "of another VM").unwrap();
        std::fs::write(first.join(format!("{vm}-5.memory")), "no firmware").unwrap();
        share(&first, vm, &pool).unwrap();
        assert!(!pool.exists(), "it has no disk there");
        std::fs::create_dir(&pool).unwrap();
        for _ in 0..2 {
            share(&first, vm, &pool).unwrap();
            assert_eq!(std::fs::read_dir(&pool).unwrap().count(), 1);
        }
        follow(&pool, &other).unwrap();
        assert_eq!(std::fs::read_dir(&pool).unwrap().count(), 1, "no disk has gone there");
        std::fs::create_dir(&other).unwrap();
        follow(&pool, &other).unwrap();
        assert_eq!([&pool, &other].map(|folder| std::fs::read_dir(folder).unwrap().count()), [0, 1]);
        follow(&other, &pool).unwrap();
        for _ in 0..2 {
            assert!(fetch(&[other.clone(), pool.clone()], snapshot, &back).unwrap());
            assert_eq!(std::fs::read_to_string(&back).unwrap(), "then");
        }
        for _ in 0..2 {
            remove(&pool, snapshot).unwrap();
            assert!(!pool.exists());
        }
        std::fs::remove_file(&back).unwrap();
        assert!(!fetch(&[other, pool], snapshot, &back).unwrap() && !back.exists());
    }
}
