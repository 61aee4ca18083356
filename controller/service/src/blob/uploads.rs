//! Counts the uploads of each project that no image has yet, so that together they stay within its quota.
//!
//! Kept in memory by each controller. What was uploaded before its start expires by itself.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dunlin_model::ProjectId;

use super::{Digest, Part};

/// Where the data of an upload are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upload {
    /// In a request that cannot be continued, which has this random name.
    Stream(String),
    /// In an unfinished file of this owner. Its offset is 0.
    Part(String, Part),
    /// In a blob.
    Blob(Digest),
    /// In a storage pool, under this hash or name.
    InPool(String),
}

#[derive(Debug)]
struct Entry {
    upload: Upload,
    size_bytes: u64,
    counted: Instant,
}

#[derive(Debug, Default)]
pub struct Uploads(Mutex<BTreeMap<ProjectId, Vec<Entry>>>);

impl Uploads {
    /// Counts an upload with this size, if it fits into `room_bytes` beside the project's others. The error is the size of those.
    pub fn count(
        &self,
        project: ProjectId,
        upload: &Upload,
        size_bytes: u64,
        room_bytes: u64,
    ) -> Result<(), u64> {
        let mut all = self.lock();
        let own = all.entry(project).or_default();
        let others: u64 = own.iter().filter(|one| one.upload != *upload).map(|one| one.size_bytes).sum();
        if others.saturating_add(size_bytes) > room_bytes {
            return Err(others);
        }
        own.retain(|one| one.upload != *upload);
        own.push(Entry { upload: upload.clone(), size_bytes, counted: Instant::now() });
        Ok(())
    }

    /// The uploads of a project.
    pub fn of(&self, project: ProjectId) -> Vec<Upload> {
        self.lock().get(&project).into_iter().flatten().map(|one| one.upload.clone()).collect()
    }

    /// Stops counting the uploads that have ended. `has_ended` also gets the time since one was last counted.
    pub fn forget(&self, has_ended: impl Fn(&Upload, Duration) -> bool) {
        self.lock().retain(|_, own| {
            own.retain(|one| !has_ended(&one.upload, one.counted.elapsed()));
            !own.is_empty()
        });
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ProjectId, Vec<Entry>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
