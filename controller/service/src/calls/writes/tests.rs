//! The random test of writes: admins and the members of two projects send every kind of write, and [`oracles`] judge each step.
//!
//! ```text
//!  seed --> steps --> actions --> names, rights, apply (site) --> hosts that obey at once --> oracles
//! ```
//! A failure is shrunk to the steps that it needs, and printed with their requests. `DUNLIN_RANDOM_SEED` chooses the first run, and
//! `DUNLIN_RANDOM_RUNS` their number.

mod actions;
mod alarms;
mod cases;
mod dice;
mod edits;
mod fills;
mod gaps;
mod hosts;
mod imports;
mod names;
mod oracles;
mod probe;
mod projects;
mod recovery_plans;
mod site;
mod sources;
mod spellings;
mod timed_actions;
mod turn;
mod workflows;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use dunlin_model::Level;

use self::actions::{ACTIONS, KINDS};
use self::dice::Dice;
use self::oracles::{Oracle, Violation};
use self::probe::History;
use self::site::Site;
use self::turn::Turn;

/// Steps of one run. Longer runs find no more, since a site holds only a few objects.
const STEPS_PER_RUN: u64 = 200;
/// Every VM and snapshot is started after this many steps, which costs more than the steps themselves.
const PROBE_INTERVAL: usize = 20;
/// A search ends after this many failing seeds. Each takes a while to shrink, and more of them tend to have one cause.
const FAILURES_MAX: usize = 20;

/// A fault that is put in. All but the last two were in release 0.5.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Regression {
    /// The cluster stays at feature level 5, and so keeps the rules of then.
    OldRules,
    /// The disks of a VM are moved one by one, without checking all of them first.
    UncheckedMoves,
    /// A name is looked up without the caller's project.
    UnresolvedNames,
    /// Disks count as complete as soon as a write is about their VM.
    ForgottenFills,
    /// An import counts as finished as soon as a write is about its VM.
    ForgottenImports,
}

/// How runs are made.
#[derive(Clone, Copy)]
struct Setup<'a> {
    oracles: &'a [Oracle],
    regression: Option<Regression>,
}

/// How often each kind of write was accepted, and each verb was tried on a VM with an incomplete disk.
#[derive(Debug, Default)]
struct Reached {
    accepted: BTreeMap<&'static str, u64>,
    met_fills: BTreeMap<&'static str, u64>,
}

fn count(counts: &mut BTreeMap<&'static str, u64>, more: impl IntoIterator<Item = (&'static str, u64)>) {
    more.into_iter().for_each(|(what, count)| *counts.entry(what).or_default() += count);
}

/// What has come of some steps.
#[derive(Default)]
struct Run {
    reached: Reached,
    /// The position of the step that is to blame.
    violation: Option<(usize, Violation)>,
    transcript: Vec<String>,
}

impl Setup<'_> {
    const ALL: Setup<'static> = Setup { oracles: &Oracle::ALL, regression: None };

    /// Each step is the seed of its dice, so it means about the same when others are left out.
    fn run(self, steps: &[u64], is_written_down: bool) -> Run {
        let level = if self.regression == Some(Regression::OldRules) { Level(5) } else { Level::NEWEST };
        let (mut site, mut run) = (Site::found(level), Run::default());
        let mut history = History::default();
        for (at, seed) in steps.iter().enumerate() {
            let before = site.state.clone();
            let mut turn = Turn::new(&mut site, Dice::new(*seed), self.regression, is_written_down);
            let is_refused = turn.act(ACTIONS).is_err();
            let mut step = turn.end(is_refused);
            count(&mut run.reached.accepted, step.accepted.iter().map(|kind| (*kind, 1)));
            count(&mut run.reached.met_fills, step.met_fills.iter().map(|verb| (*verb, 1)));
            run.transcript.append(&mut step.transcript);
            history.note(&site, &step);
            let is_probed = (at + 1) % PROBE_INTERVAL == 0 || at + 1 == steps.len();
            let found = self.oracles.iter().find_map(|oracle| match oracle {
                Oracle::Startable if is_probed => history.check(),
                _ => Some((at, oracle.check(&before, &site, &step)?)),
            });
            if found.is_some() {
                return Run { violation: found, ..run };
            }
        }
        run
    }

    /// Leaves out ever smaller stretches of steps, as long as the same oracle objects.
    fn shrink(self, mut steps: Vec<u64>, oracle: Oracle) -> Vec<u64> {
        let setup = Setup { oracles: &[oracle], ..self };
        let mut width = steps.len().div_ceil(2);
        while width > 0 {
            let mut start = 0;
            while start < steps.len() {
                let mut fewer = steps.clone();
                fewer.drain(start..steps.len().min(start + width));
                match setup.run(&fewer, false).violation {
                    Some((at, _)) => steps = fewer[..=at].to_vec(),
                    None => start += width,
                }
            }
            width /= 2;
        }
        steps
    }

    /// Makes the run of a seed. Returns what it has reached, or its failure, shrunk.
    fn try_seed(self, seed: u64) -> Result<Reached, String> {
        let mut dice = Dice::new(seed);
        let steps: Vec<u64> = (0..STEPS_PER_RUN).map(|_| dice.number()).collect();
        let run = self.run(&steps, false);
        let Some((at, first)) = run.violation else { return Ok(run.reached) };
        let shrunk = self.run(&self.shrink(steps[..=at].to_vec(), first.oracle), true);
        let Violation { oracle, text } = shrunk.violation.map_or(first, |(_, violation)| violation);
        Err(format!("seed {seed}: {oracle:?}: {text}\n{}", shrunk.transcript.join("\n")))
    }
}

