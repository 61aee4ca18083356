//! The backup schedules of a storage pool: which VMs are backed up, when, and how long backups are kept.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::invalid::in_range;
use crate::time_of_day::TimeOfDay;
use crate::timetable::{Timetable, Weekday};
use crate::{Invalid, Level, Name, Timestamp, bandwidth};

/// The name under which the schedule in `spec.backups` of a pool is shown beside those in `spec.schedules`.
pub const DEFAULT_SCHEDULE: &str = "default";

/// One minute, ms: the schedule is in minutes, time in ms.
const MINUTE_MS: i64 = 60_000;
/// One day on the wall clock, ms.
const DAY_MS: u64 = 24 * 3_600_000;
/// Most backups that one rule keeps of a VM: a year of days.
const KEEP_MAX: u64 = 366;

/// Schedule of the backups in a storage pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupPlan {
    /// Label selector of the VMs that are backed up. Empty: all VMs.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub vms: String,
    /// Hours between two backups of a VM, 1 to 720; with `days` at most 24.
    #[serde(default = "daily")]
    pub every_h: u32,
    /// Minutes between two runs, 1 to 1440, in place of `every_h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_min: Option<u32>,
    /// Time of day at which a backup is due.
    #[serde(default)]
    pub at: TimeOfDay,
    /// Weekdays on which backups are due. Empty: all.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub days: BTreeSet<Weekday>,
    /// IANA name of the time zone of `at`, `days` and `keep`, as in Europe/Berlin. Empty: UTC.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub time_zone: String,
    /// Which of these backups are kept. Without a rule all are.
    #[serde(default, skip_serializing_if = "KeepRules::is_none")]
    pub keep: KeepRules,
    /// Maximum speed at which each backup reads disks, MiB/s; 0 for no limit.
    #[serde(default, skip_serializing_if = "bandwidth::is_unlimited")]
    pub bandwidth_mib_s: u64,
    /// Copy the newest backup of each VM from this storage pool, instead of reading the VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_from: Option<Name>,
}

/// Which backups of a VM are kept: those that any of the rules keeps. Backups made on request are not counted, and stay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct KeepRules {
    /// The latest so many.
    #[serde(skip_serializing_if = "is_zero")]
    pub latest: u32,
    /// The last backup of each of the latest so many days that have one.
    #[serde(skip_serializing_if = "is_zero")]
    pub daily: u32,
    /// The same for weeks, which begin on Monday.
    #[serde(skip_serializing_if = "is_zero")]
    pub weekly: u32,
    /// The same for months.
    #[serde(skip_serializing_if = "is_zero")]
    pub monthly: u32,
    /// The same for years.
    #[serde(skip_serializing_if = "is_zero")]
    pub yearly: u32,
}

/// State of a backup schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ScheduleStatus {
    /// When the schedule was added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// When its next backups are due. Determined when the pool is read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<Timestamp>,
    /// Its selector matches no VM.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub selects_nothing: bool,
    /// VMs whose backup is due and could not be made so far, and why. The first 500 are listed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub skipped: BTreeMap<Name, String>,
}

const fn daily() -> u32 {
    24
}

/// The number of the period, such as a day, that contains a time.
type PeriodOf = fn(Timestamp) -> u64;

#[allow(clippy::trivially_copy_pass_by_ref)] // serde calls it so.
const fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl Default for BackupPlan {
    /// All VMs are backed up every day at midnight, and no backup is deleted.
    fn default() -> Self {
        Self {
            vms: String::new(),
            every_h: daily(),
            every_min: None,
            at: TimeOfDay::default(),
            days: BTreeSet::new(),
            time_zone: String::new(),
            keep: KeepRules::default(),
            bandwidth_mib_s: 0,
            copy_from: None,
        }
    }
}

impl BackupPlan {
    /// Refuses times, counts and speeds that are out of range.
    pub fn validate(&self) -> Result<(), Invalid> {
        bandwidth::validate("bandwidth_mib_s", self.bandwidth_mib_s)?;
        self.timetable().validate()?;
        let check =
            |(name, count): (&str, u32)| in_range(&format!("keep.{name}"), count.into(), 0..=KEEP_MAX);
        self.keep.counts().into_iter().try_for_each(check)
    }

    /// When its backups are due.
    #[must_use]
    pub fn timetable(&self) -> Timetable {
        let (days, time_zone) = (self.days.clone(), self.time_zone.clone());
        Timetable { every_h: self.every_h, every_min: self.every_min, at: self.at, days, time_zone }
    }

    /// The lowest feature level at which every controller can read it.
    #[must_use]
    pub fn level(&self) -> Level {
        if self.copy_from.is_some() {
            return Level::BACKUP_COPIES;
        }
        let is_plain = self.days.is_empty() && self.time_zone.is_empty() && self.keep.yearly == 0;
        if is_plain { Level::BACKUPS } else { Level::BACKUP_SCHEDULES }
    }
}

