//! A folder with different content on every host. Normally all hosts see the same files of this machine, so shared and separate disks could
//! not be distinguished.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use crate::Fleet;

/// The folder. It needs the network namespaces of the hosts: `ip netns exec NAME` mounts the content of /etc/netns/NAME over /etc for the
/// process that it starts (ip-netns(8)), and so for its guests.
#[derive(Debug)]
pub struct HostFolders {
    path: PathBuf,
    /// The real folder of each host.
    behind: Vec<PathBuf>,
    /// Files and folders that were created in /etc/netns.
    netns: Vec<PathBuf>,
}

impl HostFolders {
    /// Creates the folder, and restarts the agents so that they see it. Fails without root, because the hosts then have no namespaces.
    pub fn make(fleet: &Fleet) -> anyhow::Result<Self> {
        let text = std::fs::read(fleet.dir().join("fleet.json")).context("reading the fleet's record")?;
        let plan: serde_json::Value = serde_json::from_slice(&text)?;
        ensure!(plan["namespaces"] == true, "hosts have no file systems of their own: run the test as root");
        let tag = plan["tag"].as_str().context("no tag")?;
        let path = PathBuf::from(format!("/etc/dunlin-test-{tag}"));
        let mut folders = Self { path: path.clone(), behind: Vec::new(), netns: Vec::new() };
        std::fs::create_dir_all(&path)?;
        for number in 1..=plan["hosts"].as_u64().context("no hosts")? {
            let behind = fleet.scratch().join(format!("own-{number}"));
            let netns = PathBuf::from(format!("/etc/netns/dunlin-{tag}-{number}"));
            std::fs::create_dir_all(&behind)?;
            std::fs::create_dir_all(&netns)?;
            std::os::unix::fs::symlink(&behind, netns.join(path.file_name().context("a name")?))?;
            folders.behind.push(behind);
            folders.netns.push(netns);
            fleet.agent(&format!("host-{number}"))?.kill()?;
        }
        fleet.up()?;
        Ok(folders)
    }

    /// The path of a file in it, which is the same on every host.
    #[must_use]
    pub fn path(&self, file: &str) -> PathBuf {
        self.path.join(file)
    }

    /// The real folder of one host.
    pub fn behind(&self, host: &str) -> anyhow::Result<&Path> {
        let number: usize = host.strip_prefix("host-").and_then(|n| n.parse().ok()).context("no host")?;
        Ok(self.behind.get(number - 1).context("no such host")?)
    }

    /// Sorted names of one host's files.
    pub fn names(&self, host: &str) -> anyhow::Result<Vec<String>> {
        let entries = std::fs::read_dir(self.behind(host)?)?;
        let mut names: Vec<_> =
            entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        Ok(names)
    }
}

impl Drop for HostFolders {
    fn drop(&mut self) {
        for folder in self.netns.iter().chain([&self.path]) {
            if let Err(error) = std::fs::remove_dir_all(folder) {
                tracing::error!(folder = %folder.display(), %error, "a test leaves a folder behind");
            }
        }
    }
}