/// Makes a run for each seed, and returns what they have reached. It goes on after a failure, since the next search would take as long.
fn assert_seeds_pass(seeds: Range<u64>) -> Reached {
    let (mut all, mut failed) = (Reached::default(), Vec::new());
    for seed in seeds {
        match Setup::ALL.try_seed(seed) {
            Ok(reached) => {
                count(&mut all.accepted, reached.accepted);
                count(&mut all.met_fills, reached.met_fills);
            }
            Err(failure) => {
                println!("{failure}\n");
                failed.push(seed);
            }
        }
        if failed.len() == FAILURES_MAX {
            break;
        }
    }
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
    all
}

/// Also fails if some kind of write was never accepted, a verb never met an incomplete disk, or no action a stage of an import:
/// then the test does not reach it.
fn assert_holds(first_seed: u64, runs: u64) {
    let chosen = |variable, default| std::env::var(variable).map_or(default, |text| text.parse().unwrap());
    let (first, runs) = (chosen("DUNLIN_RANDOM_SEED", first_seed), chosen("DUNLIN_RANDOM_RUNS", runs));
    let Reached { accepted, met_fills } = assert_seeds_pass(first..first + runs);
    println!(
        "{} steps; accepted writes: {accepted:?}; tried while copying behind: {met_fills:?}",
        runs * STEPS_PER_RUN
    );
    let missed: BTreeSet<_> = KINDS
        .iter()
        .chain(&recovery_plans::KINDS)
        .chain(&[sources::KIND])
        .chain(&alarms::KINDS)
        .chain(&timed_actions::KINDS)
        .chain(&imports::STAGES)
        .filter(|kind| !accepted.contains_key(*kind))
        .collect();
    assert!(missed.is_empty(), "never accepted or met: {missed:?}");
    let unmet: Vec<_> = fills::VERBS
        .iter()
        .chain((runs >= long::RUNS_PER_HALF).then_some(&fills::RARE_VERB))
        .filter(|verb| !met_fills.contains_key(*verb))
        .collect();
    assert!(unmet.is_empty(), "never tried while copying behind: {unmet:?}");
}

#[test]
fn whatever_is_accepted_can_start_and_changes_nothing_else() {
    assert_holds(1, 20);
}

mod long {
    use super::*;

    /// Two halves, so that two processors share the work.
    pub(super) const RUNS_PER_HALF: u64 = 500_000 / STEPS_PER_RUN;

    #[test]
    fn the_first_half_of_a_million_steps() {
        assert_holds(1_000, RUNS_PER_HALF);
    }

    #[test]
    fn the_second_half_of_a_million_steps() {
        assert_holds(1_000 + RUNS_PER_HALF, RUNS_PER_HALF);
    }

    #[test]
    fn each_oracle_finds_a_fault_that_is_put_back() {
        for oracle in Oracle::ALL {
            let regression = match oracle {
                Oracle::Refusals => Regression::UncheckedMoves,
                Oracle::Names => Regression::UnresolvedNames,
                Oracle::Fills => Regression::ForgottenFills,
                Oracle::Imports => Regression::ForgottenImports,
                _ => Regression::OldRules,
            };
            let setup = Setup { oracles: &[oracle], regression: Some(regression) };
            let found = (1..2_000).find_map(|seed| setup.try_seed(seed).err());
            println!("{}\n", found.unwrap_or_else(|| panic!("{oracle:?} does not notice {regression:?}")));
        }
    }
}
