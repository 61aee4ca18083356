//! Finds and reads pieces in a bucket.
//!
//! An incremental backup sends no request for an unchanged piece: the earlier manifest shows that it is there. That trust ends while the
//! pool is known to have damage.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use super::inventory::{Inventory, PieceObject, prefix_of};
use super::uploads::Uploads;
use super::{Bucket, DAMAGE, REQUESTS_AT_ONCE, SET_ASIDE, lock, wait};
use crate::backups::backend::{Batch, Decode, Pieces, Presence};
use crate::backups::piece::{Digest, STORED_BYTES_MAX, short};
use crate::backups::thread::try_at_once;
use crate::backups::{BackupError, Progress};

impl Pieces for Bucket {
    fn piece(&self, digest: &Digest) -> PathBuf {
        self.client.url(&prefix_of(digest)).into()
    }

    fn keep(&self, digest: &Digest) -> Result<Presence, BackupError> {
        if lock(&self.inventory).uploaded.contains(digest) {
            return Ok(Presence::Kept);
        }
        let objects = self.objects_of(digest)?;
        Ok(lock(&self.lease).presence(&objects))
    }

    fn renew(&self, digest: &Digest) -> Result<Presence, BackupError> {
        let is_trusted = lock(&self.lease).trusts(digest);
        if is_trusted {
            lock(&self.retention).inherit(digest);
        }
        if is_trusted && lock(&self.inventory).listed(&self.client, digest)?.is_none() {
            return Ok(Presence::Kept);
        }
        self.keep(digest)
    }

    fn batch(&self) -> Box<dyn Batch + '_> {
        Box::new(Uploads::new(self))
    }

    fn secure(&self, digests: &mut dyn Iterator<Item = &Digest>) -> Result<(), BackupError> {
        let digests: Vec<_> = digests.collect();
        self.lock_pieces(&digests)?;
        if !wait(self.client.list(DAMAGE))?.is_empty() {
            *lock(&self.inventory) = Inventory::default();
            try_at_once(REQUESTS_AT_ONCE, &digests, |digest| match self.objects_of(digest)?.is_empty() {
                true => Err(BackupError::SetAside { path: self.piece(digest) }),
                false => Ok(()),
            })?;
        }
        self.refuse_lost_lease()
    }

    fn reads_at_once(&self) -> usize {
        REQUESTS_AT_ONCE
    }

    fn read_piece(&self, digest: &Digest, decode: Decode<'_>) -> Result<Vec<u8>, BackupError> {
        let mut failure = BackupError::Gone { path: self.piece(digest) };
        // The inventory may be out of date.
        for find in [Self::objects_of, Self::look_up] {
            for object in find(self, digest)? {
                match self.download(&object)?.map(decode) {
                    Some(Some(content)) => return Ok(content),
                    Some(None) => failure = BackupError::changed(self.client.url(&object.key()).into()),
                    None => {}
                }
            }
        }
        Err(failure)
    }

    /// Deletes the objects that are damaged on a second reading too.
    fn set_aside(&self, digest: &Digest, _: &Path, decode: Decode<'_>) -> Result<bool, BackupError> {
        for object in self.look_up(digest)? {
            if self.download(&object)?.and_then(decode).is_some() {
                return Ok(false);
            }
            self.touch(SET_ASIDE)?;
            wait(self.client.delete(&object.key()))?;
        }
        Ok(true)
    }

    fn list_pieces(&self, progress: &Progress) -> Result<HashSet<u64>, BackupError> {
        let mut pieces = HashSet::new();
        self.for_each_piece(progress, |object, _| {
            pieces.insert(short(&object.digest));
            Ok(())
        })?;
        Ok(pieces)
    }
}

impl Bucket {
    fn download(&self, object: &PieceObject) -> Result<Option<Vec<u8>>, BackupError> {
        wait(self.client.get(&object.key(), STORED_BYTES_MAX))
    }
}
