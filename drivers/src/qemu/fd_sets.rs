//! Passes open files to QEMU, which is [not allowed](super::confinement) to open them.
//!
//! Each file is a set of descriptors, which QEMU opens as `/dev/fdset/N` (its manual, `-add-fd`). QEMU stores the path of the file with
//! the set. So a later agent needs no record to find out which file a block node has.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::block_nodes::file_node;
use super::command::escaped;
use super::fault::Fault;
use super::owner::Owner;
use super::qmp::QmpError;

/// The name by which QEMU opens a set.
pub(super) fn filename(set: u64) -> String {
    format!("/dev/fdset/{set}")
}

/// The paths of files, by the numbers of their sets.
#[derive(Clone, Debug, Default)]
pub(super) struct SetPaths(BTreeMap<u64, PathBuf>);

impl SetPaths {
    /// Puts the paths into a message of QEMU.
    pub(super) fn put_into(&self, message: &str) -> String {
        // Higher numbers first: the name of set 1 is the beginning of that of set 10.
        let put = |text: String, (set, path): (&u64, &PathBuf)| {
            text.replace(&filename(*set), &path.to_string_lossy())
        };
        self.0.iter().rev().fold(message.to_owned(), put)
    }

    /// Replaces the name of the file in each block node by its path.
    fn put_into_nodes(&self, nodes: &mut [Value]) {
        let name = |node: &Value| node["node-name"].as_str().unwrap_or_default().to_owned();
        let paths: BTreeMap<String, &PathBuf> =
            self.0.iter().map(|(set, path)| (filename(*set), path)).collect();
        let path = |node: &Value| Some((name(node), *paths.get(node["image"]["filename"].as_str()?)?));
        let by_node: BTreeMap<String, &PathBuf> = nodes.iter().filter_map(path).collect();
        for node in nodes {
            // A format node with a backing file has all its options in place of a name.
            if let Some(path) = by_node.get(&name(node)).or_else(|| by_node.get(&file_node(&name(node)))) {
                node["image"]["filename"] = json!(path.to_string_lossy());
            }
        }
    }
}

/// Files that are to be passed.
#[derive(Debug, Default)]
pub(super) struct FdSets {
    /// The number of the next set.
    next: u64,
    files: Vec<(u64, PathBuf, OwnedFd)>,
}

impl FdSets {
    /// Adds the file that was opened at `path`. Returns the name by which QEMU opens it.
    pub(super) fn add(&mut self, path: &Path, file: impl Into<OwnedFd>) -> String {
        let set = self.next;
        self.next += 1;
        self.files.push((set, path.to_owned(), file.into()));
        filename(set)
    }

    pub(super) fn paths(&self) -> SetPaths {
        SetPaths(self.files.iter().map(|(set, path, _)| (*set, path.clone())).collect())
    }

    /// The descriptors that a new process has to inherit.
    pub(super) fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        self.files.iter().map(|(.., file)| file.as_raw_fd())
    }

    /// The values of `-add-fd` for a new process.
    pub(super) fn options(&self) -> Vec<String> {
        let option = |(set, path, file): &(u64, PathBuf, OwnedFd)| {
            format!("fd={},set={set},opaque={}", file.as_raw_fd(), escaped(path))
        };
        self.files.iter().map(option).collect()
    }
}

impl Owner {
    /// No files yet, with numbers that the running process does not use.
    pub(super) async fn new_fd_sets(&self) -> Result<FdSets, Fault> {
        let sets = self.qmp.run("query-fdsets", json!({})).await?;
        let used = sets.as_array().into_iter().flatten().filter_map(|set| set["fdset-id"].as_u64());
        Ok(FdSets { next: used.max().map_or(0, |last| last.saturating_add(1)), files: Vec::new() })
    }

    /// Passes files to the running process.
    pub(super) async fn pass(&self, sets: FdSets) -> Result<(), Fault> {
        for (set, path, file) in sets.files {
            self.qmp.add_fd(json!({ "fdset-id": set, "opaque": path.to_string_lossy() }), file).await?;
        }
        Ok(())
    }

