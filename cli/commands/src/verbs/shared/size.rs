//! Reads sizes such as `20480`, `20G` or `1.5 TiB`.

/// Units, and how many MiB each has. As usual for virtual machines, every spelling of a gigabyte means 2^30 bytes.
const UNITS: &[(&[&str], u64)] =
    &[(&["", "m", "mb", "mib"], 1), (&["g", "gb", "gib"], 1 << 10), (&["t", "tb", "tib"], 1 << 20)];

/// Returns the size in MiB. A number without a unit is in MiB. None: it is not a size, or not a whole number of MiB.
pub(crate) fn mib(text: &str) -> Option<u64> {
    let at = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = (&text[..at], text[at..].trim());
    let named = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(unit));
    let (_, each) = UNITS.iter().find(|(names, _)| named(names))?;
    let (whole, part) = number.split_once('.').unwrap_or((number, "0"));
    // More digits would be less than a MiB.
    let digits = u32::try_from(part.len()).ok().filter(|digits| (1..=6).contains(digits))?;
    let part_mib = part.parse::<u64>().ok()?.checked_mul(*each)?;
    let scale = 10_u64.pow(digits);
    let is_whole = part_mib.is_multiple_of(scale);
    whole.parse::<u64>().ok()?.checked_mul(*each)?.checked_add(part_mib / scale).filter(|_| is_whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All spellings of a size give the same number, and other text is refused.
    #[test]
    fn sizes_are_read_as_they_are_written() {
        let check = |text: &str, expected: Option<u64>| assert_eq!(mib(text), expected, "{text:?}");
        for text in ["20480", "20480M", "20480 MiB", "20G", "20g", "20GB", "20 GiB", "20.0G"] {
            check(text, Some(20_480));
        }
        check("1.5T", Some(3 << 19));
        check("0.5G", Some(512));
        check("1.5", None);
        for text in [
            "",
            "G",
            "-5",
            "1e3",
            "20K",
            "20 GiBs",
            ".5G",
            "5.",
            "1.2.3G",
            "99999999999999999999",
            "9999999999999999T",
        ] {
            check(text, None);
        }
    }
}
