//! Reads CPU loads of VMs over several days, in the format of the bitbrains archive, and draws random VMs from them.
//!
//! ```text
//! vms.csv    vm,...,cpu_count,cpu_mhz_total,mem_mib    one VM in each line; columns are found by their names
//! cpu.csv    vm,timestamp,duration_ms,cpu_count,cpu_mhz   mean use during the time that ends at the timestamp (UTC)
//! ```

use std::collections::BTreeMap;

use dunlin_model::dice::Dice;

use crate::input::{BadInput, Line, shown};

/// Length of a slot, ms: the interval between measurements in the archive.
pub const SLOT_MS: u64 = 300_000;

/// Number of slots in a day.
pub const DAY_SLOTS: usize = 288;

/// A day is used if at least this many of its slots were measured. The others repeat the previous value.
const MEASURED_SLOTS_MIN: usize = 260;

/// Longest duration that a sample may state, ms: a quarter of a year.
const SAMPLE_MS_MAX: u64 = 90 * 86_400_000;

/// Longest duration that is used, ms: one hour. A sample with a longer one fills only its last slot, because the rest was not really
/// measured.
const BELIEVED_MS_MAX: u64 = 3_600_000;

/// Most vCPUs of a VM.
const CPUS_MAX: u64 = 4_096;

/// Most memory of a VM, KiB: 64 TiB.
const MEM_KIB_MAX: u64 = 1 << 36;

/// Columns for the memory of a VM, with their unit in KiB. The last is that of the bitbrains archive, whose VMs with 2 GiB have 2,092,352.
const MEM_COLUMNS: [(&str, u64); 6] = [
    ("mem_mib", 1 << 10),
    ("mem_mb", 1 << 10),
    ("mem_gib", 1 << 20),
    ("mem_gb", 1 << 20),
    ("mem_kib", 1),
    ("mem_mb_or_unit_as_in_source", 1),
];

/// Highest total of a VM, thousandths of a MHz: a million GHz.
const MHZ_MILLI_MAX: u64 = 1_000_000_000_000;

/// A VM in the archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TracedVm {
    /// Name of the VM in the archive.
    pub name: String,
    /// vCPUs.
    pub cpus: u64,
    /// Memory, MiB.
    pub mem_mib: u64,
    /// Each complete day, beginning at midnight UTC: the CPU used in each slot, thousandths of a CPU.
    pub days: Vec<Vec<u32>>,
}

/// The VMs in the archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadTrace {
    /// In the order of the file, without those that have no complete day.
    pub vms: Vec<TracedVm>,
    /// Names of those others.
    pub incomplete: Vec<String>,
}

/// A randomly chosen VM, with one of its days.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drawn {
    /// Index in [`LoadTrace::vms`].
    pub vm: usize,
    /// Index in [`TracedVm::days`].
    pub day: usize,
}

