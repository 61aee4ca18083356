//! The kernel's settings below `net`, for the network namespace of the calling thread.

use std::io;

use crate::Error;

const ROOT: &str = "/proc/sys/net";

/// None: the kernel has no such key.
pub(crate) fn read(key: &str) -> Option<String> {
    std::fs::read_to_string(format!("{ROOT}/{key}")).ok().map(|value| value.trim().to_owned())
}

pub(crate) fn has(key: &str, value: &str) -> bool {
    read(key).is_some_and(|has| has == value)
}

/// A kernel without IPv6 has no keys for it, and needs none.
pub(crate) fn write(key: &str, value: &str) -> Result<(), Error> {
    match std::fs::write(format!("{ROOT}/{key}"), value) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        written => written.map_err(Error::system(format!("set the sysctl net/{key}"))),
    }
}

/// The interfaces that have settings for `ipv4` or `ipv6`.
pub(crate) fn interfaces(version: &str) -> impl Iterator<Item = String> + use<> {
    let entries = std::fs::read_dir(format!("{ROOT}/{version}/conf")).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| name != "all" && name != "default")
}
