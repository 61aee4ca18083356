//! Sets of ports or VLANs, written as `22,80,8000-8100`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use crate::Invalid;
use crate::invalid::in_range;

/// Most numbers and ranges in one text: a trunk with more names a range.
const PARTS_MAX: usize = 256;

/// Sorted ranges of numbers that do not touch each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranges(Vec<(u16, u16)>);

impl Ranges {
    /// The ranges with these numbers.
    pub fn of(numbers: impl IntoIterator<Item = u16>) -> Result<Self, Invalid> {
        Self::merged(numbers.into_iter().map(|number| (number, number)).collect())
    }

    fn merged(mut parts: Vec<(u16, u16)>) -> Result<Self, Invalid> {
        parts.sort_unstable();
        parts.dedup_by(|next, kept| {
            let touches = next.0 <= kept.1.saturating_add(1);
            if touches {
                kept.1 = kept.1.max(next.1);
            }
            touches
        });
        in_range("ranges", parts.len() as u64, 0..=PARTS_MAX as u64)?;
        Ok(Self(parts))
    }

    /// Has it no number?
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Its ranges, the lowest first.
    pub fn iter(&self) -> impl Iterator<Item = RangeInclusive<u16>> {
        self.0.iter().map(|(first, last)| *first..=*last)
    }

    /// Has it this number?
    #[must_use]
    pub fn contains(&self, number: u16) -> bool {
        self.iter().any(|range| range.contains(&number))
    }
}

impl fmt::Display for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = |(first, last): &(u16, u16)| {
            if first == last { first.to_string() } else { format!("{first}-{last}") }
        };
        f.write_str(&self.0.iter().map(part).collect::<Vec<_>>().join(","))
    }
}

impl FromStr for Ranges {
    type Err = Invalid;

    /// `+` and `;` separate too, for options in which a comma has another meaning.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        let read = |part: &str| {
            let (first, last) = part.split_once(['-', '–', ':']).unwrap_or((part, part));
            Some((first.trim().parse().ok()?, last.trim().parse().ok()?))
                .filter(|(first, last)| first <= last)
        };
        let parts: Option<Vec<(u16, u16)>> =
            text.split([',', '+', ';']).take(PARTS_MAX + 1).map(read).collect();
        let parts = parts.filter(|parts| parts.len() <= PARTS_MAX).ok_or_else(|| {
            let allowed = format!("up to {PARTS_MAX} numbers and ranges below 65536, such as 22,80-89");
            Invalid::new("numbers", format!("{text:?} is not a list of numbers"), allowed)
        })?;
        Self::merged(parts)
    }
}

serde_as_text!(Ranges);
