//! The file of a backup: its record, with the configuration of the VM, and which piece is where on each disk.
//!
//! ```text
//!  one line of JSON | for each disk: its pieces, what has changed on them, its pages | SHA-256 of all before
//!
//!  a piece           its number on the disk (4 bytes), its SHA-256 (32 bytes)
//!  what has changed  number of the piece (4 bytes), which blocks of it (2 bytes), SHA-256 of the partial piece that has them (32 bytes)
//!  a page            its number (4 bytes), the data that it covers (4 bytes), its SHA-256 (32 bytes)
//!
//!  in a page         how many pieces (4 bytes), these pieces, what has changed on them
//! ```
//! The file is enough to restore the VM, with the pieces that it names. Where it names no piece, the disk is empty. The firmware state of
//! the VM is stored like a disk, behind the others.

use std::collections::{BTreeMap, HashSet};
use std::slice::ChunksExact;

use dunlin_model::backup::Backup;
use dunlin_model::{BackupId, Name};
use serde::{Deserialize, Serialize};

use super::blocks::Blocks;
use super::partial::Partial;
use super::piece::{Digest, PIECE_BYTES, digest};

/// Version of the format. An agent does not read what a newer one may have written.
const VERSION: u32 = 3;
/// Version of a backup without pages.
const VERSION_WITHOUT_PAGES: u32 = 2;
/// Version of a backup without partial pieces, which older agents can read too.
const VERSION_WITHOUT_PARTIAL: u32 = 1;
/// Bytes of the number of a piece on its disk: enough for 4 PiB.
const NUMBER_BYTES: usize = 4;
/// Bytes of the mask of blocks that have changed.
const BLOCKS_BYTES: usize = 2;
/// Bytes of a SHA-256.
const DIGEST_BYTES: usize = 32;

/// The content of a backup's file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The backup as it is once everything is stored.
    pub backup: Backup,
    pub disks: Vec<StoredDisk>,
    /// The VM's UEFI variables and TPM data. None: it had neither, or the backup is older than this field.
    pub firmware: Option<StoredDisk>,
}

/// A disk in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredDisk {
    pub name: Name,
    pub size_bytes: u64,
    /// Its pieces, by their numbers from the start of the disk.
    pub(super) pieces: Vec<(u32, Digest)>,
    /// What has changed on some of these pieces since they were stored, by the same numbers.
    pub(super) partial: BTreeMap<u32, Partial>,
    /// The [pages](super::pages) with the rest of these two, by their numbers.
    pub(super) pages: BTreeMap<u32, Page>,
    /// When a backup last found all these pieces in the pool, s since 1970 by the clock of the storage. Only for a disk with pages.
    pub(super) renewed_s: u64,
    /// While it is being stored: what it has taken from an earlier backup unseen.
    pub(super) inherited: Option<Inherited>,
    /// While it is being stored: the pieces that it has stored or found, if the pages hide them.
    pub(super) unsecured: Option<Vec<Digest>>,
}

/// A piece with a part of the map of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Page {
    pub(super) digest: Digest,
    pub(super) data_bytes: u32,
}

