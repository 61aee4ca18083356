//! Counts the objects that the leader reads for an event, in a cluster and in one of ten times the size.
//!
//! That covers `apply`, the reconcilers, desired sets and the network feed, but not the scheduler's own tables.

use dunlin_model::backup::BackupFigures;
use dunlin_model::capabilities::{HostCapabilities, HostPool};
use dunlin_model::cluster::BalanceMode;
use dunlin_model::migration::{MigrationCause, MigrationLimits, MigrationPhase, MigrationSpec};
use dunlin_model::observed::Report;
use dunlin_model::snapshot::SnapshotSize;
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::VmPhase;
use dunlin_model::{Kind, Labels, MigrationId, PoolId, TaskId, Timestamp, document};
use dunlin_state::command::ObjectWrite;
use dunlin_state::{Command, Seen, Write, visits};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::balance_tests::{Fleet, host, runs, vm};
use crate::disk_move_tests::name;
use crate::ha::storage::LostPools;
use crate::network_feed::NetworkFeed;
use crate::{Concerned, Memory, SharedSnapshot, concerned, desired_set, is_awaited};

const HOSTS: u64 = 6;
const VMS_PER_HOST: u64 = 4;
const POOL: Uuid = Uuid::from_u128(7);
/// The number of the first VM, which is on host 4.
const FIRST: u64 = 64;

/// A cluster whose VMs have a NIC in a security group, a disk in a pool and a backup.
struct Leader {
    fleet: Fleet,
    /// None while the cluster is built.
    memory: Option<Memory>,
    feed: NetworkFeed,
}

impl Leader {
    fn new(hosts: u64) -> Self {
        let mut fleet = Fleet::placed(BalanceMode::Off, |number| number);
        fleet.is_checked = false;
        (3..hosts).for_each(|number| fleet.host(number));
        let mut leader = Self { fleet, memory: None, feed: NetworkFeed::default() };
        leader.create(
            Kind::Pool,
            POOL,
            "nas",
            &json!({"path": "/srv/nas", "backups": {"keep": {"latest": 1}}}),
        );
        leader.create(Kind::Network, Uuid::from_u128(70), "blue", &json!({"subnet": "10.90.0.0/16"}));
        leader.create(Kind::SecurityGroup, Uuid::from_u128(71), "all", &json!({}));
        (0..hosts).for_each(|number| leader.report_pool(number, 1 << 20, ""));
        for number in FIRST..FIRST + hosts * VMS_PER_HOST {
            leader.fleet.begin(number, number % hosts, serde_json::from_value(spec(number)).unwrap());
            leader.report_running(number);
            leader.back_up(number, 1);
        }
        leader.fleet.now += 1;
        leader.memory = Some(Memory::default());
        leader.start(1_000);
        leader
    }

    fn commit(&mut self, command: &Command) {
        let before = self.fleet.state.clone();
        self.fleet.ok(command);
        if self.memory.is_none() {
            return;
        }
        let (state, observed) = (&self.fleet.state, &self.fleet.observed);
        self.feed.advance(state);
        let hosts = match concerned(&before, state, observed) {
            Concerned::Hosts(hosts) => hosts,
            Concerned::All => state.hosts().map(|host| host.metadata.uid).collect(),
        };
        for host in hosts {
            let _ = is_awaited(
                state,
                host,
                desired_set(state, observed, host, Timestamp(self.fleet.now)).as_ref(),
            );
        }
    }

    /// One round of the reconcilers.
    fn step(&mut self) {
        let Fleet { state, observed, now, .. } = &self.fleet;
        let commands = self.memory.as_mut().map(|memory| memory.step(state, observed, Timestamp(*now)));
        commands.iter().flatten().for_each(|command| self.commit(command));
    }

    fn write(&mut self, write: Write) {
        self.commit(&Command::Write { key: format!("w{}", self.fleet.state.index()), write });
        self.step();
    }

    fn create(&mut self, kind: Kind, uid: Uuid, name: &str, spec: &Value) {
        let object =
            document::object(kind, &json!({"metadata": {"name": name}, "spec": spec})).unwrap().into();
        self.write(Write::Object(ObjectWrite::Create { uid, object }));
    }

    fn report_pool(&mut self, number: u64, free_mib: u64, problem: &str) {
        let seen = HostPool {
            prepared_by: Some(host(0)),
            total_mib: 1 << 20,
            free_mib,
            problem: problem.to_owned(),
            ..HostPool::new(PoolId(POOL))
        };
        let mut capabilities =
            HostCapabilities::clone(&self.fleet.state.host(host(number)).unwrap().status.capabilities);
        (capabilities.cpus, capabilities.pools) = (16, [(name("nas"), seen)].into());
        capabilities.managed_networks.insert(name("blue"), Default::default());
        self.commit(&Command::SetCapabilities { host: host(number), session: 1, capabilities });
        self.step();
    }

