//! Tests real power cuts: a controller runs in its own machine, whose QEMU is killed under load. Everything that its kernel has not written
//! yet is lost, but nothing acknowledged may be.
//!
//! `DUNLIN_CUTS` sets the number of cuts, and `DUNLIN_SEED` the random seed.

mod load;
mod machine;

use std::time::Duration;

use anyhow::ensure;
use dunlin_model::dice::Dice;

use self::load::{Ledger, Writers};
use self::machine::Machine;
use crate::site::Site;

/// Default number of cuts. A log without syncs would lose something in almost every one.
const CUTS: usize = 3;
/// The number of acknowledged writes before a cut is below this, however fast the machine is.
const LOAD_WRITES: usize = 24;
/// The power is cut within this time after those writes, ms, so that it can interrupt any part of a write.
const AFTER_MS: usize = 300;

/// A number from an environment variable.
pub(crate) fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
}

mod long {
    use super::*;

    /// After each cut the controller starts without help, in a later term than any it has voted in. It has everything that was
    /// acknowledged: objects with log records of 100 bytes to 1 MiB, and deletions.
    #[test]
    fn a_power_cut_loses_nothing_acknowledged() -> anyhow::Result<()> {
        let cuts = usize::try_from(number("DUNLIN_CUTS", CUTS as u64))?;
        let seed = number("DUNLIN_SEED", 0x00d0_711a);
        let mut dice = Dice::new(seed);
        let site = Site::new()?;
        machine::prepare(&site)?;
        let (mut ledger, mut term, mut acknowledged, mut bytes) = (Ledger::default(), 0, 0, 0);
        for cut in 0..=cuts {
            let machine = Machine::start(&site)?;
            let (listed, now) = (load::names(&site)?, machine.term()?);
            ensure!(
                now > term,
                "it leads in term {now}, and had voted in term {term}: run {cut}, seed {seed}"
            );
            ledger.judge(&listed).map_err(|lost| lost.context(format!("run {cut}, seed {seed}")))?;
            term = now;
            if cut == cuts {
                break;
            }
            let writers = Writers::start(&site, listed, dice.throw())?;
            writers.until_acknowledged(dice.below(LOAD_WRITES))?;
            std::thread::sleep(Duration::from_millis(dice.below(AFTER_MS) as u64));
            machine.cut_power()?;
            ledger = writers.end()?;
            acknowledged += ledger.acknowledged();
            bytes += ledger.bytes;
            if cut % 20 == 19 {
                println!("{} cuts, {acknowledged} writes of {} MiB", cut + 1, bytes >> 20);
            }
        }
        println!(
            "{cuts} power cuts, seed {seed}: {acknowledged} writes of {} MiB acknowledged, none lost, term {term}",
            bytes >> 20
        );
        ensure!(acknowledged > cuts, "the load has hardly written");
        Ok(())
    }
}