impl Page {
    pub(super) fn pieces(&self) -> usize {
        usize::try_from(u64::from(self.data_bytes).div_ceil(PIECE_BYTES)).expect("it is small")
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Inherited {
    pub(super) from: BackupId,
    pub(super) pieces: HashSet<Digest>,
}

#[derive(Serialize, Deserialize)]
struct Head {
    version: u32,
    backup: Backup,
    disks: Vec<DiskHead>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    firmware: Option<DiskHead>,
}

#[derive(Serialize, Deserialize)]
struct DiskHead {
    name: Name,
    size_bytes: u64,
    pieces: usize,
    #[serde(default, skip_serializing_if = "is_zero")]
    partial: usize,
    #[serde(default, skip_serializing_if = "is_zero")]
    pages: usize,
    #[serde(default, skip_serializing_if = "is_zero")]
    renewed_s: u64,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// The part of the head that says whether the rest can be read.
#[derive(Deserialize)]
struct Version {
    version: u32,
}

impl Manifest {
    /// Everything that is stored like a disk, in the order of the file.
    pub(super) fn stored(&self) -> impl Iterator<Item = &StoredDisk> {
        self.disks.iter().chain(&self.firmware)
    }

    pub(super) fn digests(&self) -> impl Iterator<Item = &Digest> {
        self.stored().flat_map(StoredDisk::digests)
    }

    /// The pieces that no earlier backup is known to keep.
    pub(super) fn unsecured(&self) -> impl Iterator<Item = &Digest> {
        self.stored().flat_map(|disk| {
            disk.unsecured
                .iter()
                .flatten()
                .chain(disk.unsecured.is_none().then(|| disk.digests()).into_iter().flatten())
        })
    }

    /// In the order of [`Self::digests`].
    pub(super) fn digests_mut(&mut self) -> impl Iterator<Item = &mut Digest> {
        self.disks.iter_mut().chain(&mut self.firmware).flat_map(|disk| {
            let changed = disk.partial.values_mut().map(|partial| &mut partial.digest);
            disk.pieces.iter_mut().map(|(_, digest)| digest).chain(changed)
        })
    }

    pub(super) fn encode(&self) -> serde_json::Result<Vec<u8>> {
        let head = |disk: &StoredDisk| DiskHead {
            name: disk.name.clone(),
            size_bytes: disk.size_bytes,
            pieces: disk.pieces.len(),
            partial: disk.partial.len(),
            pages: disk.pages.len(),
            renewed_s: if disk.pages.is_empty() { 0 } else { disk.renewed_s },
        };
        let (disks, firmware) = (self.disks.iter().map(head).collect(), self.firmware.as_ref().map(head));
        let has_partial = self.stored().any(|disk| !disk.partial.is_empty());
        let version = match self.stored().any(|disk| !disk.pages.is_empty()) {
            true => VERSION,
            false if has_partial => VERSION_WITHOUT_PAGES,
            false => VERSION_WITHOUT_PARTIAL,
        };
        let head = Head { version, backup: self.backup.clone(), disks, firmware };
        let mut bytes = serde_json::to_vec(&head)?;
        bytes.push(b'\n');
        for disk in self.stored() {
            disk.encode_entries(&disk.pieces, &mut bytes);
            for (number, Page { digest, data_bytes }) in &disk.pages {
                bytes.extend([number.to_le_bytes(), data_bytes.to_le_bytes()].as_flattened());
                bytes.extend(digest);
            }
        }
        let sum = digest(&bytes);
        bytes.extend(sum);
        Ok(bytes)
    }

    /// Reads the content of such a file. The error says what is wrong with it.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let (told, sum) = bytes.split_last_chunk::<DIGEST_BYTES>().ok_or_else(cut)?;
        if digest(told) != *sum {
            return Err("its content has changed".to_owned());
        }
        let end = told.iter().position(|byte| *byte == b'\n').ok_or_else(cut)?;
        let (head, mut entries) = (&told[..end], &told[end + 1..]);
        let version = serde_json::from_slice::<Version>(head).map_err(|e| e.to_string())?.version;
        if version > VERSION {
            return Err("a newer version of Dunlin wrote it".to_owned());
        }
        let head: Head = serde_json::from_slice(head).map_err(|e| e.to_string())?;
        let disks = head.disks.into_iter().map(|disk| take(disk, &mut entries)).collect::<Result<_, _>>()?;
        let firmware = head.firmware.map(|disk| take(disk, &mut entries)).transpose()?;
        Ok(Self { backup: head.backup, disks, firmware })
    }
}

fn cut() -> String {
    "it is truncated".to_owned()
}

/// Takes the entries of a disk from the front.
fn take(head: DiskHead, entries: &mut &[u8]) -> Result<StoredDisk, String> {
    let DiskHead { name, size_bytes, pieces, partial, pages, renewed_s } = head;
    let pieces = split(entries, pieces, NUMBER_BYTES + DIGEST_BYTES)?.filter_map(piece_in).collect();
    let changed = split(entries, partial, NUMBER_BYTES + BLOCKS_BYTES + DIGEST_BYTES)?;
    let pages = split(entries, pages, 2 * NUMBER_BYTES + DIGEST_BYTES)?.filter_map(page_in).collect();
    let disk = StoredDisk {
        pieces,
        partial: changed.filter_map(partial_in).collect(),
        pages,
        renewed_s,
        ..StoredDisk::empty(name, size_bytes)
    };
    let is_sound = disk.is_sound() && disk.partial.len() == partial;
    if is_sound { Ok(disk) } else { Err(format!("the pieces of disk {} are out of order", disk.name)) }
}

/// Takes `count` entries of `bytes` bytes each from the front.
fn split<'b>(entries: &mut &'b [u8], count: usize, bytes: usize) -> Result<ChunksExact<'b, u8>, String> {
    let (own, rest) = entries.split_at_checked(count.saturating_mul(bytes)).ok_or_else(cut)?;
    *entries = rest;
    Ok(own.chunks_exact(bytes))
}

