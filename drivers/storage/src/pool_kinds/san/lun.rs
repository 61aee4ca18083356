//! The multipath device of a LUN as this host's kernel has it: its paths, and what is mapped on top of it.

use std::io;
use std::path::{Path, PathBuf};

use super::program::run;

/// Most WWIDs of other LUNs in a message. `multipath -ll` has the rest.
const WWIDS_SHOWN_MAX: usize = 8;

/// A device of device-mapper.
#[derive(Debug)]
pub(super) struct Mapping {
    sysfs: PathBuf,
    pub(super) name: String,
    pub(super) uuid: String,
    pub(super) size_bytes: u64,
    pub(super) is_suspended: bool,
}

impl Mapping {
    /// None: it is another kind of device, or gone.
    fn read(sysfs: PathBuf) -> Option<Self> {
        let attribute = |name| Some(std::fs::read_to_string(sysfs.join(name)).ok()?.trim().to_owned());
        Some(Self {
            name: attribute("dm/name")?,
            uuid: attribute("dm/uuid")?,
            size_bytes: attribute("size")?.parse::<u64>().ok()? * 512,
            is_suspended: attribute("dm/suspended")? == "1",
            sysfs,
        })
    }

    fn all_in(folder: &Path) -> io::Result<Vec<Self>> {
        Ok(std::fs::read_dir(folder)?.filter_map(|entry| Self::read(entry.ok()?.path())).collect())
    }

    pub(super) fn is_open(&self) -> io::Result<bool> {
        Ok(run("dmsetup", &["info", "-c", "--noheadings", "-o", "open", "-u", &self.uuid])?.trim() != "0")
    }

    /// Has a write been submitted that has neither succeeded nor failed? See `inflight` in the kernel's `sysfs-block`.
    pub(super) fn has_queued_writes(&self) -> io::Result<bool> {
        let reads_and_writes = std::fs::read_to_string(self.sysfs.join("inflight"))?;
        Ok(reads_and_writes.split_whitespace().nth(1) != Some("0"))
    }

    /// Fails while a process has it open.
    pub(super) fn remove(&self) -> io::Result<()> {
        match run("dmsetup", &["remove", "-u", &self.uuid]) {
            Err(error) if self.sysfs.exists() => Err(error),
            _ => Ok(()),
        }
    }
}

/// The devices of a LUN's paths.
#[derive(Debug, Default)]
pub(super) struct Paths {
    pub(super) active: Vec<String>,
    pub(super) failed: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Lun(Mapping);

impl Lun {
    pub(super) fn find(wwid: &str) -> io::Result<Self> {
        let mut others = Vec::new();
        for mapping in Mapping::all_in(Path::new("/sys/block"))? {
            match mapping.uuid.strip_prefix("mpath-") {
                Some(found) if found.eq_ignore_ascii_case(wwid) => return Ok(Self(mapping)),
                found => others.extend(found.map(str::to_owned)),
            }
        }
        others.sort();
        others.truncate(WWIDS_SHOWN_MAX);
        let hint = match others.is_empty() {
            true => "is the LUN mapped to this host, and does multipathd run?".to_owned(),
            false => format!("this host has {}", others.join(", ")),
        };
        Err(io::Error::other(format!("no multipath device has this WWID; {hint}")))
    }

    pub(super) fn device(&self) -> String {
        format!("/dev/mapper/{}", self.0.name)
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.0.size_bytes
    }

    /// LVM would map extents past the end of the device, fail, and leave the volume suspended under its guest.
    pub(super) fn refuse_beyond(&self, end_bytes: u64) -> io::Result<()> {
        if end_bytes <= self.size_bytes() {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the LUN has grown, but this host sees its old size; rescan its paths and run `multipathd resize map {}`",
            self.0.name
        )))
    }

    /// The logical volumes and partitions that are active on this host.
    pub(super) fn mappings(&self) -> io::Result<Vec<Mapping>> {
        Mapping::all_in(&self.0.sysfs.join("holders"))
    }

    pub(super) fn paths(&self) -> io::Result<Paths> {
        let status = run("dmsetup", &["status", "-u", &self.0.uuid])?;
        let mut paths = Paths::default();
        for entry in std::fs::read_dir(self.0.sysfs.join("slaves"))? {
            let entry = entry?;
            let number = std::fs::read_to_string(entry.path().join("dev"))?;
            // The status has each path as `MAJOR:MINOR A` or `MAJOR:MINOR F`.
            let is_active = status.contains(&format!(" {} A ", number.trim()));
            let list = if is_active { &mut paths.active } else { &mut paths.failed };
            list.push(format!("/dev/{}", entry.file_name().display()));
        }
        Ok(paths)
    }
}
