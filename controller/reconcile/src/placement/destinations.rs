//! Chooses the destinations of planned migrations, or says why they wait.

use std::collections::BTreeMap;

use dunlin_model::HostId;
use dunlin_model::migration::{Migration, MigrationCause, MigrationSpec};
use dunlin_model::observed::ObservedVm;
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_scheduler::{HostIdx, Reason, Request, Snapshot, place};
use dunlin_state::{Command, MigrationEvent, State};

use crate::observed::{Observed, Sight};
use crate::{mirror, record, volume_names};

/// Why a migration waits: reason and message.
type Wait = (String, String);

/// Gives planned migrations their destinations, oldest first. None of them may go to a host in `unheard`.
pub(super) fn reserve_all(
    state: &State,
    observed: &Observed,
    mut planned: Vec<&Migration>,
    unheard: &[HostIdx],
    snapshot: &mut Snapshot,
    commands: &mut Vec<Command>,
) {
    planned.sort_by_key(|m| (m.metadata.created, m.metadata.uid));
    let (budget, begun) = (state.migrations_per_host(), BTreeMap::new());
    let mut destinations = Destinations { state, observed, unheard, snapshot, budget, begun };
    for migration in planned {
        let Some(vm) = state.vm(migration.spec.vm) else { continue };
        let Some(from) = vm.status.host.or(migration.status.from) else { continue };
        let runs = matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused);
        if !migration.status.offline && (!runs || vm.spec.power == Power::Stopped) {
            continue;
        }
        let event = match destinations.reserve(migration, vm, from) {
            Ok(event) => event,
            Err((reason, message)) => {
                if migration.status.reason == reason && migration.status.message == message {
                    continue;
                }
                MigrationEvent::Wait { reason, message }
            }
        };
        commands.push(Command::Migrate { migration: migration.metadata.uid, event });
    }
}

/// What a migration asks of the scheduler. A user who names the destination may fill its disk, or nothing could move where
/// all disks are nearly full.
pub(crate) fn asked_by(snapshot: &mut Snapshot, vm: &Vm, from: HostId, spec: &MigrationSpec) -> Request {
    let fills_disk = spec.to.is_some() && spec.cause == MigrationCause::User;
    Request { fills_disk, ..snapshot.migrate(vm, from, spec.to.as_ref()) }
}

/// The hosts, with the room that is left in this step.
struct Destinations<'a> {
    state: &'a State,
    observed: &'a Observed,
    unheard: &'a [HostIdx],
    snapshot: &'a mut Snapshot,
    /// Number of migrations in which a host may take part at the same time.
    budget: usize,
    /// Number of migrations of this step in which each host takes part.
    begun: BTreeMap<HostId, usize>,
}

impl<'a> Destinations<'a> {
    /// The step that gives a migration the destination which the scheduler chooses.
    fn reserve(&mut self, migration: &Migration, vm: &Vm, from: HostId) -> Result<MigrationEvent, Wait> {
        let seen = self.at_source(vm, from)?;
        // Hosts that take part in too many migrations are left out, like the source: they will be free later.
        let mut request = asked_by(self.snapshot, vm, from, &migration.spec);
        let is_closed = |host: HostIdx, uid: HostId| self.unheard.contains(&host) || !self.is_free(uid);
        let closed = self.snapshot.hosts().filter(|(host, row)| is_closed(*host, row.uid));
        request.closed = closed.map(|(host, _)| host).collect();
        mirror::close_other_cpus(self.state, self.snapshot, vm, &mut request);
        let decision = place(self.snapshot, &request);
        let Some((host, location)) = decision.host().zip(decision.location()) else {
            return Err(self.no_destination(vm, request));
        };
        self.snapshot.accept(&request, location);
        *self.begun.entry(from).or_default() += 1;
        *self.begun.entry(host).or_default() += 1;
        Ok(MigrationEvent::Reserve {
            host,
            vm_generation: vm.metadata.generation,
            vm_incarnation: vm.status.incarnation,
            why: Some(record::boxed(&decision)),
            disk_bytes: seen.map(|seen| seen.disk_bytes.clone()).unwrap_or_default(),
        })
    }

    /// What the source reports about the VM, if it could begin to send now.
    fn at_source(&self, vm: &Vm, from: HostId) -> Result<Option<&'a ObservedVm>, Wait> {
        let wait = |reason: &str, message: String| Err((reason.to_owned(), message));
        let Sight::Seen(source) = self.observed.sight(self.state, from) else {
            return wait("SourceDown", "the host it runs on is not up".to_owned());
        };
        if !self.is_free(from) {
            return wait("Budget", format!("the host it runs on is already in {} migrations", self.budget));
        }
        let running = self.state.migrations_running() + self.begun.values().sum::<usize>() / 2;
        if running >= self.state.migrations_per_fleet() {
            return wait("Budget", format!("the cluster already runs {running} migrations"));
        }
        if self.state.doomed_snapshots().any(|snapshot| snapshot.spec.vm == vm.metadata.uid) {
            return wait("Settling", "the snapshot of its last backup is being removed".to_owned());
        }
        let seen = source.vm(vm.metadata.uid).filter(|_| vm.status.host.is_some());
        if seen.is_some_and(|seen| volume_names::built(self.state, seen) != vm.status.built) {
            return wait("Settling", "its devices are being changed".to_owned());
        }
        Ok(seen)
    }

    /// May a host take part in one more migration?
    fn is_free(&self, host: HostId) -> bool {
        let begun = self.begun.get(&host).copied().unwrap_or(0);
        self.state.migrations_on(host) + begun < self.budget
    }

    /// Why there is no destination. Suitable hosts may only be busy.
    fn no_destination(&self, vm: &Vm, mut request: Request) -> Wait {
        (request.closed, request.closed_for) = (self.unheard.to_vec(), Reason::Unheard);
        mirror::close_other_cpus(self.state, self.snapshot, vm, &mut request);
        let decision = place(self.snapshot, &request);
        if decision.host().is_some() {
            let message = format!("every suitable host is already in {} migrations", self.budget);
            return ("Budget".to_owned(), message);
        }
        (decision.reason(), decision.explain())
    }
}