impl KeepRules {
    /// The name of each rule, and how many backups it keeps.
    #[must_use]
    pub const fn counts(&self) -> [(&'static str, u32); 5] {
        let Self { latest, daily, weekly, monthly, yearly } = *self;
        [("latest", latest), ("daily", daily), ("weekly", weekly), ("monthly", monthly), ("yearly", yearly)]
    }

    /// Are there no rules? Then all backups are kept.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// Which backups of one VM are kept, as the times at which they were taken. `taken` has for each how far the time zone of its
    /// schedule was ahead of UTC, minutes.
    #[must_use]
    pub fn kept(&self, taken: &BTreeMap<Timestamp, i64>) -> BTreeSet<Timestamp> {
        if self.is_none() {
            return taken.keys().copied().collect();
        }
        let rules: [(u32, PeriodOf); 5] = [
            (self.latest, |at| at.0),
            (self.daily, day),
            (self.weekly, week),
            (self.monthly, month),
            (self.yearly, |at| month(at) / 12),
        ];
        let mut kept = BTreeSet::new();
        for (count, period) in rules {
            let mut periods = BTreeSet::new();
            for (at, utc_offset_min) in taken.iter().rev() {
                if periods.len() as u64 == u64::from(count) {
                    break;
                }
                let wall = Timestamp(at.0.saturating_add_signed(utc_offset_min.saturating_mul(MINUTE_MS)));
                if periods.insert(period(wall)) {
                    kept.insert(*at);
                }
            }
        }
        kept
    }
}

fn day(at: Timestamp) -> u64 {
    at.0 / DAY_MS
}

/// Number of the week. Weeks begin on Monday, and 1970-01-01 was a Thursday.
fn week(at: Timestamp) -> u64 {
    (day(at) + 3) / 7
}

/// Number of the month since the year 0.
fn month(at: Timestamp) -> u64 {
    let millis = i64::try_from(at.0).unwrap_or(i64::MAX);
    let at = jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX);
    let date = jiff::tz::TimeZone::UTC.to_datetime(at);
    u64::from(date.year().unsigned_abs()) * 12 + u64::from(date.month().unsigned_abs()) - 1
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(text: &str) -> Timestamp {
        serde_json::from_value(text.into()).unwrap()
    }

    /// Each rule keeps the last backup of each of the latest periods, as many as it says.
    #[test]
    fn the_last_of_each_period_stays() {
        let taken = [
            "2026-01-31T01:00:00Z",
            "2026-02-27T01:00:00Z",
            "2026-02-28T01:00:00Z",
            // A Monday.
            "2026-03-02T01:00:00Z",
            "2026-03-02T13:00:00Z",
            "2026-03-03T01:00:00Z",
        ];
        let check = |keep: KeepRules, expected: &[usize]| {
            let kept = keep.kept(&taken.into_iter().map(|text| (at(text), 0)).collect());
            let expected: BTreeSet<Timestamp> = expected.iter().map(|index| at(taken[*index])).collect();
            assert_eq!(kept, expected, "{keep:?}");
        };
        check(KeepRules { latest: 2, ..KeepRules::default() }, &[4, 5]);
        check(KeepRules { daily: 3, ..KeepRules::default() }, &[2, 4, 5]);
        check(KeepRules { weekly: 2, ..KeepRules::default() }, &[2, 5]);
        check(KeepRules { monthly: 9, ..KeepRules::default() }, &[0, 2, 5]);
        check(KeepRules { latest: 1, monthly: 2, ..KeepRules::default() }, &[2, 5]);
        check(KeepRules::default(), &[0, 1, 2, 3, 4, 5]);
    }

    /// Periods are those of the schedule's time zone: the last of these backups is the first of a new year in Berlin.
    #[test]
    fn years_end_by_the_wall_clock() {
        let taken = ["2025-01-05T23:30:00Z", "2025-12-30T23:30:00Z", "2025-12-31T23:30:00Z"].map(at);
        let keep = KeepRules { yearly: 5, ..KeepRules::default() };
        let kept = |utc_offset_min| keep.kept(&taken.map(|at| (at, utc_offset_min)).into());
        assert_eq!((kept(0), kept(60)), ([taken[2]].into(), [taken[1], taken[2]].into()));
    }

    proptest! {
        /// With any rules the newest backup is kept, only existing backups are kept, and a rule that keeps more loses none.
        #[test]
        fn the_newest_stays(
            taken in prop::collection::btree_set(0_u64..4_000_000_000_000, 1..60),
            [latest, daily, weekly, monthly, yearly] in [0_u32..9, 0..9, 0..9, 0..9, 0..9],
        ) {
            let taken: BTreeSet<Timestamp> = taken.into_iter().map(Timestamp).collect();
            let in_utc = taken.iter().map(|at| (*at, 0)).collect();
            let keep = KeepRules { latest, daily, weekly, monthly, yearly };
            let kept = keep.kept(&in_utc);
            prop_assert!(kept.is_subset(&taken) && kept.last() == taken.last());
            let more = KeepRules { latest: latest + 1, ..keep };
            prop_assert!(keep.is_none() || kept.is_subset(&more.kept(&in_utc)));
        }
    }

    /// A backup is due from its time of day on, until the next one is due.
    #[test]
    fn backups_are_due_at_their_time() {
        let check = |every_h, at_text: &str, now: &str, since: &str| {
            let plan = BackupPlan { every_h, at: at_text.parse().unwrap(), ..BackupPlan::default() };
            assert_eq!(plan.timetable().due_since(at(now)), at(since), "{every_h} {at_text} {now}");
        };
        check(24, "01:30", "2026-03-02T01:29:59Z", "2026-03-01T01:30:00Z");
        check(24, "01:30", "2026-03-02T01:30:00Z", "2026-03-02T01:30:00Z");
        check(6, "01:30", "2026-03-02T14:00:00Z", "2026-03-02T13:30:00Z");
        for wrong in ["1:30", "24:00", "12:60", "12", "+1:30", ""] {
            assert!(wrong.parse::<TimeOfDay>().is_err(), "{wrong:?}");
        }
    }
}
