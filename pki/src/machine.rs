//! Tells a machine from a copy of its disk, which has the same certificate.
//!
//! A daemon stores some marks of its machine beside its identity, and compares them at each start. Any one of them changes in ordinary
//! life: a new address, a new network card, a data directory that was moved. So it takes two changes at once to make a copy, or another
//! UUID in the firmware.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use crate::replace_private;

/// Name of the file with the marks.
const MACHINE_FILE: &str = "machine";

const FIRMWARE: &str = "firmware UUID";
const MACHINE_ID: &str = "machine id";
const NICS: &str = "network cards";
const DIRECTORY: &str = "data directory";
const ADDRESS: &str = "address";

/// The marks of a machine, by name. One that cannot be read is missing. A mark is the same if any of its words is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine(BTreeMap<String, String>);

/// A data directory that belongs to another machine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this machine is a copy of the one at {original}, since these differ: {differences}. To use it as a machine of its own, run `dunlin leave \
     --force` here and join it with a new token. Only if it replaces the original, which never runs again, delete {} and start again",
    file.display()
)]
pub struct CopiedMachine {
    /// The address that the original had.
    pub original: String,
    differences: String,
    file: PathBuf,
}

impl Machine {
    /// The marks of this machine, for a daemon with that data directory and address.
    #[must_use]
    pub fn this(data_dir: &Path, address: &str) -> Self {
        let machine_id = read(Path::new("/etc/machine-id"));
        // A container has none, and may be started on other hardware each time.
        let has_own_hardware = machine_id.is_some();
        let marks = [
            (FIRMWARE, read(Path::new("/sys/class/dmi/id/product_uuid")).filter(|_| has_own_hardware)),
            (NICS, mac_addresses().filter(|_| has_own_hardware)),
            (MACHINE_ID, machine_id),
            (DIRECTORY, inode(data_dir)),
            (ADDRESS, Some(address.to_owned()).filter(|address| !address.is_empty())),
        ];
        Self(marks.into_iter().filter_map(|(name, mark)| Some((name.to_owned(), mark?))).collect())
    }

    /// Refuses the identity in `folder` if it belongs to another machine. An identity without marks belongs to this one.
    pub fn check(&self, folder: &Path) -> Result<(), CopiedMachine> {
        let file = folder.join(MACHINE_FILE);
        let stored = Self::parse(&read(&file).unwrap_or_default());
        let differences = self.differences(&stored);
        if differences.len() < 2 && !differences.contains(&FIRMWARE) {
            return Ok(());
        }
        let original = stored.0.get(ADDRESS).map_or("an unknown address", String::as_str).to_owned();
        Err(CopiedMachine { original, differences: differences.join(", "), file })
    }

    /// Stores the marks, so that single changes do not add up. A full disk must not keep a daemon from starting.
    pub fn store(&self, folder: &Path) {
        let file = folder.join(MACHINE_FILE);
        let text: String = self.0.iter().map(|(name, mark)| format!("{name}: {mark}\n")).collect();
        if fs::read_to_string(&file).is_ok_and(|stored| stored == text) {
            return;
        }
        if let Err(error) = replace_private(&file, text.as_bytes()) {
            tracing::warn!(%error, file = %file.display(), "cannot store the marks of this machine");
        }
    }

    /// Removes the marks, for an identity that is made anew.
    pub fn forget(folder: &Path) -> std::io::Result<()> {
        fs::remove_file(folder.join(MACHINE_FILE))
            .or_else(|e| if e.kind() == ErrorKind::NotFound { Ok(()) } else { Err(e) })
    }

    fn parse(text: &str) -> Self {
        let marks = text.lines().filter_map(|line| line.split_once(": "));
        Self(marks.map(|(name, mark)| (name.to_owned(), mark.to_owned())).collect())
    }

    /// The names of the marks that both have, and that differ.
    fn differences(&self, other: &Self) -> Vec<&str> {
        let differs = |name: &String, mark: &str| {
            other.0.get(name).is_some_and(|theirs| {
                !mark.split(' ').any(|word| theirs.split(' ').any(|their| their == word))
            })
        };
        self.0.iter().filter(|(name, mark)| differs(name, mark)).map(|(name, _)| name.as_str()).collect()
    }
}

fn read(path: &Path) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_owned()).filter(|text| !text.is_empty())
}

/// Those of the network interfaces that are devices, and not bridges or taps.
fn mac_addresses() -> Option<String> {
    let interfaces = fs::read_dir("/sys/class/net").ok()?.flatten().map(|entry| entry.path());
    let devices = interfaces.filter(|interface| interface.join("device").exists());
    let mut addresses: Vec<_> = devices.filter_map(|interface| read(&interface.join("address"))).collect();
    addresses.sort();
    (!addresses.is_empty()).then(|| addresses.join(" "))
}

/// A copy of its files has another inode, or at least another time of birth.
fn inode(directory: &Path) -> Option<String> {
    let metadata = fs::metadata(directory).ok()?;
    let born = metadata.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok());
    Some(format!("{}@{}", metadata.ino(), born.unwrap_or_default().as_nanos()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_change_is_ordinary_and_two_make_a_copy() {
        let original =
            "firmware UUID: f1\nmachine id: m1\nnetwork cards: a b\ndata directory: 1@1\naddress: 10.0.0.1";
        let folder = tempfile::tempdir().unwrap();
        Machine::parse(original).store(folder.path());
        let is_copy = |changes: &[(&str, &str)]| {
            let text = changes.iter().fold(original.to_owned(), |text, (from, to)| text.replace(from, to));
            Machine::parse(&text).check(folder.path()).is_err()
        };
        let (address, directory) = (("10.0.0.1", "10.0.0.2"), ("1@1", "2@2"));
        assert!(!is_copy(&[address]) && !is_copy(&[directory]) && !is_copy(&[("m1", "m2")]));
        assert!(!is_copy(&[address, ("a b", "b c")]), "one of its cards is still there");
        assert!(!is_copy(&[address, ("firmware UUID: f1", "")]), "only root can read that");
        assert!(
            is_copy(&[address, directory]) && is_copy(&[address, ("a b", "c d")]) && is_copy(&[("f1", "f2")])
        );
    }
}
