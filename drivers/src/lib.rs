//! Drivers: they run the VMs and containers of one host with QEMU, LXC, User Mode Linux or libvirt. All of them
//! implement the trait [`Hypervisor`].
//!
//! A driver knows nothing of the cluster, its placement and its tasks. The agent calls a driver for one guest at a time, and learns
//! from [`Notice`]s what happens to guests. Calls may be repeated: each names the VM and, where that matters, its incarnation.

mod clock;
#[cfg(any(test, feature = "conformance"))]
pub mod conformance;
mod delegated_cgroup;
pub mod disk_file;
pub mod error;
pub mod files;
pub mod footprint;
pub mod freezer;
pub mod guest_agent;
mod guest_state;
pub mod guestfs;
pub mod hypervisor;
pub mod import;
pub mod libvirt;
mod logs;
pub mod lxc;
pub mod nbd;
mod origin;
mod own_thread;
pub mod passthrough;
mod picture;
mod process;
mod process_tree;
pub mod qemu;
mod run_dir;
pub mod simulated;
pub mod uml;
pub mod watchdog;

pub use error::DriverError;
pub use hypervisor::{Guest, Hypervisor, Launch, LaunchMode, Notice};
pub use own_thread::on_own_thread;
pub use process::lower_priority;
