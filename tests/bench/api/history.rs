//! Records a day of 20,000 VMs as a leader does, as fast as possible and in this process, and reads the day of single VMs.
//!
//! The baseline writes the same entries to a plain file, with one fsync a minute, and reads all of that file.

use std::io::Write as _;
use std::time::Instant;

use anyhow::ensure;
use dunlin_history::{History, STEP_S};
use dunlin_model::load::FrameId;
use dunlin_model::observed::Sample;
use dunlin_model::{HostId, VmId};
use dunlin_service::hosts::{Measurements, Meters};
use dunlin_tests::process::Process;
use rustix::time::{ClockId, clock_gettime};
use uuid::Uuid;

use super::ms_since;
use crate::median_and_worst;

const HOSTS: usize = 1_000;
const VMS_PER_HOST: usize = 20;
const MINUTES: u64 = 24 * 60;
/// Hosts report every five seconds.
const REPORTS_PER_MINUTE: u64 = 12;

/// With the threads of sled.
fn process_cpu_s() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn report(meters: &Meters, hosts: &[(HostId, Vec<VmId>)], at_ms: u64) {
    for (host, vms) in hosts {
        let sample = |vm: &VmId| Sample {
            vm: *vm,
            cpu_ms: at_ms / 3,
            wait_ms: 0,
            rss_mib: 2048,
            dirty_mib_s: None,
            stalls: Default::default(),
        };
        meters.take(
            *host,
            &Measurements { at_ms, samples: vms.iter().map(sample).collect(), ..Measurements::default() },
        );
    }
}

pub(crate) fn run() -> anyhow::Result<()> {
    let (folder, own) =
        (tempfile::tempdir()?, Process { pid: std::process::id().try_into()?, words: Vec::new() });
    let vms = || (0..VMS_PER_HOST).map(|_| VmId(Uuid::new_v4())).collect();
    let hosts: Vec<(HostId, Vec<VmId>)> = (0..HOSTS).map(|_| (HostId(Uuid::new_v4()), vms())).collect();
    let (before_kib, mut peak_kib, began_s) = (own.rss_kib()?, 0, process_cpu_s());
    let (meters, history) = (Meters::default(), History::open(&folder.path().join("history"))?);
    for start_s in (0..MINUTES).map(|minute| minute * STEP_S) {
        (0..REPORTS_PER_MINUTE).for_each(|number| report(&meters, &hosts, start_s * 1_000 + number * 5_000));
        history.record(start_s, &meters.drain())?;
        history.roll_up(start_s)?;
        history.expire()?;
        history.flush()?;
        peak_kib = peak_kib.max(own.rss_kib()?);
    }
    let percent = (process_cpu_s() - began_s) * 100.0 / (MINUTES * STEP_S) as f64;
    let mut times = Vec::new();
    for (_, vms) in hosts.iter().take(51) {
        let began = Instant::now();
        ensure!(history.series(vms[0].0, MINUTES * STEP_S, MINUTES * STEP_S)?.points.len() as u64 == MINUTES);
        times.push(ms_since(began));
        peak_kib = peak_kib.max(own.rss_kib()?);
    }
    let (median, worst) = median_and_worst(times);
    let (plain_bytes, plain_ms) =
        plain(&folder.path().join("plain"), &history.export(FrameId { step_s: STEP_S, start_s: 0 })?)?;
    let du = std::process::Command::new("du").arg("-sm").arg(folder.path().join("history")).output()?.stdout;
    let stored_mib = String::from_utf8(du)?.split_whitespace().next().unwrap_or_default().to_owned();
    println!(
        "Recording {} VMs takes {percent:.2} % of a core and {} MiB of memory.",
        HOSTS * VMS_PER_HOST,
        (peak_kib - before_kib) >> 10
    );
    println!(
        "A day takes {stored_mib} MiB on disk; its minutes in a plain file take {} MiB.",
        plain_bytes >> 20
    );
    println!(
        "The day of one VM takes {median:.1} ms, at worst {worst:.1}: {:.3} of reading the plain file.",
        median / plain_ms
    );
    Ok(())
}

/// Writes a frame for each minute. Returns the size of the file, and the time to read it, ms.
fn plain(path: &std::path::Path, frame: &[u8]) -> anyhow::Result<(u64, f64)> {
    let mut file = std::fs::File::create(path)?;
    (0..MINUTES).try_for_each(|_| file.write_all(frame).and_then(|()| file.sync_data()))?;
    let began = Instant::now();
    let bytes = std::io::copy(
        &mut std::io::BufReader::with_capacity(1 << 20, std::fs::File::open(path)?),
        &mut std::io::sink(),
    )?;
    Ok((bytes, ms_since(began)))
}