impl LoadTrace {
    /// Reads both files. Each is given as its name, for error messages, and its text.
    ///
    /// # Errors
    /// The first invalid line.
    pub fn read(vms: (&str, &str), samples: (&str, &str)) -> Result<Self, BadInput> {
        let mut known = read_vms(vms.0, vms.1)?;
        let mut series: BTreeMap<usize, BTreeMap<u64, u32>> = BTreeMap::new();
        let by_name: BTreeMap<String, usize> =
            known.iter().enumerate().map(|(at, (vm, _))| (vm.name.clone(), at)).collect();
        let mut lines = Line::all(samples.0, samples.1);
        let columns = Columns::of(&mut lines, samples.0, &["vm", "timestamp", "duration_ms", "cpu_mhz"])?;
        for line in lines.filter(|line| !line.is_blank()) {
            let [name, stamp, duration, mhz] = columns.pick(&line)?;
            let Some(at) = by_name.get(name) else {
                return Err(line.refuse("vm", format!("{} is not in {}", shown(name), vms.0)));
            };
            let end_s = seconds(&line, stamp)?;
            let duration_ms = line.whole("duration_ms", duration, 1..=SAMPLE_MS_MAX)?;
            let used = line.milli("cpu_mhz", mhz, 0..=MHZ_MILLI_MAX)?;
            let (vm, mhz_milli) = &known[*at];
            let cpu_milli = u128::from(used) * u128::from(vm.cpus) * 1_000 / u128::from((*mhz_milli).max(1));
            let cpu_milli = u32::try_from(cpu_milli).unwrap_or(u32::MAX);
            let slots = series.entry(*at).or_default();
            let duration_ms = if duration_ms > BELIEVED_MS_MAX { SLOT_MS } else { duration_ms };
            let (first, last) =
                ((end_s * 1_000).saturating_sub(duration_ms) / SLOT_MS, end_s * 1_000 / SLOT_MS);
            slots.extend((first..last.max(first + 1)).map(|slot| (slot, cpu_milli)));
        }
        for (at, slots) in series {
            known[at].0.days = days(&slots);
        }
        let (vms, incomplete): (Vec<_>, Vec<_>) =
            known.into_iter().map(|(vm, _)| vm).partition(|vm| !vm.days.is_empty());
        Ok(Self { vms, incomplete: incomplete.into_iter().map(|vm| vm.name).collect() })
    }

    /// Chooses that many VMs, each with one day. The time of day is kept, so that all have their mornings together.
    #[must_use]
    pub fn draw(&self, count: usize, seed: u64) -> Vec<Drawn> {
        let mut dice = Dice::new(seed);
        if self.vms.is_empty() {
            return Vec::new();
        }
        let draw = |_| {
            let vm = dice.below(self.vms.len());
            Drawn { vm, day: dice.below(self.vms[vm].days.len()) }
        };
        (0..count).map(draw).collect()
    }
}

/// Reads the VMs, each with its total MHz in thousandths.
fn read_vms(file: &str, text: &str) -> Result<Vec<(TracedVm, u64)>, BadInput> {
    let mut lines = Line::all(file, text);
    let header = Line::all(file, text).find(|line| !line.is_blank()).map_or("", |line| line.text);
    let has = |name: &str| header.split(',').any(|column| column.trim().eq_ignore_ascii_case(name));
    let (mem_column, unit_kib) =
        MEM_COLUMNS.into_iter().find(|(name, _)| has(name)).unwrap_or(MEM_COLUMNS[0]);
    let columns = Columns::of(&mut lines, file, &["vm", "cpu_count", "cpu_mhz_total", mem_column])?;
    let mut vms: Vec<(TracedVm, u64)> = Vec::new();
    let mut known = std::collections::BTreeSet::new();
    for line in lines.filter(|line| !line.is_blank()) {
        let [name, cpus, mhz, mem] = columns.pick(&line)?;
        if !known.insert(name) {
            return Err(line.refuse("vm", format!("{} is listed twice", shown(name))));
        }
        let vm = TracedVm {
            name: name.to_owned(),
            cpus: line.whole("cpu_count", cpus, 1..=CPUS_MAX)?,
            mem_mib: (line.milli(mem_column, mem, 0..=MEM_KIB_MAX * 1_000 / unit_kib)? * unit_kib)
                .div_ceil(1_024_000),
            days: Vec::new(),
        };
        vms.push((vm, line.milli("cpu_mhz_total", mhz, 1..=MHZ_MILLI_MAX)?));
    }
    Ok(vms)
}

