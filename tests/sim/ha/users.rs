//! What admins and users ask of the leader.

use dunlin_model::cluster::ClusterSpec;
use dunlin_model::ha::HaSpec;
use dunlin_model::maintenance::Maintenance;
use dunlin_model::migration::{MigrationCause, MigrationLimits, MigrationSpec};
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::{Disk, DiskSource, Power, VmSpec};
use dunlin_model::{HostId, Kind, Labels, MigrationId, Name, SnapshotId, TaskId, document};
use dunlin_state::Write;
use dunlin_state::command::ObjectWrite;
use serde_json::json;
use uuid::Uuid;

use super::VMS;
use super::leader::{Leader, POOLS, pool_name, vm_id};
use crate::rng::Rng;

pub(super) const GROUP_SIZE: u64 = 2;

pub(super) fn create_object(kind: Kind, uid: Uuid, name: &str, spec: &serde_json::Value) -> Write {
    let object = document::object(kind, &json!({ "metadata": { "name": name }, "spec": spec })).unwrap();
    Write::Object(ObjectWrite::Create { uid, object: Box::new(object) })
}

impl Leader {
    /// Creates a VM that must not share a host with the others of its group.
    pub(super) fn create_vm(&mut self, number: u64, is_on_network: bool) {
        self.create_vm_with(number, is_on_network, |_| {});
    }

    /// The same with a change of its spec.
    pub(super) fn create_vm_with(
        &mut self,
        number: u64,
        is_on_network: bool,
        change: impl FnOnce(&mut VmSpec),
    ) {
        let vda = "vda".parse().unwrap();
        let disk = match is_on_network {
            false => Disk { pool: Some(pool_name()), ..Disk::new(vda, DiskSource::EmptyMib(1)) },
            true => Disk::new(vda, DiskSource::Url(format!("nbd://nas.example/{number}").parse().unwrap())),
        };
        let ha = Some(HaSpec { lease_pool: Some(pool_name()), ..HaSpec::default() });
        let mut spec = VmSpec { power: Power::Running, ha, disks: vec![disk], ..VmSpec::new(256) };
        let labels: Labels = [("group".to_owned(), (number / GROUP_SIZE).to_string())].into();
        spec.placement.apart_from.clone_from(&labels);
        change(&mut spec);
        let name = format!("v{number}").parse().unwrap();
        self.write(Write::CreateVm { uid: vm_id(number), own_uid: false, name, labels, spec }).unwrap();
    }

    pub(super) fn change_cluster(&mut self, change: impl FnOnce(&mut ClusterSpec)) {
        let cluster = self.state.cluster().unwrap();
        let (revision, mut spec) = (cluster.metadata.revision, cluster.spec.clone());
        change(&mut spec);
        self.write(Write::UpdateCluster { revision, labels: Labels::new(), spec }).unwrap();
    }

    /// Asks for a maintenance of all hosts, which may be refused.
    pub(super) fn maintain(&mut self, rng: &mut Rng) {
        let cluster = &self.state.cluster().unwrap().metadata;
        let act = Act::Maintain(Maintenance::default().into());
        let spec = TaskSpec { act, kind: Kind::Cluster, uid: cluster.uid.0, name: cluster.name.clone() };
        self.request(Write::CreateTask { uid: TaskId(rng.uuid()), name: "maintain".parse().unwrap(), spec });
    }

    /// Asks for a snapshot with memory, which may be refused.
    pub(super) fn snapshot(&mut self, number: u64, rng: &mut Rng) {
        let spec = json!({ "vm": vm_id(number), "vm_name": format!("v{number}"), "memory": true });
        let name: Name = format!("s{number}").parse().unwrap();
        self.request(Write::CreateSnapshot {
            uid: SnapshotId(rng.uuid()),
            name: name.clone(),
            labels: Labels::new(),
            task: TaskId(rng.uuid()),
            task_name: name,
            spec: serde_json::from_value(spec).unwrap(),
        });
    }

    pub(super) fn set_bmc(&mut self, uid: HostId) {
        let bmc =
            serde_json::from_value(json!({ "address": "ipmi://bmc.example", "user": "u", "password": "p" }))
                .unwrap();
        let revision = self.state.host(uid).unwrap().metadata.revision;
        let (labels, taints, resources) = Default::default();
        self.write(Write::UpdateHost {
            uid,
            revision,
            labels,
            cordoned: false,
            rack: None,
            zone: None,
            taints,
            resources,
            bmc: Some(bmc),
        })
        .unwrap();
    }

    /// Asks for a migration, a backup or a disk move, which may be refused.
    pub(super) fn start_work(&mut self, rng: &mut Rng) {
        let (vm, uid) = (vm_id(rng.below(VMS)), rng.uuid());
        let vm_name = self.state.vm(vm).unwrap().metadata.name.clone();
        let (name, other): (Name, Name) =
            (format!("w{}", self.state.index()).parse().unwrap(), POOLS[1].parse().unwrap());
        let write = match rng.below(4) {
            0 => {
                create_object(Kind::Backup, uid, name.as_str(), &json!({ "vm_name": vm_name, "pool": other }))
            }
            1 => {
                let act = Act::MoveDisk {
                    disk: "vda".parse().unwrap(),
                    pool: Some(other),
                    host: None,
                    bandwidth_mib_s: 0,
                };
                Write::CreateTask {
                    uid: TaskId(uid),
                    name,
                    spec: TaskSpec { act, kind: Kind::Vm, uid: vm.0, name: vm_name },
                }
            }
            _ => {
                let limits = MigrationLimits { timeout_s: Some(60), ..MigrationLimits::default() };
                let spec = MigrationSpec {
                    vm,
                    vm_name,
                    to: None,
                    cause: MigrationCause::User,
                    limits,
                    grounds: None,
                };
                Write::CreateMigration { uid: MigrationId(uid), name, spec }
            }
        };
        self.request(write);
    }

    fn request(&mut self, write: Write) {
        if self.is_there()
            && let Err(refused) = self.write(write)
        {
            tracing::debug!(refused);
        }
    }
}
