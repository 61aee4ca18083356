//! The same actions on the same guest by `dunlin` and by virsh with libvirtd, alternating on this machine.
//!
//! The time of an action is that of the command, which ends when the action is complete.

use std::fmt::Write as _;
use std::time::Instant;

use anyhow::Context;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::libvirtd::Libvirtd;
use dunlin_tests::{Fleet, FleetOptions, Ring};

use crate::median_and_worst;
use crate::sides::{Moved, Ours, Side, Theirs, Verb};

/// Repetitions of each action by each side.
const ROUNDS: usize = 10;
/// Memory of a guest that takes long enough to copy, and how much of it is random data, MiB.
const FULL_MIB: (u64, u64) = (1024, 640);
const EMPTY_MIB: u64 = 128;

/// Ordered so that each action is possible after the one before.
const VERBS: [Verb; 7] =
    [Verb::Start, Verb::Pause, Verb::Resume, Verb::Save, Verb::Restore, Verb::Migrate, Verb::Stop];

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 2, drivers: "qemu" })?;
    fleet.import_guest()?;
    let hosts = Libvirtd::pair_with_tls()?;
    let version = hosts[0].virsh(&["version"])?;
    println!("{}", version.lines().filter(|line| line.starts_with("Running")).collect::<String>());
    println!("\n| {ROUNDS} times each, in turns | dunlin ms | worst | virsh ms | worst | ratio |");
    println!("| --- | --- | --- | --- | --- | --- |");
    let sides = |name, mem_mib| {
        anyhow::Ok((Ours::new(&fleet, name, mem_mib)?, Theirs::new(&hosts, &fleet, name, mem_mib, "")?))
    };
    let (mut ours, mut theirs) = sides("empty", EMPTY_MIB)?;
    let moves = verbs(&fleet, &mut ours, &mut theirs)?;
    let (mut ours, mut theirs) = sides("full", FULL_MIB.0)?;
    let full = full(&fleet, &mut ours, &mut theirs)?;
    print!("\n{MIGRATION_HEADS}{moves}{full}");
    Ok(())
}

/// Runs every action by one side and then by the other. Returns the rows of the migrations.
fn verbs(fleet: &Fleet, ours: &mut Ours, theirs: &mut Theirs) -> anyhow::Result<String> {
    let mut times = VERBS.map(|_| [Vec::new(), Vec::new()]);
    let mut moves = [Moves::default(), Moves::default()];
    for _ in 0..ROUNDS {
        for (verb, times) in VERBS.iter().zip(&mut times) {
            let sides: [&mut dyn Side; 2] = [ours, theirs];
            for ((side, times), moves) in sides.into_iter().zip(times).zip(&mut moves) {
                times.push(time(fleet, side, *verb, moves).with_context(|| format!("{verb:?}"))?);
            }
        }
    }
    for (verb, [ours, theirs]) in VERBS.iter().zip(times) {
        let ((ours, our_worst), (theirs, their_worst)) = (median_and_worst(ours), median_and_worst(theirs));
        let ratio = ours / theirs;
        println!("| {verb:?} | {ours:.0} | {our_worst:.0} | {theirs:.0} | {their_worst:.0} | {ratio:.2} |");
    }
    Ok(rows("128 MiB, empty", moves))
}

/// A guest that takes a while to copy. It is only migrated, because other actions would lose the data in its memory.
fn full(fleet: &Fleet, ours: &mut Ours, theirs: &mut Theirs) -> anyhow::Result<String> {
    let mut moves = [Moves::default(), Moves::default()];
    let sides: [&mut dyn Side; 2] = [ours, theirs];
    for (side, moves) in sides.into_iter().zip(&mut moves) {
        time(fleet, side, Verb::Start, moves)?;
        // The root of the guest is a small file system in memory, so another one is mounted.
        let fill = format!(
            "sh mkdir -p /mnt && mount -t tmpfs -o size=100% fill /mnt && dd if=/dev/urandom of=/mnt/f bs=1M count={}",
            FULL_MIB.1
        );
        side.ask(&fill, "sh-exit 0")?;
    }
    for _ in 0..ROUNDS {
        let sides: [&mut dyn Side; 2] = [ours, theirs];
        for (side, moves) in sides.into_iter().zip(&mut moves) {
            time(fleet, side, Verb::Migrate, moves)?;
        }
    }
    ours.tell(Verb::Stop)?;
    theirs.tell(Verb::Stop)?;
    Ok(rows("1 GiB, 640 MiB of it random", moves))
}

/// Time of an action, ms. Checks that a running guest ticks before and after it.
pub(crate) fn time(fleet: &Fleet, side: &mut dyn Side, verb: Verb, moves: &mut Moves) -> anyhow::Result<f64> {
    let before = Ring::read(side.disk()).ok().map(|ring| ring.last_seq);
    let began = Instant::now();
    side.tell(verb)?;
    let wall = began.elapsed().as_secs_f64() * 1e3;
    if verb == Verb::Migrate {
        let Moved { total, still } = side.moved()?;
        moves.wall.push(wall);
        moves.total.push(total);
        moves.still.push(still);
    }
    if matches!(verb, Verb::Start | Verb::Resume | Verb::Restore | Verb::Migrate) {
        fleet.ticks_beyond(side.disk(), before, BOOT_LIMIT)?;
    }
    Ok(wall)
}

/// The table heading for [`rows`].
pub(crate) const MIGRATION_HEADS: &str = "\
| live migration of | by | wall ms | hypervisor's total ms | wall / total | stood still ms | worst |
| --- | --- | --- | --- | --- | --- | --- |
";

/// Times of the live migrations of one guest, ms.
#[derive(Default)]
pub(crate) struct Moves {
    wall: Vec<f64>,
    total: Vec<f64>,
    still: Vec<f64>,
}

/// One row for each side, ours first.
pub(crate) fn rows(guest: &str, moves: [Moves; 2]) -> String {
    let mut rows = String::new();
    for (by, Moves { wall, total, still }) in ["dunlin", "virsh"].iter().zip(moves) {
        let ratio = wall.iter().zip(&total).map(|(wall, total)| wall / total).collect();
        let [wall, total, ratio] = [wall, total, ratio].map(|values| median_and_worst(values).0);
        let (still, worst) = median_and_worst(still);
        let _ = writeln!(
            rows,
            "| {guest} | {by} | {wall:.0} | {total:.0} | {ratio:.2} | {still:.0} | {worst:.0} |"
        );
    }
    rows
}
