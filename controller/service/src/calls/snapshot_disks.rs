//! Copies disks of snapshots from their hosts: to a client that downloads one, or to the controllers or a storage pool, so that the copy
//! can become an image.
//!
//! ```text
//!  client --> this controller --> the leader --order over the session--> agent, which makes a copy
//!                                      ^=====the copy, over a tunnel that the agent dials=====|
//! ```

use std::sync::Arc;

use dunlin_model::capabilities::{DriverName, DriverPower, unsupported};
use dunlin_model::desired::SnapshotOrder;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::local_pool::LOCAL_POOL;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::rights::Verb;
use dunlin_model::snapshot::{Snapshot, SnapshotPhase};
use dunlin_model::vm::{Disk, Vm};
use dunlin_model::{ErrorCode, Fault, HostId, Invalid, Kind, Level, Name, Object};
use dunlin_state::State;
use dunlin_state::names::volume_names;
use dunlin_state::rights::Scope;
use futures_util::StreamExt as _;

use super::call::Call;
use super::leader::{self, Consistency};
use super::node::Node;
use super::{access, reads};
use crate::audit::Entry;
use crate::blob::{Digest, Writing};
use crate::caller::Caller;
use crate::fault;
use crate::hosts::{DiskCopy, DiskOrder, DiskPart, DiskParts};

/// Which disk to copy, and where to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskQuery {
    /// Name or uid of the snapshot.
    pub snapshot: String,
    /// Name of the disk; empty for its only one.
    pub disk: String,
    /// Hash of the copy whose first `offset` bytes the caller has already. If there is another copy by now, all of it is sent. Empty: the
    /// offset applies to any copy.
    pub sha256: String,
    pub offset: u64,
    /// Store the copy on the controllers, and send no data. The copy is described once it is stored.
    pub store: bool,
    /// The storage pool in which the host stores the copy, instead of the controllers; empty: none.
    pub pool: String,
    /// The copy is a stream-optimized VMDK instead of a qcow2 file. Only for one that is sent.
    pub vmdk: bool,
}

/// Copies a disk of a snapshot. Any controller can be called.
pub async fn read(node: &Arc<Node>, call: &Call, asked: &DiskQuery) -> Result<DiskParts, Fault> {
    if asked.vmdk {
        if asked.store || !asked.pool.is_empty() {
            return Err(Invalid::new("vmdk", "does not apply to a copy that is stored", "false").into());
        }
        dunlin_state::reaches(&node.replica.read(), Level::VMDK_COPIES).map_err(fault::rejected)?;
    }
    node.wait_for_leader().await;
    let parts = if node.leading().is_some() {
        read_here(node, &call.caller, asked, false).await?
    } else {
        let endpoint = node.leader_for(call)?;
        call.within(node.others.read_snapshot_disk(&endpoint, call, asked)).await?
    };
    // A controller that stops does not wait for a copy, which may take hours. The client continues at another one.
    Ok(Box::pin(parts.take_until(node.closing.clone().cancelled_owned())))
}

pub(super) async fn read_here(
    node: &Arc<Node>,
    caller: &Caller,
    asked: &DiskQuery,
    unhashed: bool,
) -> Result<DiskParts, Fault> {
    let view = node.replica.read();
    let snapshot = find(node, caller, &view, asked)?;
    let host = host_of(node, &view, snapshot)?;
    let mut snapshot_order = SnapshotOrder::of(snapshot);
    volume_names::for_host(&view, &mut snapshot_order.disks);
    let order = DiskOrder {
        vm: snapshot.spec.vm,
        disk: readable_disk(&view, snapshot, &asked.disk)?,
        snapshot: snapshot_order,
        sha256: asked.sha256.clone(),
        offset: asked.offset,
        // Only the copy for a clone may stay on its host.
        pool: if unhashed && asked.pool == LOCAL_POOL { asked.pool.clone() } else { pool_of(&view, asked)? },
        unhashed,
        vmdk: asked.vmdk,
    };
    // A copy that is stored begins at its first byte.
    let order = if asked.store && !unhashed {
        DiskOrder { sha256: String::new(), offset: 0, ..order }
    } else {
        order
    };
    let project = view.vm(snapshot.spec.vm).map(|vm| vm.spec.project.to_string());
    let entry = Entry::of(caller, "download");
    let entry = entry.about(&Kind::Snapshot.to_string(), snapshot.metadata.name.as_str(), project);
    let parts = async { node.sessions.agent(&host)?.read_snapshot_disk(&host.1, order).await }.await;
    let outcome = parts.as_ref().map_or_else(|fault| fault.code.as_str(), |_| "ok");
    node.audit.note(entry.with_outcome(outcome)).await;
    // The host sends no data if it stores the copy in a pool.
    let comes = asked.store && asked.pool.is_empty();
    let parts = if comes { keep(Arc::clone(node), parts?) } else { parts? };
    let (node, caller, is_stored) = (Arc::clone(node), caller.clone(), asked.store);
    Ok(Box::pin(parts.inspect(move |part| match part {
        Ok(DiskPart::Whole(copy)) if is_stored => node.receipts.note(&caller, &copy.sha256),
        _ => {}
    })))
}

