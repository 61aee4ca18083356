//! Files with the memory of a guest. In a storage pool each has a description beside it, because the host that reads it may not be the one
//! whose journal says how the machine was built.

use std::io;
use std::path::{Path, PathBuf};

use dunlin_model::Incarnation;
use dunlin_model::vm::Built;
use serde::{Deserialize, Serialize};

use crate::durable;

/// Layout of a description. A higher one is refused.
const VERSION: u32 = 1;

/// Whose memory a file has.
#[derive(Debug, Serialize, Deserialize)]
pub struct Description {
    version: u32,
    pub incarnation: Incarnation,
    /// None: the machine is built as its spec says.
    pub built: Option<Built>,
}

fn description_of(memory: &Path) -> PathBuf {
    let mut path = memory.as_os_str().to_owned();
    path.push(".json");
    path.into()
}

/// The memory and its description.
#[must_use]
pub fn both_files(memory: &Path) -> [PathBuf; 2] {
    [memory.to_owned(), description_of(memory)]
}

/// Writes the description, and makes the folder for both files.
pub fn describe(memory: &Path, incarnation: Incarnation, built: Option<Built>) -> io::Result<()> {
    memory.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let description = Description { version: VERSION, incarnation, built };
    durable::replace(&description_of(memory), &serde_json::to_vec(&description)?)
}

/// None: the file has no description.
pub fn description(memory: &Path) -> io::Result<Option<Description>> {
    let description: Description = match std::fs::read(description_of(memory)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => serde_json::from_slice(&read?)?,
    };
    if description.version > VERSION {
        return Err(io::Error::other("a newer version of Dunlin wrote it"));
    }
    Ok(Some(description))
}

/// Removes both files, as far as they exist.
pub fn remove(memory: &Path) -> io::Result<()> {
    both_files(memory).iter().try_for_each(|file| durable::remove(file))
}
