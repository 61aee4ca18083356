//! Changes devices that a guest keeps: grows disks, limits them, and changes discs in CD-ROM drives.
//!
//! QEMU is asked for the current state first, so a change that was made but not recorded is noticed.

use std::collections::BTreeMap;
use std::path::PathBuf;

use dunlin_model::Name;
use dunlin_model::vm::DiskLimits;
use serde_json::{Value, json};

use super::confinement::{self, cgroup};
use super::fault::Fault;
use super::owner::{Answer, Owner};
use super::qmp::QmpError;
use super::{access, command, copy_before_write, pci};
use crate::hypervisor::{Adjustment, DeviceName, LaunchCdrom};
use crate::on_own_thread;

impl Owner {
    /// Changes a device as asked for.
    pub(super) async fn adjust(&mut self, adjustment: &Adjustment) -> Result<Answer, Fault> {
        self.be_free_to_change()?;
        match adjustment {
            Adjustment::DiskBytes(disk, bytes) => self.grow(disk, *bytes).await?,
            Adjustment::Medium(drive) => self.change_medium(drive).await?,
            Adjustment::Cpus(cpus) => self.resize_cpus(*cpus).await?,
            Adjustment::MemoryMib(mem_mib) => self.resize_memory(*mem_mib).await?,
            Adjustment::CpuTune(tune) => {
                self.record.cpu_tune = *tune;
                self.store(false).await?;
                self.tune_cpu().await?;
            }
            Adjustment::Link(index, is_up) => self.set_link(*index, *is_up).await?,
            Adjustment::DiskLimits(disk, limits) => self.limit(&self.node_of(disk)?, *limits).await?,
        }
        Ok(Answer::Done)
    }

    /// Gives the present vCPUs the recorded shares and limit, if this host can. Otherwise `doctor` says so.
    pub(super) async fn tune_cpu(&self) -> Result<(), Fault> {
        let support = confinement::support(&self.site).await;
        let Some(parent) = support.cgroup.clone().filter(|_| support.cpu_tune_problem.is_empty()) else {
            return Ok(());
        };
        let vcpus = self.qmp.run("query-cpus-fast", json!({})).await?;
        let threads: Vec<u64> =
            vcpus.as_array().into_iter().flatten().filter_map(|vcpu| vcpu["thread-id"].as_u64()).collect();
        let (name, pid, tune) = (self.record.cgroup_name(), self.process.id.pid, self.record.cpu_tune);
        let tuned = on_own_thread(move || cgroup::tune(&parent, &name, pid, &threads, tune)).await;
        match tuned {
            Err(error) if !tune.is_default() => {
                Err(Fault::Refused(format!("cannot set its CPU shares and limit: {error}")))
            }
            // A VM that asks for nothing also runs without a cgroup.
            _ => Ok(()),
        }
    }

    /// Plugs the cable of a NIC in or out.
    pub(super) async fn set_link(&self, index: usize, is_up: bool) -> Result<(), Fault> {
        self.qmp.run("set_link", json!({ "name": command::netdev(index), "up": is_up })).await?;
        Ok(())
    }

    /// Grows a disk. The guest's kernel sees the new size at once.
    async fn grow(&mut self, disk: &Name, bytes: u64) -> Result<(), Fault> {
        let node = self.node_of(disk)?;
        let sizes = self.virtual_sizes().await?;
        let has = sizes.get(&node).copied().unwrap_or(0);
        if has > bytes {
            let why = format!("disk {disk} is {} MiB, and disks cannot shrink", has >> 20);
            return Err(Fault::Refused(why));
        }
        if has < bytes {
            if sizes.contains_key(&copy_before_write::filter_node(&node)) {
                return Err(Fault::BackedUp(disk.clone()));
            }
            self.drop_broken_logs(&node).await?;
            self.qmp.run("block_resize", json!({ "node-name": node, "size": bytes })).await?;
        }
        self.measure_disks().await?;
        Ok(self.store(true).await?)
    }

    /// Limits what the guest does with the disk on this block node. Mirrors and exports of the disk are not limited.
    pub(super) async fn limit(&self, node: &str, limits: DiskLimits) -> Result<(), Fault> {
        let all = self.qmp.run("query-block", json!({})).await?;
        let view = command::view(node);
        let is_on = |one: &&Value| {
            let top = one["inserted"]["node-name"].as_str().map(copy_before_write::disk_node);
            top == Some(node) || top == Some(view.as_str())
        };
        let found = all.as_array().into_iter().flatten().find(is_on);
        let device = found.and_then(|one| one["qdev"].as_str());
        let device = device.ok_or_else(|| Fault::Refused(format!("no guest device uses {node}")))?;
        let DiskLimits { iops, read_iops, write_iops, mib_s, read_mib_s, write_mib_s } = limits;
        let throttle = json!({
            "id": device, "iops": iops, "iops_rd": read_iops, "iops_wr": write_iops,
            "bps": mib_s << 20, "bps_rd": read_mib_s << 20, "bps_wr": write_mib_s << 20,
        });
        self.qmp.run("block_set_io_throttle", throttle).await?;
        Ok(())
    }

    /// Inserts a disc into a CD-ROM drive, or removes it. A guest that uses the disc has locked the drive. QEMU asks it
    /// to unlock the drive, which it may do later.
    pub(super) async fn change_medium(&mut self, drive: &LaunchCdrom) -> Result<(), Fault> {
        let id = command::drive_id(&drive.name);
        let all = self.block_devices().await?;
        let has = all.as_array().into_iter().flatten().find(|one| one["qdev"] == id.as_str());
        let has = has.ok_or_else(|| Fault::Refused(format!("the VM has no CD drive {}", drive.name)))?;
        let file = has["inserted"]["file"].as_str().map(PathBuf::from);
        if file == drive.medium {
            return Ok(());
        }
        let changed = match &drive.medium {
            None => self.qmp.run("eject", json!({ "id": id })).await,
            Some(path) => {
                let access = self.pass_disk(&access::medium(path), true).await?;
                let filename = format!("{}:{}", access.driver(), access.filename);
                let medium = json!({
                    "id": id, "filename": filename, "format": "raw", "read-only-mode": "read-only",
                });
                self.qmp.run("blockdev-change-medium", medium).await
            }
        };
        match changed {
            Err(QmpError::Refused { desc, .. }) if desc.contains("is locked") => {
                Err(Fault::Busy(format!("the guest has locked the tray of drive {}", drive.name)))
            }
            changed => Ok(changed.map(drop)?),
        }
    }

    /// The size of each block node as the guest sees it, bytes.
    pub(super) async fn virtual_sizes(&self) -> Result<BTreeMap<String, u64>, Fault> {
        let nodes = self.qmp.run("query-named-block-nodes", json!({ "flat": true })).await?;
        let size = |node: &Value| {
            Some((node["node-name"].as_str()?.to_owned(), node["image"]["virtual-size"].as_u64()?))
        };
        Ok(nodes.as_array().into_iter().flatten().filter_map(size).collect())
    }

    /// The block node of a disk.
    pub(super) fn node_of(&self, disk: &Name) -> Result<String, Fault> {
        let taken = self.record.pci.taken.get(&pci::key(&DeviceName::Disk(disk.clone())));
        let mut fixed = self.record.local_disks.iter().chain(&self.record.shared_disks);
        let fixed = fixed.find(|(_, name)| name == disk).map(|(node, _)| node.clone());
        let node = taken.and_then(|taken| taken.node.clone()).or(fixed);
        node.ok_or_else(|| Fault::Refused(format!("the device of disk {disk} is not known")))
    }
}
