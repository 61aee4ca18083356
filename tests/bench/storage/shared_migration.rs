//! Live migration of a guest whose disks are on shared storage, alternating between `dunlin` and virsh. Only the memory is copied, so the
//! size of the disks must not matter.

use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::libvirtd::Libvirtd;
use dunlin_tests::{Fleet, FleetOptions, eventually, pool};

use super::data_disk;
use crate::sides::{Ours, Side, Theirs, Verb};
use crate::virsh::{MIGRATION_HEADS, Moves, rows, time};

/// Migrations with each size of the disk.
const ROUNDS: usize = 5;
/// First and second size of the disk.
const SIZES: [&str; 2] = ["1G", "50G"];
const MEM_MIB: u64 = 1024;
/// Fills 640 MiB of memory with copies of 8 MiB of random data. No page is then empty, and neither side looks for equal pages.
const FILL: &str = "sh mkdir -p /mnt && mount -t tmpfs -o size=100% fill /mnt && \
                    dd if=/dev/urandom of=/tmp/r bs=1M count=8 && for i in $(seq 80); do cat /tmp/r; done >/mnt/f";

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 2, drivers: "qemu" })?;
    fleet.import_guest()?;
    let folder = pool::share(&fleet, "share", 2)?;
    let hosts = Libvirtd::pair_with_tls()?;
    fleet.ok(&["volume", "create", "data", "--pool", "share", "--size", SIZES[0]])?;
    let mut ours = Ours::in_pool(&fleet, "ours", MEM_MIB, ("share", &folder), "volume=data")?;
    let devices = data_disk(&fleet.scratch().join("theirs.qcow2"), SIZES[0])?;
    let mut theirs = Theirs::new(&hosts, &fleet, "theirs", MEM_MIB, &devices)?;
    let sides: [&mut dyn Side; 2] = [&mut ours, &mut theirs];
    for side in sides {
        time(&fleet, side, Verb::Start, &mut Moves::default())?;
    }
    fill(&ours, &theirs)?;
    print!("{MIGRATION_HEADS}");
    for (number, size) in SIZES.iter().enumerate() {
        if number > 0 {
            grow(&fleet, &theirs, size)?;
        }
        let mut moves = [Moves::default(), Moves::default()];
        for _ in 0..ROUNDS {
            let sides: [&mut dyn Side; 2] = [&mut ours, &mut theirs];
            for (side, moves) in sides.into_iter().zip(&mut moves) {
                time(&fleet, side, Verb::Migrate, moves)?;
            }
        }
        print!("{}", rows(&format!("1 GiB, with a disk of {size}"), moves));
    }
    Ok(())
}

/// Fills both guests in parallel, because an emulated guest is slow.
fn fill(ours: &Ours, theirs: &Theirs) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let filling = scope.spawn(|| theirs.ask(FILL, "sh-exit 0"));
        ours.ask(FILL, "sh-exit 0")?;
        filling.join().map_err(|_| anyhow::anyhow!("whoever talks to the guest panicked"))?.map(drop)
    })
}

/// Enlarges the disks of both guests while they run.
fn grow(fleet: &Fleet, theirs: &Theirs, size: &str) -> anyhow::Result<()> {
    theirs.virsh(&["blockresize", "theirs", "vdb", size])?;
    fleet.ok(&["volume", "grow", "data", "--size", size])?;
    eventually("the guest has the new size", BOOT_LIMIT, || {
        let vm = fleet.vm("ours").map_err(|e| e.to_string())?;
        if vm.status.pending.is_empty() { Ok(()) } else { Err(vm.status.pending.join(", ")) }
    })
}
