//! What the leader can ask of an agent, apart from the desired set. The face that holds the agent's session carries it.

use std::fmt::Debug;
use std::pin::Pin;

use async_trait::async_trait;
use dunlin_model::backup_files::{BackupFilesOrder, BackupFilesPart};
use dunlin_model::ceph::ForeignImage;
use dunlin_model::cluster_backup::ClusterBackupOrder;
use dunlin_model::console::{ConsoleMode, LogPlace};
use dunlin_model::desired::SnapshotOrder;
use dunlin_model::disk_usage::{DiskSpace, StoredDisk};
use dunlin_model::guest::{GuestAnswer, GuestQuestion};
use dunlin_model::ha::lease::WitnessRequest;
use dunlin_model::image::{ImageFormat, ImageSpec};
use dunlin_model::inspection::{HostDetails, InspectHostRequest};
use dunlin_model::network::{Flow, ProbeRequest, ProbeResponse};
use dunlin_model::pool_files::{PoolFiles, PoolFilesRequest};
use dunlin_model::volume::Volume;
use dunlin_model::workflow::ImageImport;
use dunlin_model::{ErrorCode, Fault, MigrationId, Name, VmId};
use futures_util::Stream;
use tokio_util::sync::CancellationToken;

/// The response to a request for files in a backup.
pub type BackupFilesParts = Pin<Box<dyn Stream<Item = Result<BackupFilesPart, Fault>> + Send>>;

/// An agent that has a session. `host` is always the name of its host, for messages to people.
#[async_trait]
pub trait Agent: Debug + Send + Sync {
    /// Asks the agent for a sign of life. The question is dropped if there is no room for it.
    fn ping(&self, nonce: u64);

    /// Returns when the agent can no longer be reached.
    async fn closed(&self);

    /// Has the agent look at the lease of another host in a storage pool, and returns that host's heartbeat.
    async fn witness(&self, host: &str, request: WitnessRequest) -> Result<u64, Fault>;

    /// Fails with the reason if the storage that runs on the host cannot do without it now.
    async fn check_stop(&self, host: &str, force: bool) -> Result<(), Fault>;

    /// Has the agent take part in the check of a network.
    async fn probe(&self, host: &str, request: ProbeRequest) -> Result<ProbeResponse, Fault>;

    /// Has the agent list the disks, network interfaces or logs of its host.
    async fn inspect(&self, host: &str, request: InspectHostRequest) -> Result<HostDetails, Fault>;

    /// The size of a regular file on the host, bytes. None if it has no such file.
    async fn measure_file(&self, host: &str, path: &str) -> Result<Option<u64>, Fault>;

    /// Those of the paths that the host has, each with what it leads to by links and backing files.
    async fn follow_paths(&self, host: &str, paths: Vec<String>)
    -> Result<Vec<(String, Vec<String>)>, Fault>;

    /// The files in the directory of a pool.
    async fn list_pool(
        &self,
        host: &str,
        request: PoolFilesRequest,
        used_paths: Vec<String>,
    ) -> Result<PoolFiles, Fault>;

    /// Sends the open connections of a guest that migrates to the host. They are dropped if there is no room for them.
    fn send_flows(&self, migration: MigrationId, vm: VmId, flows: Vec<Flow>);

    /// Asks a guest on the host.
    async fn ask_guest(&self, host: &str, vm: VmId, question: &GuestQuestion) -> Result<GuestAnswer, Fault>;

    /// Opens the console of a VM, or its log.
    async fn open_console(
        &self,
        host: &str,
        order: ConsoleOrder,
        typed: Typed,
    ) -> Result<ConsoleParts, Fault>;

    /// Has the agent copy a disk of a snapshot, and returns the copy.
    async fn read_snapshot_disk(&self, host: &str, order: DiskOrder) -> Result<DiskParts, Fault>;

    /// Has the agent copy a volume, and returns the copy. `had` is a hash and a number: the caller has so many bytes of the copy with this
    /// hash already. An empty hash stands for any copy.
    async fn read_volume(
        &self,
        host: &str,
        volume: &Volume,
        had: (String, u64),
        raw: bool,
    ) -> Result<DiskParts, Fault>;

    /// Has the agent list or send files of a backup.
    async fn read_backup_files(&self, host: &str, order: BackupFilesOrder)
    -> Result<BackupFilesParts, Fault>;

    /// Sends the file of a volume to the agent, from `offset` on. Ends when `over` is cancelled.
    async fn upload_volume(
        &self,
        host: &str,
        volume: &Volume,
        offset: u64,
        data: UploadData,
        over: &CancellationToken,
    ) -> Result<UploadParts, Fault>;

    /// Has the agent check that the storage pool of an image has its data. The error says what is missing. Returns the size of the disk in
    /// the image, bytes.
    async fn check_image(&self, host: &str, image: &ImageSpec) -> Result<u64, Fault>;

    /// Sends the file of an image to the agent, from `offset` on, for the storage pool that is to keep it. If `unhashed` is set, the
    /// hash in the spec only names the upload.
    async fn upload_image(
        &self,
        host: &str,
        image: &ImageSpec,
        unhashed: bool,
        offset: u64,
        data: UploadData,
    ) -> Result<UploadParts, Fault>;

