//! Finds out which parts of a disk were written to, by a dirty bitmap of QEMU.
//!
//! Such a bitmap is a metadata context of the export, in which bit 0 means that a part is dirty (QEMU's docs/interop/nbd.rst).

use std::io::{self, Read, Write};
use std::ops::Range;

use super::Client;
use super::status::Extents;

const DIRTY: u32 = 1;

/// Number of blocks in a word of [`Changes`].
const WORD_BLOCKS: u64 = 64;

/// The blocks of a disk that were written to. For a disk of 16 TiB this takes 32 MiB, however many blocks there are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// One bit for each block, beginning with the lowest bit of the first word.
    words: Vec<u64>,
}

impl Changes {
    /// Size of a block, bytes. If one byte of it was written to, the whole block counts as changed.
    pub const BLOCK_BYTES: u64 = 64 << 10;

    fn add(&mut self, part: &Range<u64>) {
        for (index, bits) in words(part) {
            if self.words.len() <= index {
                self.words.resize(index + 1, 0);
            }
            if let Some(word) = self.words.get_mut(index) {
                *word |= bits;
            }
        }
    }

    /// Whether any block in this part of the disk was written to.
    #[must_use]
    pub fn touch(&self, part: &Range<u64>) -> bool {
        words(part).any(|(index, bits)| self.words.get(index).is_some_and(|word| word & bits != 0))
    }
}

/// The words with the blocks in a part of the disk, and the bits of these blocks.
fn words(part: &Range<u64>) -> impl Iterator<Item = (usize, u64)> {
    let (first, end) = (part.start / Changes::BLOCK_BYTES, part.end.div_ceil(Changes::BLOCK_BYTES));
    (first / WORD_BLOCKS..end.div_ceil(WORD_BLOCKS)).map(move |index| {
        let before = index * WORD_BLOCKS;
        let (from, to) = (first.saturating_sub(before), (end - before).min(WORD_BLOCKS));
        let bits = (u64::MAX << from) & (u64::MAX >> (WORD_BLOCKS - to));
        (usize::try_from(index).unwrap_or(usize::MAX), bits)
    })
}

/// From the changed parts of a disk, as ranges of bytes.
impl FromIterator<Range<u64>> for Changes {
    fn from_iter<I: IntoIterator<Item = Range<u64>>>(parts: I) -> Self {
        let mut changes = Self::default();
        parts.into_iter().for_each(|part| changes.add(&part));
        changes
    }
}

impl<S: Read + Write> Client<S> {
    /// All dirty parts in the chosen bitmap.
    pub(super) fn changes(&mut self) -> io::Result<Changes> {
        let (mut changes, mut at) = (Changes::default(), 0);
        while at < self.size_bytes {
            at = self.status(at, Extents::Many, |extent, status| {
                if status & DIRTY != 0 {
                    changes.add(&extent);
                }
            })?;
        }
        Ok(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A part counts as changed if any block in it does, whatever is between the changed blocks.
    #[test]
    fn written_blocks_are_found() {
        const BLOCK: u64 = Changes::BLOCK_BYTES;
        let written = [1..2, 60..129, 191..192];
        let on_disk = |blocks: &Range<u64>| blocks.start * BLOCK..blocks.end * BLOCK;
        let changes: Changes = written.iter().map(on_disk).collect();
        for (start, end) in (0..260).flat_map(|start| (start + 1..=260).map(move |end| (start, end))) {
            let expected = written.iter().any(|one| one.start < end && start < one.end);
            assert_eq!(changes.touch(&on_disk(&(start..end))), expected, "{start}..{end}");
        }
        assert!(!changes.touch(&(70 * BLOCK..70 * BLOCK)), "nothing is in there");
    }

    /// If one byte changes, the whole block does. The memory does not depend on the number of changes.
    #[test]
    fn changes_take_little() {
        const DISK_BYTES: u64 = 16 << 40;
        let changes: Changes = [DISK_BYTES - 1..DISK_BYTES, 70_000..70_001].into_iter().collect();
        let check =
            |part: Range<u64>, is_changed: bool| assert_eq!(changes.touch(&part), is_changed, "{part:?}");
        check(0..65_536, false);
        check(65_536..65_537, true);
        check(131_071..200_000, true);
        check(131_072..DISK_BYTES - 65_536, false);
        check(DISK_BYTES - 65_536..DISK_BYTES - 65_535, true);
        assert_eq!(changes.words.len() * 8, 32 << 20);
    }
}
