//! Simulates two clusters that share nothing but a pool of backups, and take VMs over from each other.
//!
//! Each site is a [`World`] with its own clock. In phase 1 admins at both sites order failovers, links to the pool are cut, and sites
//! lose power. In phase 2 nothing breaks any more. [`oracles`] judge every tick, and the end.

mod cases;
mod chaos;
mod failover;
mod oracles;
mod pool;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use dunlin_model::dice::Dice;
use dunlin_model::{Kind, Labels, Name, PoolId, TaskId, VmId, document};
use dunlin_state::Write;
use dunlin_state::command::ObjectWrite;
use dunlin_state::site_records::Sites;
use serde_json::{Value, json};
use uuid::Uuid;

use self::failover::Failover;
use self::pool::{Contents, Data, Link};
use super::{CALM_TICK_MS as TICK_MS, REST_TICKS, Rng, World, step};

/// Number of seeds in `make test`: enough for the common cases.
const SEEDS: u64 = 4;
/// Number of seeds in `make test-long`: enough for the rare ones.
const LONG_SEEDS: u64 = 60;
/// Number of ticks in phase 1: ten minutes, since a forced failover alone takes half of one.
const CHAOS_TICKS: u32 = 2_400;
/// Number of ticks within which the sites must come to rest: longer than any time limit of a failover.
const CALM_TICKS: u32 = 2_400;
/// So few VMs that failovers often meet.
const VMS: u128 = 3;
/// The clocks of the sites are up to this far ahead of that of the pool, s: far more than any time limit.
const AHEAD_MAX_S: u64 = 7_200;
const POOL: PoolId = PoolId(Uuid::from_u128(7));
const PLAN: Uuid = Uuid::from_u128(8);

fn pool_name() -> Name {
    "nas".parse().unwrap()
}

fn vms() -> impl Iterator<Item = VmId> {
    (0..VMS).map(|number| VmId(Uuid::from_u128(100 + number)))
}

/// A fault that is put in, to show that the oracles notice it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Planted {
    /// Agents believe after a power cut what they had read before.
    StaleRecords,
    /// The agents of the first site never see the record of the second.
    DeafOwner,
    /// A planned failover starts from the oldest backup.
    OldBackup,
}

struct Site {
    world: World,
    is_owner: bool,
    ahead_s: u64,
    is_powered: bool,
    link: Link,
    /// When something was last wrong here, by the clock of the pool.
    disturbed: u64,
    /// The leader's memory of its workflows.
    failovers: BTreeMap<TaskId, Failover>,
    /// What is on the disk of each VM.
    data: BTreeMap<VmId, Data>,
    /// The same for snapshots.
    snapshots: BTreeMap<dunlin_model::SnapshotId, Data>,
    /// VMs that were restored, and have not run since.
    restored: BTreeSet<VmId>,
    /// VMs that it has last taken by force, without hearing that they are off.
    unconfirmed: BTreeSet<VmId>,
    /// VMs that the other site has claimed ever since this one got its power back.
    claimed_at_return: BTreeSet<VmId>,
}

impl Site {
    fn new(rng: &mut Rng, is_owner: bool) -> Self {
        let (mut world, ahead_s) = (World::new(rng.next()), rng.below(AHEAD_MAX_S));
        world.now += ahead_s * 1_000;
        world.change_leader();
        let (failovers, data, snapshots, restored, unconfirmed, claimed_at_return) = Default::default();
        let mut site = Self {
            world,
            is_owner,
            ahead_s,
            is_powered: true,
            link: Link::Up,
            disturbed: 0,
            failovers,
            data,
            snapshots,
            restored,
            unconfirmed,
            claimed_at_return,
        };
        if is_owner {
            let backups = json!({"every_min": 1, "keep": {"latest": 3}});
            site.create(
                Kind::Pool,
                POOL.0,
                &json!({"path": "/srv/nas", "failover": true, "backups": backups}),
            );
        } else {
            site.create(Kind::Pool, POOL.0, &json!({"path": "/srv/nas", "follow": true}));
            site.create(Kind::RecoveryPlan, PLAN, &json!({"pool": "nas", "rpo_min": 2}));
        }
        site
    }

    fn create(&mut self, kind: Kind, uid: Uuid, spec: &Value) {
        let object = document::object(kind, &json!({"metadata": {"name": "nas"}, "spec": spec})).unwrap();
        let write = Write::Object(ObjectWrite::Create { uid, object: Box::new(object) });
        self.world.must(&dunlin_state::Command::Write { key: uid.to_string(), write });
    }

    fn create_vms(&mut self) {
        for (number, uid) in vms().enumerate() {
            let disks = json!([{"name": "vda", "source": {"empty_mib": 1}}]);
            let spec = json!({"mem_mib": 64, "driver": "test", "power": "running", "disks": disks, "autostart": number > 0});
            let (name, spec) =
                (format!("vm{number}").parse().unwrap(), serde_json::from_value(spec).unwrap());
            let write = Write::CreateVm { uid, own_uid: false, name, labels: Labels::new(), spec };
            self.world.must(&dunlin_state::Command::Write { key: uid.to_string(), write });
        }
    }

    fn sites(&self) -> &Sites {
        self.world.state.sites_in(POOL).unwrap()
    }

    fn pool(&self) -> &dunlin_model::pool::Pool {
        self.world.state.pool(POOL).unwrap()
    }

