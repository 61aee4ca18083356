//! Writes numbers as text for people.

use std::fmt::Display;

/// A number with its noun: "1 VM", "2 VMs".
#[must_use]
pub fn plural<N: Copy + Display + PartialEq + From<u8>>(number: N, noun: &str) -> String {
    let ending = if number == N::from(1) { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

/// Thousandths of a CPU as CPUs, such as `12.30`.
#[must_use]
pub fn cpus(milli: u64) -> String {
    format!("{}.{:02}", milli / 1_000, milli % 1_000 / 10)
}

/// Most names that [`listed`] gives: more would not be read.
const LISTED_MAX: usize = 10;

/// The first few of these names, and how many more there are. None if there are none.
pub fn listed(names: impl IntoIterator<Item = impl std::fmt::Display>) -> Option<String> {
    let mut names = names.into_iter();
    let first: Vec<_> = names.by_ref().take(LISTED_MAX).map(|name| name.to_string()).collect();
    match names.count() {
        0 => (!first.is_empty()).then(|| first.join(", ")),
        more => Some(format!("{} and {more} more", first.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_for_people() {
        assert_eq!(
            [plural(0_u64, "VM"), plural(1_usize, "host"), plural(2_u32, "wave")],
            ["0 VMs", "1 host", "2 waves"]
        );
        assert_eq!([cpus(12_309), cpus(50)], ["12.30", "0.05"]);
    }
}
