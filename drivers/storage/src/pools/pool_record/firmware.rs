//! Copies of VMs' firmware state in storage pools, each beside the record of its VM: the UEFI variables and the data of the TPM.
//!
//! ```text
//!  volumes/<uid>/vm.firmware    {"version":1,"cluster":"<uid>","incarnation":7,"is_last":true,"sha256":"<of the rest>"}
//!                               the state, as its driver gives it
//! ```
//! The age of a copy is known by the incarnation that had the state last, and not by a clock: each start and each move of a VM has a higher
//! one. What an incarnation has left counts more than what was copied while it ran. Copies of another cluster are older than all of this
//! one: the VM was recovered from the pool since.

use std::io;

use dunlin_model::{ClusterId, Incarnation};
use dunlin_pki::Sha256;
use serde::{Deserialize, Serialize};

use crate::pools::metadata::Folder;

/// Name of such a file in the folder of the VM.
pub const FIRMWARE_FILE: &str = "vm.firmware";

/// Version of the format. An agent does not read what a newer one may have written.
const VERSION: u32 = 1;
/// Longest file that is read, bytes: UEFI variables have half a MiB, and a TPM some KiB. Anybody may have written it.
pub(crate) const COPY_BYTES_MAX: u64 = 16 << 20;

/// A copy of the firmware state of a VM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirmwareCopy {
    /// The cluster in which the VM ran.
    pub cluster: ClusterId,
    /// The incarnation that had the state last.
    pub incarnation: Incarnation,
    /// That incarnation has ended, and this is what it has left.
    pub is_last: bool,
    pub state: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
struct Head {
    version: u32,
    cluster: ClusterId,
    incarnation: Incarnation,
    #[serde(default)]
    is_last: bool,
    sha256: String,
}

impl FirmwareCopy {
    /// How new the copy is in that cluster: the higher, the newer.
    fn rank(&self, cluster: ClusterId) -> (bool, Incarnation, bool) {
        (self.cluster == cluster, self.incarnation, self.is_last)
    }

    /// Is it at least as new as what that incarnation has left?
    pub fn follows(&self, cluster: ClusterId, ran: Incarnation) -> bool {
        self.rank(cluster) >= (true, ran, true)
    }

    /// May it replace the copy that is there? Not if the VM has been on another host since.
    fn replaces(&self, there: &Self) -> bool {
        self != there && there.rank(self.cluster) <= self.rank(self.cluster)
    }
}

/// Is the state on this host, which incarnation `own` had last, the newest one for a VM that is to start as `now`? Every start and every
/// move takes the next number: if there is none in between, no other host had the VM, and no copy has to be read, which may be damaged.
/// `now` itself may have been tried before.
pub fn is_newest(own: Option<Incarnation>, now: Incarnation) -> bool {
    own.is_some_and(|own| own.next() >= now)
}

/// The copy with which a VM has to start in a cluster. None: it starts with the state on its host, which incarnation `own` had last.
/// Without `own` the host has no state.
pub fn newest(
    copies: impl IntoIterator<Item = FirmwareCopy>,
    cluster: ClusterId,
    own: Option<Incarnation>,
) -> Option<FirmwareCopy> {
    let newest = copies.into_iter().max_by_key(|copy| copy.rank(cluster))?;
    // The state on the host may be newer than a copy of the same incarnation.
    own.is_none_or(|own| newest.rank(cluster) > (true, own, true)).then_some(newest)
}

/// The copy in the folder of a VM. None: there is none.
pub fn load(folder: &dyn Folder) -> io::Result<Option<FirmwareCopy>> {
    let (kind, why) = match folder.read(FIRMWARE_FILE, COPY_BYTES_MAX) {
        Ok(None) => return Ok(None),
        Err(e) => (e.kind(), e.to_string()),
        Ok(Some(bytes)) => match read(&bytes) {
            Ok(copy) => return Ok(Some(copy)),
            Err(why) => (io::ErrorKind::InvalidData, why),
        },
    };
    Err(io::Error::new(kind, format!("{}: {why}", folder.locate(FIRMWARE_FILE))))
}

fn read(bytes: &[u8]) -> Result<FirmwareCopy, String> {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let (head, state) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let Head { version, cluster, incarnation, is_last, sha256 } =
        serde_json::from_slice(head).map_err(|e| e.to_string())?;
    if version > VERSION {
        return Err("a newer release of Dunlin wrote it".to_owned());
    }
    if Sha256::hex(state) != sha256 {
        return Err("its checksum does not match".to_owned());
    }
    Ok(FirmwareCopy { cluster, incarnation, is_last, state: state.to_vec() })
}

/// Puts a copy into the folder of its VM, in place of an older one.
pub fn save(folder: &dyn Folder, copy: &FirmwareCopy) -> io::Result<()> {
    let there = match load(folder) {
        Err(e) if e.kind() == io::ErrorKind::InvalidData => None,
        there => there?,
    };
    if there.is_some_and(|there| !copy.replaces(&there)) {
        return Ok(());
    }
    let FirmwareCopy { cluster, incarnation, is_last, .. } = *copy;
    let sha256 = Sha256::hex(&copy.state);
    let mut bytes = serde_json::to_vec(&Head { version: VERSION, cluster, incarnation, is_last, sha256 })?;
    bytes.push(b'\n');
    bytes.extend_from_slice(&copy.state);
    folder.write(FIRMWARE_FILE, &bytes)
}

