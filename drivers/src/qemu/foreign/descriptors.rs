//! Puts the names of files and interfaces into a command line that has their descriptors, as that of a released guest does.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::options::Options;
use crate::qemu::fd_sets;

/// The arguments of the process in this folder of /proc, as they would be if it had opened everything itself.
pub(super) fn resolve(arguments: &[String], process: &Path) -> Vec<String> {
    let set = |pair: &[String]| {
        let options = Options::read(&pair[1]);
        let filename = fd_sets::filename(options.get("set")?.parse().ok()?);
        Some((json!(filename).to_string(), json!(options.get("opaque")?).to_string()))
    };
    let sets: Vec<_> = arguments.windows(2).filter(|pair| pair[0] == "-add-fd").filter_map(set).collect();
    let in_json =
        |argument: &String| sets.iter().fold(argument.clone(), |text, (set, path)| text.replace(set, path));
    let one = |argument: &String| {
        file(argument, process).or_else(|| tap(argument, process)).unwrap_or_else(|| in_json(argument))
    };
    arguments.iter().map(one).collect()
}

fn file(argument: &str, process: &Path) -> Option<String> {
    let descriptor: u32 = argument.strip_prefix("/proc/self/fd/")?.parse().ok()?;
    fs::read_link(process.join(format!("fd/{descriptor}"))).ok()?.into_os_string().into_string().ok()
}

fn tap(argument: &str, process: &Path) -> Option<String> {
    let (backend, descriptor) = argument.rsplit_once(",fd=").filter(|_| argument.starts_with("tap,"))?;
    let info =
        fs::read_to_string(process.join(format!("fdinfo/{}", descriptor.parse::<u32>().ok()?))).ok()?;
    let interface = info.lines().find_map(|line| line.strip_prefix("iff:"))?.trim();
    Some(format!("{backend},ifname={interface}"))
}
