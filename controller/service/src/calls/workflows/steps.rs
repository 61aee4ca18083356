//! The steps that workflows are made of, and their dry runs.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::image::{ClonedFrom, Image, ImageFormat, ImageSpec};
use dunlin_model::rights::Verb;
use dunlin_model::snapshot::{Snapshot, SnapshotPhase, SnapshotSpec};
use dunlin_model::task::{Act, Task, TaskPhase};
use dunlin_model::vm::{Arch, Vm};
use dunlin_model::{
    ErrorCode, Fault, ImageId, Kind, Labels, Level, Metadata, Name, Object, Resource, SnapshotId, VmId,
};
use dunlin_state::rights::Subject;
use dunlin_state::{Command, State};
use futures_util::StreamExt as _;
use tokio::time::Instant;
use uuid::Uuid;

use crate::caller::{Caller, Via};
use crate::calls::guests::permitted_vm;
use crate::calls::node::Node;
use crate::calls::snapshot_disks::{self, DiskQuery};
use crate::calls::writes::{self, Ask, Deletion, WriteOptions, Written};
use crate::hosts::{DiskCopy, DiskPart, DiskParts};
use crate::{fault, mint};

/// Least time between two reports of a copy's progress: each is a write to the log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// What to do about a disk that does not support snapshots.
const DISK_ADVICE: &str = " (a snapshot includes all disks, even those that --without-disk leaves out: stop the VM, remove this disk with `dunlin vm set \
     --remove-disk`, clone the VM, and add the disk again. Or back the VM up, which copies all disks that it alone writes to, and restore \
     the backup with `dunlin vm restore --as`; see `dunlin manual images-and-templates`)";

/// Why a workflow has no result.
#[derive(Debug)]
pub(super) enum Stop {
    Cancelled,
    Failed(Fault),
}

impl<E: Into<Fault>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// An image to make from a disk of a snapshot.
#[derive(Clone, Debug)]
pub(super) struct DiskImage {
    pub(super) name: Name,
    pub(super) labels: Labels,
    /// None: the only disk.
    pub(super) disk: Option<Name>,
    pub(super) pool: Option<Name>,
    pub(super) project: Option<Name>,
    pub(super) cloned_from: Option<ClonedFrom>,
}

impl DiskImage {
    pub(super) fn of_disk(name: Name, disk: &Name, pool: Option<Name>, project: Option<Name>) -> Self {
        Self { name, labels: Labels::new(), disk: Some(disk.clone()), pool, project, cloned_from: None }
    }

    pub(super) fn query(&self, snapshot: &Snapshot) -> DiskQuery {
        let [disk, pool] =
            [&self.disk, &self.pool].map(|name| name.as_ref().map(Name::to_string).unwrap_or_default());
        // Keeps other clones of the snapshot from joining this copy.
        let exclusive = self.cloned_from.as_ref().filter(|from| from.exclusive);
        DiskQuery {
            sha256: exclusive.map(|_| mint::sha256_hex(self.name.as_str())).unwrap_or_default(),
            snapshot: snapshot.metadata.uid.to_string(),
            disk,
            pool,
            store: true,
            ..DiskQuery::default()
        }
    }

    /// The request that creates it, from a copy with this hash and size.
    pub(super) fn creation(
        self,
        (snapshot, arch): (&Name, Option<Arch>),
        sha256: String,
        size_bytes: u64,
    ) -> Ask {
        let Self { name, labels, disk, pool, project, cloned_from } = self;
        let source =
            format!("{}snapshot {snapshot}", disk.map(|disk| format!("disk {disk} of ")).unwrap_or_default());
        let spec = ImageSpec {
            format: ImageFormat::Qcow2,
            sha256,
            size_bytes,
            source,
            pool,
            cloned_from,
            project,
            arch,
        };
        Ask::Create(Object::Image(new_object(Metadata::new(name, ImageId(Uuid::nil()), labels), spec)))
    }
}

