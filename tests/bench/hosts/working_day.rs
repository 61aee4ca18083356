//! What the events of a working day cost the leader, with VMs as people have them: a NIC in a security group, a disk in a shared pool,
//! high availability and a backup schedule.
//!
//! It fails if a VM is restarted or moved without cause, a write is lost, or a session ends that no played fault explains.

mod events;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::ensure;
use dunlin_model::vm::{VmPhase, VmStatus};
use dunlin_model::{Kind, Name, Object};
use dunlin_tests::played::name as host_name;

use super::scale::{await_metric, connect, join, kill_leader, socket};
use super::{Bed, REAL_HOSTS, STRETCH, VMS_PER_HOST, chosen_hosts, counted};
use crate::writes::cpu_us;

/// Number of hosts if they are played, and if all have real agents. `DUNLIN_HOSTS` names another one.
const PLAYED_HOSTS: usize = 1_000;
const AGENT_HOSTS: usize = 300;
/// The hosts in the rack that is drained.
const RACK: Range<usize> = REAL_HOSTS..REAL_HOSTS + 10;
/// One in so many hosts is lost.
const LOST_ONE_IN: usize = 20;
/// Time after an event that still counts for it: hosts clean up, and the forecast of HA follows.
const AFTERMATH: Duration = Duration::from_secs(5);

pub(crate) fn run() -> anyhow::Result<()> {
    play(Bed::for_players(chosen_hosts().unwrap_or(PLAYED_HOSTS))?)
}

pub(crate) fn with_agents() -> anyhow::Result<()> {
    play(Bed::with_controllers(3, chosen_hosts().unwrap_or(AGENT_HOSTS))?)
}

fn play(bed: Bed) -> anyhow::Result<()> {
    let hosts = bed.hosts;
    ensure!(hosts >= LOST_ONE_IN, "it takes at least {LOST_ONE_IN} hosts");
    events::create_networks(&bed.fleet)?;
    let (leader, survivors) = (bed.fleet.leader()?, hosts - hosts / LOST_ONE_IN);
    // Only a real agent can prepare a pool.
    let _first = join(&bed, leader, 0..REAL_HOSTS)?;
    events::create_pools(&bed)?;
    let _agents = join(&bed, leader, REAL_HOSTS..survivors)?;
    let doomed = join(&bed, leader, survivors..hosts)?;
    let client = connect(&bed)?;
    let mut day =
        Day { bed, client, leader, idle_cores: 0.0, vms: BTreeMap::new(), lost_hosts: 0, lost_sessions: 0 };
    day.await_pools()?;
    println!("\n| {hosts} hosts, {} VMs | count | s | leader's CPU, s | ms each |", hosts * VMS_PER_HOST);
    println!("| --- | --- | --- | --- | --- |");
    day.idle("idle without VMs: seconds")?;
    day.event("storm of starts", 0..0, Day::start_all)?;
    day.idle("idle: seconds")?;
    day.event("single starts", 0..0, Day::start_singly)?;
    day.event("open portals: pages", 0..0, Day::browse)?;
    day.event("drain of a rack: VMs", RACK, |day| day.drain(RACK))?;
    day.lost_hosts = hosts - survivors;
    day.event("loss of hosts: restarts", survivors..hosts, |day| day.lose(survivors..hosts, doomed))?;
    day.event("round of backups", 0..0, Day::back_up)?;
    day.event("pool down everywhere: hosts", 0..0, Day::interrupt_pool)?;
    let rss_mib = day.bed.fleet.controller(leader)?.rss_kib()? >> 10;
    day.bed.hosts = survivors;
    let (write_s, back_s) = kill_leader(&day.bed, leader)?;
    println!(
        "\nThe leader had {rss_mib} MiB. After its death: the first write in {write_s:.2} s, all agents back in {back_s:.1} s."
    );

    ensure!(day.lost_sessions == 0, "{} sessions were lost without cause", day.lost_sessions);
    Ok(())
}

/// The cluster, and what is known about it between two events.
struct Day {
    bed: Bed,
    client: dunlin_client::Fleet,
    leader: u64,
    /// What the leader uses while nothing happens.
    idle_cores: f64,
    vms: BTreeMap<Name, VmStatus>,
    lost_hosts: usize,
    /// Sessions that no played fault has ended. They fail the day only at its end, so that the other events are still measured.
    lost_sessions: usize,
}

