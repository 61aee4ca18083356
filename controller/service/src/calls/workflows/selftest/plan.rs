//! Decides which guests a self-test starts, and what it tries with each. Pure.

use std::collections::BTreeSet;

use dunlin_model::capabilities::{Accel, DriverCapabilities, DriverName, DriverPower};
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::host_gap::Gap;
use dunlin_model::network::Network;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::selftest::{STEPS_MAX, Selftest, SelftestCheck as Check};
use dunlin_model::vm::{Arch, Vm};
use dunlin_model::{Invalid, Name};
use dunlin_state::State;

use super::verdict::{Verdict, remedy};

#[derive(Debug)]
pub(super) struct Plan {
    /// These run side by side.
    pub(super) suites: Vec<Suite>,
    /// The drill, which needs its host to itself.
    pub(super) last: Suite,
}

/// Jobs that run one after the other.
pub(super) type Suite = Vec<Job>;

/// Steps that share a guest.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) guest: Option<GuestSpec>,
    /// If this guest does not start, no other of its driver is tried on that host.
    pub(super) is_first: bool,
    pub(super) steps: Vec<Step>,
}

#[derive(Clone, Debug)]
pub(super) struct GuestSpec {
    pub(super) host: Name,
    pub(super) driver: DriverName,
    pub(super) arch: Arch,
    /// It brings a kernel. Otherwise it is only a root file system.
    pub(super) has_kernel: bool,
    /// The check decides about its firmware, disk and NIC.
    pub(super) check: Check,
    pub(super) subject: Option<Name>,
}

#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) check: Check,
    pub(super) host: Option<Name>,
    pub(super) driver: Option<DriverName>,
    pub(super) subject: Option<Name>,
    /// The verdict, if the state tells it without a try.
    pub(super) known: Option<Verdict>,
}

impl Step {
    /// The host and the subject, for messages.
    pub(super) fn names(&self) -> (&str, &str) {
        (self.host.as_ref().map_or("the hosts", Name::as_str), self.subject.as_ref().map_or("", Name::as_str))
    }

    /// Why an admin's change since the plan has made the step pointless. Its guest is then deleted at once, so that it is in no drain's way.
    pub(super) fn withdrawn(&self, state: &State) -> Option<Verdict> {
        let of_host = |name: &Name| match state.host_named(name) {
            Some(host) => (host.spec.cordoned || host.status.standby.is_some())
                .then(|| format!("host {name} is cordoned or in standby")),
            None => Some(format!("host {name} was removed")),
        };
        let of_subject = |name: &Name| match self.check {
            Check::Migration => of_host(name),
            Check::Network | Check::Links => {
                state.network_named(name).is_none().then(|| "it was deleted".to_owned())
            }
            _ => state.pool_named(name).map_or(Some("it was deleted"), objection).map(str::to_owned),
        };
        let why =
            self.host.as_ref().and_then(of_host).or_else(|| self.subject.as_ref().and_then(of_subject))?;
        Some(Verdict::skipped(&why))
    }

    fn failed(self, problem: &str) -> Self {
        let (host, subject) = self.names();
        Self { known: Some(Verdict::failed(problem).with_remedy(remedy(self.check, host, subject))), ..self }
    }

    fn alone(self) -> Job {
        Job { guest: None, is_first: false, steps: vec![self] }
    }
}

impl Plan {
    pub(super) fn new(state: &State, request: &Selftest) -> Result<Self, Invalid> {
        let scope = Scope {
            state,
            hosts: state.selected_hosts(&request.hosts, &request.selector)?,
            pools: selected("pools", &request.pools, state.pools(), |pool| &pool.metadata.name)?,
            networks: selected("networks", &request.networks, state.networks(), |it| &it.metadata.name)?,
        };
        let last = request.drill.iter().map(|host| scope.drill(host)).collect::<Result<_, _>>()?;
        let mut plan = Self { suites: vec![scope.untested_pools()], last };
        let mut count = 0;
        for suite in scope.hosts.iter().map(|host| scope.of_host(host)).chain(scope.links()) {
            count += suite.iter().map(|job| job.steps.len()).sum::<usize>();
            if count > STEPS_MAX {
                let allowed = "fewer hosts, pools or networks, such as one rack at a time";
                return Err(Invalid::new("hosts", format!("would take over {STEPS_MAX} steps"), allowed));
            }
            plan.suites.push(suite);
        }
        Ok(plan)
    }

    fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.suites.iter().flatten().chain(&self.last)
    }

    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.jobs().flat_map(|job| &job.steps).count()).unwrap_or(u32::MAX)
    }

    /// The architectures of its guests.
    pub(super) fn archs(&self) -> BTreeSet<Arch> {
        self.jobs().filter_map(|job| Some(job.guest.as_ref()?.arch)).collect()
    }
}

