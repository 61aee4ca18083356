//! Records each creation until a state is seen to have its object.
//!
//! A Terraform that is killed forgets what it has created. The journal lets the next run tell those objects from somebody else's of
//! the same name. Without an entry that run refuses the name, so a journal that cannot be written is no reason to fail.
//!
//! Terraform also plans each resource again during the apply, in another process. The journal tells that what the first plan has said.

use std::fs;
use std::path::{Path, PathBuf};

use dunlin_pki::Sha256;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    /// The request may have been sent, with this idempotency key.
    Requested(String),
    Created(Uuid),
    /// The plan gives the name of this object to its replacement.
    Replaced,
    /// The plan deletes the object, or replaces it under any name.
    Ending,
    /// These plans, the latest last, delete or replace a security group. Any of them may have been saved.
    EndingIn(Vec<String>),
    /// The new object replaces the one with this uid.
    Succeeds(Uuid),
    /// The plan updates this VM in place, although its disks were unknown.
    UpdatedInPlace,
}

#[derive(Debug)]
pub(crate) struct Journal {
    folder: PathBuf,
    workspace: String,
}

impl Journal {
    /// The journal in Terraform's data directory, for this workspace or else the selected one.
    pub(crate) fn new(data_dir: &Path, workspace: Option<String>) -> Self {
        let workspace = workspace.or_else(|| fs::read_to_string(data_dir.join("environment")).ok());
        Self {
            folder: data_dir.join("dunlin"),
            workspace: workspace.as_deref().unwrap_or("default").trim().to_owned(),
        }
    }

    /// The id of the entry for a request.
    pub(crate) fn id(&self, request: &str) -> Uuid {
        let digest = Sha256::digest(format!("{} {request}", self.workspace).as_bytes());
        Uuid::from_bytes(std::array::from_fn(|index| digest[index]))
    }

    pub(crate) fn read(&self, id: Uuid) -> Option<Entry> {
        serde_json::from_slice(&fs::read(self.path(id)).ok()?).ok()
    }

    pub(crate) fn write(&self, id: Uuid, entry: &Entry) {
        let draft = self.path(id).with_extension("new");
        let _ = fs::create_dir_all(&self.folder)
            .and_then(|()| fs::write(&draft, serde_json::to_vec(entry)?))
            .and_then(|()| fs::rename(&draft, self.path(id)));
    }

    pub(crate) fn remove(&self, id: Uuid) {
        let _ = fs::remove_file(self.path(id));
    }

    fn path(&self, id: Uuid) -> PathBuf {
        self.folder.join(id.to_string())
    }
}
