//! Shared functions for reading text files line by line. Errors name file, line, field and reason.
//!
//! Opens no files: a reader gets the text and a name for it.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The error for an invalid file. It is about the first bad line, and nothing of the file is used.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("{file}:{line}: {field}: {reason}")]
pub struct BadInput {
    /// Name of the file, as the caller gave it.
    pub file: String,
    /// Number of the line, from 1. 0: the file as a whole.
    pub line: usize,
    /// Name of the field in the format.
    pub field: String,
    /// What is wrong, with the value and what is allowed.
    pub reason: String,
}

/// A line with its position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Line<'t> {
    pub(crate) file: &'t str,
    pub(crate) number: usize,
    pub(crate) text: &'t str,
}

impl<'t> Line<'t> {
    /// All lines of `text` without their line ends, numbered from 1.
    pub(crate) fn all(file: &'t str, text: &'t str) -> impl Iterator<Item = Self> {
        text.lines().zip(1..).map(move |(text, number)| Self { file, number, text })
    }

    /// Is the line empty? Spreadsheets write empty rows as commas.
    pub(crate) fn is_blank(&self) -> bool {
        self.text.chars().all(|c| c.is_whitespace() || c == ',')
    }

    pub(crate) fn refuse(&self, field: &str, reason: impl Into<String>) -> BadInput {
        let (file, field) = (self.file.to_owned(), field.to_owned());
        BadInput { file, line: self.number, field, reason: reason.into() }
    }

    /// Parses a whole number within `range`.
    pub(crate) fn whole(&self, field: &str, text: &str, range: RangeInclusive<u64>) -> Result<u64, BadInput> {
        let allowed = || format!("allowed: {} to {}", range.start(), range.end());
        // Spreadsheets and data frames write 2 as `2.0` or `2.00`. Three zeros could be a group of digits.
        let digits = [".0", ".00"].iter().find_map(|zeros| text.trim().strip_suffix(zeros));
        match digits.unwrap_or(text.trim()).parse::<u64>() {
            Ok(value) if range.contains(&value) => Ok(value),
            Ok(value) => Err(self.refuse(field, format!("{value} is out of range; {}", allowed()))),
            Err(_) => {
                Err(self.refuse(field, format!("{} is not a whole number; {}", shown(text), allowed())))
            }
        }
    }

    /// Parses a decimal number without a sign, such as `2893.5` or `2.8935e+03`, in thousandths, rounded down: `2893500`.
    pub(crate) fn milli(&self, field: &str, text: &str, range: RangeInclusive<u64>) -> Result<u64, BadInput> {
        let (number, power) = text.trim().split_once(['e', 'E']).unwrap_or((text.trim(), "0"));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        let Some(power) =
            power.parse::<i32>().ok().filter(|_| !whole.is_empty() && digits(whole) && digits(fraction))
        else {
            return Err(self.refuse(field, format!("{} is not a decimal number", shown(text))));
        };
        match thousandths(whole, fraction, power) {
            Some(value) if range.contains(&value) => Ok(value),
            _ => {
                let (low, high) = (range.start() / 1_000, range.end() / 1_000);
                Err(self.refuse(field, format!("{} is out of range; allowed: {low} to {high}", shown(text))))
            }
        }
    }
}

/// Most digits before the decimal point: more than 64 bits need, with some leading zeros.
const DIGITS_MAX: usize = 40;

/// `whole.fraction` times ten to that power, in thousandths, rounded down. None if it is too large.
fn thousandths(whole: &str, fraction: &str, power: i32) -> Option<u64> {
    let count = i64::try_from(whole.len()).ok()? + i64::from(power) + 3;
    let count = usize::try_from(count.max(0)).ok().filter(|count| *count <= DIGITS_MAX)?;
    let written = whole.chars().chain(fraction.chars()).chain(std::iter::repeat('0'));
    let digits: String = written.take(count).collect();
    if digits.is_empty() { Some(0) } else { digits.parse().ok() }
}

/// Longest part of an invalid value that a message repeats, bytes, so that the message stays on one line.
const SHOWN_BYTES_MAX: usize = 40;

/// The value for a message, shortened if necessary.
pub(crate) fn shown(text: &str) -> String {
    let cut = (0..=SHOWN_BYTES_MAX.min(text.len())).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
    if cut == text.len() { format!("{text:?}") } else { format!("{:?}...", &text[..cut]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A whole number may have a point, unless that could separate thousands.
    #[test]
    fn whole_numbers() {
        let read =
            |text: &str| Line { file: "a.csv", number: 2, text }.whole("vcpus", text, 0..=u64::MAX).ok();
        assert_eq!(["20", " 20.0", "20.00"].map(read), [Some(20); 3]);
        assert_eq!(["2.000", "2.5", ".0"].map(read), [None; 3]);
    }

    /// A number is the same in all notations.
    #[test]
    fn decimal_numbers() {
        let read = |text: &str| {
            let line = Line { file: "a.csv", number: 2, text };
            line.milli("cpu_mhz", text, 0..=u64::MAX).map_err(|e| e.to_string())
        };
        for (text, milli) in [
            ("2893.5", 2_893_500),
            (" 2.8935E+03 ", 2_893_500),
            ("28935e-1", 2_893_500),
            ("0.0019", 1),
            ("1e-05", 0),
            ("7.", 7_000),
            ("18446744073709551.615", u64::MAX),
        ] {
            assert_eq!(read(text), Ok(milli), "{text}");
        }
        for text in ["", "-1", "1e", "e3", "1e1.5", "NaN", "2,5"] {
            assert!(read(text).unwrap_err().ends_with("is not a decimal number"), "{text}");
        }
        for text in ["1e99", "18446744073709551.616"] {
            assert!(read(text).unwrap_err().contains("is out of range"), "{text}");
        }
    }
}
