//! The floppy drive of a guest, as options of QEMU. The board `pc` has a controller for it, for `q35` one is added.

use dunlin_model::vm::MachineType;

use super::access;
use super::block_nodes::{Access, nodes};
use super::caching::Aio;
use super::fault::Fault;
use super::fd_sets::FdSets;
use crate::hypervisor::Launch;

/// Name of the block node.
const NODE: &str = "floppy";

/// Opens its file, if the VM has one.
pub(super) async fn open(launch: &Launch, sets: &mut FdSets) -> Result<Access, Fault> {
    match &launch.floppy {
        Some(path) => access::open(&access::medium(path), true, Aio::Threads, sets).await,
        None => Ok(Access::default()),
    }
}

/// The options for the drive. It is the last in the boot order, after all disks and CD-ROM drives.
pub(super) fn options(launch: &Launch, access: &Access) -> Vec<(&'static str, String)> {
    if launch.floppy.is_none() && launch.spec.floppy.is_none() {
        return Vec::new();
    }
    let last = super::boot_order::BootOrder::of(launch).index("floppy");
    let mut options = vec![("-global", format!("isa-fdc.bootindexA={last}"))];
    if launch.spec.machine != MachineType::Pc {
        options.push(("-device", "isa-fdc".to_owned()));
    }
    let Some(path) = &launch.floppy else {
        options.push(("-device", "floppy".to_owned()));
        return options;
    };
    options
        .extend(nodes(&access::medium(path), NODE, true, access).map(|node| ("-blockdev", node.to_string())));
    options.push(("-device", format!("floppy,drive={NODE}")));
    options
}
