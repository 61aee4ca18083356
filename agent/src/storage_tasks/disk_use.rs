//! Measures how much space the disks take that a migration would copy: the destination needs as much. The numbers are reported in steps, so
//! that a guest that writes does not change them all the time.
//!
//! Only disks on the file system count whose free space this host reports. Hosts are set up alike, so disks elsewhere get a place elsewhere
//! on the destination, too. Compressed data takes more once it is copied; the share that hosts keep free makes up for that.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::VmId;
use dunlin_storage::disks::disk_room::taken_bytes;
use dunlin_storage::durable;
use dunlin_storage::limits::under_way::UnderWay;
use futures_util::StreamExt as _;

use crate::host::Host;

/// Interval of the measurements: a guest may migrate soon after it has started.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
/// Measurements at the same time. One on a share whose server is gone takes seconds, and must not hold up others.
const LOOKS_MAX: usize = 16;
/// Steps in which a size is reported, as parts of the next power of two: so it is an eighth too large at most.
const STEPS: u64 = 16;
/// The smallest step, MiB: small disks fill quickly.
const STEP_MIN_MIB: u64 = 16;

/// Files of disks, by the VM that has them.
type Files = BTreeMap<VmId, Vec<PathBuf>>;

/// Measures for as long as the agent runs.
pub(crate) async fn run(host: Arc<Host>) {
    let looks = UnderWay::default();
    loop {
        look(&host, &looks).await;
        host.environment.timer.sleep(LOOK_INTERVAL).await;
    }
}

/// Measures the agent's own files together. A file at a user's path may be on a share, so its VM is measured on its own.
async fn look(host: &Host, looks: &UnderWay<Option<VmId>>) {
    let mut groups: BTreeMap<Option<VmId>, Files> = BTreeMap::new();
    for (vm, files) in host.vms.copied_disks() {
        let is_ours = files.iter().all(|file| file.starts_with(&host.config.data_dir));
        groups.entry((!is_ours).then_some(vm)).or_default().insert(vm, files);
    }
    let mut begun = Vec::new();
    for (group, files) in groups {
        // If the last measurement has no answer yet, no other one is begun.
        let Some(turn) = looks.begin(group) else { continue };
        let here = host.pools.here().to_owned();
        begun.push(durable::in_time(move || {
            let _turn = turn;
            measure(&here, &files)
        }));
    }
    let measured: Vec<_> = futures_util::stream::iter(begun).buffer_unordered(LOOKS_MAX).collect().await;
    for taken in measured.into_iter().flatten() {
        host.vms.learn_taken(taken, in_steps);
    }
}

/// The space that the disks of each VM take on the file system with this folder, bytes. A VM with a missing file is left out.
fn measure(here: &Path, files: &Files) -> io::Result<BTreeMap<VmId, u64>> {
    let device = here.metadata()?.dev();
    let of_file = |file: &PathBuf| {
        let file = file.metadata()?;
        io::Result::Ok(if file.dev() == device { taken_bytes(&file) } else { 0 })
    };
    let mut taken = BTreeMap::new();
    for (vm, files) in files {
        if let Ok(bytes) = files.iter().map(of_file).sum::<io::Result<u64>>() {
            taken.insert(*vm, bytes);
        }
    }
    Ok(taken)
}

/// The size to report, rounded up, MiB. The last one stays until it is too small, or more than a step too large.
fn in_steps(taken_bytes: u64, told_mib: Option<u64>) -> u64 {
    let taken_mib = taken_bytes.div_ceil(1 << 20);
    let step_mib = (taken_mib.next_power_of_two() / STEPS).max(STEP_MIN_MIB);
    let now_mib = taken_mib.next_multiple_of(step_mib);
    told_mib.filter(|known| (now_mib..=now_mib + step_mib).contains(known)).unwrap_or(now_mib)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use uuid::Uuid;

    use super::*;

    /// The reported size is never too small, and does not change with every write.
    #[test]
    fn sizes_are_told_in_steps() {
        let check = |taken_mib: u64, known: Option<u64>, expected: u64| {
            assert_eq!(in_steps(taken_mib << 20, known), expected, "{taken_mib} {known:?}");
        };
        check(0, None, 0);
        check(1, None, 16);
        check(100, None, 112);
        check(10_240, None, 10_240);
        check(10_241, Some(10_240), 11_264);
        check(11_000, Some(11_264), 11_264);
        check(10_240, Some(11_264), 11_264);
        check(9_216, Some(11_264), 9_216);
        assert_eq!(in_steps(1, None), 16);
    }

    /// Only data that was written counts, and a VM with a missing disk is left out.
    #[test]
    fn what_files_take() {
        let folder = tempfile::tempdir().unwrap();
        let [data, empty, missing] = ["data", "empty", "missing"].map(|name| folder.path().join(name));
        std::fs::write(&data, [7_u8; 1 << 16]).unwrap();
        File::create(&empty).unwrap().set_len(1 << 30).unwrap();
        let [whole, broken] = [1, 2].map(|number| VmId(Uuid::from_u128(number)));
        let files: Files = [(whole, vec![data.clone(), empty]), (broken, vec![data, missing])].into();
        let taken = measure(folder.path(), &files).unwrap();
        assert_eq!(taken.keys().collect::<Vec<_>>(), [&whole]);
        assert!((1..1 << 30).contains(&taken[&whole]), "{taken:?}");
    }
}
