//! Carries what the service asks of an agent over the agent's connection.

use async_trait::async_trait;
use dunlin_model::backup_files::BackupFilesOrder;
use dunlin_model::ceph::ForeignImage;
use dunlin_model::cluster_backup::ClusterBackupOrder;
use dunlin_model::disk_usage::{DiskSpace, StoredDisk};
use dunlin_model::guest::{GuestAnswer, GuestQuestion};
use dunlin_model::ha::lease::WitnessRequest;
use dunlin_model::image::ImageSpec;
use dunlin_model::inspection::{HostDetails, InspectHostRequest};
use dunlin_model::network::{Flow, ProbeRequest, ProbeResponse};
use dunlin_model::pool_files::{PoolFiles, PoolFilesRequest};
use dunlin_model::volume::Volume;
use dunlin_model::workflow::ImageImport;
use dunlin_model::{ErrorCode, Fault, MigrationId, Name, VmId};
use dunlin_proto::v1::to_agent::Message;
use dunlin_proto::{Wire as _, v1};
use dunlin_service::hosts::{
    Agent, BackupFilesParts, ConsoleOrder, ConsoleParts, DiskOrder, DiskParts, Typed, UploadData,
    UploadParts, not_connected,
};
use tokio_util::sync::CancellationToken;

use super::connection::AgentConnection;
use super::{backup_files, consoles, guests, pool_images, snapshot_disks, volumes};

#[async_trait]
impl Agent for AgentConnection {
    fn ping(&self, nonce: u64) {
        self.say(Message::Ping(v1::Ping { nonce, agents: 0 }));
    }

    async fn closed(&self) {
        self.ended().await;
    }

    async fn witness(&self, host: &str, request: WitnessRequest) -> Result<u64, Fault> {
        let (id, response) = self.witnesses.expect();
        if !self.say(Message::Witness(v1::Witness { id, request: Some(request.into()) })) {
            return Err(not_connected(host));
        }
        response.await.unwrap_or_else(|_| Err(not_connected(host)))
    }

    async fn check_stop(&self, host: &str, force: bool) -> Result<(), Fault> {
        let (id, response) = self.stop_checks.expect();
        if !self.say(Message::CheckStop(v1::CheckStop { id, force })) {
            return Err(not_connected(host));
        }
        response.await.unwrap_or_else(|_| Err(not_connected(host)))
    }

    async fn probe(&self, host: &str, request: ProbeRequest) -> Result<ProbeResponse, Fault> {
        let (id, response) = self.probes.expect();
        if !self.say(Message::Probe(v1::Probe { id, request: Some(request.into()) })) {
            return Err(not_connected(host));
        }
        Ok(response.await.map_err(|_| not_connected(host))??.try_into()?)
    }

    async fn inspect(&self, host: &str, request: InspectHostRequest) -> Result<HostDetails, Fault> {
        let (id, response) = self.inspections.expect();
        if !self.say(Message::Inspect(v1::Inspect { id, request: Some(request.into()) })) {
            return Err(not_connected(host));
        }
        Ok(response.await.map_err(|_| not_connected(host))??.try_into()?)
    }

    async fn measure_file(&self, host: &str, path: &str) -> Result<Option<u64>, Fault> {
        let (id, response) = self.files.expect();
        if !self.say(Message::MeasureFile(v1::MeasureFile { id, path: path.to_owned() })) {
            return Err(not_connected(host));
        }
        response.await.unwrap_or_else(|_| Err(not_connected(host)))
    }

    async fn follow_paths(
        &self,
        host: &str,
        paths: Vec<String>,
    ) -> Result<Vec<(String, Vec<String>)>, Fault> {
        let (id, response) = self.paths.expect();
        if !self.say(Message::FollowPaths(v1::FollowPaths { id, paths })) {
            return Err(not_connected(host));
        }
        let followed = response.await.map_err(|_| not_connected(host))??;
        Ok(followed.into_iter().map(|one| (one.path, one.targets)).collect())
    }

    async fn list_pool(
        &self,
        host: &str,
        request: PoolFilesRequest,
        used_paths: Vec<String>,
    ) -> Result<PoolFiles, Fault> {
        // The refusal of a deletion is final, and must not be retried.
        let code = if request.delete.is_some() { ErrorCode::WrongState } else { ErrorCode::Unavailable };
        let (id, response) = self.pool_files.expect();
        if !self.say(Message::ListPool(v1::ListPool { id, request: Some(request.into()), used_paths })) {
            return Err(not_connected(host));
        }
        let files = response.await.map_err(|_| not_connected(host))?;
        Ok(files.map_err(|fault| Fault::new(code, fault.message))?.try_into()?)
    }