impl Day {
    fn idle(&mut self, name: &str) -> anyhow::Result<()> {
        let before_s = self.cpu_s()?;
        std::thread::sleep(STRETCH);
        let spent_s = self.cpu_s()? - before_s;
        self.idle_cores = spent_s / STRETCH.as_secs_f64();
        print_row(name, STRETCH.as_secs() as usize, STRETCH, spent_s);
        Ok(())
    }

    /// Measures an event, which returns how many things it has done. Only VMs on the hosts `vacated` may change.
    fn event(
        &mut self,
        name: &str,
        vacated: Range<usize>,
        event: impl FnOnce(&Self) -> anyhow::Result<usize>,
    ) -> anyhow::Result<()> {
        let (before_s, began) = (self.cpu_s()?, Instant::now());
        let count = self.bed.unless_void(|| event(self))?;
        let took = began.elapsed();
        std::thread::sleep(AFTERMATH);
        print_row(
            name,
            count,
            took,
            self.cpu_s()? - before_s - self.idle_cores * began.elapsed().as_secs_f64(),
        );
        self.check(vacated)
    }

    fn check(&mut self, vacated: Range<usize>) -> anyhow::Result<()> {
        ensure!(self.bed.fleet.leader()? == self.leader, "the leader has changed");
        let ended = counted(&socket(&self.bed, self.leader), "dunlin_session_ended_total")? as usize;
        if ended > self.lost_hosts + self.lost_sessions {
            self.lost_sessions = ended - self.lost_hosts;
            println!("| sessions lost without cause so far | {} | | | |", self.lost_sessions);
        }
        let (moved, now) = (self.vms_on(vacated), self.list_vms()?);
        for (name, before) in &self.vms {
            let is_expected = |after: &VmStatus| match moved.contains(name) {
                true => after.host != before.host,
                false => (after.host, after.incarnation) == (before.host, before.incarnation),
            };
            ensure!(
                now.get(name).is_some_and(is_expected),
                "{name} was {before:?}, and is {:?}",
                now.get(name)
            );
        }
        let unwell = now.iter().find(|(_, vm)| vm.phase != VmPhase::Running || vm.lease.is_none());
        ensure!(unwell.is_none(), "a VM does not run under a lease: {unwell:?}");
        self.vms = now;
        Ok(())
    }

    fn list_vms(&self) -> anyhow::Result<BTreeMap<Name, VmStatus>> {
        let all = self.bed.runtime.block_on(self.client.list(Kind::Vm, false))?.objects;
        let entry = |object| match object {
            Object::Vm(vm) => Some((vm.metadata.name, vm.status)),
            _ => None,
        };
        Ok(all.into_iter().filter_map(entry).collect())
    }

    /// The VMs that were on these hosts before the current event.
    fn vms_on(&self, hosts: Range<usize>) -> BTreeSet<Name> {
        let names: BTreeSet<String> = hosts.map(host_name).collect();
        let is_there =
            |vm: &VmStatus| vm.host_name.as_ref().is_some_and(|host| names.contains(host.as_str()));
        self.vms.iter().filter(|(_, vm)| is_there(vm)).map(|(name, _)| name.clone()).collect()
    }

    /// It reads the metrics of a follower, so that waiting costs the leader nothing.
    fn await_objects(&self, kind: &str, phase: &str, count: usize) -> anyhow::Result<()> {
        await_metric(
            &self.bed,
            self.follower(),
            &format!("dunlin_objects{{kind=\"{kind}\",phase=\"{phase}\"}}"),
            count,
        )
    }

    const fn follower(&self) -> u64 {
        self.leader % 3 + 1
    }

    fn cpu_s(&self) -> anyhow::Result<f64> {
        Ok(cpu_us(&[self.bed.fleet.controller(self.leader)?.pid])? / 1e6)
    }
}

fn print_row(name: &str, count: usize, took: Duration, cpu_s: f64) {
    println!(
        "| {name} | {count} | {:.0} | {cpu_s:.1} | {:.1} |",
        took.as_secs_f64(),
        cpu_s * 1e3 / count as f64
    );
}