fn selected<'a, T>(
    field: &str,
    names: &BTreeSet<Name>,
    all: impl Iterator<Item = &'a T>,
    name_of: impl Fn(&T) -> &Name,
) -> Result<Vec<&'a T>, Invalid> {
    let mut found: Vec<_> = all.filter(|one| names.is_empty() || names.contains(name_of(one))).collect();
    found.sort_by(|one, other| name_of(one).cmp(name_of(other)));
    match names.iter().find(|name| !found.iter().any(|one| name_of(one) == *name)) {
        Some(name) => Err(Invalid::new(field, format!("{name} does not exist"), format!("names of {field}"))),
        None => Ok(found),
    }
}

/// What the request has selected.
struct Scope<'a> {
    state: &'a State,
    hosts: Vec<&'a Host>,
    pools: Vec<&'a Pool>,
    networks: Vec<&'a Network>,
}

/// One driver of one host.
#[derive(Clone, Copy)]
struct Place<'a> {
    host: &'a Host,
    driver: &'a DriverCapabilities,
    arch: Arch,
}

impl<'a> Place<'a> {
    /// The error is the verdict of a place where no guest can be tried.
    fn of(host: &'a Host, driver: DriverName) -> Result<Self, Verdict> {
        let (name, has) = (&host.metadata.name, &host.status.capabilities);
        refuse_host(host)?;
        let driver = has.driver(driver).ok_or_else(|| Verdict::skipped("the host lacks the driver"))?;
        let arch =
            has.arch.parse().map_err(|_| Verdict::skipped("there is no guest for this architecture"))?;
        if !driver.away.is_empty() {
            return Err(Verdict::failed(&driver.away).with_remedy(remedy(Check::Start, name.as_str(), "")));
        }
        if driver.name == DriverName::Test {
            return Err(Verdict::skipped("its guests are simulated"));
        }
        if driver.can_run(Accel::Hypervisor) {
            return Err(Verdict::skipped("the guest is not made for the hypervisor behind libvirt"));
        }
        Ok(Self { host, driver, arch })
    }

    fn step(self, check: Check, subject: Option<&Name>) -> Step {
        let (host, driver) = (Some(self.host.metadata.name.clone()), Some(self.driver.name));
        Step { check, host, driver, subject: subject.cloned(), known: None }
    }

    /// A step with a guest of its own, unless its verdict is known.
    fn job(self, step: Step) -> Job {
        let (host, driver, arch) = (self.host.metadata.name.clone(), self.driver.name, self.arch);
        let has_kernel = !self.driver.can_run(Accel::Container) && driver != DriverName::Uml;
        let guest =
            GuestSpec { host, driver, arch, has_kernel, check: step.check, subject: step.subject.clone() };
        Job { guest: step.known.is_none().then_some(guest), is_first: false, steps: vec![step] }
    }

    fn firmware(self, check: Check, power: DriverPower, package: &str) -> Job {
        let step = self.step(check, None);
        let remedy = format!("install {package} on {}, and restart its agent", self.host.metadata.name);
        let missing = Verdict::skipped("it is not installed; Windows 11 needs it").with_remedy(remedy);
        // Such a QEMU has not told what it has.
        if self.driver.accels.iter().all(|probe| !probe.usable) {
            return self.job(step.failed("QEMU cannot run guests; `dunlin driver list` says why"));
        }
        if check == Check::Tpm && self.driver.gaps.contains(Gap::Swtpm.as_str()) {
            return self.job(step.failed("swtpm is installed, but does not work; the agent's log says why"));
        }
        self.job(Step { known: self.driver.lacks(power).then_some(missing), ..step })
    }
}

fn refuse_host(host: &Host) -> Result<(), Verdict> {
    let name = &host.metadata.name;
    if host.status.standby.is_some() {
        Err(Verdict::skipped("the host is off to save power")
            .with_remedy(format!("`dunlin host power on {name}`")))
    } else if host.spec.cordoned {
        Err(Verdict::skipped("the host is cordoned").with_remedy(format!("`dunlin host uncordon {name}`")))
    } else if host.status.phase != HostPhase::Up {
        let remedy = format!(
            "start dunlin-agent.service on {name}, and let it reach the controllers; see `dunlin explain host {name}`"
        );
        Err(Verdict::failed("the host is down").with_remedy(remedy))
    } else {
        Ok(())
    }
}

/// Why no guest may write to a pool.
fn objection(pool: &Pool) -> Option<&'static str> {
    match &pool.spec {
        spec if spec.maintenance => Some("it is in maintenance"),
        spec if spec.follow => Some("it belongs to another cluster"),
        spec if spec.s3.as_ref().is_some_and(|s3| s3.lock_days.is_some()) => {
            Some("a backup there could not be deleted")
        }
        spec if !spec.can(PoolVerb::Disks) && !spec.can(PoolVerb::Backups) => Some("its LUNs may hold data"),
        _ => None,
    }
}

