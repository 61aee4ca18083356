//! The one check of a spec that a VM is to get, by whatever path.
//!
//! The [rules](rules) find the problems of a spec. A [`Path`] only chooses what to do about each: refuse the write, repair the spec
//! and warn, or warn. Nothing here changes the state.

mod ha;
mod path;
mod repair;
mod rules;

use std::collections::BTreeSet;

use dunlin_model::task::Act;
use dunlin_model::vm::{Built, Vm, VmPhase, VmSpec, VmStatus};
use dunlin_model::{Labels, Metadata, Name, Timestamp, VmId};
pub(crate) use ha::{gap, refuse_circle};
pub(crate) use path::Path;
use path::Treatment;
use repair::Repair;
pub use repair::leave_out;
use rules::{RULES, Rule};

use crate::disks::{self, volume};
use crate::{Rejected, State};

/// Most repairs of one spec. Each takes something away, and no valid spec has as much to lose.
const REPAIRS_MAX: usize = 2_048;

/// The VM that is to get a spec.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) uid: VmId,
    /// Its name in the cluster, and in its project.
    pub(crate) names: (&'a Name, &'a Name),
    /// The VM as it is. None: it is new.
    pub(crate) now: Option<&'a Vm>,
    /// Images that it may have whatever their project, because its original has them.
    pub(crate) inherited: Option<&'a BTreeSet<Name>>,
    /// When the snapshot or backup with the spec was made.
    pub(crate) taken: Option<Timestamp>,
}

impl<'a> Subject<'a> {
    pub(crate) const fn new(uid: VmId, names: (&'a Name, &'a Name)) -> Self {
        Self { uid, names, now: None, inherited: None, taken: None }
    }

    pub(crate) fn of(vm: &'a Vm) -> Self {
        Self { now: Some(vm), ..Self::new(vm.metadata.uid, (&vm.metadata.name, vm.short_name())) }
    }

    /// The VM as it would be with this spec. After a revert, or at its next start, its present guest is gone.
    fn with(&self, path: Path, spec: &VmSpec) -> Vm {
        let Some(now) = self.now else {
            let metadata = Metadata::new(self.names.0.clone(), self.uid, Labels::new());
            return Vm { metadata, spec: spec.clone().into(), status: VmStatus::default() };
        };
        let mut vm = Vm { spec: spec.clone().into(), ..now.clone() };
        let status = &mut vm.status;
        if matches!(path, Path::Revert | Path::Next | Path::Pending) {
            status.last_host = status.host.take().or(status.last_host);
            (status.phase, status.built, status.saved) = (VmPhase::Stopped, None, None);
        } else if status.built.is_none() && crate::ports::has_guest(now) {
            status.built = Some(Built::of(&now.spec).into());
        }
        vm
    }
}

/// Why a VM cannot start with a spec, or would not be what the spec says.
#[derive(Clone, Debug)]
struct Problem {
    /// The refusal of a write.
    refusal: Rejected,
    /// The cause, as the end of a sentence.
    cause: String,
    repair: Option<Repair>,
}

impl Problem {
    fn repaired_by(refusal: Rejected, cause: String, repair: Repair) -> Self {
        Self { refusal, cause, repair: Some(repair) }
    }
}

impl<T: Into<Rejected>> From<T> for Problem {
    fn from(refusal: T) -> Self {
        let refusal: Rejected = refusal.into();
        Self { cause: refusal.clone().without_hint().message, refusal, repair: None }
    }
}

/// What an admitted spec has lost, or will lack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Note {
    /// A sentence about the VM.
    pub(crate) text: String,
    /// What it is without, as a noun. None: the spec was not changed.
    pub(crate) lack: Option<String>,
    /// Saved memory does not fit the machine any more.
    pub(crate) changes_hardware: bool,
}

/// What a rule looks at.
struct Candidate<'a> {
    state: &'a State,
    path: Path,
    subject: Subject<'a>,
    spec: &'a VmSpec,
}

/// Completes a spec, repairs it as far as the path does, and returns what the user has to know. Refused for any other problem.
pub(crate) fn admit(
    state: &State,
    path: Path,
    subject: Subject<'_>,
    spec: &mut VmSpec,
) -> Result<Vec<Note>, Rejected> {
    let (notes, refusal) = repair(state, path, subject, spec);
    refusal.map_or(Ok(notes), Err)
}

/// The same for a path that cannot refuse. Also returns the refusal that is left.
pub(crate) fn repair(
    state: &State,
    path: Path,
    subject: Subject<'_>,
    spec: &mut VmSpec,
) -> (Vec<Note>, Option<Rejected>) {
    if path.completes_volumes(state.level()) {
        volume::complete(state, subject.names.0, spec);
    }
    let mut notes = Vec::new();
    loop {
        let found = problems(&Candidate { state, path, subject, spec });
        let mut repairable = found
            .iter()
            .filter(|(treatment, _)| *treatment == Treatment::Repair && notes.len() < REPAIRS_MAX);
        if let Some((repair, problem)) =
            repairable.find_map(|(_, problem)| Some((problem.repair.as_ref()?, problem)))
        {
            notes.push(repair.make(state.level(), spec, &problem.cause));
            continue;
        }
        let (warnings, refusals): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|(treatment, _)| *treatment == Treatment::Warn);
        notes.extend(warnings.into_iter().map(|(_, problem)| Note {
            text: problem.cause,
            lack: None,
            changes_hardware: false,
        }));
        return (notes, refusals.into_iter().next().map(|(_, problem)| problem.refusal));
    }
}