/// Positions of the columns that are needed.
struct Columns<const N: usize>([(usize, &'static str); N]);

impl<const N: usize> Columns<N> {
    fn of<'t>(
        lines: &mut impl Iterator<Item = Line<'t>>,
        file: &str,
        names: &[&'static str; N],
    ) -> Result<Self, BadInput> {
        let missing = |line: usize, name: &str| BadInput {
            file: file.to_owned(),
            line,
            field: name.to_owned(),
            reason: format!("there is no such column; needed: {}", names.join(", ")),
        };
        let header = lines.find(|line| !line.is_blank()).ok_or_else(|| missing(0, names[0]))?;
        let mut places = [(0, ""); N];
        for (slot, name) in places.iter_mut().zip(names) {
            let at = header.text.split(',').position(|column| column.trim().eq_ignore_ascii_case(name));
            *slot = (at.ok_or_else(|| missing(header.number, name))?, name);
        }
        Ok(Self(places))
    }

    fn pick<'t>(&self, line: &Line<'t>) -> Result<[&'t str; N], BadInput> {
        let mut values = [""; N];
        for (value, (at, name)) in values.iter_mut().zip(&self.0) {
            let cell = line.text.split(',').nth(*at);
            *value =
                cell.ok_or_else(|| line.refuse(name, format!("the line has no column {}", at + 1)))?.trim();
        }
        Ok(values)
    }
}

/// Parses times such as `2013-08-12 13:40:46+00:00` or `2013-08-12T13:40:46Z`, in any time zone, as seconds since 1970.
fn seconds(line: &Line<'_>, text: &str) -> Result<u64, BadInput> {
    let refuse =
        || line.refuse("timestamp", format!("{} is not like 2013-08-12 13:40:46+00:00", shown(text)));
    let (stamp, ahead) = zone(text).ok_or_else(refuse)?;
    let (date, time) = stamp.split_once([' ', 'T']).ok_or_else(refuse)?;
    let numbers = |text: &str, by: char| -> Option<[u64; 3]> {
        let parts: Vec<u64> = text.split(by).map(str::parse).collect::<Result<_, _>>().ok()?;
        parts.try_into().ok()
    };
    let [year, month, day] = numbers(date, '-').ok_or_else(refuse)?;
    let [hour, minute, second] = numbers(time, ':').ok_or_else(refuse)?;
    let sane = (1970..=9_999).contains(&year) && (1..=12).contains(&month) && (1..=31).contains(&day);
    if !sane || hour > 23 || minute > 59 || second > 60 {
        return Err(refuse());
    }
    // If years begin in March, the leap day comes last, and the number of the day is a simple formula (Hinnant, 2013).
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 1;
    let here = (days - 719_468) * 86_400 + hour * 3_600 + minute * 60 + second;
    here.checked_add_signed(-ahead).ok_or_else(refuse)
}

/// The time without its zone, and the offset of the zone from UTC, seconds. Reads `+05:30`, `+0530` and `Z`.
fn zone(text: &str) -> Option<(&str, i64)> {
    if let Some(stamp) = text.strip_suffix("+00:00").or_else(|| text.strip_suffix('Z')) {
        return Some((stamp, 0));
    }
    let (stamp, zone) = text.split_at(text.rfind(['+', '-'])?);
    let digits = zone.get(1..)?.replace(':', "");
    let (hours, minutes) = digits.split_at_checked(2).filter(|_| digits.len() == 4)?;
    let seconds = hours.parse::<i64>().ok()? * 3_600 + minutes.parse::<i64>().ok()? * 60;
    Some((stamp, if zone.starts_with('-') { -seconds } else { seconds }))
}

/// The complete calendar days. Without any, days are counted from the first sample.
fn days(slots: &BTreeMap<u64, u32>) -> Vec<Vec<u32>> {
    let first = slots.keys().next().copied().unwrap_or(0);
    Some(days_from(slots, 0)).filter(|days| !days.is_empty()).unwrap_or_else(|| days_from(slots, first))
}

/// The complete periods of 24 hours from that slot on. In each, a sample keeps its time of day.
fn days_from(slots: &BTreeMap<u64, u32>, first: u64) -> Vec<Vec<u32>> {
    let mut days: BTreeMap<u64, Vec<Option<u32>>> = BTreeMap::new();
    for (slot, used) in slots {
        let (day, at) = ((slot - first) / DAY_SLOTS as u64, slot % DAY_SLOTS as u64);
        let day = days.entry(day).or_insert_with(|| vec![None; DAY_SLOTS]);
        day[usize::try_from(at).unwrap_or(0)] = Some(*used);
    }
    let measured = days.into_values().filter(|day| day.iter().flatten().count() >= MEASURED_SLOTS_MIN);
    let filled = measured.map(|day| {
        let mut last = day.iter().flatten().next().copied().unwrap_or(0);
        day.into_iter()
            .map(|used| {
                last = used.unwrap_or(last);
                last
            })
            .collect()
    });
    filled.collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const VMS: &str = "vm,start_time,cpu_count,cpu_mhz_total,mem_mb_or_unit_as_in_source\n7,x,2,5200.000,4194304\n9,x,1,2600,1\n";

    /// One day of VM 7 in samples of five minutes. One sample covers two slots, and one comes after a gap of several days.
    fn samples() -> String {
        let mut text = "vm,timestamp,duration_ms,cpu_count,cpu_mhz\n".to_owned();
        for slot in 1..=DAY_SLOTS {
            let (hour, minute) = (slot / 12, slot % 12 * 5);
            let stamp = match hour {
                24 => "2013-09-02 00:00:00+00:00".to_owned(),
                _ => format!("2013-09-01 {hour:02}:{minute:02}:00+00:00"),
            };
            match slot {
                3 => {}
                4 => text.push_str(&format!("7,{stamp},600000,2,2600.0\n")),
                1 => text.push_str(&format!("7,{stamp},400538000,2,1300\n")),
                _ => text.push_str(&format!("7,{stamp},300000,2,5200\n")),
            }
        }
        text
    }

    /// A sample fills the slots that its duration covers. After a long gap it fills only one slot.
    #[test]
    fn samples_fill_the_slots_they_stand_for() {
        let trace = LoadTrace::read(("vms", VMS), ("cpu", &samples())).unwrap();
        assert_eq!(trace.vms.len(), 1, "VM 9 was never measured");
        let vm = &trace.vms[0];
        assert_eq!((vm.name.as_str(), vm.cpus, vm.mem_mib, vm.days.len()), ("7", 2, 4_096, 1));
        assert_eq!(vm.days[0][..6], [500, 2_000, 1_000, 1_000, 2_000, 2_000]);
        assert_eq!(trace.draw(100, 1), trace.draw(100, 1));
    }

    /// Other orders of columns, time formats and empty rows, as spreadsheets write them, do not matter.
    #[test]
    fn traces_of_spreadsheets() {
        let moved = |line: &str| {
            let cells: Vec<&str> = line.split(',').collect();
            format!(
                "{},{},{},{},{}\n",
                cells[4],
                cells[1].replace(' ', "T").replace("+00:00", "Z"),
                cells[2],
                cells[3],
                cells[0]
            )
        };
        let saved: String = samples().lines().map(moved).chain([",,,,\n".to_owned()]).collect();
        let read = |samples: &str| LoadTrace::read(("vms", VMS), ("cpu", samples)).unwrap();
        assert_eq!(read(&format!("\n{saved}")), read(&samples()));
    }

    /// 24 hours count from whatever time they begin. Less is no day, and the VM is named.
    #[test]
    fn a_day_may_begin_at_any_time() {
        let from_ten = |slots: usize| {
            let line = |slot: usize| {
                let (day, hour, minute) = (4 + slot / DAY_SLOTS, slot % DAY_SLOTS / 12, slot % 12 * 5);
                format!(
                    "7,2024-03-0{day} {hour:02}:{minute:02}:00Z,300000,{}\n",
                    if hour == 12 { 5_200 } else { 0 }
                )
            };
            let samples: String = (120..120 + slots).map(line).collect();
            LoadTrace::read(("vms", VMS), ("cpu", &format!("vm,timestamp,duration_ms,cpu_mhz\n{samples}")))
                .unwrap()
        };
        let day = &from_ten(DAY_SLOTS).vms[0].days[0];
        assert_eq!((day[2 * 12], day[12 * 12]), (0, 2_000), "noon stays noon");
        assert_eq!(from_ten(DAY_SLOTS / 2).incomplete, ["7", "9"]);
    }

    /// The name of the column says in which unit memory is given.
    #[test]
    fn memory_has_the_unit_of_its_column() {
        for (column, value) in
            [("mem_mib", "1536"), ("Mem_MB", "1536"), ("mem_gib", "1.5"), ("mem_kib", "1572864")]
        {
            let vms =
                read_vms("vms", &format!("vm,cpu_count,cpu_mhz_total,{column}\n1,1,1,{value}\n")).unwrap();
            assert_eq!(vms[0].0.mem_mib, 1_536, "{column}");
        }
    }

    /// Times in all time zones are converted to UTC.
    #[test]
    fn stamps_have_a_zone() {
        let read = |text: &str| {
            let line = Line { file: "cpu.csv", number: 2, text };
            seconds(&line, text).ok()
        };
        let moment = read("2013-08-12 13:40:46+00:00");
        assert_eq!(moment, Some(1_376_314_846));
        for same in ["2013-08-12T19:10:46+05:30", "2013-08-12 09:40:46-0400", "2013-08-12T13:40:46Z"] {
            assert_eq!(read(same), moment, "{same}");
        }
        for none in
            ["2013-08-12 13:40:46", "2013-08-12", "1970-01-01 00:00:00+01:00", "2013-08-12 13:40:46+\u{e9}1"]
        {
            assert_eq!(read(none), None, "{none}");
        }
    }

    /// An invalid line is refused with file, line, field and reason.
    #[test]
    fn bad_traces_are_refused_with_their_line() {
        let check = |vms: &str, samples: &str, expected: &str| {
            let error = LoadTrace::read(("vms.csv", vms), ("cpu.csv", samples)).unwrap_err();
            assert_eq!(error.to_string(), expected);
        };
        let head = "vm,timestamp,duration_ms,cpu_mhz\n";
        let one = |line: &str| format!("{head}{line}\n");
        check(
            "vm,cpu_count\n",
            head,
            "vms.csv:1: cpu_mhz_total: there is no such column; needed: vm, cpu_count, \
               cpu_mhz_total, mem_mib",
        );
        check(
            "",
            head,
            "vms.csv:0: vm: there is no such column; needed: vm, cpu_count, cpu_mhz_total, mem_mib",
        );
        check(
            &VMS.replace("7,x,2", "7,x,0"),
            head,
            "vms.csv:2: cpu_count: 0 is out of range; allowed: 1 to 4096",
        );
        check(VMS, &one("8,2013-09-01 00:05:00+00:00,1,1"), "cpu.csv:2: vm: \"8\" is not in vms.csv");
        check(
            VMS,
            &one("7,yesterday,1,1"),
            "cpu.csv:2: timestamp: \"yesterday\" is not like 2013-08-12 13:40:46+00:00",
        );
        check(
            VMS,
            &one("7,2013-09-01 00:05:00+00:00,1,-3"),
            "cpu.csv:2: cpu_mhz: \"-3\" is not a decimal number",
        );
        check(VMS, &one("7,2013-09-01 00:05:00+00:00,1"), "cpu.csv:2: cpu_mhz: the line has no column 4");
    }

    proptest! {
        /// Any changed files are either read or refused.
        #[test]
        fn no_text_breaks_the_reader(cuts in proptest::collection::vec((any::<u16>(), any::<u8>(), "[0-9,.: +\n-]{0,5}"), 1..5)) {
            let (mut vms, mut samples) = (VMS.to_owned(), samples());
            for (at, length, with) in &cuts {
                for text in [&mut vms, &mut samples] {
                    let from = usize::from(*at) % (text.len() + 1);
                    let to = (from + usize::from(*length) % 16).min(text.len());
                    text.replace_range(from..to, with);
                }
            }
            if let Ok(trace) = LoadTrace::read(("vms", &vms), ("cpu", &samples)) {
                prop_assert!(trace.vms.iter().all(|vm| vm.days.iter().all(|day| day.len() == DAY_SLOTS)));
            }
        }
    }
}
