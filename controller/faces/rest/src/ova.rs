//! Downloads of snapshots as OVA: a tar archive of the descriptor, the disks as qcow2 or VMDK, and the manifest. Nothing is stored here.

use std::sync::Arc;

use axum::http::header;
use axum::response::IntoResponse as _;
use dunlin_appliance::manifest;
use dunlin_appliance::ovf::{self, ExportedDisk};
use dunlin_model::vm::{DiskFormat, Vm};
use dunlin_model::{Fault, Invalid, hex};
use dunlin_service::blob::Digest;
use dunlin_service::calls::snapshot_disks::{self, DiskQuery};
use dunlin_service::calls::{Call, Node, TRANSFER_DEADLINE};
use dunlin_service::hosts::{DiskPart, DiskParts};
use futures_util::{StreamExt as _, stream};

use super::blobs::BYTES;
use super::incoming::Incoming;
use super::param::OVA_FORMAT;
use super::snapshot_disks::{body, whole};
use super::{Rest, Served};

/// Headers and data of a tar archive fill blocks of this size. Two empty ones end it.
const BLOCK_BYTES: u64 = 512;

/// A file of the archive.
struct Member {
    name: String,
    size_bytes: u64,
    sha256: String,
    data: DiskParts,
}

impl Member {
    fn text(name: String, text: String) -> Self {
        let (size_bytes, sha256) = (text.len() as u64, Digest::of(text.as_bytes()).to_string());
        Self { name, size_bytes, sha256, data: once(text.into_bytes()) }
    }

    fn manifest_line(&self) -> String {
        manifest::line(&self.name, &hex::decode(&self.sha256).unwrap_or_default())
    }

    fn archived_bytes(&self) -> u64 {
        BLOCK_BYTES + self.size_bytes.next_multiple_of(BLOCK_BYTES)
    }

    fn archived(self, modified_s: u64) -> [DiskParts; 3] {
        let mut header = tar::Header::new_ustar();
        header.set_path(&self.name).expect("the name of a VM is short, and has no slash");
        header.set_size(self.size_bytes);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(modified_s);
        header.set_cksum();
        let padding = zeros(self.size_bytes.next_multiple_of(BLOCK_BYTES) - self.size_bytes);
        [once(header.as_bytes().to_vec()), self.data, padding]
    }
}

fn once(bytes: Vec<u8>) -> DiskParts {
    Box::pin(stream::iter([Ok(DiskPart::Data(bytes))]))
}

fn zeros(count: u64) -> DiskParts {
    once((0..count).map(|_| 0).collect())
}

/// Responds when all disks are copied, because the descriptor comes first and has their sizes.
pub(super) fn download(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let (call, snapshot) = (incoming.call(&rest.node, TRANSFER_DEADLINE)?, incoming.name());
        let format = match incoming.text(&OVA_FORMAT).to_ascii_lowercase().as_str() {
            "" | "qcow2" => DiskFormat::Qcow2,
            "vmdk" => DiskFormat::Vmdk,
            other => {
                return Err(
                    Invalid::new("format", format!("{other:?} is not supported"), "qcow2 or vmdk").into()
                );
            }
        };
        let place = rest.node.streams.enter(call.client)?;
        let vm = snapshot_disks::vm_to_export(&rest.node, &call, &snapshot).await?;
        let members = members(&rest.node, &call, &snapshot, &vm, format).await?;
        let length = members.iter().map(Member::archived_bytes).sum::<u64>() + 2 * BLOCK_BYTES;
        let headers = [
            (header::CONTENT_TYPE, BYTES.to_owned()),
            (header::CONTENT_LENGTH, length.to_string()),
            (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{}.ova\"", vm.metadata.name)),
        ];
        let now_s = rest.node.time.now().0 / 1_000;
        let mut parts: Vec<_> = members.into_iter().flat_map(|member| member.archived(now_s)).collect();
        parts.push(zeros(2 * BLOCK_BYTES));
        Ok((headers, body(Box::pin(stream::iter(parts).flatten()), place)).into_response())
    })
}

/// The data of each disk wait on a connection of their own until their turn, so that the host keeps the copy.
async fn members(
    node: &Arc<Node>,
    call: &Call,
    snapshot: &str,
    vm: &Vm,
    format: DiskFormat,
) -> Result<Vec<Member>, Fault> {
    let (mut members, mut disks) = (Vec::new(), Vec::new());
    for (disk, number) in vm.spec.disks.iter().zip(1..) {
        let query = DiskQuery {
            snapshot: snapshot.to_owned(),
            disk: disk.name.to_string(),
            vmdk: format == DiskFormat::Vmdk,
            ..DiskQuery::default()
        };
        let mut data = snapshot_disks::read(node, call, &query).await?;
        let copy = whole(call, &mut data).await?;
        let name = format!("{}-disk{number}.{}", vm.metadata.name, format.as_str());
        let file = Some((name.clone(), format, copy.size_bytes));
        disks.push(ExportedDisk { capacity_bytes: copy.disk_bytes, file });
        members.push(Member { name, size_bytes: copy.size_bytes, sha256: copy.sha256, data });
    }
    members.insert(0, Member::text(format!("{}.ovf", vm.metadata.name), ovf::write(vm, &disks)));
    let lines = members.iter().map(Member::manifest_line).collect();
    members.push(Member::text(format!("{}.mf", vm.metadata.name), lines));
    Ok(members)
}
