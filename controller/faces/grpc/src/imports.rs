//! Plans the import of VMs from other hypervisors. The client uploads their disks and creates them.

use dunlin_appliance::manifest::{self, Algorithm, Checksum};
use dunlin_appliance::{DiskData, Options, Plan, PlannedDisk, ovf};
use dunlin_model::network::Network;
use dunlin_model::{Fault, Invalid};
use dunlin_proto::v1::import_disk::{Data, Volume};
use dunlin_proto::{Wire as _, read, v1};
use dunlin_service::calls::{Call, Node, imports};

use super::translate::{Of, Translate as _};

pub(super) async fn plan(
    node: &Node,
    call: &Call,
    request: v1::PlanImportRequest,
) -> Result<v1::PlanImportResponse, Fault> {
    let v1::PlanImportRequest { descriptor, file, manifest, options } = request;
    let options = read_options(options.unwrap_or_default()).map_err(|invalid| invalid.under("options"))?;
    let project = options.project.clone();
    let respond = move |networks: &[Network], target| {
        let plans = dunlin_appliance::plan(&descriptor, &file, &options, networks)?;
        Ok(v1::PlanImportResponse {
            plans: plans.into_iter().map(|plan| Of::of(plan.at(target))).collect(),
            configurations: ovf::configurations(&descriptor),
            checksums: manifest::parse("manifest", &manifest)?.into_iter().map(Of::of).collect(),
        })
    };
    imports::plan(node, call, project, respond).await
}

fn read_options(options: v1::ImportOptions) -> Result<Options, Invalid> {
    let v1::ImportOptions { name, project, pool, map, configuration, new_identity } = options;
    Ok(Options {
        name: read(name, "name")?,
        project: read(project, "project")?,
        pool: read(pool, "pool")?,
        map: read(map, "map")?,
        configuration,
        new_identity,
    })
}

impl Of<Plan> for v1::ImportPlan {
    fn of(Plan { name, labels, spec, disks, efi_disk: _, networks, remarks }: Plan) -> Self {
        Self {
            name: name.to_wire(),
            labels,
            spec: Some(spec.into()),
            disks: disks.into_iter().map(Of::of).collect(),
            networks,
            remarks: remarks.to_wire(),
        }
    }
}

impl Of<PlannedDisk> for v1::ImportDisk {
    fn of(PlannedDisk { volume, pool, size_bytes, data }: PlannedDisk) -> Self {
        Self { volume: volume.to_wire(), pool: pool.to_wire(), size_bytes, data: Some(data.translate()) }
    }
}

impl Of<DiskData> for Data {
    fn of(data: DiskData) -> Self {
        match data {
            DiskData::File(name) => Self::File(name),
            DiskData::Volume { id, format } => Self::SourceVolume(Volume { id, format: format.to_wire() }),
            DiskData::Device(name) => Self::Device(name),
        }
    }
}

impl Of<Checksum> for v1::ImportChecksum {
    fn of(Checksum { file, algorithm, digest }: Checksum) -> Self {
        let algorithm = match algorithm {
            Algorithm::Sha1 => v1::ImportHash::Sha1,
            Algorithm::Sha256 => v1::ImportHash::Sha256,
            Algorithm::Sha512 => v1::ImportHash::Sha512,
        };
        Self { file, algorithm: algorithm.into(), digest }
    }
}
