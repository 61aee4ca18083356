//! Uploads that become volumes or images, and copies of disks for downloads. Knows nothing of connections.

pub mod disk_copies;
pub mod fetch;
pub mod file_stream;
pub mod uploads;