fn piece_in(entry: &[u8]) -> Option<(u32, Digest)> {
    let (number, digest) = entry.split_first_chunk::<NUMBER_BYTES>()?;
    Some((u32::from_le_bytes(*number), digest.try_into().ok()?))
}

fn page_in(entry: &[u8]) -> Option<(u32, Page)> {
    let (number, rest) = entry.split_first_chunk::<NUMBER_BYTES>()?;
    let (data_bytes, digest) = piece_in(rest)?;
    Some((u32::from_le_bytes(*number), Page { digest, data_bytes }))
}

fn partial_in(entry: &[u8]) -> Option<(u32, Partial)> {
    let (number, rest) = entry.split_first_chunk::<NUMBER_BYTES>()?;
    let (blocks, digest) = rest.split_first_chunk::<BLOCKS_BYTES>()?;
    let partial = Partial { blocks: Blocks(u16::from_le_bytes(*blocks)), digest: digest.try_into().ok()? };
    Some((u32::from_le_bytes(*number), partial))
}

impl StoredDisk {
    /// A disk of which nothing is stored yet.
    pub(super) fn empty(name: Name, size_bytes: u64) -> Self {
        let (pieces, partial, pages, renewed_s, inherited, unsecured) = Default::default();
        Self { name, size_bytes, pieces, partial, pages, renewed_s, inherited, unsecured }
    }

    /// Appends some of its pieces, and what has changed on them.
    fn encode_entries(&self, pieces: &[(u32, Digest)], bytes: &mut Vec<u8>) {
        for (number, digest) in pieces {
            bytes.extend(number.to_le_bytes());
            bytes.extend(digest);
        }
        for (number, Partial { blocks, digest }) in
            pieces.iter().filter_map(|(number, _)| self.partial.get_key_value(number))
        {
            bytes.extend(number.to_le_bytes());
            bytes.extend(blocks.0.to_le_bytes());
            bytes.extend(digest);
        }
    }

    /// The content of the page with these pieces.
    pub(super) fn encode_part(&self, pieces: &[(u32, Digest)]) -> Vec<u8> {
        let mut bytes = u32::try_from(pieces.len()).expect("a page is small").to_le_bytes().to_vec();
        self.encode_entries(pieces, &mut bytes);
        bytes
    }

    /// This disk with only the entries of one page.
    pub(super) fn decode_part(&self, content: &[u8]) -> Result<Self, String> {
        let (count, mut entries) = content.split_first_chunk::<NUMBER_BYTES>().ok_or_else(cut)?;
        let pieces = u32::from_le_bytes(*count) as usize;
        let rest = entries.len().saturating_sub(pieces.saturating_mul(NUMBER_BYTES + DIGEST_BYTES));
        let (name, size_bytes, partial) =
            (self.name.clone(), self.size_bytes, rest / (NUMBER_BYTES + BLOCKS_BYTES + DIGEST_BYTES));
        take(DiskHead { name, size_bytes, pieces, partial, pages: 0, renewed_s: 0 }, &mut entries)
    }

    pub(super) fn add(&mut self, number: u32, digest: Digest, partial: Option<Partial>) {
        self.pieces.push((number, digest));
        self.partial.extend(partial.map(|partial| (number, partial)));
    }

    /// The SHA-256 of every piece that the disk needs from the pool, apart from those that its pages name.
    pub(super) fn digests(&self) -> impl Iterator<Item = &Digest> {
        self.entry_digests().chain(self.pages.values().map(|page| &page.digest))
    }

    pub(super) fn entry_digests(&self) -> impl Iterator<Item = &Digest> {
        let changed = self.partial.values().map(|partial| &partial.digest);
        self.pieces.iter().map(|(_, digest)| digest).chain(changed)
    }

    /// The piece with that number. None: it is empty.
    pub(super) fn piece(&self, number: u32) -> Option<&Digest> {
        let found = self.pieces.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        self.pieces.get(found).map(|(_, digest)| digest)
    }

    /// Is each piece within the disk and named only once, and has each partial piece a whole one?
    fn is_sound(&self) -> bool {
        let is_there = |(number, _): &(u32, Digest)| u64::from(*number) * PIECE_BYTES < self.size_bytes;
        self.pieces.is_sorted_by(|(one, _), (next, _)| one < next)
            && self.pieces.last().is_none_or(is_there)
            && self.partial.keys().all(|number| self.piece(*number).is_some())
    }
}
