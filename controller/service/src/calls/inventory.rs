//! What one caller may see of this controller's copy of the state, for clients that make many small reads and wait for results.

use std::borrow::Cow;
use std::sync::Arc;

use dunlin_model::host::{Host, HostPhase, HostSummary};
use dunlin_model::network::Network;
use dunlin_model::project::is_default;
use dunlin_model::rights::Verb;
use dunlin_model::snapshot::Snapshot;
use dunlin_model::vm::Vm;
use dunlin_model::volume::Volume;
use dunlin_model::{ClusterId, ErrorCode, Fault, Kind, Level, Name, Object, Revision, VmId};
use dunlin_raft::fleet::View;
use dunlin_state::Typed;
use dunlin_state::rights::{Grants, Scope};
use uuid::Uuid;

use super::leader::{self, Consistency};
use super::short_names::ShortNames;
use super::{Call, Node, access, names, reads};
use crate::caller::Caller;

/// The objects at one revision. They have no secrets. Of what is computed when an object is read, only pools are sure to have all.
#[derive(Debug)]
pub struct Inventory {
    node: Arc<Node>,
    view: View,
    grants: Grants,
}

impl Inventory {
    /// The state as this controller has it now. Refuses a caller whose token or certificate is no longer valid.
    pub fn read(node: &Arc<Node>, caller: &Caller) -> Result<Self, Fault> {
        node.keys.admit_caller(caller)?;
        let view = node.replica.read();
        Ok(Self { node: Arc::clone(node), grants: access::grants(node, caller, &view)?, view })
    }

    pub fn revision(&self) -> Revision {
        self.view.revision()
    }

    pub fn level(&self) -> Level {
        self.view.level()
    }

    /// Whether clients get libvirtd's rules where release 0.4 had others.
    pub fn is_strict(&self) -> bool {
        self.view.cluster().is_some_and(|cluster| cluster.spec.strict_libvirt)
    }

    /// Whether domain XML keeps dedicated CPUs, huge pages and NUMA nodes.
    pub fn imports_pinning(&self) -> bool {
        self.view.cluster().is_some_and(|cluster| cluster.spec.import_pinning)
    }

    /// Name and uid of the cluster.
    pub fn cluster(&self) -> Result<(&Name, ClusterId), Fault> {
        let cluster = names::find(&self.view, Kind::Cluster, "")?;
        Ok((cluster.name(), ClusterId(cluster.uid())))
    }

