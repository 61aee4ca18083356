//! What the holders of an object mean for its deletion: they block it, or are named in a warning.

use dunlin_model::holders::SpecPlace;
use dunlin_model::image::Image;
use dunlin_model::snapshot::SnapshotPhase;
use dunlin_model::vm::references::Site;
use dunlin_model::{ErrorCode, Kind, Level, Object, VmId};

use super::Holder;
use crate::claims::Claim;
use crate::draft::Draft;
use crate::{Rejected, State};

/// Number of holders that a message names; the rest are counted.
const NAMED_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hold {
    Blocks,
    /// The object can go. Whoever uses the holder later gets a repair or a refusal.
    Warns,
    Nothing,
}

/// The table. What release 0.5 let go blocks only from level 6 on, and never for a snapshot or a template.
fn hold(state: &State, object: &Object, holder: &Holder<'_>) -> Hold {
    use SpecPlace::{Backup, Next, Process, Snapshot, Spec, Template};
    let since = |level| if state.level() >= level { Hold::Blocks } else { Hold::Nothing };
    match (object, holder.place, holder.reference.site) {
        // A backup has a rule of its own, since only disks that are yet to be made need it.
        (_, Backup, _) | (_, _, Site::After) | (Object::Backup(_), ..) => Hold::Nothing,
        (Object::Image(image), ..) if is_spent(state, image, holder) => Hold::Nothing,
        (Object::Image(_), ..) => Hold::Blocks,
        (_, Snapshot, _) if has_failed(holder) => Hold::Nothing,
        (Object::Volume(_), Spec | Process | Snapshot, _) => Hold::Blocks,
        (_, Snapshot | Template, _) | (Object::Host(_), ..) => Hold::Warns,
        // It is deleted when its upload fails, and would be incomplete for good otherwise.
        (Object::Volume(volume), Next, _) if volume.status.uploading && state.level() >= Level::ADMISSION => {
            Hold::Warns
        }
        (Object::Volume(_), Next, _) => since(Level::NAMESPACES),
        (Object::Network(_), Next, _) => since(Level::MORE_NETWORKING),
        (_, Next, _) | (_, _, Site::LeasePool) => since(Level::ADMISSION),
        // A NIC holds these by its port. One without a port is on something else of that name.
        (Object::Network(_) | Object::SecurityGroup(_), Spec, _) => Hold::Warns,
        (Object::Network(_) | Object::SecurityGroup(_), Process, _) => Hold::Nothing,
        // A process that was restored may still name the pool of a volume that has moved.
        (Object::Pool(_), ..) if holder.disk().is_some_and(|disk| disk.volume().is_some()) => Hold::Nothing,
        (_, Spec | Process, _) => Hold::Blocks,
    }
}

fn has_failed(holder: &Holder<'_>) -> bool {
    matches!(&**holder.object, Object::Snapshot(snapshot) if snapshot.status.phase == SnapshotPhase::Failed)
}

/// Disks that were made from an image long ago count too: quotas take their size from it, and a cluster that is restored elsewhere makes
/// them anew. In a storage pool full disks do not, or it could never be retired.
fn is_spent(state: &State, image: &Image, holder: &Holder<'_>) -> bool {
    let is_made = |disk| match (&**holder.object, holder.place) {
        (Object::Vm(vm), SpecPlace::Spec) => state.is_made(vm, disk),
        (_, place) => matches!(place, SpecPlace::Process | SpecPlace::Snapshot),
    };
    image.spec.pool.is_some()
        && state.level() >= Level::SPENT_SOURCES
        && holder.disk().is_some_and(|disk| !disk.linked && is_made(disk))
}

/// The holder as a part of a sentence. The owners of an object must not learn names in other projects.
fn describe(state: &State, object: &Object, holding: &Object, place: SpecPlace) -> String {
    let (noun, name) =
        (if holding.kind() == Kind::Vm { "VM".to_owned() } else { holding.kind().noun() }, holding.name());
    let is_public = holding.kind() == Kind::Template && holding.project().is_none();
    if !is_public && object.project().is_some_and(|project| *project != state.project_of_specs(holding)) {
        return format!("a {noun} of another project");
    }
    match (holding, place) {
        (Object::Snapshot(snapshot), _) => format!("snapshot {name} of VM {}", snapshot.spec.vm_name),
        (_, SpecPlace::Process) => format!("the running guest of VM {name}"),
        (_, SpecPlace::Next) => {
            format!("the next start of VM {name} (`dunlin vm set {name} --no-next` discards that change)")
        }
        _ => format!("{noun} {name}"),
    }
}

/// The holders that have this effect, each object once.
fn holders_that<'a>(
    state: &'a State,
    object: &'a Object,
    effect: Hold,
    except: Option<VmId>,
) -> impl Iterator<Item = String> {
    let mut last = None;
    let counts = move |holder: &Holder<'_>| match &**holder.object {
        Object::Snapshot(snapshot) => Some(snapshot.spec.vm) != except,
        other => Some(VmId(other.uid())) != except,
    };
    let holders = state
        .holders_of(object)
        .filter(move |holder| counts(holder) && hold(state, object, holder) == effect);
    let distinct =
        holders.filter(move |holder| last.replace(holder.object.uid()) != Some(holder.object.uid()));
    distinct.map(move |holder| describe(state, object, holder.object, holder.place))
}

/// What keeps an object from being deleted, as parts of a sentence.
pub(crate) fn blockers<'a>(state: &'a State, object: &'a Object) -> impl Iterator<Item = String> {
    blockers_except(state, object, None)
}

/// The same without the references of one VM and its snapshots.
pub(crate) fn blockers_except<'a>(
    state: &'a State,
    object: &'a Object,
    except: Option<VmId>,
) -> impl Iterator<Item = String> {
    let mut with_ports: Vec<VmId> = match object {
        Object::Network(_) => state.vms_on_network(object.name()).collect(),
        Object::SecurityGroup(_) => state.holders(&Claim::Group(object.name().clone())).collect(),
        _ => Vec::new(),
    };
    with_ports.sort_unstable();
    with_ports.dedup();
    let others = with_ports.is_empty().then(|| holders_that(state, object, Hold::Blocks, except));
    let vms = with_ports.into_iter().filter_map(|vm| state.object(Kind::Vm, vm.0));
    vms.map(move |vm| describe(state, object, vm, SpecPlace::Spec)).chain(others.into_iter().flatten())
}

fn listed(mut holders: impl Iterator<Item = String>) -> Option<String> {
    let named = holders.by_ref().take(NAMED_MAX).collect::<Vec<_>>().join(", ");
    let more = match holders.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    (!named.is_empty()).then(|| named + &more)
}

/// Refuses while the object has any of these users.
pub(crate) fn in_use(object: &Object, users: impl Iterator<Item = String>) -> Result<(), Rejected> {
    let Some(users) = listed(users) else { return Ok(()) };
    let message = format!("{} {} is in use by {users}", object.kind().noun(), object.name());
    Err(Rejected::new(ErrorCode::InUse, message).about(object.kind(), object.short_name().as_str()))
}

pub(crate) fn refuse_deletion(state: &State, object: impl Into<Object>) -> Result<(), Rejected> {
    let object = object.into();
    in_use(&object, blockers(state, &object))
}

/// Names the holders that will miss an object which is about to be removed.
pub(crate) fn warn_of_deletion(draft: &mut Draft, object: impl Into<Object>) {
    let object = object.into();
    if let Some(holders) = listed(holders_that(draft.state, &object, Hold::Warns, None)) {
        draft.warn(format!("{} {} is still named by {holders}", object.kind().noun(), object.name()));
    }
}