/// The VM with the spec that it had in a snapshot, for a caller who may copy its disks.
pub async fn vm_to_export(node: &Node, call: &Call, snapshot: &str) -> Result<Vm, Fault> {
    let state = &leader::view(node, call, Consistency::Linearizable).await?;
    let query = DiskQuery { snapshot: snapshot.to_owned(), ..DiskQuery::default() };
    let Snapshot { spec, status, .. } = find(node, &call.caller, state, &query)?;
    let gone = || Fault::new(ErrorCode::WrongState, format!("the VM of snapshot {snapshot} was deleted"));
    let (vm, spec) = state.vm(spec.vm).zip(status.vm_spec.clone()).ok_or_else(gone)?;
    if matches!(spec.driver, DriverName::Lxc | DriverName::Uml) {
        return Err(Fault::new(ErrorCode::Unsupported, unsupported(spec.driver, "export as an OVA")));
    }
    let mut then = Vm { spec, ..vm.clone() };
    then.metadata.name = vm.short_name().clone();
    Ok(then)
}

/// Returns the error that a copy would begin with.
pub(super) fn check(node: &Node, caller: &Caller, query: &DiskQuery) -> Result<(), Fault> {
    let view = node.replica.read();
    let snapshot = find(node, caller, &view, query)?;
    host_of(node, &view, snapshot)?;
    readable_disk(&view, snapshot, &query.disk)?;
    pool_of(&view, query).map(drop)
}

/// The storage pool that is to store a copy, if all hosts find the copy there; empty: none.
fn pool_of(state: &State, asked: &DiskQuery) -> Result<String, Fault> {
    if asked.pool.is_empty() {
        return Ok(String::new());
    }
    if !asked.store {
        let problem = "a storage pool applies only to a stored copy";
        return Err(Invalid::new("pool", problem, "none, or `store` with it").into());
    }
    let name: Name = asked.pool.parse().map_err(|e: Invalid| Invalid { field: "pool".to_owned(), ..e })?;
    let pool = state.find::<Pool>(&name).map_err(fault::rejected)?;
    pool.spec.refuse_without(PoolVerb::LinkedDisks, "pool", &name)?;
    Ok(asked.pool.clone())
}

/// The snapshot, if the caller may read its disks. That takes the right to change the VM, since he could then boot a system that reads
/// them. A snapshot that he may not see is reported as missing.
fn find<'a>(
    node: &Node,
    caller: &Caller,
    state: &'a State,
    asked: &DiskQuery,
) -> Result<&'a Snapshot, Fault> {
    let found = reads::visible(node, caller, state, (Kind::Snapshot, &asked.snapshot), "download")?;
    let Object::Snapshot(snapshot) = &**found else {
        return Err(Fault::new(ErrorCode::Internal, "the object of this name is not a snapshot"));
    };
    let right = (Verb::Update, Kind::Vm, state.scope_of_vm(snapshot.spec.vm));
    access::authorise(node, caller, state, right, snapshot.spec.vm_name.as_str())?;
    if asked.store {
        access::authorise(node, caller, state, (Verb::Create, Kind::Image, Scope::Anywhere), "")?;
    }
    state
        .vm(snapshot.spec.vm)
        .map_or(Ok(()), |vm| state.refuse_disk_access(vm))
        .map_err(crate::fault::rejected)?;
    if snapshot.status.phase != SnapshotPhase::Ready {
        let message = format!("snapshot {} is {}, not Ready", snapshot.metadata.name, snapshot.status.phase);
        return Err(Fault::new(ErrorCode::WrongState, message));
    }
    Ok(snapshot)
}

