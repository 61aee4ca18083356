//! Where a piece is on its disk, and the blocks of 64 KiB in it: of a piece that has changed, only the blocks are read and stored that were
//! written to.

use std::ops::Range;

use dunlin_drivers::nbd::Changes;

use super::piece::PIECE_BYTES;

/// Size of a block, bytes: disks note at this granularity where they are written to. A piece has 16 blocks.
const BLOCK_BYTES: usize = 64 << 10;

/// Where a piece is on its disk, bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) start: u64,
    /// Shorter for the last piece of a disk, and 0 beyond its end.
    pub(super) length: usize,
}

impl Place {
    /// The place of the piece with this number, on a disk of that size.
    pub(super) fn of(number: u32, size_bytes: u64) -> Self {
        let start = u64::from(number) * PIECE_BYTES;
        let length = size_bytes.saturating_sub(start).min(PIECE_BYTES);
        Self { start, length: usize::try_from(length).unwrap_or(usize::MAX) }
    }

    /// A part of the piece, as a range on the disk.
    fn on_disk(self, part: &Range<usize>) -> Range<u64> {
        self.start + part.start as u64..self.start + part.end as u64
    }
}

/// Some blocks of a piece: a bit for each, the lowest for the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Blocks(pub(super) u16);

impl Blocks {
    /// All blocks of a piece with `length` bytes.
    pub(super) fn all(length: usize) -> Self {
        Self::such(length, |_| true)
    }

    /// The blocks of a piece that were written to.
    pub(super) fn changed(place: Place, changes: &Changes) -> Self {
        if !changes.touch(&place.on_disk(&(0..place.length))) {
            return Self::default();
        }
        Self::such(place.length, |block| changes.touch(&place.on_disk(block)))
    }

    fn such(length: usize, is_one: impl Fn(&Range<usize>) -> bool) -> Self {
        let ones = blocks(length).filter(|(_, block)| is_one(block));
        Self(ones.fold(0_u16, |ones, (number, _)| ones | (1_u16 << number)))
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) fn count(self) -> u32 {
        self.0.count_ones()
    }

    /// These blocks and `others`.
    pub(super) fn with(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    /// Are all of `those` among these blocks?
    pub(super) fn have(self, those: Self) -> bool {
        self.with(those) == self
    }

    /// Where these blocks are in a piece of `length` bytes. Neighbours are joined.
    fn parts(self, length: usize) -> Vec<Range<usize>> {
        let mut parts: Vec<Range<usize>> = Vec::new();
        for (_, block) in blocks(length).filter(|(number, _)| (self.0 >> number) & 1 == 1) {
            match parts.last_mut() {
                Some(last) if last.end == block.start => last.end = block.end,
                _ => parts.push(block),
            }
        }
        parts
    }

    /// Where these blocks are on the disk: offset and length, bytes.
    pub(super) fn on_disk(self, place: Place) -> Vec<(u64, u32)> {
        let length = |part: &Range<usize>| u32::try_from(part.len()).unwrap_or(u32::MAX);
        let parts = self.parts(place.length).into_iter();
        parts.map(|part| (place.on_disk(&part).start, length(&part))).collect()
    }

    /// What these blocks contain in `piece`, joined.
    pub(super) fn take_from(self, piece: &[u8]) -> Vec<u8> {
        let parts = self.parts(piece.len()).into_iter();
        parts.filter_map(|part| piece.get(part)).collect::<Vec<_>>().concat()
    }

    /// Writes such content into `piece`. None: it does not have the length of these blocks.
    pub(super) fn put_into(self, piece: &mut [u8], mut content: &[u8]) -> Option<()> {
        for part in self.parts(piece.len()) {
            let (own, rest) = content.split_at_checked(part.len())?;
            piece.get_mut(part)?.copy_from_slice(own);
            content = rest;
        }
        content.is_empty().then_some(())
    }
}

/// The blocks of a piece with `length` bytes: their numbers, and where they are in it.
fn blocks(length: usize) -> impl Iterator<Item = (u32, Range<usize>)> {
    let starts = (0..length).step_by(BLOCK_BYTES);
    (0..u16::BITS).zip(starts.map(move |start| start..length.min(start + BLOCK_BYTES)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A block counts from its first byte to its last one, and the last block of a disk may be short.
    #[test]
    fn blocks_are_found_by_what_was_written() {
        const MIB: u64 = 1 << 20;
        let changes: Changes = [MIB - 1..MIB + 1, MIB + (128 << 10)..MIB + (192 << 10)].into_iter().collect();
        let size_bytes = 2 * MIB + 100;
        let check = |number: u32, expected: u16| {
            assert_eq!(
                Blocks::changed(Place::of(number, size_bytes), &changes),
                Blocks(expected),
                "{number}"
            );
        };
        check(0, 1 << 15);
        check(1, 0b101);
        check(2, 0);
        assert_eq!(Place::of(2, size_bytes), Place { start: 2 * MIB, length: 100 });
        assert_eq!(
            (Place::of(3, size_bytes).length, Blocks::all(0), Blocks::all(100)),
            (0, Blocks(0), Blocks(1))
        );
        assert_eq!(Blocks::all(1 << 20), Blocks(u16::MAX));
    }

    /// What is taken from some blocks goes back to where it was, and nowhere else.
    #[test]
    fn blocks_come_back() {
        let piece: Vec<u8> = (0..5_u8).flat_map(|block| vec![block + 1; BLOCK_BYTES]).take(300_000).collect();
        let blocks = Blocks(0b1_0110);
        assert_eq!(blocks.parts(piece.len()), [BLOCK_BYTES..3 * BLOCK_BYTES, 4 * BLOCK_BYTES..300_000]);
        let content = blocks.take_from(&piece);
        let mut other = vec![0; piece.len()];
        blocks.put_into(&mut other, &content).unwrap();
        assert!(other[..BLOCK_BYTES].iter().all(|byte| *byte == 0));
        assert!(blocks.take_from(&other) == content && other[BLOCK_BYTES..][..10] == [2; 10]);
        assert_eq!(blocks.put_into(&mut other, &content[1..]), None);
        assert_eq!(Blocks(0b1_0111).put_into(&mut other, &content), None);
        assert_eq!(blocks.put_into(&mut other[..200_000], &content), None);
    }
}
