//! [`State`]: all objects, the indexes over them, and other replicated data such as join tokens. This file reads it; `draft` changes it.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use dunlin_model::cluster::Cluster;
use dunlin_model::id::*;
use dunlin_model::isolation::Isolation;
use dunlin_model::migration::Migration;
use dunlin_model::project::Used;
use dunlin_model::task::Task;
use dunlin_model::vm::Vm;
use dunlin_model::{Kind, Level, Name, Object, Role, Secret, Timestamp};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::addresses::ByMac;
use crate::answers::Answers;
use crate::changes::History;
use crate::claims::Claims;
use crate::command::{PendingLink, SecondFactor};
use crate::lookup::Lookups;
use crate::names::own_names::OwnNames;
pub use crate::orders::OrderFor;
use crate::orders::Orders;
use crate::owners::Owners;
use crate::rules::LabelIndex;
use crate::tracked::{Tracked, TrackedSet, TrackedWhole, Undo};
use crate::trust::Trust;
use crate::usage::copies::Copies;
use crate::visits;

/// All objects of the cluster and what belongs to them. Cloning is O(1) and gives a snapshot that never changes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    pub(crate) index: u64,
    pub(crate) time: Timestamp,
    pub(crate) revision: Revision,
    pub(crate) objects: Tracked<(Kind, Uuid), Arc<Object>>,
    pub(crate) names: Tracked<(Kind, Listed), Uuid>,
    /// VMs by host: the one they are bound to, and those with disks or saved memory of them.
    pub(crate) by_host: TrackedSet<(HostId, VmId)>,
    /// Migrations that are not over, by source and by destination host.
    pub(crate) moves: TrackedSet<(HostId, MigrationId)>,
    /// Snapshots by their VM.
    pub(crate) kept: TrackedSet<(VmId, SnapshotId)>,
    /// Snapshots and volumes by their name in their VM or storage pool, where that differs from their name in the cluster.
    pub(crate) own_names: OwnNames,
    /// Migrations and tasks that are not over, VMs that are not Stopped, Saved or Failed, and snapshots that are being deleted.
    pub(crate) active: TrackedSet<(Kind, Uuid)>,
    /// VMs by their labels, and by the labels that they must be apart from.
    pub(crate) labels: LabelIndex,
    /// VMs by the MAC addresses of their NICs.
    pub(crate) macs: ByMac,
    /// VMs by what their ports hold.
    pub(crate) claims: Claims,
    pub(crate) lookups: Lookups,
    pub(crate) fences: Tracked<VmId, Fence>,
    pub(crate) orders: Orders,
    pub(crate) tokens: Tracked<String, Token>,
    pub(crate) trust: TrackedWhole<Trust>,
    /// The last numeric id that a VM was given.
    pub(crate) last_vm_id: TrackedWhole<u32>,
    /// Fields of objects by the field manager that owns them.
    pub(crate) owners: Tracked<(Kind, Uuid), Arc<Owners>>,
    /// Hashes of users' passwords, in PHC form.
    pub(crate) passwords: Tracked<UserId, Secret>,
    pub(crate) second_factors: Tracked<UserId, SecondFactor>,
    /// Login links by the SHA-256 of their token, hex.
    pub(crate) login_links: Tracked<Secret, PendingLink>,
    /// The records of the sites, for each storage pool that has allowed failovers.
    pub(crate) sites: Tracked<dunlin_model::PoolId, Arc<crate::site_records::Sites>>,
    /// The holds on backups in pools, each with the VM that needs it.
    pub(crate) holds: Tracked<Uuid, (VmId, dunlin_model::PoolId)>,
    /// API tokens by the SHA-256 of their secret, hex.
    pub(crate) bearers: Tracked<Secret, ApiTokenId>,
    /// What the VMs and volumes of each project use together. Projects without any have no entry.
    pub(crate) usage: Tracked<Name, Used>,
    /// Sum of the sizes of all volumes and disks in each storage pool, MiB. Empty pools have no entry.
    pub(crate) promised: Tracked<Name, u64>,
    pub(crate) copies: Copies,
    pub(crate) answers: Answers,
    pub(crate) history: History,
}

/// A name that sorts as in lists: numbers in it by their value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listed(pub(crate) Name);

impl Ord for Listed {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.cmp_in_lists(&other.0)
    }
}

impl PartialOrd for Listed {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Incarnations of a VM that are not in its status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The highest incarnation ever given to a process of the VM. Each start, each destination of a migration and each
    /// hand-back takes the next one, so no two processes have the same, not even those of cancelled migrations.
    pub highest: Incarnation,
    /// The incarnation that runs, or ran, on the source of the VM's last migration.
    pub source: Incarnation,
    /// The digest of the VM's settings in the backup from which the cluster was restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_digest: Option<u64>,
    /// The VM's incarnation in that backup, from its first start after the restore until it has run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_incarnation: Option<Incarnation>,
}