    /// Sends an encrypted backup of the cluster to the agent, which stores it in a pool.
    async fn store_cluster_backup(
        &self,
        host: &str,
        order: ClusterBackupOrder,
        data: UploadData,
    ) -> Result<UploadParts, Fault>;

    /// Has the agent fetch a URL. Returns the image; without its data if a storage pool keeps it.
    async fn fetch_image(
        &self,
        host: &str,
        import: &ImageImport,
        size_bytes_max: u64,
    ) -> Result<DiskParts, Fault>;

    /// Has the agent make a volume from another one that it has too. Ends when `over` is cancelled.
    async fn copy_volume(
        &self,
        host: &str,
        original: &Volume,
        copy: &Volume,
        over: &CancellationToken,
    ) -> Result<UploadParts, Fault>;

    /// Has the agent copy an image from its storage pool to another. Returns the copy, without its data.
    async fn copy_image(&self, host: &str, image: &ImageSpec, to: &Name) -> Result<DiskParts, Fault>;

    /// Has the agent check that a volume in this pool could build on an RBD image. Returns the size of that, bytes.
    async fn check_foreign_image(&self, host: &str, pool: &Name, image: &ForeignImage) -> Result<u64, Fault>;

    /// Has the agent make such a volume. Ends when `over` is cancelled.
    async fn adopt_volume(
        &self,
        host: &str,
        image: &ForeignImage,
        volume: &Volume,
        over: &CancellationToken,
    ) -> Result<UploadParts, Fault>;

    /// Has the agent measure the space that a disk takes.
    async fn measure_disk(&self, host: &str, disk: StoredDisk) -> Result<DiskSpace, Fault>;
}

/// The error for an agent that is not connected.
pub fn not_connected(host: &str) -> Fault {
    Fault::new(ErrorCode::Unavailable, format!("the agent of host {host} is not connected"))
}

/// Which console to open.
#[derive(Clone, Debug)]
pub struct ConsoleOrder {
    pub vm: VmId,
    pub mode: ConsoleMode,
    /// For a followed log, which may be on several hosts: how far its reader has come in each part.
    pub places: Vec<LogPlace>,
}

/// What a user types on a console.
pub type Typed = Pin<Box<dyn Stream<Item = Vec<u8>> + Send>>;

/// A piece of what a VM writes to its console or log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsolePart {
    pub data: Vec<u8>,
    /// For a followed log: where `data` ends in it.
    pub place: Option<LogPlace>,
}

/// What a VM writes, as it comes. Nothing follows an error.
pub type ConsoleParts = Pin<Box<dyn Stream<Item = Result<ConsolePart, Fault>> + Send>>;

/// Which disk a host should copy.
#[derive(Clone, Debug)]
pub struct DiskOrder {
    pub vm: VmId,
    pub snapshot: SnapshotOrder,
    pub disk: Name,
    /// The caller has the first `offset` bytes of the copy with this hash already. An empty hash stands for any copy.
    pub sha256: String,
    pub offset: u64,
    /// The storage pool in which the host stores the copy; empty: it sends the copy here.
    pub pool: String,
    /// In a storage pool the copy gets a random name in place of its hash, which saves reading it again.
    pub unhashed: bool,
    /// The copy is a stream-optimized VMDK instead of a qcow2 file. Only for one that is sent.
    pub vmdk: bool,
}

/// Messages about the copy of a disk, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskPart {
    /// The host is making the copy: how far it is, and what it does, in words.
    Making { percent: u32, doing: String },
    /// The copy is complete.
    Whole(DiskCopy),
    /// Data of the copy.
    Data(Vec<u8>),
}

/// The copy of a disk, or a file that a host has fetched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskCopy {
    pub sha256: String,
    pub size_bytes: u64,
    /// Where in the copy the data begin that follow.
    pub offset: u64,
    /// Size of the disk as a guest sees it.
    pub disk_bytes: u64,
    /// Copies of disks are always qcow2.
    pub format: ImageFormat,
}

/// The copy of a disk, as it comes.
pub type DiskParts = Pin<Box<dyn Stream<Item = Result<DiskPart, Fault>> + Send>>;

/// Data that a client uploads. Nothing follows an error, which means that the client has gone.
pub type UploadData = Pin<Box<dyn Stream<Item = Result<Vec<u8>, Fault>> + Send>>;

/// Messages of a host about an upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UploadPart {
    /// The host works on the file: how far it is, and what it does, in words.
    Making { percent: u32, doing: String },
    /// How much of the file it has.
    State(UploadState),
}

/// How much of an uploaded file a host has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UploadState {
    pub received_bytes: u64,
    /// The volume or image has been made from the file.
    pub done: bool,
    /// Time since the last data came.
    pub idle_s: u64,
    /// Size of the volume or image; 0: not known.
    pub made_bytes: u64,
    /// Once an image is done: the hash of the file.
    pub sha256: String,
}

/// The messages of a host about an upload, as they come.
pub type UploadParts = Pin<Box<dyn Stream<Item = Result<UploadPart, Fault>> + Send>>;
