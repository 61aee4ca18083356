//! Tests work on disks that is interrupted at random moments: by `kill -9` of the agent, of the leader or of both, or by a power cut of the
//! host. Afterwards the work is complete or undone, nothing incomplete is left, and guests have all data that were synced to their disks.
//!
//! `DUNLIN_KILLS` sets the number of interruptions for each kind of work, and `DUNLIN_SEED` the random seed.

mod cluster;
mod host_disk;
mod work;

use std::time::Duration;

use anyhow::Context as _;
use dunlin_model::dice::Dice;

use self::cluster::{Blow, Cluster};
use self::work::Work;
use crate::power::number;

/// Default number: one killed process and one power cut.
const KILLS: u64 = 2;

fn cut_off(work: Work) -> anyhow::Result<()> {
    let mut cluster = Cluster::start()?;
    let done = again_and_again(&mut cluster, work);
    if done.is_err() {
        cluster.fleet.tell_logs();
    }
    done
}

/// Does the work once without interruption to measure its time, and then interrupts it at random moments. Every second one is a power cut.
fn again_and_again(cluster: &mut Cluster, work: Work) -> anyhow::Result<()> {
    let (kills, seed) = (number("DUNLIN_KILLS", KILLS), number("DUNLIN_SEED", 0x00d0_711a));
    let mut dice = Dice::new(seed);
    work.prepare(cluster)?;
    let calm = cluster.round(work, None).with_context(|| format!("{work:?}, without a kill"))?;
    println!("{work:?}: {} after {:.1?}", calm.outcome, calm.took);
    let lasts_ms = u64::try_from(calm.took.as_millis())?;
    // An earlier kill may come before the command has sent its request.
    let begun_ms = lasts_ms / 8;
    let mut hits = |blow: Blow, after_ms: u64| -> anyhow::Result<bool> {
        let kill = format!("{work:?}, seed {seed}: {blow:?} after {after_ms} ms");
        let round = cluster.round(work, Some((blow, Duration::from_millis(after_ms))));
        let round = round.with_context(|| kill.clone())?;
        println!("{kill}: {} after {:.1?}", round.outcome, round.took);
        Ok(round.was_interrupted && after_ms >= begun_ms)
    };
    let mut has_hit = false;
    for kill in 0..kills {
        let processes = [Blow::Agent, Blow::Leader, Blow::Both];
        let blow = if kill % 2 == 1 { Blow::Power } else { processes[dice.below(processes.len())] };
        has_hit |= hits(blow, dice.within(0, lasts_ms))?;
    }
    // The work may have become faster than it was measured.
    anyhow::ensure!(has_hit || hits(Blow::Both, begun_ms)?, "no kill has interrupted {work:?}");
    cluster.web_is_whole()
}

mod long {
    use super::*;

    #[test]
    fn real_qemu_a_creation_is_cut_off() -> anyhow::Result<()> {
        cut_off(Work::Create)
    }

    #[test]
    fn real_qemu_a_clone_is_cut_off() -> anyhow::Result<()> {
        cut_off(Work::Clone)
    }

    #[test]
    fn real_qemu_a_move_is_cut_off() -> anyhow::Result<()> {
        cut_off(Work::Move)
    }

    #[test]
    fn real_qemu_a_backup_is_cut_off() -> anyhow::Result<()> {
        cut_off(Work::BackUp)
    }

    #[test]
    fn real_qemu_a_restore_is_cut_off() -> anyhow::Result<()> {
        cut_off(Work::Restore)
    }
}
