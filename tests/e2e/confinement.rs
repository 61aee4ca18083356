//! Tests that a guest's QEMU is refused the files of its host. It is told over its monitor to open them, and so has exactly the rights of
//! a guest that has taken it over.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use dunlin_tests::{Fleet, FleetOptions};
use serde_json::{Value, json};

/// The monitor of a QEMU whose agent has ended.
struct Monitor(BufReader<UnixStream>);

impl Monitor {
    fn connect(folder: &Path) -> anyhow::Result<Self> {
        // The path of its socket may be too long for an address.
        let folder = std::fs::File::open(folder)?;
        let short = format!("/proc/self/fd/{}/qmp.sock", std::os::fd::AsRawFd::as_raw_fd(&folder));
        let mut monitor = Self(BufReader::new(UnixStream::connect(short)?));
        monitor.run("qmp_capabilities", &json!({}))?;
        Ok(monitor)
    }

    /// The error of a command. Empty if it succeeds.
    fn run(&mut self, command: &str, arguments: &Value) -> anyhow::Result<String> {
        writeln!(self.0.get_mut(), "{}", json!({ "execute": command, "arguments": arguments, "id": 1 }))?;
        for line in (&mut self.0).lines() {
            let message: Value = serde_json::from_str(&line?)?;
            if message["id"] == 1 {
                return Ok(message["error"]["desc"].as_str().unwrap_or_default().to_owned());
            }
        }
        anyhow::bail!("QEMU has closed its monitor")
    }

    fn open(&mut self, file: &Path) -> anyhow::Result<String> {
        let node = json!({ "driver": "file", "node-name": "tried", "filename": file, "read-only": true, "locking": "off" });
        self.run("blockdev-add", &node)
    }
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// QEMU can open no file of the agent or the controller, among them their keys and the disk of another VM. `doctor` finds nothing
/// missing.
#[test]
fn real_qemu_is_refused_the_files_of_its_host() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    for vm in ["mine", "other"] {
        fleet.ok(&[
            "vm",
            "create",
            vm,
            "--mem-mib",
            "32",
            "--disk",
            "empty=8,format=raw",
            "--start",
            "--wait",
        ])?;
    }
    let doctor = fleet.run(&["doctor"])?.stdout;
    ensure!(doctor.contains("driver") && !doctor.contains("confined"), "{doctor}");
    let (mine, other) = (fleet.vm("mine")?, fleet.vm("other")?);
    let environment =
        std::fs::read_to_string(format!("/proc/{}/environ", mine.status.pid.unwrap_or_default()))?;
    ensure!(environment.contains("PATH=") && !environment.contains("DUNLIN_"), "{environment}");
    let folder = fleet.dir().join(format!("host-1/data/qemu/guests/{}", mine.metadata.uid));
    fleet.agent("host-1")?.kill()?;
    fleet.controller(1)?.kill()?;

    let mut monitor = Monitor::connect(&folder)?;
    let files: Vec<_> = files_below(&fleet.dir()).into_iter().filter(|path| path.is_file()).collect();
    let has_key = |daemon: &str| {
        let is_key =
            |file: &PathBuf| std::fs::read_to_string(file).is_ok_and(|text| text.contains("PRIVATE KEY"));
        files.iter().filter(|file| file.starts_with(fleet.dir().join(daemon))).any(is_key)
    };
    ensure!(
        has_key("host-1") && has_key("controller-1") && files.contains(&fleet.disk_file(&other)?),
        "{files:?}"
    );
    for file in &files {
        let error = monitor.open(file)?;
        ensure!(error.contains("Permission denied"), "{}: {error}", file.display());
    }
    ensure!(monitor.open(Path::new("/etc/passwd"))?.is_empty(), "it reads the files of the system");
    Ok(())
}