pub(super) fn new_object<Id, Spec, Status: Default>(
    metadata: Metadata<Id>,
    spec: Spec,
) -> Resource<Id, Spec, Status> {
    Resource { metadata, spec, status: Status::default() }
}

fn snapshot_creation(name: Name, vm: &Vm, (copy, quiesce): (&Name, bool)) -> Ask {
    let description = format!("made to clone the VM as {copy}, and deleted afterwards");
    let spec = SnapshotSpec {
        vm: vm.metadata.uid,
        vm_name: vm.metadata.name.clone(),
        memory: false,
        quiesce,
        copy_before_write: false,
        description,
    };
    Ask::Create(Object::Snapshot(new_object(
        Metadata::new(name, SnapshotId(Uuid::nil()), Labels::new()),
        spec,
    )))
}

/// Explains why no snapshot is possible. An invalid request always means a disk that does not support snapshots.
fn advised(fault: Fault) -> Fault {
    let advice = if fault.code == ErrorCode::InvalidArgument { DISK_ADVICE } else { "" };
    Fault { message: format!("cloning takes a snapshot of the VM: {}{advice}", fault.message), ..fault }
}

/// Dry runs for a caller who wants to start a workflow.
pub(super) struct Rehearsal<'a> {
    pub(super) node: &'a Node,
    pub(super) caller: &'a Caller,
}

impl Rehearsal<'_> {
    /// Whoever may change a VM could boot a system that reads its disks, so that is the right to copy them.
    pub(super) fn vm(&self, name: &str) -> Result<Vm, Fault> {
        permitted_vm(self.node, self.caller, &self.node.replica.read(), name, Verb::Update).cloned()
    }

    pub(super) async fn write(&self, ask: Ask) -> Result<Written, Fault> {
        let options = WriteOptions { key: mint::secret(), dry_run: true };
        Box::pin(writes::carry_out(self.node, self.caller, &options, &ask)).await
    }

    pub(super) async fn snapshot(&self, vm: &Vm, copy: (&Name, bool)) -> Result<(), Fault> {
        let name = Name::with_tail(&format!("clone-{}", copy.0), &mint::suffix())?;
        self.write(snapshot_creation(name, vm, copy)).await.map(drop).map_err(advised)
    }

    /// Hash and size are placeholders, because there are no data yet.
    pub(super) async fn image(&self, image: DiskImage) -> Result<(), Fault> {
        let name = image.name.clone();
        self.write(image.creation((&name, None), "0".repeat(64), 1)).await.map(drop)
    }
}

/// One workflow, while this controller carries it out.
pub(super) struct Steps {
    pub(super) node: Arc<Node>,
    pub(super) task: Task,
    term: u64,
    pub(super) caller: Caller,
}

impl Steps {
    pub(super) fn new(node: Arc<Node>, term: u64, task: Task) -> Self {
        let caller = Caller {
            subject: Ok(Subject::Workflow(task.metadata.uid)),
            name: task.status.actor.as_ref().map(|actor| actor.name.clone()).unwrap_or_default(),
            via: Via::Task,
            correlation: task.metadata.name.to_string(),
            ..Caller::nobody("")
        };
        Self { node, task, term, caller }
    }

    /// The VM that the task is about, as it is now.
    pub(super) fn vm(&self) -> Result<Vm, Fault> {
        let gone = || Fault::new(ErrorCode::NotFound, format!("VM {} was deleted", self.task.spec.name));
        self.node.replica.read().vm(VmId(self.task.spec.uid)).cloned().ok_or_else(gone)
    }

