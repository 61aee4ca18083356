//! Uploads that become volumes or images, and copies of disks for downloads. Knows nothing of connections.

pub(crate) mod disk_copies;
pub(crate) mod fetch;
pub(crate) mod uploads;