    fn send_flows(&self, migration: MigrationId, vm: VmId, flows: Vec<Flow>) {
        self.say(Message::Flows(v1::Flows {
            migration: migration.to_wire(),
            vm: vm.to_wire(),
            flows: flows.to_wire(),
        }));
    }

    async fn ask_guest(&self, host: &str, vm: VmId, question: &GuestQuestion) -> Result<GuestAnswer, Fault> {
        guests::ask(self, host, vm, question).await
    }

    async fn open_console(
        &self,
        host: &str,
        order: ConsoleOrder,
        typed: Typed,
    ) -> Result<ConsoleParts, Fault> {
        consoles::open(self, host, order, typed).await
    }

    async fn read_snapshot_disk(&self, host: &str, order: DiskOrder) -> Result<DiskParts, Fault> {
        snapshot_disks::read(self, host, order).await
    }

    async fn read_volume(
        &self,
        host: &str,
        volume: &Volume,
        had: (String, u64),
        raw: bool,
    ) -> Result<DiskParts, Fault> {
        volumes::read(self, host, volume, had, raw).await
    }

    async fn read_backup_files(
        &self,
        host: &str,
        order: BackupFilesOrder,
    ) -> Result<BackupFilesParts, Fault> {
        backup_files::read(self, host, order).await
    }

    async fn upload_volume(
        &self,
        host: &str,
        volume: &Volume,
        offset: u64,
        data: UploadData,
        over: &CancellationToken,
    ) -> Result<UploadParts, Fault> {
        volumes::upload(self, host, (volume, offset), (data, over)).await
    }

    async fn check_image(&self, host: &str, image: &ImageSpec) -> Result<u64, Fault> {
        let pool_image = Some(Box::new(image.clone().into()));
        pool_images::check(self, host, v1::OpenTunnel { pool_image, ..Default::default() }).await
    }

    async fn upload_image(
        &self,
        host: &str,
        image: &ImageSpec,
        unhashed: bool,
        offset: u64,
        data: UploadData,
    ) -> Result<UploadParts, Fault> {
        pool_images::upload(self, host, (image, unhashed, offset), data).await
    }

    async fn store_cluster_backup(
        &self,
        host: &str,
        order: ClusterBackupOrder,
        data: UploadData,
    ) -> Result<UploadParts, Fault> {
        let order =
            v1::OpenTunnel { cluster_backup: Some(Box::new(order.into())), ..v1::OpenTunnel::default() };
        volumes::send(self, host, order, (data, &CancellationToken::new())).await
    }

    async fn fetch_image(
        &self,
        host: &str,
        import: &ImageImport,
        size_bytes_max: u64,
    ) -> Result<DiskParts, Fault> {
        let order = v1::ImageFetchOrder { import: Some(import.clone().into()), size_bytes_max };
        let order = v1::OpenTunnel { image_fetch: Some(order), ..v1::OpenTunnel::default() };
        snapshot_disks::read_copy(self, host, order).await
    }

    async fn copy_volume(
        &self,
        host: &str,
        original: &Volume,
        copy: &Volume,
        over: &CancellationToken,
    ) -> Result<UploadParts, Fault> {
        volumes::copy(self, host, (original, copy), over).await
    }

    async fn copy_image(&self, host: &str, image: &ImageSpec, to: &Name) -> Result<DiskParts, Fault> {
        let order = v1::ImageCopyOrder { image: Some(image.clone().into()), to: to.to_string() };
        let order = v1::OpenTunnel { image_copy: Some(order), ..v1::OpenTunnel::default() };
        snapshot_disks::read_copy(self, host, order).await
    }

    async fn check_foreign_image(&self, host: &str, pool: &Name, image: &ForeignImage) -> Result<u64, Fault> {
        let order = v1::ForeignImageOrder { pool: pool.to_string(), image: image.to_string() };
        pool_images::check(self, host, v1::OpenTunnel { foreign_image: Some(order), ..Default::default() })
            .await
    }

    async fn adopt_volume(
        &self,
        host: &str,
        image: &ForeignImage,
        volume: &Volume,
        over: &CancellationToken,
    ) -> Result<UploadParts, Fault> {
        volumes::adopt(self, host, (image, volume), over).await
    }

    async fn measure_disk(&self, host: &str, disk: StoredDisk) -> Result<DiskSpace, Fault> {
        let (id, response) = self.disks.expect();
        if !self.say(Message::MeasureDisk(v1::MeasureDisk { id, disk: Some(disk.into()) })) {
            return Err(not_connected(host));
        }
        Ok(response.await.map_err(|_| not_connected(host))??.try_into()?)
    }
}