/// Role and expiry of an unused join token. The token itself is not stored, only its hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Token {
    pub(crate) role: Role,
    pub(crate) expires: Timestamp,
}

/// A type of object. Each kind has one.
pub trait Typed: Sized + 'static {
    /// The kind of these objects.
    const KIND: Kind;
    /// The type of their uids.
    type Id: Copy;
    /// The object as this type, if it is of this kind.
    fn of(object: &Object) -> Option<&Self>;
    /// Gives a uid its type.
    fn id(raw: Uuid) -> Self::Id;
    /// The uid without its type.
    fn raw(id: Self::Id) -> Uuid;
}

macro_rules! typed {
    ($(
        $(#[$doc:meta])* $way:ident $kind:ident $id:ident $object:path [$($name:ident)*] $facts:expr;
    )*) => {$(
        impl Typed for $object {
            const KIND: Kind = Kind::$kind;
            type Id = $id;
            fn of(object: &Object) -> Option<&Self> {
                match object { Object::$kind(object) => Some(object), _ => None }
            }
            fn id(raw: Uuid) -> $id {
                $id(raw)
            }
            fn raw(id: $id) -> Uuid {
                id.0
            }
        }

        typed!(@$way $id $object, $($name)*);
    )*};
    // The single cluster object is not looked up by uid or name: see [`State::cluster`].
    (@single $id:ident $object:path, $get:ident $named:ident $all:ident) => {};
    (@$way:ident $id:ident $object:path, $get:ident $named:ident $all:ident) => {
        impl State {
            #[doc = concat!("The ", stringify!($get), " of that uid.")]
            #[must_use]
            pub fn $get(&self, id: $id) -> Option<&$object> {
                self.get::<$object>(id)
            }

            #[doc = concat!("The ", stringify!($get), " of that name.")]
            #[must_use]
            pub fn $named(&self, name: &Name) -> Option<&$object> {
                self.named::<$object>(name)
            }

            #[doc = concat!("All ", stringify!($all), ", by uid.")]
            pub fn $all(&self) -> impl DoubleEndedIterator<Item = &$object> {
                self.all::<$object>()
            }
        }
    };
}

dunlin_model::kinds!(typed);

fn whole(kind: Kind) -> std::ops::RangeInclusive<(Kind, Uuid)> {
    (kind, Uuid::nil())..=(kind, Uuid::max())
}

impl State {
    /// The state of a cluster before its first command.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The cluster's revision: the number of commands that changed something.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Log index of the last command applied.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// The cluster's time: the highest stamp applied.
    #[must_use]
    pub const fn time(&self) -> Timestamp {
        self.time
    }

    /// The cluster object. None before `FoundCluster`.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        Cluster::of(self.lookups.cluster.as_ref()?)
    }

    /// The cluster's feature level.
    #[must_use]
    pub fn level(&self) -> Level {
        self.cluster().map(|cluster| cluster.status.level).unwrap_or_default()
    }

    /// Is this restriction switched on?
    #[must_use]
    pub fn isolation(&self, restriction: fn(&Isolation) -> bool) -> bool {
        self.cluster().is_some_and(|cluster| restriction(&cluster.spec.isolation))
    }

    /// The object of that kind and uid.
    #[must_use]
    pub fn object(&self, kind: Kind, uid: Uuid) -> Option<&Arc<Object>> {
        visits::record();
        self.objects.get(&(kind, uid))
    }

    /// The object of that kind and name.
    #[must_use]
    pub fn object_named(&self, kind: Kind, name: &Name) -> Option<&Arc<Object>> {
        let uid = self.names.get(&(kind, Listed(name.clone())))?;
        self.object(kind, *uid)
    }

    /// All objects of a kind whose names come after `after`, in the order of lists. Events come in the order in which they happened.
    pub fn objects_by_name(&self, kind: Kind, after: Option<&Name>) -> impl Iterator<Item = &Arc<Object>> {
        // No name sorts before `0`.
        let first = || "0".parse().expect("a digit is a name");
        let from = after.map_or_else(
            || Bound::Included((kind, Listed(first()))),
            |name| Bound::Excluded((kind, Listed(name.clone()))),
        );
        let named = self.names.range((from, Bound::Unbounded)).take_while(move |((at, _), _)| *at == kind);
        named.filter_map(move |(_, uid)| self.object(kind, *uid))
    }

    /// All objects of a kind, by uid. Events come in the order in which they happened.
    pub fn objects_of(&self, kind: Kind) -> impl DoubleEndedIterator<Item = &Arc<Object>> {
        self.objects.range(whole(kind)).map(|(_, object)| object).inspect(|_| visits::record())
    }

    /// The object of that type and uid.
    #[must_use]
    pub fn get<T: Typed>(&self, id: T::Id) -> Option<&T> {
        T::of(self.object(T::KIND, T::raw(id))?)
    }

    /// The object of that type and name.
    #[must_use]
    pub fn named<T: Typed>(&self, name: &Name) -> Option<&T> {
        T::of(self.object_named(T::KIND, name)?)
    }

    /// Every object of that type, by uid.
    pub fn all<T: Typed>(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.objects_of(T::KIND).filter_map(|object| T::of(object))
    }

    /// VMs bound to a host: only these may run there.
    pub fn host_vms(&self, host: HostId) -> impl Iterator<Item = &Vm> {
        self.vms_touching(host).filter(move |vm| vm.status.host == Some(host))
    }

    /// VMs that are bound to a host, or have disks or saved memory there.
    pub fn vms_touching(&self, host: HostId) -> impl Iterator<Item = &Vm> {
        let range = (host, VmId(Uuid::nil()))..=(host, VmId(Uuid::max()));
        self.by_host.range(range).filter_map(|(_, vm)| self.vm(*vm))
    }

    /// Migrations that are not over and in which a host takes part.
    pub fn host_migrations(&self, host: HostId) -> impl Iterator<Item = &Migration> {
        let range = (host, MigrationId(Uuid::nil()))..=(host, MigrationId(Uuid::max()));
        self.moves.range(range).filter_map(|(_, id)| self.migration(*id))
    }

    /// VMs that may need work or observation: all but those that are Stopped, Saved or Failed.
    pub fn active_vms(&self) -> impl Iterator<Item = &Vm> {
        self.active_uids(Kind::Vm).filter_map(|uid| self.vm(VmId(uid)))
    }

    /// Migrations that are not over.
    pub fn active_migrations(&self) -> impl Iterator<Item = &Migration> {
        self.active_uids(Kind::Migration).filter_map(|uid| self.migration(MigrationId(uid)))
    }

    /// Tasks that are not over.
    pub fn active_tasks(&self) -> impl Iterator<Item = &Task> {
        self.active_uids(Kind::Task).filter_map(|uid| self.task(TaskId(uid)))
    }

    /// Tasks whose act a host was ordered to do.
    pub fn host_tasks(&self, host: HostId) -> impl Iterator<Item = &Task> {
        self.orders.of_host(host).filter_map(|task| self.task(task))
    }

    /// Uids of the active objects of a kind; see `is_active` in `draft`.
    pub(crate) fn active_uids(&self, kind: Kind) -> impl Iterator<Item = Uuid> {
        self.active.range(whole(kind)).map(|(_, uid)| *uid)
    }

    /// The running migration of a VM, if any.
    #[must_use]
    pub fn migration_of(&self, vm: &Vm) -> Option<&Migration> {
        self.migration(vm.status.migration?)
    }

    /// The incarnations of a VM that are not in its status.
    #[must_use]
    pub fn fence(&self, vm: VmId) -> Fence {
        // After a restore, a new VM starts above every incarnation that may still run somewhere.
        let highest =
            if self.level() >= Level::ADOPTION { self.restored_at() } else { Incarnation::default() };
        self.fences.get(&vm).copied().unwrap_or(Fence { highest, ..Fence::default() })
    }

    /// The process that a task's act was ordered for. None for a Drain and for a task that is over.
    #[must_use]
    pub fn order_of(&self, task: TaskId) -> Option<OrderFor> {
        self.orders.get(&task).copied()
    }

    /// Starts recording changes, so that those of a refused command can be undone.
    pub(crate) fn begin(&mut self) {
        self.each_tracked(|tracked| tracked.begin());
    }

    /// Keeps the recorded changes.
    pub(crate) fn keep(&mut self) {
        self.each_tracked(|tracked| tracked.keep());
    }

    /// Undoes the recorded changes.
    pub(crate) fn take_back(&mut self) {
        self.each_tracked(|tracked| tracked.take_back());
    }

    fn each_tracked(&mut self, act: fn(&mut dyn Undo)) {
        let Self {
            objects,
            names,
            by_host,
            moves,
            kept,
            own_names,
            active,
            labels,
            macs,
            claims,
            lookups,
            ..
        } = self;
        let Self {
            fences,
            orders,
            trust,
            tokens,
            owners,
            passwords,
            bearers,
            usage,
            promised,
            last_vm_id,
            ..
        } = self;
        let [carried, avoided] = labels.tracked();
        let all: [&mut dyn Undo; 20] = [
            objects, names, by_host, moves, kept, own_names, active, carried, avoided, macs, fences, trust,
            tokens, owners, passwords, bearers, usage, promised, claims, last_vm_id,
        ];
        let logins: [&mut dyn Undo; 2] = [&mut self.second_factors, &mut self.login_links];
        all.into_iter()
            .chain(logins)
            .chain([&mut self.sites as &mut dyn Undo, &mut self.holds])
            .chain(orders.tracked())
            .chain(lookups.tracked())
            .chain(self.copies.tracked())
            .for_each(act);
    }
}
