//! Moves a disk of a running VM between two storage pools, compared with `virsh blockcopy` and `blockjob --pivot`. Measures the time, and
//! how much it slows down a guest that writes.

use std::path::PathBuf;
use std::time::Instant;

use dunlin_tests::libvirtd::Libvirtd;
use dunlin_tests::{Fleet, FleetOptions, pool};

use super::written::Written;
use super::{MEM_MIB, data_disk, start};
use crate::median_and_worst;
use crate::sides::{Ours, Side, Theirs};

/// Moves by each side, alternating: so many with an idle guest, with one that writes, and with one that writes and a limit.
const MOVES: usize = 3;
/// Size of the disk, which is full, MiB.
const DISK_MIB: u64 = 512;
/// Size of each write, and distance between the starts of two writes, KiB.
const BLOCKS_KIB: (u64, u64) = (64, 64);
/// Number of writes to measure the guest's highest speed.
const FAST_COUNT: u64 = 4_000;
/// Duration of writing before each move, s.
const ALONE_S: u64 = 2;
/// Limit for virsh's copy, s.
const COPY_LIMIT_S: u64 = 120;
/// The disk starts in the first pool and moves back and forth.
const POOLS: [&str; 2] = ["old", "new"];

/// One move of the disk.
#[derive(Clone, Copy)]
struct Order {
    /// Number of the move, from 0.
    number: usize,
    /// Writes of the guest per second.
    per_s: u64,
    /// Limit of the copy, MiB/s. 0: none.
    limit_mib_s: u64,
}

/// Moves the disk, and removes its old file. Returns the time, s.
type Move<'a> = &'a dyn Fn(Order) -> anyhow::Result<f64>;

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    let folder = pool::share(&fleet, POOLS[0], 1)?;
    pool::share(&fleet, POOLS[1], 1)?;
    let hosts = Libvirtd::pair()?;
    let data = format!("pool={},size={DISK_MIB}", POOLS[0]);
    let mut ours = Ours::in_pool(&fleet, "ours", MEM_MIB, (POOLS[0], &folder), &data)?;
    let devices = data_disk(&their_file(&fleet, 0), &format!("{DISK_MIB}M"))?;
    let mut theirs = Theirs::new(&hosts, &fleet, "theirs", MEM_MIB, &devices)?;
    start(&fleet, &mut ours, DISK_MIB)?;
    start(&fleet, &mut theirs, DISK_MIB)?;

    let by_us = |order: Order| move_ours(&fleet, order);
    let by_them = |order: Order| move_theirs(&fleet, &theirs, order);
    compare([(&ours, &by_us), (&theirs, &by_them)])
}

fn compare(sides: [(&dyn Side, Move); 2]) -> anyhow::Result<()> {
    println!("| a full disk of {DISK_MIB} MiB moves | dunlin s | worst | virsh s | worst | ratio |");
    println!("| --- | --- | --- | --- | --- | --- |");
    let mut idle = [Vec::new(), Vec::new()];
    for number in 0..MOVES {
        for ((_, move_disk), times) in sides.iter().zip(&mut idle) {
            times.push(move_disk(Order { number, per_s: 0, limit_mib_s: 0 })?);
        }
    }
    row("under an idle guest", idle);
    let fastest = |side: &dyn Side| anyhow::Ok(Written::by(side, BLOCKS_KIB, FAST_COUNT, 0)?.blocks_per_s);
    // Half of what the slower side can write. The limit of the copy is the other half.
    let per_s = (fastest(sides[0].0)?.min(fastest(sides[1].0)?) / 2.0).max(1.0) as u64;
    let half_mib_s = (per_s * BLOCKS_KIB.0 / 1024).max(1);
    let mut guests = String::new();
    for (first, limit_mib_s) in [(MOVES, 0), (2 * MOVES, half_mib_s)] {
        let mut busy = [Busy::default(), Busy::default()];
        for number in first..first + MOVES {
            for (side, busy) in sides.iter().zip(&mut busy) {
                busy.add(*side, Order { number, per_s, limit_mib_s })?;
            }
        }
        let limit =
            if limit_mib_s > 0 { format!("limit {limit_mib_s} MiB/s") } else { "no limit".to_owned() };
        row(&format!("under one that writes, {limit}"), busy.each_ref().map(|busy| busy.times.clone()));
        guests.extend(["dunlin", "virsh"].iter().zip(busy).map(|(by, busy)| busy.row(by, &limit)));
    }
    println!("\n| a guest writes | MiB/s | p99 ms | MiB/s while its disk moves | p99 ms | ratio of p99 |");
    print!("| --- | --- | --- | --- | --- | --- |\n{guests}");
    Ok(())
}