    fn report_running(&mut self, number: u64) {
        let status = &self.fleet.state.vm(vm(number)).unwrap().status;
        let report = Report { vms: vec![runs(number, status.incarnation.0)], ..Report::default() };
        self.fleet.observed.take_in(status.host.expect(&status.message), 1, report);
        self.step();
    }

    fn start(&mut self, number: u64) {
        let (name, spec) = (name(&format!("v{number}")), serde_json::from_value(spec(number)).unwrap());
        self.write(Write::CreateVm { uid: vm(number), own_uid: false, name, labels: Labels::new(), spec });
        self.report_running(number);
        assert_eq!(self.fleet.state.vm(vm(number)).unwrap().status.phase, VmPhase::Running);
    }

    /// The backup of the round before expires.
    fn back_up(&mut self, number: u64, round: u64) {
        self.make_backup(number, round, true);
        assert!(self.fleet.state.backup_named(&name(&format!("b{number}-{}", round - 1))).is_none());
    }

    fn make_backup(&mut self, number: u64, round: u64, expires: bool) {
        let uid = Uuid::from_u64_pair(number, round << 32);
        let spec = json!({"vm_name": format!("v{number}"), "pool": "nas", "expires": expires});
        self.create(Kind::Backup, uid, &format!("b{number}-{round}"), &spec);
        let snapshot = self.fleet.state.snapshots_of(vm(number)).next().unwrap();
        for command in [
            Command::SnapshotTaken {
                task: snapshot.status.task.unwrap(),
                size: SnapshotSize::default(),
                boot_entries: Default::default(),
            },
            Command::BackupMade { task: TaskId(uid), figures: BackupFigures::default() },
            Command::ForgetSnapshot { snapshot: snapshot.metadata.uid },
        ] {
            self.commit(&command);
            self.step();
        }
    }

    fn migrate(&mut self) {
        let (cause, limits, uid) =
            (MigrationCause::User, MigrationLimits::default(), MigrationId(Uuid::from_u128(5)));
        let spec = MigrationSpec {
            vm: vm(FIRST),
            vm_name: name(&format!("v{FIRST}")),
            to: None,
            cause,
            limits,
            grounds: None,
        };
        self.write(Write::CreateMigration { uid, name: name("m"), spec });
        let status = &self.fleet.state.migration(uid).unwrap().status;
        assert_eq!(status.phase, MigrationPhase::Reserved, "{}", status.message);
    }

    fn crash(&mut self) {
        let (incarnation, seen) = (
            self.fleet.state.vm(vm(FIRST + 1)).unwrap().status.incarnation,
            Seen::Died { message: String::new() },
        );
        self.commit(&Command::Observe { vm: vm(FIRST + 1), host: host(5), incarnation, seen });
        self.step();
    }

    fn delete(&mut self) {
        self.write(Write::DeleteVm { uid: vm(FIRST + 1) });
        self.commit(&Command::ForgetVm { vm: vm(FIRST + 1) });
    }

    fn lose_host(&mut self) {
        self.fleet.observed.close(host(2), 1, Timestamp(self.fleet.now));
        self.commit(&Command::CloseSession { host: host(2), session: 1, message: String::new() });
        self.step();
    }
}

fn spec(number: u64) -> Value {
    let mac = format!("52:54:00:00:{:02x}:{:02x}", number >> 8, number & 0xff);
    json!({
        "mem_mib": 64,
        "power": "running",
        "nics": [{"network": {"network": "blue"}, "mac": mac, "groups": ["all"]}],
        "disks": [{"name": "vda", "source": {"empty_mib": 8}, "pool": "nas"}],
    })
}

fn visits_of(work: impl FnOnce()) -> u64 {
    let before = visits::total();
    work();
    visits::total() - before
}

#[test]
fn an_event_costs_the_same_in_a_cluster_of_ten_times_the_size() {
    type Event = fn(&mut Leader);
    let events: [(&str, Event); 7] = [
        ("start", |leader| leader.start(1_001)),
        ("backup", |leader| leader.back_up(FIRST, 2)),
        ("free space", |leader| leader.report_pool(1, 1 << 19, "")),
        ("crash", Leader::crash),
        ("migration", Leader::migrate),
        ("deletion", Leader::delete),
        ("lost host", Leader::lose_host),
    ];
    let mut leaders = [HOSTS, 10 * HOSTS].map(Leader::new);
    let costs =
        events.map(|(name, event)| (name, leaders.each_mut().map(|leader| visits_of(|| event(leader)))));
    println!("{costs:?}");
    // One scan of the hosts alone would add nine times `HOSTS`.
    assert!(costs.iter().all(|(_, [small, large])| *small > 0 && *large < small + 4 * HOSTS), "{costs:?}");
}

