//! Flags that only exist for new VMs: disks, drives, network cards, and the files that the guest reads at its first boot.
//!
//! Everything else can also be changed later and is in [`VmFlags`].

use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_model::vm::VmSpec;
use dunlin_model::vm::cloud_init::{NETWORK_CONFIG_MAX, USER_DATA_MAX};
use dunlin_model::vm::fw_cfg::FW_CFG_BYTES_MAX;
use dunlin_model::vm::ignition::IGNITION_BYTES_MAX;
use dunlin_model::{Invalid, Secret};

use super::device_flags::{cdrom, nic};
use super::disk_flag::disk;
use super::port_flags::PortFlags;
use super::vm_flags::VmFlags;
use crate::args::{key_value, once};
use crate::cloud_init;

/// Memory of a VM without `--mem-mib`, MiB.
const MEM_MIB_DEFAULT: u64 = 512;

#[derive(Debug, Args)]
pub struct NewVmFlags {
    /// Disk: image=NAME, empty=SIZE (as in 20G; a number alone is in MiB), volume=NAME, backup=BACKUP/DISK, path=/ON/HOST or
    /// url=URL (on the network: iscsi://, nbd:// or rbd:); then name=, size=SIZE to grow it to, pool=NAME (storage pool to create it
    /// in), linked (store only what differs from the image, and read the rest from a copy that the pool keeps), bus=virtio|sata|ide,
    /// format=qcow2|raw|vmdk, shared (all hosts have it), ro (read-only),
    /// cache=default|none|writeback|writethrough|directsync|unsafe, sector=512|4096 (bytes), user= and password= for the server of a URL,
    /// and limits: iops=, read-iops=, write-iops=, mib-s=, read-mib-s=, write-mib-s=
    #[arg(long = "disk", value_name = "SOURCE[,KEY=VALUE]")]
    disks: Vec<String>,
    /// CD-ROM drive with an image, with a file on the host, or without a medium: image:NAME, /PATH or empty
    #[arg(long = "cd", value_name = "[NAME=]MEDIUM")]
    cds: Vec<String>,
    /// Network card: user, network=NAME or tap=INTERFACE; then model=virtio|e1000|e1000e|rtl8139, mac=, and limits:
    /// in-mib-s= to the guest, out-mib-s= from it; on a managed network also ip=, ip6=, groups=NAME+NAME, publish=HOST:GUEST,
    /// allow-spoofing, vlan= and trunk=10+20-29
    #[arg(long = "nic", value_name = "KIND[,KEY=VALUE]")]
    nics: Vec<String>,
    #[command(flatten)]
    ports: PortFlags,
    /// File with cloud-init user data: a cloud-config or a script
    #[arg(long, value_name = "FILE")]
    user_data: Option<PathBuf>,
    /// File with the cloud-init network configuration
    #[arg(long, value_name = "FILE")]
    network_config: Option<PathBuf>,
    /// File with a configuration for Ignition (Fedora CoreOS, Flatcar), in JSON
    #[arg(long, value_name = "FILE")]
    pub ignition: Option<PathBuf>,
    /// File that the firmware hands to the guest (QEMU's fw_cfg): its name there, and a text file with its content
    #[arg(long = "fw-cfg", value_name = "opt/NAME=FILE", value_parser = key_value)]
    fw_cfg: Vec<(String, String)>,
    #[command(flatten)]
    pub settings: VmFlags,
}

impl NewVmFlags {
    /// Makes a spec from the flags alone.
    pub fn spec(&self) -> Result<VmSpec, Invalid> {
        let mut spec = VmSpec::new(MEM_MIB_DEFAULT);
        self.apply(&mut spec)?;
        Ok(spec)
    }

    /// Applies the flags to `spec`, which may come from a file.
    pub fn apply(&self, spec: &mut VmSpec) -> Result<(), Invalid> {
        self.settings.apply(spec)?;
        for text in &self.disks {
            spec.disks.push(disk(text, spec.disks.len())?);
        }
        for text in &self.cds {
            let drive = cdrom(text, spec.cdroms.len())?;
            spec.cdroms.push(drive);
        }
        for text in &self.nics {
            spec.nics.push(nic(text)?);
        }
        self.ports.apply(&mut spec.nics)?;
        self.apply_files(spec)
    }

    /// Adds the files that the guest reads when it starts.
    fn apply_files(&self, spec: &mut VmSpec) -> Result<(), Invalid> {
        for (name, file) in once("--fw-cfg", &self.fw_cfg)? {
            let content = cloud_init::read("--fw-cfg", Path::new(&file), FW_CFG_BYTES_MAX)?;
            spec.fw_cfg.insert(name, Secret::new(content));
        }
        if let Some(file) = &self.user_data {
            let told = Secret::new(cloud_init::read("--user-data", file, USER_DATA_MAX)?);
            spec.cloud_init.get_or_insert_default().user_data = Some(told);
        }
        if let Some(file) = &self.ignition {
            spec.ignition = Some(Secret::new(cloud_init::read("--ignition", file, IGNITION_BYTES_MAX)?));
        }
        if let Some(file) = &self.network_config {
            spec.cloud_init.get_or_insert_default().network_config =
                cloud_init::read("--network-config", file, NETWORK_CONFIG_MAX)?;
        }
        Ok(())
    }
}
