//! Removes the outdated file of a disk that was moved.
//!
//! The leader says which of the two files is the disk. After a restore of the cluster that may be out of date, so the files are checked
//! too: one is removed only if the other is there and nobody has this one open. In doubt both stay, and the reason is reported.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_model::{Name, VmId};

use dunlin_storage::durable;
use dunlin_storage::volumes::{VolumeVerbs, pooled};

use super::execute::Trouble;
use super::named::Followed;
use crate::host::Host;

/// A path, with the verbs of the pool in which it is. Its probes block.
pub(super) struct Stored {
    pub(super) path: PathBuf,
    pool: Arc<dyn VolumeVerbs>,
}

impl Stored {
    pub(super) fn exists(&self) -> io::Result<bool> {
        self.pool.has(&self.path)
    }

    pub(super) fn is_open(&self) -> io::Result<bool> {
        self.pool.is_open(&self.path)
    }
}

impl std::fmt::Display for Stored {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.pool.native_name(&self.path).display().fmt(f)
    }
}

impl Host {
    pub(super) fn stored(&self, path: &Path) -> Stored {
        Stored {
            path: path.to_owned(),
            pool: self.volumes.pool(&self.pools, self.pools.of_file(path).as_ref()),
        }
    }

    /// Removes a file that is not the disk any more, a half-made version of it, and its folder if that is then empty. `disk` is the file
    /// that counts.
    pub(super) async fn remove_outdated(
        &self,
        vm: VmId,
        pool: Option<&Name>,
        (file, disk): (&Path, &Path),
    ) -> Result<(), Trouble> {
        if let Some(pool) = pool {
            // If the pool is not mounted, the file only seems to be gone.
            let away = pooled::refuse_unmounted(&self.pools, pool).await;
            away.map_err(|e| Trouble::NotYet(format!("{} could not be removed: {e}", file.display())))?;
        }
        if let Some(other) = self.other_user(vm, file, &mut Followed::new()).await? {
            return Err(Trouble::NotYet(format!("{} is kept: VM {other} uses it", file.display())));
        }
        let failed = |e: io::Error| Trouble::NotYet(format!("{} could not be removed: {e}", file.display()));
        let (path, counts) = (self.stored(file), self.stored(disk));
        let needed = durable::in_time(move || why_needed(&path, &counts)).await.map_err(failed)?;
        if let Some(why) = needed {
            return Err(Trouble::NotYet(format!("{} is kept: {why}", file.display())));
        }
        let (path, pool) = (file.to_owned(), self.volumes.pool(&self.pools, pool));
        let remove = move || {
            pool.delete(&durable::half_made(&path))?;
            pool.delete(&path)?;
            // This fails if there is more in the folder.
            let _ = path.parent().map(std::fs::remove_dir);
            io::Result::Ok(())
        };
        self.remove_once(file, remove).await.map_err(failed)
    }
}

/// Why `file` cannot be removed yet, though `disk` is to replace it.
fn why_needed(file: &Stored, disk: &Stored) -> io::Result<Option<String>> {
    if !file.exists()? {
        return Ok(None);
    }
    if !disk.exists()? {
        return Ok(Some(format!("{} is missing", disk.path.display())));
    }
    Ok(file.is_open()?.then(|| "a guest has it open".to_owned()))
}

/// Why a disk stays in its old file although the leader has handed it over, on a host whose journal knows nothing of the move. None: the
/// guest runs here and uses the new file. `is_free`: it was just checked that nobody has the old one open.
pub(super) fn why_it_stays(
    (old, is_free): (&Stored, bool),
    new: &Stored,
    is_live: bool,
) -> io::Result<Option<String>> {
    let why = if !new.exists()? {
        format!("{} is missing", new.path.display())
    } else if !is_free && old.is_open()? {
        format!("a guest has that file open, and {} is kept too", new.path.display())
    } else if is_live {
        return Ok(None);
    } else {
        format!("{} is kept too, and nothing shows that it is newer", new.path.display())
    };
    Ok(Some(format!("the disk stays in {}: {why}", old.path.display())))
}

#[cfg(test)]
mod tests {
    use dunlin_model::pool_kind::PoolKind;
    use dunlin_storage::fixtures::Opened;
    use dunlin_storage::pool_kinds::volume_verbs;

    use super::*;

    /// A file is removed only if another one can replace it, and nobody has the first one open.
    #[test]
    fn a_disk_keeps_its_only_file() {
        let folder = tempfile::tempdir().unwrap();
        let [old, new] = ["old.raw", "new.raw"]
            .map(|name| Stored { path: folder.path().join(name), pool: volume_verbs(PoolKind::Directory) });
        let check = |needed: &str, stays: &str, stays_live: &str| {
            let said = |why: io::Result<Option<String>>| why.unwrap().unwrap_or_default();
            let stays_for = |is_live| why_it_stays((&old, false), &new, is_live);
            let said = [why_needed(&old, &new), stays_for(false), stays_for(true)].map(said);
            for (said, part) in said.iter().zip([needed, stays, stays_live]) {
                assert!(said.contains(part) && said.is_empty() == part.is_empty(), "{said}, not {part}");
            }
        };
        check("", "new.raw is missing", "new.raw is missing");
        std::fs::write(&old.path, vec![7; 1 << 20]).unwrap();
        check("new.raw is missing", "new.raw is missing", "new.raw is missing");
        std::fs::write(&new.path, vec![7; 1 << 20]).unwrap();
        check("", "nothing shows that it is newer", "");
        let _guest = Opened::new(&old.path, &[]);
        check("a guest has it open", "a guest has that file open", "a guest has that file open");
        let why = why_it_stays((&old, true), &new, false).unwrap().unwrap();
        assert!(why.contains("nothing shows that it is newer"), "it was asked again: {why}");
    }
}
