//! Hours of the week, such as those in which the balancer may move VMs.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::time_of_day::TimeOfDay;
use crate::timetable::{Timetable, Weekday};
use crate::{Invalid, Timestamp};

/// The syntax, for messages.
const SYNTAX: &str = "[DAYS] FROM-TO [ZONE], as in 22:00-06:00 or 'sat,sun 08:00-20:00 Europe/Berlin'";

/// A period that begins at the same time on some weekdays, written as `mon-fri 22:00-06:00 Europe/Berlin`. It may pass midnight. If it ends
/// when it begins, it lasts a whole day.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Hours {
    begins: Timetable,
    ends: TimeOfDay,
}

impl Hours {
    /// Is that time within these hours? Not for `apply`: see [`crate::timetable`].
    #[must_use]
    pub fn contains(&self, now: Timestamp) -> bool {
        let began = self.begins.due_since(now);
        let ends =
            Timetable { at: self.ends, time_zone: self.begins.time_zone.clone(), ..Timetable::default() };
        ends.next_after(began).is_some_and(|end| now < end)
    }

    /// Refuses a time zone that this release does not know.
    pub fn refuse_unknown_zone(&self) -> Result<(), Invalid> {
        self.begins.refuse_unknown_zone()
    }
}

impl FromStr for Hours {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let refuse = || Invalid::new("hours", format!("{text:?} is not a range of hours"), SYNTAX).brief();
        let compact = text.replace('–', "-").replace(" - ", "-").replace(", ", ",");
        let words: Vec<&str> = compact.split_whitespace().collect();
        let is_range = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
        let (days, range, zone) = match words[..] {
            [range] => (None, range, ""),
            [range, zone] if is_range(range) => (None, range, zone),
            [days, range] => (Some(days), range, ""),
            [days, range, zone] => (Some(days), range, zone),
            _ => return Err(refuse()),
        };
        let (from, to) = range.split_once('-').ok_or_else(refuse)?;
        let (at, ends) = time(from).zip(time(to)).ok_or_else(refuse)?;
        let days = days.map(|days| Weekday::parse_set(&days.to_lowercase())).transpose()?.unwrap_or_default();
        let begins = Timetable { at, days, time_zone: zone.to_owned(), ..Timetable::default() };
        begins.validate()?;
        Ok(Self { begins, ends })
    }
}

/// Reads `6`, `6:00`, `06:00` and `24:00`.
fn time(text: &str) -> Option<TimeOfDay> {
    let (hours, minutes) = text.split_once(':').unwrap_or((text, "00"));
    let hours = if (hours, minutes) == ("24", "00") { "0" } else { hours };
    format!("{hours:0>2}:{minutes}").parse().ok().filter(|_| !hours.is_empty())
}

impl fmt::Display for Hours {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let days: Vec<String> = self.begins.days.iter().map(Weekday::to_string).collect();
        let text = format!("{} {}-{} {}", days.join(","), self.begins.at, self.ends, self.begins.time_zone);
        f.write_str(text.trim())
    }
}

impl TryFrom<String> for Hours {
    type Error = Invalid;

    fn try_from(text: String) -> Result<Self, Invalid> {
        text.parse()
    }
}

impl From<Hours> for String {
    fn from(hours: Hours) -> Self {
        hours.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The hours begin on their weekdays, in their time zone, and end on the next day if they pass midnight.
    #[test]
    fn hours_follow_the_wall_clock() {
        let contains = |hours: &str, now: &str| {
            let now_ms = now.parse::<jiff::Timestamp>().unwrap().as_millisecond();
            hours.parse::<Hours>().unwrap().contains(Timestamp(now_ms.unsigned_abs()))
        };
        let nights = "mon-fri 22:00-06:00 Europe/Berlin";
        // 6 March 2026 is a Friday.
        assert!(!contains(nights, "2026-03-06T21:59:00+01:00"));
        assert!(contains(nights, "2026-03-06T22:00:00+01:00"));
        assert!(contains(nights, "2026-03-07T05:59:00+01:00"));
        assert!(!contains(nights, "2026-03-07T06:00:00+01:00"));
        assert!(!contains(nights, "2026-03-07T23:00:00+01:00"));
        assert!(
            contains("sun 0-24", "2026-03-08T23:59:00Z") && !contains("sun 0-24", "2026-03-09T00:00:00Z")
        );
        // The clocks go forward in that night.
        assert!(!contains("22-6 Europe/Berlin", "2026-03-29T06:00:00+02:00"));
    }

    /// What people type is read, or refused with the syntax.
    #[test]
    fn hours_are_read_as_typed() {
        for text in ["Sat, Sun 8 - 20", " sat-sun  8:00–20:00", "SUNDAY,saturday 08:00-20:00"] {
            assert_eq!(text.parse::<Hours>().unwrap().to_string(), "sat,sun 08:00-20:00", "{text}");
        }
        for text in ["", "night", "22:00", "-6", "25-6", "a b c d"] {
            assert!(text.parse::<Hours>().unwrap_err().to_string().contains(SYNTAX), "{text}");
        }
        "22-6 Europe/Bonn".parse::<Hours>().unwrap().refuse_unknown_zone().unwrap_err();
    }

    proptest! {
        /// Whatever is accepted is read back from its text.
        #[test]
        fn hours_are_read_back(text in "(mon|sat-tue|all|\\PC{0,3})? ?[0-9]{1,2}(:[0-9]{2})?-[0-9]{1,2} ?(UTC|\\PC{0,3})") {
            if let Ok(hours) = text.parse::<Hours>() {
                prop_assert_eq!(hours.to_string().parse::<Hours>(), Ok(hours));
            }
        }
    }
}
