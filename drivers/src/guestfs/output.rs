//! Parses what guestfish prints. All of it comes from a guest's disks, and is not trusted.

use std::collections::BTreeMap;

use dunlin_model::backup_files::{FileEntry, FileKind, escape_name};
use dunlin_model::{Name, Timestamp};

/// Longest file name, bytes: 255 characters of NTFS in UTF-8, with room.
const NAME_BYTES_MAX: usize = 1_024;
/// Latest time of a file, s since 1970: the year 9000. Timestamps have four digits for the year.
const TIME_MAX_S: u64 = 221_845_392_000;

/// The type of a device that LVM uses.
pub(super) const PHYSICAL_VOLUME: &str = "LVM2_member";

/// A file system, or what a device has in its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSystem {
    /// Its name in libguestfs, such as `/dev/sda1`.
    pub device: String,
    /// Its type, such as `ext4`.
    pub kind: String,
}

impl FileSystem {
    /// Why it cannot be mounted, if that is known beforehand.
    pub(super) fn problem(&self) -> Option<&'static str> {
        Some(match self.kind.as_str() {
            "" | "unknown" => "empty, or of an unknown type",
            "swap" => "swap space",
            "crypto_LUKS" | "BitLocker" => "encrypted by the guest",
            PHYSICAL_VOLUME => {
                "a physical volume of LVM; its logical volumes are listed if the backup has their whole group"
            }
            kind if kind.ends_with("_member") => "a member of a RAID or a pool",
            _ => return None,
        })
    }
}

/// The partitions, and the disks without any, that are missing in `list-filesystems`.
pub(super) fn unlisted(listed: &[u8], disks: &[u8], partitions: &[u8]) -> Vec<String> {
    let [listed, disks, partitions] = [listed, disks, partitions].map(String::from_utf8_lossy);
    let is_whole =
        |disk: &&str| partitions.lines().all(|one| one.trim_end_matches(char::is_numeric) != *disk);
    let is_unlisted = |device: &&str| listed.lines().all(|line| line.split(": ").next() != Some(device));
    disks.lines().filter(is_whole).chain(partitions.lines()).filter(is_unlisted).map(str::to_owned).collect()
}

/// Reads `vgs-full`. Returns the name and UUID of each volume group whose name is not unique.
pub(super) fn equal_groups(output: &[u8]) -> Vec<(String, String)> {
    let output = String::from_utf8_lossy(output);
    let values = |key| output.lines().filter_map(move |line| line.trim().strip_prefix(key));
    let groups = values("vg_name: ").zip(values("vg_uuid: "));
    let equal = groups.filter(|(name, _)| values("vg_name: ").filter(|other| other == name).count() > 1);
    equal.map(|(name, uuid)| (name.to_owned(), with_dashes(uuid))).collect()
}

/// A UUID as LVM takes it: libguestfs leaves the dashes out.
fn with_dashes(uuid: &str) -> String {
    let mut rest = uuid.chars();
    [6, 4, 4, 4, 4, 4, 6].map(|length| rest.by_ref().take(length).collect::<String>()).join("-")
}

/// Reads `list-filesystems`. The keys are names for users, made from those of the `disks` and of logical volumes.
#[must_use]
pub fn file_systems(output: &[u8], disks: &[Name]) -> BTreeMap<String, FileSystem> {
    let (mut found, output) = (BTreeMap::new(), String::from_utf8_lossy(output));
    let listed = output.lines().filter_map(|line| line.rsplit_once(": "));
    let mut listed: Vec<_> = listed
        .map(|(device, kind)| FileSystem { device: device.to_owned(), kind: kind.to_owned() })
        .collect();
    // What cannot be read takes no name away from what can.
    listed.sort_by_key(|one| one.problem().is_some());
    for one in listed {
        let mut name = escape_name(name_of(&one.device, disks).as_bytes());
        if found.contains_key(&name) {
            name = format!("{name}~{}", found.len());
        }
        found.insert(name, one);
    }
    found
}

