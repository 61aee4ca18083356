//! Shared code of end-to-end tests and benchmarks: a real cluster with real processes and guests, and ways to observe it.
//!
//! It contains no product code. A cluster is started with `dunlin up`, controlled with `dunlin`, and observed from outside: its processes
//! in /proc, and its guests' disks on the host. Of the product's types, only those of the model are used.

#![allow(clippy::print_stdout)] // What a test or bench says is meant for its reader.

mod background;
mod bulk;
pub mod ceph;
pub mod client;
pub mod condition;
pub mod console;
pub mod fleet;
pub mod folders;
pub mod follower;
pub mod libvirtd;
pub mod linear;
pub mod network;
pub mod overload;
pub mod played;
pub mod pool;
pub mod process;
mod program;
pub mod ring;
pub mod s3;
pub mod sealed;
pub mod tofu;
pub mod vzdump;

pub use background::Background;
pub use condition::eventually;
pub use console::console;
pub use fleet::{Fleet, FleetOptions, Output};
pub use folders::HostFolders;
pub use follower::Follower;
pub use ring::Ring;