    async fn set_paths(&self) -> Result<SetPaths, QmpError> {
        let sets = self.qmp.run("query-fdsets", json!({})).await?;
        let path = |set: &Value| Some((set["fdset-id"].as_u64()?, set["fds"][0]["opaque"].as_str()?.into()));
        Ok(SetPaths(sets.as_array().into_iter().flatten().filter_map(path).collect()))
    }

    async fn query_nodes(&self) -> Result<Vec<Value>, QmpError> {
        match self.qmp.run("query-named-block-nodes", json!({ "flat": true })).await? {
            Value::Array(nodes) => Ok(nodes),
            other => Err(QmpError::Malformed(format!("no list of block nodes in {other}"))),
        }
    }

    /// The response to `query-named-block-nodes`, with the paths of files in `image.filename`.
    pub(super) async fn block_nodes(&self) -> Result<Vec<Value>, QmpError> {
        let mut nodes = self.query_nodes().await?;
        self.set_paths().await?.put_into_nodes(&mut nodes);
        Ok(nodes)
    }

    /// The response to `query-block`, with the paths of files in `inserted.file`.
    pub(super) async fn block_devices(&self) -> Result<Value, QmpError> {
        let nodes = self.block_nodes().await?;
        let mut devices = self.qmp.run("query-block", json!({})).await?;
        for inserted in devices.as_array_mut().into_iter().flatten().filter_map(|one| one.get_mut("inserted"))
        {
            if let Some(node) = nodes.iter().find(|node| node["node-name"] == inserted["node-name"]) {
                inserted["file"] = node["image"]["filename"].clone();
            }
        }
        Ok(devices)
    }

    /// Ends a verb that has passed files or removed block nodes: puts paths into its error, and closes what is not used.
    pub(super) async fn settle_files<T>(&mut self, mut result: Result<T, Fault>) -> Result<T, Fault> {
        match &mut result {
            Err(Fault::Qmp(QmpError::Refused { desc, .. })) => *desc = self.set_paths().await?.put_into(desc),
            // QEMU does not respond.
            Err(Fault::Qmp(_)) => return result,
            _ => {}
        }
        let closed = self.close_unused_files().await;
        self.note(closed);
        result
    }

    /// Has QEMU close the files that no block node has. The log of the console stays open by a descriptor of its own.
    pub(super) async fn close_unused_files(&mut self) -> Result<(), Fault> {
        let nodes = self.query_nodes().await?;
        let is_used =
            |set: &u64| nodes.iter().any(|node| node["image"]["filename"] == filename(*set).as_str());
        let unused: Vec<u64> = self.set_paths().await?.0.into_keys().filter(|set| !is_used(set)).collect();
        // Before 9.1, QEMU closes them only while vCPUs run (`monitor_fdset_cleanup`).
        self.closes_files_on_resume = !self.running && !unused.is_empty();
        for set in unused {
            self.qmp.take_back(set).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Paths replace the names of sets in messages and in block nodes, also in one that lists its options. Other names stay.
    #[test]
    fn sets_are_shown_as_paths() {
        let paths = SetPaths([(1, "/d/a".into()), (10, "/d/b".into())].into());
        assert_eq!(paths.put_into("[/dev/fdset/10] and /dev/fdset/1"), "[/d/b] and /d/a");
        let mut nodes = [
            ("disk0", "json:{}"),
            ("disk0-file", "/dev/fdset/10"),
            ("#block7", "/dev/fdset/1"),
            ("disk0-cow", "json:{}"),
            ("disk1", "/opened/by/path"),
        ]
        .map(|(name, file)| json!({ "node-name": name, "image": { "filename": file } }));
        paths.put_into_nodes(&mut nodes);
        let files = nodes.map(|node| node["image"]["filename"].clone());
        assert_eq!(files, ["/d/b", "/d/b", "/d/a", "json:{}", "/opened/by/path"]);
    }
}