/// Says so if a VM asks for one host, and its disks, snapshots or saved memory tie it to another.
pub(crate) fn misplaced(state: &State, vm: &Vm) -> Option<String> {
    let (asked, status) = (state.host_named(vm.spec.placement.host.as_ref()?)?, &vm.status);
    let stays =
        |spec: &VmSpec| spec.has_local_disks() || spec.has_local_firmware() && spec.pools().is_empty();
    // Pending changes take over before the host has copied the firmware data to a pool, and so inherit the tie to that host.
    let next_stays = disks::firmware::is_on_host(vm) && vm.spec.next.as_deref().is_some_and(stays);
    let is_saving =
        status.task.and_then(|task| state.task(task)).is_some_and(|task| task.spec.act == Act::Save);
    let has_files = stays(&vm.spec)
        || next_stays
        // An adopted VM stays tied to its host when its disks are taken out.
        || status.adoption.is_some() && status.volumes_on.is_some()
        || status.host.is_some_and(|host| status.kept_disks.values().any(|kept| kept.host == host))
        || is_saving && state.memory_disk(&vm.spec).is_none()
        || disks::has_snapshot_on_host(state, vm);
    let saved = status.saved.as_ref().filter(|_| !state.is_saved_in_pool(vm)).map(|saved| saved.host);
    let tied = saved
        .or_else(|| status.host.or(status.volumes_on).filter(|_| has_files))
        .or_else(|| status.copies_on())?;
    let (tied, asked) = (&state.host(tied)?.metadata.name, &asked.metadata.name);
    (tied != asked && status.phase != VmPhase::Deleting && status.migration.is_none()).then(|| {
        format!("it must run on host {asked}, but has files on host {tied}; `dunlin vm migrate` moves them")
    })
}

fn problems(candidate: &Candidate<'_>) -> Vec<(Treatment, Problem)> {
    let Candidate { state, path, .. } = *candidate;
    let mut all = Vec::new();
    for (rule, check) in RULES.into_iter().filter(|(rule, _)| path.checks(*rule, state.level())) {
        let found = check(candidate);
        // The other rules rely on a valid spec.
        let is_invalid = rule == Rule::Valid && !found.is_empty();
        all.extend(found.into_iter().map(|problem| (path.treatment(rule, &problem, state.level()), problem)));
        if is_invalid {
            break;
        }
    }
    all
}

impl State {
    /// Repairs the spec from a backup that was made at `taken`, so that it is admitted. Returns a sentence for each repair and warning.
    /// `now`: the VM that is put back.
    pub fn fit_restored(
        &self,
        (uid, name): (VmId, &Name),
        now: Option<&Vm>,
        taken: Timestamp,
        spec: &mut VmSpec,
    ) -> Vec<String> {
        let subject = Subject {
            taken: Some(taken),
            ..now.map_or_else(|| Subject::new(uid, (name, name)), Subject::of)
        };
        repair(self, Path::Restore, subject, spec).0.into_iter().map(|note| note.text).collect()
    }

    /// Why the pending changes of a VM could not take effect now. None: they could, or there are none.
    #[must_use]
    pub fn pending_problem(&self, vm: &Vm) -> Option<String> {
        let (notes, refusal) = self.check_next_start(vm)?;
        let remark = || {
            notes
                .into_iter()
                .next()
                .map(|note| note.text)
                .or_else(|| volume::ungrown(self, vm))
                .or_else(|| crate::claims::contested(self, vm))
        };
        refusal.map(|refusal| refusal.without_hint().message).or_else(remark)
    }

    /// The admission of what a VM only gets at its next start. None: it has nothing of that kind.
    pub(crate) fn check_next_start(&self, vm: &Vm) -> Option<(Vec<Note>, Option<Rejected>)> {
        (crate::claims::awaited_nics(vm).is_some() && vm.status.phase != VmPhase::Deleting)
            .then(|| repair(self, Path::Pending, Subject::of(vm), &mut disks::completed_next(self, vm)))
    }

    /// Why a VM would stay off if its process ended now. It restarts with its present spec if its pending changes are refused.
    pub(crate) fn restart_refusal(&self, vm: &Vm) -> Option<Rejected> {
        let takes_over =
            vm.spec.next.is_some() && self.check_next_start(vm).is_some_and(|(_, refusal)| refusal.is_none());
        let present = || repair(self, Path::Present, Subject::of(vm), &mut VmSpec::clone(&vm.spec)).1;
        if takes_over { None } else { present() }
    }

    /// Why a VM could not start now, whatever room the hosts have. None: it could.
    #[must_use]
    pub fn start_problem(&self, vm: &Vm) -> Option<String> {
        let (notes, refusal) = repair(self, Path::Present, Subject::of(vm), &mut VmSpec::clone(&vm.spec));
        let remark = || notes.into_iter().next().map(|note| note.text).or_else(|| misplaced(self, vm));
        refusal.map(|refusal| refusal.without_hint().message).or_else(remark)
    }
}