impl Scope<'_> {
    fn of_host(&self, host: &Host) -> Suite {
        let step = |driver, verdict| {
            let host = Some(host.metadata.name.clone());
            Step { check: Check::Start, host, driver, subject: None, known: Some(verdict) }.alone()
        };
        if let Err(verdict) = refuse_host(host) {
            return vec![step(None, verdict)];
        }
        let drivers = &host.status.capabilities.drivers;
        if drivers.is_empty() {
            let remedy = remedy(Check::Start, host.metadata.name.as_str(), "");
            return vec![step(None, Verdict::failed("the host has no driver").with_remedy(remedy))];
        }
        let jobs = |driver: &DriverCapabilities| match Place::of(host, driver.name) {
            Ok(place) => self.of_place(place),
            Err(verdict) => vec![step(Some(driver.name), verdict)],
        };
        drivers.iter().flat_map(jobs).collect()
    }

    fn of_place(&self, place: Place<'_>) -> Suite {
        let mut first = Job { is_first: true, ..place.job(place.step(Check::Start, None)) };
        let is_qemu = place.driver.name == DriverName::Qemu;
        let local = self.usable_pools().find(|pool| pool.spec.local);
        first.steps.extend(local.map(|pool| place.step(Check::Pool, Some(&pool.metadata.name))));
        first.steps.extend(is_qemu.then(|| place.step(Check::Snapshot, None)));
        first.steps.extend(self.migration(place));
        let mut jobs = vec![first];
        if is_qemu {
            let uefi = place.arch.facts().uefi_package.unwrap_or("UEFI firmware");
            jobs.push(place.firmware(Check::Uefi, DriverPower::Uefi, uefi));
            jobs.push(place.firmware(Check::Tpm, DriverPower::Tpm, "swtpm"));
        }
        let has_disks = |pool: &&Pool| {
            !pool.spec.local
                && pool.spec.can(PoolVerb::Disks)
                && (is_qemu || !pool.spec.kind().is_block_storage())
        };
        jobs.extend(self.usable_pools().filter(has_disks).map(|pool| in_pool(place, Check::Pool, pool)));
        jobs.extend(self.networks.iter().filter_map(|network| on_network(place, network)));
        if is_qemu {
            jobs.extend(self.backup_pools().into_iter().map(|pool| in_pool(place, Check::Backup, pool)));
        }
        jobs
    }

    fn usable_pools(&self) -> impl Iterator<Item = &Pool> {
        self.pools.iter().copied().filter(|pool| objection(pool).is_none())
    }

    /// The pools that are meant for backups, or else one that can have them.
    fn backup_pools(&self) -> Vec<&Pool> {
        let able = || self.usable_pools().filter(|pool| pool.spec.can(PoolVerb::Backups));
        let is_meant = |pool: &&Pool| !pool.spec.can(PoolVerb::Disks) || pool.spec.plans().next().is_some();
        let meant: Vec<_> = able().filter(is_meant).collect();
        if meant.is_empty() { able().take(1).collect() } else { meant }
    }

    fn untested_pools(&self) -> Suite {
        let step = |check, subject: Option<&Name>, verdict| {
            Step { check, host: None, driver: None, subject: subject.cloned(), known: Some(verdict) }.alone()
        };
        let skipped = |pool: &&Pool| {
            Some(step(Check::Pool, Some(&pool.metadata.name), Verdict::skipped(objection(pool)?)))
        };
        let none = Verdict::skipped("no pool can have the backup")
            .with_remedy("create one with `dunlin pool create`, or select one with --pool");
        let no_backups = self.backup_pools().is_empty().then(|| step(Check::Backup, None, none));
        self.pools.iter().filter_map(skipped).chain(no_backups).collect()
    }

    /// The hosts that can exchange guests form a ring, so that each is a source and a destination.
    fn migration(&self, place: Place<'_>) -> Option<Step> {
        let can_migrate = |place: &Place<'_>| !place.driver.lacks(DriverPower::MigrateStorage);
        let vendor = |host: &Host| host.status.capabilities.cpu_vendor.clone();
        let is_alike = |other: &Place<'_>| {
            can_migrate(other) && other.arch == place.arch && vendor(other.host) == vendor(place.host)
        };
        let others =
            self.hosts.iter().filter_map(|host| Place::of(host, place.driver.name).ok()).filter(is_alike);
        let (own, names) = (&place.host.metadata.name, others.map(|other| &other.host.metadata.name));
        let next = names.filter(|name| *name != own).min_by_key(|name| (*name < own, *name));
        let alone = Verdict::skipped("no other host of the test has this driver and CPU vendor");
        can_migrate(&place)
            .then(|| Step { known: next.is_none().then_some(alone), ..place.step(Check::Migration, next) })
    }

    /// Guests only reach their own host's gateway. Probes between the hosts show the rest, also of networks that belong to a project.
    fn links(&self) -> impl Iterator<Item = Suite> {
        let managed =
            self.networks.iter().filter(|network| !network.spec.host_defined && self.hosts.len() > 1);
        let mut drivers = self.hosts.iter().flat_map(|host| &host.status.capabilities.drivers).peekable();
        let are_simulated = drivers.peek().is_some() && drivers.all(|driver| driver.name == DriverName::Test);
        managed.map(move |network| {
            let subject = Some(network.metadata.name.clone());
            let known = are_simulated.then(|| Verdict::skipped("simulated hosts send no packets"));
            vec![Step { check: Check::Links, host: None, driver: None, subject, known }.alone()]
        })
    }

    fn drill(&self, name: &Name) -> Result<Job, Invalid> {
        let unknown =
            || Invalid::new("drill", format!("there is no host {name}"), "the name of a host without VMs");
        let host = self.state.host_named(name).ok_or_else(unknown)?;
        let job = Place::of(host, DriverName::Qemu).map_err(|verdict| verdict.message).and_then(|place| {
            let pool = self.drill_pool(host)?;
            Ok(place.job(place.step(Check::Drill, Some(&pool.metadata.name))))
        });
        Ok(job.unwrap_or_else(|why| {
            let step = Step {
                check: Check::Drill,
                host: Some(name.clone()),
                driver: None,
                subject: None,
                known: None,
            };
            step.failed(&why).alone()
        }))
    }

    /// A pool that keeps the host from the disk without a reset or a power cut.
    fn drill_pool(&self, host: &Host) -> Result<&Pool, String> {
        occupant(self.state, host).map_or(Ok(()), Err)?;
        let others = self
            .state
            .hosts()
            .filter(|other| other.metadata.uid != host.metadata.uid && refuse_host(other).is_ok());
        let is_protected = |vm: &Vm| vm.status.lease.is_some() && self.state.selftest_of(vm).is_none();
        if others.count() < 2 && self.state.active_vms().any(is_protected) {
            return Err("highly available VMs would have no other host meanwhile".to_owned());
        }
        let is_safe = |pool: &&Pool| {
            let has_barrier =
                host.status.capabilities.pools.get(&pool.metadata.name).is_some_and(|seen| seen.has_barrier);
            pool.spec.can(PoolVerb::Disks)
                && (pool.spec.has_trusted_locks() || pool.spec.ceph.is_some() || has_barrier)
        };
        let is_shared = |pool: &&Pool| {
            let has_it = |host: &Host| self.state.has_pool(host, &pool.metadata.name);
            let is_other = |other: &Host| {
                other.metadata.uid != host.metadata.uid && Place::of(other, DriverName::Qemu).is_ok()
            };
            has_it(host) && self.state.hosts().any(|other| is_other(other) && has_it(other))
        };
        let none = "the host shares no pool with another that protects disks: NFS, Ceph, a SAN with reservations, or a directory with --trust-locks";
        self.usable_pools().filter(is_safe).find(is_shared).ok_or_else(|| none.to_owned())
    }
}