    /// The name of a snapshot, and the architecture that images of its disks get.
    pub(super) fn origin<'a>(&self, snapshot: &'a Snapshot) -> (&'a Name, Option<Arch>) {
        let spec = snapshot
            .status
            .vm_spec
            .as_ref()
            .filter(|_| self.node.replica.read().level() >= Level::ARCHITECTURES);
        (&snapshot.metadata.name, spec.map(|spec| spec.arch().family()))
    }

    pub(super) fn tail(&self) -> String {
        dunlin_model::workflow::name_suffix(self.task.metadata.uid)
    }

    /// A name by which [`Steps::clean_up`] finds an object again. The index keeps long names apart, which are shortened.
    pub(super) fn own_name(&self, head: &str, index: usize) -> Result<Name, Fault> {
        Ok(Name::with_tail(head, &format!("{index}{}", self.tail()))?)
    }

    fn result_key(&self) -> String {
        format!("workflow-{}", self.task.metadata.uid)
    }

    /// Whether its last write was made, by this leader or by one before.
    pub(super) fn has_result(&self) -> bool {
        self.node.replica.read().answer(&self.result_key()).is_some()
    }

    /// Makes the last write. From then on the workflow cannot be cancelled.
    pub(super) async fn commit_result(&self, ask: Ask) -> Result<(), Stop> {
        self.check_cancelled()?;
        Ok(self.write(&self.caller, self.result_key(), ask).await?)
    }

    /// A write is never interrupted: it might be committed after the clean-up.
    pub(super) async fn write(&self, caller: &Caller, key: String, ask: Ask) -> Result<(), Fault> {
        Box::pin(writes::carry_out(&self.node, caller, &WriteOptions { key, dry_run: false }, &ask))
            .await
            .map(drop)
    }

    fn is_cancelled(&self, state: &State) -> bool {
        state.task(self.task.metadata.uid).is_none_or(|task| task.status.cancel)
    }

    pub(super) fn check_cancelled(&self) -> Result<(), Stop> {
        if self.is_cancelled(&self.node.replica.read()) { Err(Stop::Cancelled) } else { Ok(()) }
    }

    pub(super) async fn until(&self, holds: impl Fn(&State) -> bool) -> Result<(), Fault> {
        self.node.replica.watch().wait_for(|view| holds(view)).await.map(drop).map_err(fault::internal)
    }

    /// Takes the snapshot for a copy of that name, unless it exists, and waits until it is ready.
    pub(super) async fn snapshot(&self, vm: &Vm, copy: (&Name, bool)) -> Result<Snapshot, Stop> {
        let name = self.own_name(&format!("clone-{}", copy.0), 0)?;
        let find = |state: &State| state.snapshot_of_vm(vm.metadata.uid, &name).cloned();
        if find(&self.node.replica.read()).is_none() {
            self.report(0, "taking a snapshot").await;
            self.write(&self.caller, mint::secret(), snapshot_creation(name.clone(), vm, copy))
                .await
                .map_err(advised)?;
        }
        self.until(|state| {
            self.is_cancelled(state) || find(state).is_none_or(|snapshot| !is_being_taken(&snapshot))
        })
        .await?;
        self.check_cancelled()?;
        match find(&self.node.replica.read()) {
            Some(snapshot) if snapshot.status.phase == SnapshotPhase::Ready => Ok(snapshot),
            other => {
                let why =
                    other.map_or_else(|| "it was deleted".to_owned(), |snapshot| snapshot.status.message);
                Err(Fault::new(ErrorCode::WrongState, format!("the snapshot of the VM has failed: {why}"))
                    .into())
            }
        }
    }

    /// Has the host copy a disk to where the image is kept. `part` is the index of the disk and the number of all, for the progress.
    pub(super) async fn copy(
        &self,
        snapshot: &Snapshot,
        image: &DiskImage,
        part: (usize, usize),
    ) -> Result<DiskCopy, Stop> {
        let of = image.disk.as_ref().map(|disk| format!("disk {disk}: ")).unwrap_or_default();
        // Nobody looks for the image of a clone by its content.
        let unhashed = image.cloned_from.is_some();
        let parts =
            snapshot_disks::read_here(&self.node, &self.caller, &image.query(snapshot), unhashed).await?;
        self.receive(parts, &of, part).await
    }

    /// Waits for the copy that a host makes, and reports its progress with `prefix` before it.
    pub(super) async fn receive(
        &self,
        mut parts: DiskParts,
        prefix: &str,
        part: (usize, usize),
    ) -> Result<DiskCopy, Stop> {
        self.unless_cancelled(async {
            let (mut copy, mut report_at) = (None, Instant::now());
            while let Some(news) = parts.next().await.transpose()? {
                match news {
                    DiskPart::Whole(whole) => copy = Some(whole),
                    DiskPart::Making { percent, doing } => {
                        let percent = (part.0 * 100 + percent as usize) / part.1;
                        self.report_if_due(&mut report_at, percent, &format!("{prefix}{doing}")).await;
                    }
                    DiskPart::Data(_) => {}
                }
            }
            copy.ok_or_else(interrupted)
        })
        .await
    }

    /// Drops `work` when the task is cancelled.
    pub(super) async fn unless_cancelled<T>(
        &self,
        work: impl Future<Output = Result<T, Fault>>,
    ) -> Result<T, Stop> {
        tokio::select! {
            done = work => Ok(done?),
            cancelled = self.until(|state| self.is_cancelled(state)) => cancelled.map_err(Stop::from).and(Err(Stop::Cancelled)),
        }
    }

    /// Reports progress if the time `due` has come, and sets the next one.
    pub(super) async fn report_if_due(&self, due: &mut Instant, percent: usize, message: &str) {
        if Instant::now() >= *due {
            self.report(percent, message).await;
            *due = Instant::now() + PROGRESS_INTERVAL;
        }
    }

    /// Makes an image, unless it exists. Returns the size of its disk, MiB, if that is known.
    pub(super) async fn image(
        &self,
        snapshot: &Snapshot,
        image: DiskImage,
        part: (usize, usize),
    ) -> Result<Option<u64>, Stop> {
        let is_it =
            |known: &&Image| known.spec.cloned_from == image.cloned_from && known.spec.pool == image.pool;
        let find = || {
            self.node
                .replica
                .read()
                .image_named(&image.name)
                .filter(is_it)
                .map(|known| known.status.disk_bytes)
        };
        let disk_bytes = match find() {
            Some(disk_bytes) => disk_bytes.unwrap_or(0),
            None => {
                let DiskCopy { sha256, size_bytes, disk_bytes, .. } =
                    self.copy(snapshot, &image, part).await?;
                match self
                    .write(
                        &self.caller,
                        mint::secret(),
                        image.clone().creation(self.origin(snapshot), sha256, size_bytes),
                    )
                    .await
                {
                    // Another clone of the same snapshot was faster.
                    Err(fault) if fault.code == ErrorCode::AlreadyExists && find().is_some() => {}
                    created => created?,
                }
                disk_bytes
            }
        };
        Ok(Some(disk_bytes.div_ceil(1 << 20)).filter(|mib| *mib > 0))
    }

    /// Deletes the snapshot and the images of this task that its result does not use, and a volume that is not complete. That is done even if its user has lost the rights.
    pub(super) async fn clean_up(&self) -> Result<(), Fault> {
        let (tail, vm) = (self.tail(), VmId(self.task.spec.uid));
        let is_own = |name: &Name| name.as_str().ends_with(&tail);
        self.until(|state| {
            !state.snapshots_of(vm).any(|snapshot| is_own(snapshot.called()) && is_being_taken(snapshot))
        })
        .await?;
        let left: Vec<(Kind, Uuid)> = {
            let view = self.node.replica.read();
            let images = view
                .images()
                .filter(|image| is_own(&image.metadata.name))
                .map(|image| (Kind::Image, image.metadata.uid.0));
            let snapshots = view.snapshots_of(vm).filter(|snapshot| {
                is_own(snapshot.called()) && snapshot.status.phase != SnapshotPhase::Deleting
            });
            let volume = super::volume::made_by(&view, &self.task).filter(|volume| volume.status.uploading);
            let volume = volume.map(|volume| (Kind::Volume, volume.metadata.uid.0));
            images
                .chain(snapshots.map(|snapshot| (Kind::Snapshot, snapshot.metadata.uid.0)))
                .chain(volume)
                .collect()
        };
        let caller = Caller { subject: Ok(Subject::Everything), ..self.caller.clone() };
        for (kind, uid) in left {
            let deletion = Ask::Delete(Deletion::of(kind, uid.to_string()));
            // A dry run first, so that an image which the result uses leaves no refusal in the audit log.
            let deleted = async {
                Rehearsal { node: &self.node, caller: &caller }.write(deletion.clone()).await?;
                self.write(&caller, mint::secret(), deletion).await
            };
            match deleted.await {
                Err(fault) if matches!(fault.code, ErrorCode::NotFound | ErrorCode::InUse) => {}
                deleted => deleted?,
            }
        }
        Ok(())
    }

    /// If this fails, only a report is lost.
    pub(super) async fn report(&self, percent: usize, message: &str) {
        let _ = self.progress(TaskPhase::Running, u32::try_from(percent.min(99)).unwrap_or(0), message).await;
    }

    pub(super) async fn end(&self, result: &Result<String, Stop>) -> Result<(), Fault> {
        match result {
            Ok(made) => self.progress(TaskPhase::Succeeded, 100, made).await,
            Err(Stop::Cancelled) if matches!(self.task.spec.act, Act::MoveImages { .. }) => {
                self.progress(TaskPhase::Cancelled, 0, "with the images that had moved in their new pool")
                    .await
            }
            Err(Stop::Cancelled) if self.task.spec.act.is_of_sources() => {
                self.progress(TaskPhase::Cancelled, 0, "the original is as it was").await
            }
            Err(Stop::Cancelled) => self.progress(TaskPhase::Cancelled, 0, "nothing was made").await,
            Err(Stop::Failed(Fault { code, message, .. })) => {
                let task = self.task.metadata.uid;
                self.propose(Command::WorkflowFailed { task, code: *code, message: message.clone() }).await
            }
        }
    }

    pub(super) async fn progress(
        &self,
        phase: TaskPhase,
        progress_percent: u32,
        message: &str,
    ) -> Result<(), Fault> {
        let task = self.task.metadata.uid;
        let is_shown = |task: &Task| {
            (task.status.phase, task.status.progress_percent, task.status.message.as_str())
                == (phase, progress_percent, message)
        };
        if self.node.replica.read().task(task).is_some_and(is_shown) {
            return Ok(());
        }
        let message = message.to_owned();
        self.propose(Command::Progress { task, phase, progress_percent, message, drain: None }).await
    }

    pub(super) async fn propose(&self, command: Command) -> Result<(), Fault> {
        let command = Box::new(command);
        let proposed = self.node.replica.propose_in_term(self.term, &command).await;
        proposed.map_err(|e| fault::not_proposed(&e))?.map(drop).map_err(fault::rejected)
    }
}

/// The error for a host whose messages end too early.
pub(super) fn interrupted() -> Fault {
    Fault::new(ErrorCode::Unavailable, "the connection to the host ended during the copy")
}

fn is_being_taken(snapshot: &Snapshot) -> bool {
    snapshot.status.phase == SnapshotPhase::Creating
}

/// A snapshot of a VM, by the name that it has there.
pub(super) fn snapshot_of(state: &State, vm: &Vm, name: &Name) -> Result<Snapshot, Fault> {
    let missing =
        || Fault::new(ErrorCode::NotFound, format!("VM {} has no snapshot {name}", vm.metadata.name));
    state.snapshot_of_vm(vm.metadata.uid, name).cloned().ok_or_else(missing)
}