    fn shown<'a, T: Typed + Clone>(&self, object: &'a Object) -> Option<Cow<'a, T>> {
        if !self.grants.sees(&self.view, object) {
            return None;
        }
        let names = ShortNames { state: &self.view, grants: &self.grants };
        // Copying ten thousand VMs would take most of the time of a list.
        let is_plain = match object {
            Object::Vm(vm) => {
                !vm.spec.has_secrets()
                    && vm.status.built.is_none()
                    && vm.spec.next.is_none()
                    && !names.changes(&vm.spec.disks)
            }
            Object::Volume(_) | Object::Image(_) | Object::Network(_) => true,
            _ => false,
        };
        if is_plain && object.alias().is_none() {
            return T::of(object).map(Cow::Borrowed);
        }
        T::of(&reads::show(&self.node, &self.view, &self.grants, object)).cloned().map(Cow::Owned)
    }

    /// All objects of a kind, in no particular order.
    pub fn all<T: Typed + Clone>(&self) -> impl Iterator<Item = Cow<'_, T>> {
        self.view.objects_of(T::KIND).filter_map(|object| self.shown(object))
    }

    pub fn get<T: Typed + Clone>(&self, uid: Uuid) -> Option<Cow<'_, T>> {
        self.shown(self.view.object(T::KIND, uid)?)
    }

    pub fn named<T: Typed + Clone>(&self, name: &str) -> Option<Cow<'_, T>> {
        let name = name.parse().ok()?;
        let is_own = |object: &&Arc<Object>| object.namespace() == self.grants.namespace(T::KIND);
        self.view
            .object_named(T::KIND, &name)
            .into_iter()
            .chain(self.view.aliased(T::KIND, &name).filter(is_own))
            .find_map(|object| self.shown(object))
    }

    pub fn vm_with_id(&self, id: u32) -> Option<Cow<'_, Vm>> {
        self.get(self.view.vm_with_id(id)?.metadata.uid.0)
    }

    pub fn vm_with_uuid(&self, uuid: Uuid) -> Option<Cow<'_, Vm>> {
        self.get(self.view.vm_with_uuid(uuid)?.metadata.uid.0)
    }

    pub fn volume_of_pool(&self, pool: &Name, name: &Name) -> Option<Cow<'_, Volume>> {
        // A project may have the name of the pool.
        let pool = self.view.pool_named(pool)?.metadata.uid;
        self.shown(names::meant(&self.view, &self.grants, (Kind::Volume, &format!("{pool}/{name}"))).ok()?)
    }

    /// Counts the NICs on a network whose VMs pass the test, in all projects.
    pub fn count_nics(&self, network: &Network, passes: fn(&Vm) -> bool) -> usize {
        let name = &network.metadata.name;
        if network.spec.host_defined {
            let nics = self.view.vms().filter(|vm| passes(vm)).flat_map(|vm| &vm.spec.nics);
            return nics.filter(|nic| nic.network_name() == Some(name)).count();
        }
        self.view.vms_on_network(name).filter(|vm| self.view.vm(*vm).is_some_and(passes)).count()
    }

    /// The problem of the first host with a network that no host can provide.
    pub fn network_problem(&self, network: &Network) -> Option<String> {
        let hosts = self.view.hosts_of_network(network);
        let first = hosts.values().next()?;
        hosts.values().all(|host| !host.problem.is_empty()).then(|| first.problem.clone())
    }

    pub fn snapshots_of(&self, vm: VmId) -> impl Iterator<Item = Cow<'_, Snapshot>> {
        self.view.snapshots_of(vm).filter_map(|snapshot| self.get(snapshot.metadata.uid.0))
    }

    /// May the caller read any object of this kind?
    pub fn sees_any(&self, kind: Kind) -> bool {
        self.grants.sees_any(kind)
    }

    /// May the caller do this to VMs of a project?
    pub fn may(&self, verb: Verb, project: &Name) -> bool {
        self.grants.may(verb, Kind::Vm, Scope::Project(project))
    }

    /// May the caller give files of hosts to VMs?
    pub fn may_use_host_files(&self) -> bool {
        self.grants.may(Verb::Operate, Kind::Host, Scope::Fleet)
    }

    /// The projects in which the caller may create VMs. If `default` is among them, it alone.
    pub fn own_projects(&self) -> Vec<&Name> {
        let own: Vec<_> = self
            .view
            .projects()
            .map(|project| &project.metadata.name)
            .filter(|name| self.may(Verb::Create, name))
            .collect();
        own.iter().find(|name| is_default(name)).map(|name| vec![*name]).unwrap_or(own)
    }

    /// Is there such a host? Any caller learns that by asking for a VM on it.
    pub fn has_host(&self, name: &Name) -> bool {
        self.view.host_named(name).is_some()
    }

    /// Name and address of the host that has a VM's process or its disks.
    pub fn host_of(&self, vm: &Vm) -> Option<(&Name, &str)> {
        let host = self.view.host(vm.status.place()?)?;
        Some((&host.metadata.name, &host.status.capabilities.address))
    }

    fn hosts_up(&self) -> impl Iterator<Item = &Host> {
        self.view.hosts().filter(|host| host.status.phase == HostPhase::Up)
    }

    /// What the hosts that are up offer: all of them, or only this one.
    pub fn host_summary(&self, only: Option<&Name>) -> HostSummary {
        let mut summary = HostSummary::default();
        self.hosts_up()
            .filter(|host| only.is_none_or(|name| *name == host.metadata.name))
            .for_each(|host| summary.add(&host.status));
        summary
    }

    /// The host that a new volume in the pool `local` has to name. None if the cluster chooses it.
    pub fn host_for_volume(&self, project: &Name, is_copy: bool) -> Option<&Name> {
        let is_needed = is_copy || self.view.level() < Level::MOBILE_VOLUMES;
        self.view.host_for_volume(project).filter(|_| is_needed)
    }
}

/// Returns when this controller's copy has every write that was confirmed before.
pub async fn catch_up(node: &Node, call: &Call) -> Result<(), Fault> {
    leader::view(node, call, Consistency::Linearizable).await.map(drop)
}

/// Calls `check` now and after every change of the state, until it returns something.
pub async fn until<T>(
    node: &Arc<Node>,
    caller: &Caller,
    mut check: impl FnMut(&Inventory) -> Option<T>,
) -> Result<T, Fault> {
    let mut views = node.replica.watch();
    loop {
        views.mark_unchanged();
        if let Some(found) = check(&Inventory::read(node, caller)?) {
            return Ok(found);
        }
        let changed = node.closing.run_until_cancelled(views.changed()).await.and_then(Result::ok);
        changed.ok_or_else(|| Fault::new(ErrorCode::Unavailable, "this controller is stopping"))?;
    }
}