fn in_pool(place: Place<'_>, check: Check, pool: &Pool) -> Job {
    let step = place.step(check, Some(&pool.metadata.name));
    let seen = place.host.status.capabilities.pools.get(&pool.metadata.name);
    place.job(match seen.filter(|seen| !seen.problem.is_empty()) {
        Some(seen) => step.failed(&seen.problem),
        None => step,
    })
}

/// None: the guest has no place on that network.
fn on_network(place: Place<'_>, network: &Network) -> Option<Job> {
    let (name, has) = (&network.metadata.name, &place.host.status.capabilities);
    let is_defined = || has.networks.contains_key(name.as_str()) && place.driver.name == DriverName::Qemu;
    if network.spec.project.is_some() || network.spec.host_defined && !is_defined() {
        return None;
    }
    let step = place.step(Check::Network, Some(name));
    let problem =
        has.managed_networks.get(name).map(|seen| &seen.problem).filter(|problem| !problem.is_empty());
    Some(place.job(match problem {
        Some(problem) => step.failed(problem),
        None => step,
    }))
}

/// Why a host is not empty, apart from guests of self-tests.
pub(super) fn occupant(state: &State, host: &Host) -> Option<String> {
    let (id, name) = (host.metadata.uid, &host.metadata.name);
    let is_foreign = |vm: &&Vm| state.selftest_of(vm).is_none();
    let arriving = state.host_migrations(id).filter_map(|migration| state.vm(migration.spec.vm));
    let vm = state.host_vms(id).chain(arriving).find(is_foreign)?;
    Some(format!("host {name} has VM {}: drain it, and uncordon it", vm.metadata.name))
}