    fn runs(&self, vm: VmId) -> bool {
        self.world.hosts.iter().filter_map(|host| host.processes.get(&vm)).any(super::agent::Guest::executes)
    }

    fn is_at_rest(&self) -> bool {
        let World { state, observed, quiet, proposed, now, .. } = &self.world;
        *quiet > REST_TICKS
            && proposed.is_empty()
            && state.active_tasks().next().is_none()
            && step(state, observed, dunlin_model::Timestamp(*now)).is_empty()
    }
}

/// How often each case has occurred.
type Cases = BTreeMap<&'static str, u32>;

struct Pair {
    seed: u64,
    rng: Rng,
    /// The clock of the pool, ms.
    now: u64,
    /// The first one owns the pool.
    sites: [Site; 2],
    pool: Contents,
    planted: Option<Planted>,
    cases: Cases,
    /// What admins have done and what has broken, printed only when the run fails.
    story: Vec<String>,
}

impl Pair {
    fn new(seed: u64, planted: Option<Planted>) -> Self {
        println!("two sites, seed {seed}");
        let mut rng = Rng(Dice::new(seed));
        let mut sites = [true, false].map(|is_owner| Site::new(&mut rng, is_owner));
        sites[0].create_vms();
        let (pool, cases, story) = Default::default();
        Self { seed, rng, now: 0, sites, pool, planted, cases, story }
    }

    fn note(&mut self, at: usize, case: &'static str, about: impl std::fmt::Display) {
        *self.cases.entry(case).or_default() += 1;
        self.story.push(format!("{} site {at}: {case} {about}", self.sites[at].world.now));
    }

    fn fail(&self, at: usize, why: &str) -> ! {
        println!("{}", self.story.join("\n"));
        self.sites.iter().for_each(|site| println!("{:?}", site.sites().own.claims));
        self.sites[at].world.fail(&format!("of the pair with seed {}, site {at}: {why}", self.seed))
    }

    fn tick(&mut self) {
        self.now += TICK_MS;
        for at in 0..self.sites.len() {
            let site = &mut self.sites[at];
            if site.link != Link::Up || site.world.hosts.iter().any(|host| host.session.is_none()) {
                site.disturbed = self.now;
            }
            if site.is_powered {
                site.world.tick(TICK_MS);
                self.use_pool(at);
                self.run_failovers(at);
            } else {
                site.world.now += TICK_MS;
            }
        }
        vms().for_each(|vm| self.judge(vm));
    }

    fn settle(&mut self) {
        for _ in 0..CALM_TICKS {
            self.tick();
            if self.sites.iter().all(Site::is_at_rest) {
                return;
            }
        }
        let busy = self.sites.iter().position(|site| site.world.state.active_tasks().next().is_some());
        self.fail(busy.unwrap_or(0), "it does not come to rest");
    }

    fn run(mut self) -> Cases {
        self.settle();
        for _ in 0..CHAOS_TICKS {
            for at in 0..self.sites.len() {
                self.users(at);
                self.faults(at);
            }
            self.tick();
        }
        self.heal();
        self.settle();
        self.judge_end();
        self.cases
    }
}

/// A simulation in which little happens proves nothing, so all `wanted` cases must occur.
fn simulate(seeds: Range<u64>, planted: Option<Planted>, wanted: &[&str]) {
    let mut cases = Cases::new();
    for (case, count) in seeds.flat_map(|seed| Pair::new(seed, planted).run()) {
        *cases.entry(case).or_default() += count;
    }
    println!("{cases:#?}");
    let missed: Vec<_> = wanted.iter().filter(|case| !cases.contains_key(*case)).collect();
    assert!(missed.is_empty(), "never occurred: {missed:?}");
}

const COMMON_CASES: [&str; 8] = [
    "planned failover",
    "planned failback",
    "forced failover",
    "forced failback",
    "taken without a response",
    "returns to a claim",
    "cancelled",
    "start refused",
];

#[test]
fn no_vm_runs_at_both_sites_unless_one_was_cut_off_and_forced() {
    simulate(0..SEEDS, None, &COMMON_CASES);
}

mod long {
    use super::*;

    const RARE_CASES: [&str; 9] = [
        "runs twice",
        "ordered twice",
        "requested by both",
        "handover refused",
        "no response",
        "link cut in a failover",
        "power cut in a failover",
        "leader changes in a failover",
        "start waits for claims",
    ];

    #[test]
    fn every_case_of_two_sites_occurs() {
        simulate(SEEDS..SEEDS + LONG_SEEDS, None, &[&COMMON_CASES[..], &RARE_CASES].concat());
    }

    #[test]
    #[should_panic(expected = "after a power cut")]
    fn a_start_with_stale_records_is_noticed() {
        simulate(0..LONG_SEEDS, Some(Planted::StaleRecords), &[]);
    }

    #[test]
    #[should_panic(expected = "although it reaches the pool")]
    fn a_site_that_ignores_claims_is_noticed() {
        simulate(0..LONG_SEEDS, Some(Planted::DeafOwner), &[]);
    }

    #[test]
    #[should_panic(expected = "loses writes")]
    fn a_lost_write_is_noticed() {
        simulate(0..LONG_SEEDS, Some(Planted::OldBackup), &[]);
    }
}