fn name_of(device: &str, disks: &[Name]) -> String {
    let path = device.trim_start_matches("btrfsvol:").trim_start_matches("/dev/");
    let (first, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    partition_name(first, disks).unwrap_or_else(|| first.to_owned()) + &rest.replace('/', "-")
}

/// Renames `sdb1` after the second disk, as Linux would: `vdb1`, or `data2p1`.
fn partition_name(device: &str, disks: &[Name]) -> Option<String> {
    let is_digit = |c: char| c.is_ascii_digit();
    let drive = device.trim_end_matches(is_digit);
    let position = drive.strip_prefix("sd")?.bytes().try_fold(0_usize, |position, letter| {
        position.checked_mul(26)?.checked_add(usize::from(letter.checked_sub(b'a')?) + 1)
    })?;
    let (disk, number) = (disks.get(position.checked_sub(1)?)?, &device[drive.len()..]);
    let separator = if !number.is_empty() && disk.as_str().ends_with(is_digit) { "p" } else { "" };
    Some(format!("{disk}{separator}{number}"))
}

/// Reads `lstatns`.
#[must_use]
pub fn entry(name: String, output: &[u8]) -> FileEntry {
    let output = String::from_utf8_lossy(output);
    let field = |key: &str| output.lines().find_map(|line| line.strip_prefix(key)?.parse::<u64>().ok());
    let kind = match field("st_mode: ").and_then(|mode| u32::try_from(mode).ok()).unwrap_or(0) & libc::S_IFMT
    {
        libc::S_IFDIR => FileKind::Folder,
        libc::S_IFREG => FileKind::File,
        libc::S_IFLNK => FileKind::Link,
        _ => FileKind::Other,
    };
    let size_bytes = field("st_size: ").filter(|_| kind == FileKind::File);
    let modified = field("st_mtime_sec: ").filter(|s| *s <= TIME_MAX_S).map(|s| Timestamp(s * 1_000));
    FileEntry { name, kind, size_bytes, modified, detail: String::new() }
}

/// Reads `ls0` chunk by chunk, and keeps only the first names after a given one, however large the folder is.
#[derive(Debug)]
pub struct FirstNames<'a> {
    after: &'a str,
    count: usize,
    unfinished: Vec<u8>,
    /// The bytes of each name, by its text.
    pub names: BTreeMap<String, Vec<u8>>,
}

impl<'a> FirstNames<'a> {
    /// Keeps `count` names.
    #[must_use]
    pub const fn new(after: &'a str, count: usize) -> Self {
        Self { after, count, unfinished: Vec::new(), names: BTreeMap::new() }
    }

    /// Reads the next chunk.
    pub fn read(&mut self, chunk: &[u8]) {
        for part in chunk.split_inclusive(|byte| *byte == 0) {
            self.unfinished.truncate(NAME_BYTES_MAX);
            self.unfinished.extend(part);
            if self.unfinished.pop_if(|byte| *byte == 0).is_some() {
                let name = std::mem::take(&mut self.unfinished);
                self.add(name);
            }
        }
    }

    fn add(&mut self, name: Vec<u8>) {
        let text = escape_name(&name);
        let is_name = name.len() < NAME_BYTES_MAX && !matches!(&*text, "." | "..") && !text.contains('/');
        if is_name && *text > *self.after {
            self.names.insert(text, name);
        }
        if self.names.len() > self.count {
            self.names.pop_last();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn file_systems_are_named_after_disks() {
        let disks = ["vda", "vda1", "data2"].map(|name| name.parse().unwrap());
        let output = b"/dev/sda1: ext4\n/dev/sda2: swap\n/dev/sdb: xfs\n/dev/sdc1: btrfs\n\
            btrfsvol:/dev/sdc1/@/home: btrfs\n/dev/sdc2: unknown\n/dev/vg/root: xfs\n/dev/md127: ext4";
        let found = file_systems(output, &disks);
        let (readable, others): (Vec<_>, Vec<_>) =
            found.keys().partition(|name| found[*name].problem().is_none());
        assert_eq!(readable, ["data2p1", "data2p1-@-home", "md127", "vda1", "vda1~1", "vg-root"]);
        assert_eq!(others, ["data2p2", "vda2"]);
    }

    #[test]
    fn no_partition_is_left_out() {
        let missing = unlisted(b"/dev/sda1: ext4", b"/dev/sda\n/dev/sdb", b"/dev/sda1\n/dev/sda12");
        assert_eq!(missing, ["/dev/sdb", "/dev/sda12"]);
    }

    #[test]
    fn impossible_times_are_left_out() {
        for (time, modified) in [("2", Some(Timestamp(2_000))), ("-1", None), ("9223372036854775807", None)] {
            let found =
                entry(String::new(), format!("st_mode: 33188\nst_size: 5\nst_mtime_sec: {time}").as_bytes());
            assert_eq!((found.kind, found.size_bytes, found.modified), (FileKind::File, Some(5), modified));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_page_does_not_depend_on_chunks(
            names in prop::collection::btree_set("[a-d é]{1,4}", 0..30), after in "[a-d]?", chunk in 1..9_usize
        ) {
            let output: Vec<u8> = names.iter().rev().flat_map(|name| name.bytes().chain([0])).collect();
            let mut first = FirstNames::new(&after, 5);
            output.chunks(chunk).for_each(|chunk| first.read(chunk));
            prop_assert!(first.names.keys().eq(names.iter().filter(|name| **name > after).take(5)));
        }
    }
}