/// The host that has the disks, with its name, if it can copy them now.
fn host_of(node: &Node, state: &State, snapshot: &Snapshot) -> Result<(HostId, String), Fault> {
    let name = &snapshot.metadata.name;
    let none = || Fault::new(ErrorCode::WrongState, format!("no host has the disks of snapshot {name}"));
    let host = state.snapshot_host(snapshot).and_then(|host| state.host(host)).ok_or_else(none)?;
    let (uid, called) = (host.metadata.uid, host.metadata.name.to_string());
    refuse_down(name, host)?;
    let driver = snapshot.status.vm_spec.as_ref().map(|spec| spec.driver).unwrap_or_default();
    let offered = host.status.capabilities.driver(driver);
    if offered.is_some_and(|offered| offered.lacks(DriverPower::Snapshot)) {
        return Err(Fault::new(ErrorCode::Unsupported, unsupported(driver, "snapshot download")));
    }
    if node.sessions.level(uid).is_some_and(|level| level < Level::SNAPSHOT_DISKS) {
        let version = &host.status.agent_version;
        let message = format!(
            "the agent of host {called}, of release {version}, cannot copy snapshot disks: upgrade it first"
        );
        return Err(Fault::new(ErrorCode::Unsupported, message));
    }
    Ok((uid, called))
}

/// Refuses a host that is down, with an error that tells clients to try again: it may be back soon.
fn refuse_down(snapshot: &Name, host: &Host) -> Result<(), Fault> {
    if host.status.phase == HostPhase::Up {
        return Ok(());
    }
    let message =
        format!("snapshot {snapshot} has its disks on host {}, which is not up", host.metadata.name);
    Err(Fault::new(ErrorCode::Unavailable, message))
}

/// The disk to copy. Refuses a volume that has stayed behind in the former project of the VM.
fn readable_disk(state: &State, snapshot: &Snapshot, wanted: &str) -> Result<Name, Fault> {
    let disks = SnapshotOrder::of(snapshot).disks;
    let name = choose(&disks, wanted)?;
    let volume = disks.iter().find(|disk| disk.name == name).and_then(Disk::volume);
    let is_left = volume.zip(state.vm(snapshot.spec.vm)).is_some_and(|(volume, vm)| {
        vm.spec.disks.iter().all(|disk| disk.volume() != Some(volume))
            && state.volume_named(volume).is_some_and(|volume| volume.spec.project != vm.spec.project)
    });
    if is_left {
        let message = format!("disk {name} of the snapshot is a volume that belongs to another project");
        return Err(Fault::new(ErrorCode::NotFound, message));
    }
    Ok(name)
}

/// The disk of that name, or the only one.
fn choose(disks: &[Disk], wanted: &str) -> Result<Name, Invalid> {
    let found = match (wanted, disks) {
        ("", [only]) => Some(only),
        _ => disks.iter().find(|disk| disk.name.as_str() == wanted),
    };
    if let Some(disk) = found {
        return Ok(disk.name.clone());
    }
    let names: Vec<&str> = disks.iter().map(|disk| disk.name.as_str()).collect();
    let problem = match (wanted, disks) {
        (_, []) => return Err(Invalid::new("disk", "the snapshot has no disks", "a snapshot with disks")),
        ("", _) => "is required, because the snapshot has several".to_owned(),
        _ => format!("the snapshot has no disk {wanted:?}"),
    };
    Err(Invalid::new("disk", problem, names.join(", ")))
}

/// A disk that is being stored on this controller.
struct Storing {
    node: Arc<Node>,
    parts: DiskParts,
    /// The copy, and the blob that it is written to. None until the host has described the copy.
    copy: Option<(DiskCopy, Writing)>,
    stored_bytes: u64,
}

/// Stores the data here. The returned stream has the progress, and at the end the copy, when all of it is stored.
pub(super) fn keep(node: Arc<Node>, parts: DiskParts) -> DiskParts {
    let storing = Some(Storing { node, parts, copy: None, stored_bytes: 0 });
    Box::pin(futures_util::stream::try_unfold(storing, |storing| async move {
        match storing {
            Some(storing) => storing.next().await.map(Some),
            None => Ok(None),
        }
    }))
}

impl Storing {
    /// The next message to the client, and what is left to do after it.
    async fn next(mut self) -> Result<(DiskPart, Option<Self>), Fault> {
        loop {
            match self.parts.next().await.transpose()? {
                Some(DiskPart::Whole(copy)) => self.copy = Some((copy, self.node.blobs.write().await)),
                Some(DiskPart::Data(data)) => {
                    if let Some(part) = self.store(data).await? {
                        return Ok((part, Some(self)));
                    }
                }
                Some(making) => return Ok((making, Some(self))),
                None => return self.finish().await.map(|copy| (DiskPart::Whole(copy), None)),
            }
        }
    }

