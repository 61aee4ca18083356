//! Reads the kernel's counters of the machine, its network interfaces and processes. The formats are those of proc(5).

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::Path;

use dunlin_model::load::{Counters, Stalls, Traffic};

/// The bytes that each network interface has received and sent.
#[derive(Debug, Default)]
pub(super) struct Interfaces(BTreeMap<String, (u64, u64)>);

impl Interfaces {
    pub(super) fn read() -> Self {
        Self::parse(&read_to_string("/proc/net/dev").unwrap_or_default())
    }

    fn parse(text: &str) -> Self {
        let interface = |line: &str| {
            let (name, counters) = line.split_once(':')?;
            let mut counters = counters.split_whitespace();
            Some((name.trim().to_owned(), (counters.next()?.parse().ok()?, counters.nth(7)?.parse().ok()?)))
        };
        Self(text.lines().filter_map(interface).collect())
    }

    /// Received and sent bytes of those of these interfaces that exist.
    pub(super) fn sum(&self, names: impl Iterator<Item = impl AsRef<str>>) -> (u64, u64) {
        let counted = names.filter_map(|name| self.0.get(name.as_ref()));
        counted.fold((0, 0), |sum, (received, sent)| {
            (sum.0.saturating_add(*received), sum.1.saturating_add(*sent))
        })
    }
}

/// Bridges, bonds and taps would count the same bytes again. In a container or a namespace, `eth0` has no device.
fn is_uplink(name: &str) -> bool {
    name.starts_with("eth") && !name.contains('.')
        || !name.starts_with("dl") && Path::new("/sys/class/net").join(name).join("device").exists()
}

pub(super) fn machine(interfaces: &Interfaces) -> Option<Counters> {
    let [stat, meminfo, vmstat] =
        ["/proc/stat", "/proc/meminfo", "/proc/vmstat"].map(|path| read_to_string(path).ok());
    let (meminfo, vmstat) = (meminfo?, vmstat.unwrap_or_default());
    let (net_in_bytes, net_out_bytes) = interfaces.sum(interfaces.0.keys().filter(|name| is_uplink(name)));
    let bytes_of_kib = |key| number(&vmstat, key).unwrap_or(0).saturating_mul(1024);
    Some(Counters {
        cpu_ms: busy_ticks(&stat?)? * 1_000 / rustix::param::clock_ticks_per_second().max(1),
        mem_mib: number(&meminfo, "MemTotal:")?.saturating_sub(number(&meminfo, "MemAvailable:")?) / 1024,
        stalls: Stalls::from_files(|name| read_to_string(format!("/proc/pressure/{name}")).ok()),
        traffic: Traffic {
            disk_read_bytes: bytes_of_kib("pgpgin"),
            disk_write_bytes: bytes_of_kib("pgpgout"),
            net_in_bytes,
            net_out_bytes,
        },
    })
}

/// The bytes that a process has read from storage and written to it. Reads from the page cache do not count.
pub(super) fn disk_bytes(pid: u32) -> Option<(u64, u64)> {
    let io = read_to_string(format!("/proc/{pid}/io")).ok()?;
    number(&io, "read_bytes:").zip(number(&io, "write_bytes:"))
}

/// The time of all CPUs in user, nice, system, irq and softirq. That of guests is part of the first two.
fn busy_ticks(stat: &str) -> Option<u64> {
    let ticks: Vec<u64> =
        stat.lines().next()?.split_whitespace().skip(1).map_while(|word| word.parse().ok()).collect();
    let [user, nice, system, _idle, _iowait, irq, softirq, ..] = ticks[..] else { return None };
    Some(user + nice + system + irq + softirq)
}

/// The number after `key` at the beginning of a line.
fn number(text: &str, key: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| {
        words.next().filter(|first| *first == key).and_then(|_| words.next()?.parse().ok())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counters_are_read_from_their_columns() {
        let dev = "Inter-|   Receive\n face |bytes    packets\n    lo: 5 1 0 0 0 0 0 0 5 1 0 0 0 0 0 0\n  eth0:1000 9 0 0 0 0 0 0 70 3 0 0 0 0 0 0\n";
        assert_eq!(Interfaces::parse(dev).sum(["eth0", "lo", "gone"].into_iter()), (1005, 75));
        let pressure = "some avg10=1.50 avg60=0.00 avg300=0.00 total=7000\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=2000\n";
        assert_eq!(
            Stalls::from_files(|name| (name == "io").then(|| pressure.to_owned())),
            Stalls { io_ms: 7, ..Stalls::default() }
        );
        assert_eq!(busy_ticks("cpu  1 2 4 8 16 32 64 128 256 0\ncpu0 1"), Some(103));
        assert_eq!(number("cancelled_write_bytes: 3\nwrite_bytes: 7\n", "write_bytes:"), Some(7));
    }

    #[test]
    fn this_machine_has_counters() {
        let counters = machine(&Interfaces::read()).unwrap();
        assert!(counters.cpu_ms > 0 && counters.mem_mib > 0, "{counters:?}");
    }
}