#[test]
fn a_pool_that_is_down_everywhere_costs_the_same_for_each_host() {
    let [small, large] = [HOSTS, 10 * HOSTS].map(|hosts| {
        let mut leader = Leader::new(hosts);
        (0..hosts).for_each(|number| leader.report_pool(number, 0, "it does not answer"));
        visits_of(|| drop(LostPools::default().step(&leader.fleet.state, Timestamp(leader.fleet.now), 0)))
    });
    assert!(small >= HOSTS && large <= 10 * small, "{small}, {large}");
}

#[test]
fn a_drain_that_waits_for_its_migrations_costs_the_same() {
    let [small, large] = [HOSTS, 10 * HOSTS].map(|hosts| {
        let mut leader = Leader::new(hosts);
        let (uid, spec) = (
            TaskId(Uuid::from_u128(6)),
            TaskSpec { act: Act::Drain, kind: Kind::Host, uid: host(4).0, name: name("h4") },
        );
        leader.write(Write::CreateTask { uid, name: name("drain"), spec });
        (0..3).for_each(|_| leader.step());
        let state = &leader.fleet.state;
        assert_eq!(state.migrations_on(host(4)), state.migrations_per_host());
        visits_of(|| leader.step())
    });
    assert!(large < small + 4 * HOSTS, "{small}, {large}");
}

#[test]
fn the_drain_of_a_large_cluster_follows_its_plan_for_a_while() {
    let mut leader = Leader::new(10 * HOSTS);
    let spec = TaskSpec { act: Act::Drain, kind: Kind::Host, uid: host(4).0, name: name("h4") };
    leader.fleet.write(Write::CreateTask { uid: TaskId(Uuid::from_u128(6)), name: name("drain"), spec });
    let (Fleet { state, observed, now, .. }, mut plan) = (&leader.fleet, None);
    let [first, kept, expired] = [0, 100, 1_000].map(|later_ms| {
        visits_of(|| {
            crate::task::step(
                state,
                observed,
                Timestamp(now + later_ms),
                (&mut plan, &mut None),
                &mut Vec::new(),
            );
        })
    });
    assert!(
        kept < 10 * HOSTS * VMS_PER_HOST && kept < first && expired == first,
        "{first}, {kept}, {expired}"
    );
}

#[test]
fn old_backups_cost_no_time_in_the_search_and_no_memory_for_their_specs() {
    let mut leader = Leader::new(HOSTS);
    let search = |fleet: &Fleet| {
        visits_of(|| drop(crate::backup_plan::step(&fleet.state, Timestamp(fleet.now), &mut Vec::new())))
    };
    let with_one = search(&leader.fleet);
    (10..40).for_each(|round| leader.make_backup(FIRST, round, false));
    leader.fleet.now += 1;
    leader.back_up(FIRST, 2);
    assert_eq!(search(&leader.fleet), with_one);

    let mut stored = Vec::new();
    dunlin_state::snapshot::encode(&leader.fleet.state, &mut stored).unwrap();
    for state in [dunlin_state::snapshot::decode(&mut &stored[..]).unwrap(), leader.fleet.state] {
        let specs: Vec<_> =
            state.backups_of(vm(FIRST)).filter_map(|backup| backup.status.vm_spec.as_deref()).collect();
        assert!(specs.len() == 31 && specs.iter().all(|spec| std::ptr::eq(*spec, specs[0])));
    }
}

#[test]
fn advice_for_a_large_cluster_does_not_read_every_vm_again() {
    let (mut fleet, kept) = (Fleet::placed(BalanceMode::Off, |number| number), SharedSnapshot::default());
    fleet.is_checked = false;
    (3..200).for_each(|number| fleet.host(number));
    let [first, second] = [FIRST..1_200, 1_200..1_210].map(|numbers| {
        numbers.for_each(|number| fleet.begin(number, number % 200, dunlin_model::vm::VmSpec::new(64)));
        let view = crate::advise::FleetView { kept: Some(&kept), ..fleet.view() };
        let rebuilt = fleet.view().mirror().vms().count();
        visits_of(|| assert_eq!(view.mirror().vms().count(), rebuilt))
    });
    assert!(3 * second < first, "{first}, {second}");
}
