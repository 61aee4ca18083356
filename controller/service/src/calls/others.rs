//! What a controller asks of other controllers, whatever protocol carries it.

use std::fmt::Debug;

use async_trait::async_trait;
use dunlin_model::backup_files::BackupFilesRequest;
use dunlin_model::guest::{GuestAnswer, GuestQuestion};
use dunlin_model::load::FrameId;
use dunlin_model::{ClusterId, Fault, Level, Timestamp};

use super::audit_log::{AuditLines, AuditQuery, Verified};
use super::call::Call;
use super::consoles::ConsoleRequest;
use super::diagnosis::Inspection;
use super::operations::{Operation, Steps};
use super::question::{Answer, Question};
use super::snapshot_disks::DiskQuery;
use super::succession::Announcement;
use super::volume_content::{UploadQuery, VolumeQuery};
use crate::blob::{BlobStore, Digest};
use crate::hosts::{BackupFilesParts, ConsoleParts, DiskParts, Typed, UploadData, UploadParts};

/// The other controllers, each reached at the endpoint of its API. During an upgrade one of them may have the previous release, so that has
/// to be able to read all messages.
#[async_trait]
pub trait Others: Debug + Send + Sync {
    /// Passes a question on to the leader, on behalf of its caller.
    async fn ask(&self, endpoint: &str, call: &Call, question: &Question) -> Result<Answer, Fault>;

    /// Passes a question to a guest on to the leader.
    async fn ask_guest(
        &self,
        endpoint: &str,
        call: &Call,
        vm: &str,
        question: &GuestQuestion,
    ) -> Result<GuestAnswer, Fault>;

    /// Opens a console at the leader.
    async fn open_console(
        &self,
        endpoint: &str,
        call: &Call,
        request: ConsoleRequest,
        typed: Typed,
    ) -> Result<ConsoleParts, Fault>;

    /// Passes a request for a disk of a snapshot on to the leader.
    async fn read_snapshot_disk(
        &self,
        endpoint: &str,
        call: &Call,
        asked: &DiskQuery,
    ) -> Result<DiskParts, Fault>;

    /// Passes a request for the data of a volume on to the leader.
    async fn read_volume(&self, endpoint: &str, call: &Call, asked: &VolumeQuery)
    -> Result<DiskParts, Fault>;

    /// Passes a request for files in a backup on to the leader.
    async fn read_backup_files(
        &self,
        endpoint: &str,
        call: &Call,
        request: BackupFilesRequest,
    ) -> Result<BackupFilesParts, Fault>;

    /// Passes uploaded data for a volume on to the leader.
    async fn upload_volume(
        &self,
        endpoint: &str,
        call: &Call,
        asked: &UploadQuery,
        data: UploadData,
    ) -> Result<UploadParts, Fault>;

    /// Begins an operation at the leader.
    async fn operate(&self, endpoint: &str, call: &Call, operation: Operation) -> Result<Steps, Fault>;

    /// To which cluster a controller belongs, or that its certificate is from another authority.
    async fn peer_cluster(&self, endpoint: &str) -> PeerCluster;

    /// The cluster that a controller belongs to, by its own copy of the state; none when it does not answer.
    async fn cluster_of(&self, endpoint: &str) -> Option<ClusterId>;

    /// The release of a controller, and the highest feature level that it reads; none when it does not answer. It may not belong to a
    /// cluster yet.
    async fn reads_level(&self, endpoint: &str) -> Option<(String, Level)>;

    /// The cluster's time as a controller has it; none when it does not answer, or its release does not say.
    async fn cluster_time(&self, endpoint: &str) -> Option<Timestamp>;

    /// The status of a controller; none when it does not answer in time.
    async fn inspect(&self, endpoint: &str, call: &Call) -> Option<Inspection>;

    /// The end of a controller's log.
    async fn inspect_log(&self, endpoint: &str, call: &Call) -> Result<Vec<String>, Fault>;

    /// Tells a controller that this one, at `address`, is a copy. Whether it has heard changes nothing here.
    async fn report_copy(&self, endpoint: &str, address: &str);

    /// Tells a former controller of the restore. Returns whether it goes on with the old state; false if it does not answer.
    async fn announce_restore(&self, endpoint: &str, announcement: &Announcement) -> bool;

    /// Lines of a controller's audit log.
    async fn list_audit(&self, endpoint: &str, call: &Call, query: &AuditQuery) -> Result<AuditLines, Fault>;

    /// Whether a controller's audit log is whole.
    async fn verify_audit(&self, endpoint: &str, call: &Call, controller: u64) -> Result<Verified, Fault>;

    /// The frames in a controller's history of load.
    async fn list_frames(&self, endpoint: &str, call: &Call) -> Result<Vec<FrameId>, Fault>;

    /// The entries of one of them.
    async fn get_frame(&self, endpoint: &str, call: &Call, id: FrameId) -> Result<Vec<u8>, Fault>;

    /// The size of a blob on a controller, bytes; none when it is not there, or the controller does not answer.
    async fn blob_size(&self, endpoint: &str, digest: &Digest) -> Option<u64>;

    /// Whether a controller has a blob that the caller may use. False if it does not answer.
    async fn offers_blob(&self, endpoint: &str, call: &Call, digest: &Digest) -> bool;

    /// Fetches a blob from a controller.
    async fn pull_blob(&self, endpoint: &str, digest: &Digest, into: &BlobStore) -> Result<(), Fault>;

    /// Sends a blob to a controller.
    async fn push_blob(&self, endpoint: &str, digest: &Digest, from: &BlobStore) -> Result<(), Fault>;
}

/// To which cluster another controller belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerCluster {
    /// It belongs to the cluster with this uid.
    Known(ClusterId),
    /// Its certificate is from an authority that this controller does not trust.
    OtherAuthority,
    /// It does not answer.
    Unknown,
}