/// Copies such a file from the folder of a VM to its folder in another storage pool, which is made if it is missing.
pub fn carry(from: &dyn Folder, to: &dyn Folder) -> io::Result<()> {
    let Some(copy) = load(from)? else { return Ok(()) };
    to.make()?;
    save(to, &copy)
}

/// Removes such a file and the folder around it, if the VM has nothing else there any more. It is no error if there is no folder.
pub fn leave(folder: &dyn Folder) -> io::Result<()> {
    folder.prune(Some(FIRMWARE_FILE))
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const HERE: ClusterId = ClusterId(Uuid::from_u128(1));
    const LOST: ClusterId = ClusterId(Uuid::from_u128(2));

    fn copy(cluster: ClusterId, incarnation: u64, state: &str) -> FirmwareCopy {
        FirmwareCopy { cluster, incarnation: Incarnation(incarnation), is_last: true, state: state.into() }
    }

    /// The same while the VM runs.
    fn early(incarnation: u64, state: &str) -> FirmwareCopy {
        FirmwareCopy { is_last: false, ..copy(HERE, incarnation, state) }
    }

    /// A VM starts with the state of its last run, wherever that is.
    #[test]
    fn the_last_run_counts() {
        let check = |copies: &[FirmwareCopy], own: Option<u64>, expected: Option<&str>| {
            let found = newest(copies.to_vec(), HERE, own.map(Incarnation));
            let found = found.map(|copy| String::from_utf8(copy.state).unwrap());
            assert_eq!(found.as_deref(), expected, "{copies:?} {own:?}");
        };
        let (old, new, lost) = (copy(HERE, 5, "old"), copy(HERE, 7, "new"), copy(LOST, 9, "lost"));
        check(&[], None, None);
        check(&[new.clone(), old.clone()], None, Some("new"));
        check(std::slice::from_ref(&new), Some(5), Some("new"));
        // Since it was copied, the host may have written more.
        check(std::slice::from_ref(&new), Some(7), None);
        check(std::slice::from_ref(&old), Some(7), None);
        // The VM was recovered in a new cluster, whose numbers begin anew.
        check(std::slice::from_ref(&lost), None, Some("lost"));
        check(std::slice::from_ref(&lost), Some(0), None);
        check(&[old, lost], None, Some("old"));
        // Another pool was away when the VM ended.
        check(&[early(7, "early"), new.clone(), early(7, "early")], None, Some("new"));
        let newest = |own: Option<u64>| is_newest(own.map(Incarnation), Incarnation(7));
        assert_eq!([None, Some(5), Some(6), Some(7)].map(newest), [false, false, true, true]);
        let follows = |copy: &FirmwareCopy| copy.follows(HERE, Incarnation(7));
        assert_eq!(
            [&new, &copy(HERE, 6, ""), &copy(LOST, 9, ""), &early(7, "")].map(follows),
            [true, false, false, false]
        );
        assert!(follows(&early(8, "")), "a backup was restored since");
    }

    /// A copy is replaced only by newer ones, and not by that of a host that has lost the VM since. A damaged one is refused.
    #[test]
    fn a_copy_is_followed() {
        let scratch = tempfile::tempdir().unwrap();
        let folder = scratch.path().to_owned();
        let file = folder.join(FIRMWARE_FILE);
        let check = |written: &FirmwareCopy, there: &str| {
            save(&folder, written).unwrap();
            let found = load(&folder).unwrap().unwrap();
            assert_eq!(String::from_utf8(found.state).unwrap(), there, "{written:?}");
        };
        assert_eq!(load(&folder).unwrap(), None);
        check(&copy(LOST, 9, "lost"), "lost");
        check(&copy(HERE, 1, "a\nb"), "a\nb");
        check(&copy(HERE, 1, "reverted"), "reverted");
        check(&copy(HERE, 3, "moved"), "moved");
        check(&copy(HERE, 2, "left behind"), "moved");
        check(&early(3, "late"), "moved");
        check(&early(4, "early"), "early");
        check(&copy(HERE, 4, "left"), "left");
        let text = std::fs::read_to_string(&file).unwrap();
        for damaged in [&text[..text.len() - 1], "", "{}\nmoved"] {
            std::fs::write(&file, damaged).unwrap();
            assert_eq!(load(&folder).unwrap_err().kind(), io::ErrorKind::InvalidData, "{damaged}");
        }
        check(&copy(HERE, 5, "again"), "again");
    }

    /// A VM whose disk moves to another storage pool has the same copy there, or a newer one.
    #[test]
    fn a_copy_goes_along() {
        let pools = tempfile::tempdir().unwrap();
        let [from, to] = ["slow", "fast"].map(|pool| pools.path().join(pool));
        std::fs::create_dir(&from).unwrap();
        carry(&from, &to).unwrap();
        assert!(!to.exists(), "there is nothing to copy");
        for (number, expected) in [(5, 5), (3, 5), (7, 7)] {
            let _ = std::fs::remove_file(from.join(FIRMWARE_FILE));
            save(&from, &copy(HERE, number, "state")).unwrap();
            carry(&from, &to).unwrap();
            assert_eq!(load(&to).unwrap(), Some(copy(HERE, expected, "state")));
        }
        std::fs::write(from.join("vda.qcow2"), "a disk").unwrap();
        for folder in [&from, &to, &to] {
            leave(folder).unwrap();
        }
        assert!(from.join(FIRMWARE_FILE).exists() && !to.exists());
    }
}