    /// Stores a chunk. Returns the progress whenever another percent is stored.
    async fn store(&mut self, data: Vec<u8>) -> Result<Option<DiskPart>, Fault> {
        let Some((copy, writing)) = &mut self.copy else { return Err(cut_short()) };
        let percent = |bytes: u64| u32::try_from(bytes * 100 / copy.size_bytes.max(1)).unwrap_or(100);
        let before = percent(self.stored_bytes);
        self.stored_bytes += data.len() as u64;
        let now = percent(self.stored_bytes);
        if !writing.push(data).await {
            // It cannot be written, and this says why.
            return self.finish().await.map(|_| None);
        }
        let doing = "storing the copy on the controllers".to_owned();
        Ok((now > before).then_some(DiskPart::Making { percent: now, doing }))
    }

    /// Stores the copy under its hash when all of it has come, or says why that is not possible.
    async fn finish(&mut self) -> Result<DiskCopy, Fault> {
        let (copy, writing) = self.copy.take().ok_or_else(cut_short)?;
        let digest: Digest = copy.sha256.parse()?;
        writing.finish(Some(digest)).await.map_err(|e| fault::blob(&e))?;
        tracing::info!(sha256 = copy.sha256, size_bytes = copy.size_bytes, "stored a disk of a snapshot");
        Ok(copy)
    }
}

fn cut_short() -> Fault {
    Fault::new(ErrorCode::Internal, "the host did not send a copy of the disk")
}

#[cfg(test)]
mod tests {
    use dunlin_model::host::{HostSpec, HostStatus};
    use dunlin_model::vm::DiskSource;
    use dunlin_model::{ClusterId, Timestamp};
    use dunlin_state::{Command, Stamp, apply};
    use serde_json::json;
    use uuid::Uuid;

    use super::*;

    /// The storage of the hosts themselves cannot keep an image, since VMs on any host are made from it.
    #[test]
    fn an_image_is_not_kept_on_a_host() {
        let mut state = State::new();
        let (uid, name, level) = (ClusterId(Uuid::from_u128(1)), "c".parse().unwrap(), Level::NEWEST);
        let found = Command::FoundCluster { uid, name, controllers: Vec::new(), level };
        apply(&mut state, &Stamp { index: 1, time: Timestamp(1) }, &found).unwrap();
        let check = |pool: &str, store: bool, expected: &str| {
            let asked = DiskQuery { pool: pool.to_owned(), store, ..DiskQuery::default() };
            let told = pool_of(&state, &asked).map_err(|fault| fault.message).err().unwrap_or_default();
            assert!(told.contains(expected) && told.is_empty() == expected.is_empty(), "{told}");
        };
        check("", true, "");
        check("local", true, "pool local is the storage of each host itself");
        check("local", false, "only to a stored copy");
        check("nas", true, "nas");
    }

    /// While the host is down, the error tells clients to try again.
    #[test]
    fn a_snapshot_waits_for_its_host() {
        let metadata = json!({"name": "h1", "uid": Uuid::nil(), "generation": 1, "revision": 1, "created": "2026-11-23T10:00:00.123Z"});
        let check = |phase: HostPhase, expected: Option<ErrorCode>| {
            let metadata = serde_json::from_value(metadata.clone()).unwrap();
            let status = HostStatus { phase, ..HostStatus::default() };
            let host = Host { metadata, spec: HostSpec::default(), status };
            let refused = refuse_down(&"golden".parse().unwrap(), &host).err();
            assert_eq!(refused.map(|fault| fault.code), expected, "{phase:?}");
        };
        check(HostPhase::Up, None);
        check(HostPhase::Down, Some(ErrorCode::Unavailable));
    }

    /// The only disk need not be named. If there are several, one has to be, and the refusal lists them.
    #[test]
    fn a_disk_is_chosen() {
        let disks: Vec<Disk> =
            ["vda", "vdb"].map(|name| Disk::new(name.parse().unwrap(), DiskSource::EmptyMib(1))).into();
        let check = |disks: &[Disk], wanted: &str, expect: &str| {
            let chosen = choose(disks, wanted);
            let told = chosen.map_or_else(|refusal| refusal.to_string(), |name| name.to_string());
            assert_eq!(told, expect);
        };
        check(&disks[..1], "", "vda");
        check(&disks, "vdb", "vdb");
        check(&disks, "", "disk: is required, because the snapshot has several; allowed: vda, vdb");
        check(&disks, "vdc", "disk: the snapshot has no disk \"vdc\"; allowed: vda, vdb");
        check(&[], "", "disk: the snapshot has no disks; allowed: a snapshot with disks");
    }
}