fn row(what: &str, [ours, theirs]: [Vec<f64>; 2]) {
    let ((ours, our_worst), (theirs, their_worst)) = (median_and_worst(ours), median_and_worst(theirs));
    let ratio = ours / theirs;
    println!("| {what} | {ours:.2} | {our_worst:.2} | {theirs:.2} | {their_worst:.2} | {ratio:.2} |");
}

/// The results of a writing guest, with and without a move.
#[derive(Default)]
struct Busy {
    /// Times of the moves, s.
    times: Vec<f64>,
    alone: Vec<Written>,
    moving: Vec<Written>,
}

impl Busy {
    fn add(&mut self, (side, move_disk): (&dyn Side, Move), order: Order) -> anyhow::Result<()> {
        let per_s = order.per_s;
        self.alone.push(Written::by(side, BLOCKS_KIB, ALONE_S * per_s, per_s)?);
        let (written, s) = Written::during(side, BLOCKS_KIB, per_s, || move_disk(order))?;
        self.moving.push(written);
        self.times.push(s);
        Ok(())
    }

    /// What the guest has seen, as a row of the table.
    fn row(&self, by: &str, limit: &str) -> String {
        let ((alone_mib_s, alone_ms), (mib_s, ms)) = (middle(&self.alone), middle(&self.moving));
        let ratio = ms / alone_ms;
        format!("| {by}, {limit} | {alone_mib_s:.1} | {alone_ms:.2} | {mib_s:.1} | {ms:.2} | {ratio:.2} |\n")
    }
}

/// The medians of MiB/s and of p99 in ms.
fn middle(written: &[Written]) -> (f64, f64) {
    let median = |of: fn(&Written) -> f64| median_and_worst(written.iter().map(of).collect()).0;
    (median(|written| written.blocks_per_s) * BLOCKS_KIB.0 as f64 / 1024.0, median(|written| written.p99_ms))
}

fn move_ours(fleet: &Fleet, order: Order) -> anyhow::Result<f64> {
    let (to, limit) = (POOLS[(order.number + 1) % POOLS.len()], order.limit_mib_s.to_string());
    let mut words = vec!["vm", "migrate", "ours", "--pool", to, "--disk", "vdb", "--wait"];
    if order.limit_mib_s > 0 {
        words.extend(["--bandwidth-mib-s", &limit]);
    }
    let began = Instant::now();
    fleet.ok(&words)?;
    Ok(began.elapsed().as_secs_f64())
}

/// `blockcopy --pivot` checks only twice a second whether the copy is complete. Therefore virsh waits for the event instead.
fn move_theirs(fleet: &Fleet, theirs: &Theirs, order: Order) -> anyhow::Result<f64> {
    let Order { number, per_s, limit_mib_s } = order;
    let (old, new) = (their_file(fleet, number), their_file(fleet, number + 1));
    // Our moves always do this. Without it, the copy of a disk that is being written to may never end.
    let ends = if per_s > 0 { "--synchronous-writes" } else { "" };
    let words = format!(
        "blockcopy theirs vdb --dest {} --transient-job --bandwidth {limit_mib_s} {ends}; \
         event theirs block-job-2 --timeout {COPY_LIMIT_S}; blockjob theirs vdb --pivot",
        new.display()
    );
    let began = Instant::now();
    theirs.virsh(&[&words])?;
    // Our moves do this too, and it may take a fifth of the time.
    std::fs::remove_file(old)?;
    Ok(began.elapsed().as_secs_f64())
}

/// File of virsh's disk after this number of moves.
fn their_file(fleet: &Fleet, moves: usize) -> PathBuf {
    fleet.scratch().join(format!("theirs-{moves}.qcow2"))
}
