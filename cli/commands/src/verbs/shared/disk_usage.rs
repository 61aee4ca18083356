//! Asks for the space that disks take.

use dunlin_model::Kind;
use dunlin_model::disk_usage::{DiskUsage, DiskUsageRequest, DiskUsages};
use dunlin_proto::v1;

use crate::failure::Failure;
use crate::verbs::{Session, unless_older};

pub(crate) async fn fetch(session: &Session, kind: Kind, name: String) -> Result<Vec<DiskUsage>, Failure> {
    let request: v1::DiskUsageRequest = DiskUsageRequest { kind, name }.into();
    let found = session.fleet.monitor(async |mut client| {
        client.get_disk_usage(request.clone()).await.map_err(|status| unless_older(status, "measure disks"))
    });
    Ok(DiskUsages::try_from(found.await?)?.disks)
}
