//! Pieces in a directory: each is a file that is named by its digest.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dunlin_model::hex;

use super::Directory;
use super::collect::{doomed, pieces_in};
use super::files::{is_kept, modified, sync_folder};
use super::unsynced::Unsynced;
use crate::backups::backend::{Batch, Decode, Pieces, Presence};
use crate::backups::piece::{Digest, STORED_BYTES_MAX, short};
use crate::backups::thread::at_once;
use crate::backups::{BackupError, Progress};
use crate::durable;

/// Pieces share a folder that is named by so many first digits of theirs: there are 4096 folders, with some hundred pieces for each TiB.
const FOLDER_DIGITS: usize = 3;
/// Folders of pieces that are synced at the same time, which a backup waits for: storage does many of them in one go.
const FOLDERS_AT_ONCE: usize = 16;
/// Pieces that are read from the pool at the same time: one CPU decompresses more slowly than the storage delivers. More would slow guests
/// down.
const PIECES_AT_ONCE: usize = 4;
/// Ending of the name of a damaged piece, which nobody reads any more.
const DAMAGED: &str = ".damaged";

impl Pieces for Directory {
    fn piece(&self, digest: &Digest) -> PathBuf {
        let name = hex::encode(digest);
        self.pieces().join(&name[..FOLDER_DIGITS]).join(name)
    }

    fn keep(&self, digest: &Digest) -> Result<Presence, BackupError> {
        let path = self.piece(digest);
        Ok(if is_kept(&path).map_err(BackupError::at(&path))? { Presence::Kept } else { Presence::Missing })
    }

    fn kept_at(&self, digest: &Digest) -> Option<SystemTime> {
        modified(&self.piece(digest)).ok()
    }

    fn batch(&self) -> Box<dyn Batch + '_> {
        Box::new(Unsynced::new(self))
    }

    fn secure(&self, digests: &mut dyn Iterator<Item = &Digest>) -> Result<(), BackupError> {
        let mut named: BTreeMap<PathBuf, Vec<&Digest>> = BTreeMap::new();
        for digest in digests {
            named.entry(self.piece(digest).with_file_name("")).or_default().push(digest);
        }
        // Another host may have stored a piece a moment before it was found, so it may not be durable yet; and a third one may have set it
        // aside since.
        let named: Vec<_> = named.into_iter().collect();
        let settled = at_once(FOLDERS_AT_ONCE, &named, |(folder, pieces)| {
            self.refuse_gone(folder, pieces)?;
            sync_folder(folder)
        });
        settled.into_iter().collect::<Result<(), _>>()?;
        for folder in [&self.pieces(), &self.folder, &self.folder.with_file_name("")] {
            sync_folder(folder)?;
        }
        Ok(())
    }

    fn reads_at_once(&self) -> usize {
        PIECES_AT_ONCE
    }

    fn read_piece(&self, digest: &Digest, decode: Decode<'_>) -> Result<Vec<u8>, BackupError> {
        let path = self.piece(digest);
        // A doomed piece has another name, and gets the old one back when it is needed again, maybe between two tries.
        for path in [&path, &doomed(&path), &path] {
            match self.decode_file(path, decode) {
                Err(BackupError::Gone { .. }) => {}
                read => return read,
            }
        }
        Err(BackupError::Gone { path })
    }

    /// Renames the file. One that turns out to be intact gets its own name back.
    fn set_aside(&self, digest: &Digest, found: &Path, decode: Decode<'_>) -> Result<bool, BackupError> {
        let mut name = found.file_name().unwrap_or_default().to_owned();
        name.push(DAMAGED);
        let aside = found.with_file_name(name);
        match std::fs::rename(found, &aside) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(true),
            moved => moved.map_err(BackupError::at(found))?,
        }
        let read = self.decode_file(&aside, decode);
        if matches!(read, Err(BackupError::Damaged { .. })) {
            return Ok(true);
        }
        // Durably: a backup may name it already, and nobody reads it under the other name.
        let own = self.piece(digest);
        durable::settle(&aside, &own).map_err(BackupError::at(&own))?;
        read.map(|_| false)
    }

    fn list_pieces(&self, progress: &Progress) -> Result<HashSet<u64>, BackupError> {
        let mut pieces = HashSet::new();
        if self.pieces().is_dir() {
            for folder in self.piece_folders()? {
                progress.refuse_end()?;
                pieces.extend(pieces_in(&folder).map_err(BackupError::at(&folder))?);
            }
        }
        Ok(pieces)
    }
}

impl Directory {
    fn decode_file(&self, path: &Path, decode: Decode<'_>) -> Result<Vec<u8>, BackupError> {
        let stored = load(path).map_err(|error| self.unreadable(path, error))?;
        decode(stored).ok_or_else(|| BackupError::changed(path.to_owned()))
    }

    /// Refuses pieces that are not in their folder any more. Doomed ones get their names back.
    fn refuse_gone(&self, folder: &Path, pieces: &[&Digest]) -> Result<(), BackupError> {
        let there = pieces_in(folder).map_err(BackupError::at(folder))?;
        for digest in pieces.iter().filter(|digest| !there.contains(&short(digest))) {
            let path = self.piece(digest);
            // Another host may have given the name back by now.
            if std::fs::rename(doomed(&path), &path).is_err() && File::open(&path).is_err() {
                return Err(BackupError::SetAside { path });
            }
        }
        Ok(())
    }
}

fn load(path: &Path) -> io::Result<Vec<u8>> {
    let mut stored = Vec::new();
    File::open(path)?.take(STORED_BYTES_MAX + 1).read_to_end(&mut stored)?;
    Ok(stored)
}
