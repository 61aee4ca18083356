//! Reads a disk that does not change, and asks for no part that is known to have only zeros. So a disk that is nearly empty takes time for
//! its data, and hardly any for its size.

use std::io::{self, Read, Write};
use std::ops::Range;

use super::Client;
use super::status::Extents;

/// Status in the context `base:allocation`: the extent reads as zeros. That it takes no space is another bit, and does not mean that.
const ZERO: u32 = 1 << 1;

impl<S: Read + Write> Client<S> {
    /// Reads several parts, except for those within `zeros`. If the last one has only zeros, `zeros` becomes those that follow it.
    pub(super) fn read_parts_around(
        &mut self,
        zeros: &mut Range<u64>,
        parts: &[(u64, u32)],
    ) -> io::Result<Vec<Option<Vec<u8>>>> {
        let end_of = |(offset, length): (u64, u32)| offset + u64::from(length);
        let is_known = |part: (u64, u32)| zeros.start <= part.0 && end_of(part) <= zeros.end;
        let mut found = vec![None; parts.len()];
        self.read_into(parts.iter().copied().zip(&mut found).filter(|(part, _)| !is_known(*part)))?;
        if let Some((last, None)) = parts.last().zip(found.last()) {
            let next = end_of(*last);
            if next < self.size_bytes && !zeros.contains(&next) {
                *zeros = self.zeros_from(next)?;
            }
        }
        Ok(found)
    }

    /// The next extents from `offset` on: where each ends, and whether it has only zeros.
    pub(super) fn extents(&mut self, offset: u64) -> io::Result<Vec<(u64, bool)>> {
        let mut extents = Vec::new();
        self.status(offset, Extents::Many, |extent, status| extents.push((extent.end, status & ZERO != 0)))?;
        Ok(extents)
    }

    /// The zeros that begin at this offset, or the first of them. Empty if there is data.
    fn zeros_from(&mut self, offset: u64) -> io::Result<Range<u64>> {
        let mut zeros = offset..offset;
        self.status(offset, Extents::One, |extent, status| {
            if status & ZERO != 0 && extent.start == zeros.end {
                zeros.end = extent.end;
            }
        })?;
        Ok(zeros)
    }
}
