//! A real Ceph by the script `tests/ceph`.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tempfile::TempDir;

use crate::{Fleet, eventually, pool};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/ceph");
/// Limit for a command, s: Ceph's own would wait for ever.
const COMMAND_LIMIT_S: &str = "180";
/// Limit for a host to write a document, which takes a second or two.
const DOCUMENT_LIMIT: Duration = Duration::from_secs(60);

/// A Ceph with the pool `vms`. Killed when dropped.
#[derive(Debug)]
pub struct Ceph {
    /// The script that runs the daemons of each machine.
    daemons: Vec<Child>,
    dir: TempDir,
    monitor: String,
}

impl Ceph {
    /// Starts it at the address of the controllers.
    pub fn start(fleet: &Fleet) -> anyhow::Result<Self> {
        Self::start_with_osds(fleet, 1)
    }

    /// The same with so many OSDs, and a monitor for each.
    pub fn start_with_osds(fleet: &Fleet, count: usize) -> anyhow::Result<Self> {
        let endpoints = fleet.endpoints()?;
        let endpoint = endpoints.first().context("no controller")?.trim_start_matches("https://");
        let host = endpoint.rsplit_once(':').context("no port")?.0;
        let ports = (0..count).map(|_| TcpListener::bind((host, 0))).collect::<Result<Vec<_>, _>>()?;
        let monitors = ports.into_iter().map(|port| Ok(port.local_addr()?.to_string()));
        let mut ceph = Self::init(&monitors.collect::<anyhow::Result<Vec<_>>>()?)?;
        (0..count).try_for_each(|machine| ceph.run(machine, Command::new("setpriv")))?;
        ceph.with_pool()
    }

    /// Starts it with a monitor and an OSD on each of these hosts.
    pub fn start_on(fleet: &Fleet, hosts: &[&str]) -> anyhow::Result<Self> {
        let monitor = |host: &&str| {
            let address = fleet.json(&["host", "show", host])?["status"]["capabilities"]["address"].take();
            Ok(format!("{}:3300", address.as_str().context("the host has no address")?))
        };
        let mut ceph = Self::init(&hosts.iter().map(monitor).collect::<anyhow::Result<Vec<_>>>()?)?;
        hosts.iter().enumerate().try_for_each(|(machine, host)| ceph.run_on(machine, fleet, host))?;
        ceph.with_pool()
    }

    fn init(monitors: &[String]) -> anyhow::Result<Self> {
        let dir = TempDir::new()?;
        stdout(Command::new(SCRIPT).arg("init").arg(dir.path()).args(monitors))?;
        Ok(Self { daemons: Vec::new(), dir, monitor: monitors.join(",") })
    }

    /// Starts the daemons of a machine in the network namespace of a host.
    pub fn run_on(&mut self, machine: usize, fleet: &Fleet, host: &str) -> anyhow::Result<()> {
        let mut enter = Command::new("nsenter");
        enter.args(["--net", "--target", &fleet.agent(host)?.pid.to_string(), "setpriv"]);
        self.run(machine, enter)
    }

    fn run(&mut self, machine: usize, mut setpriv: Command) -> anyhow::Result<()> {
        setpriv.args(["--pdeathsig", "KILL", SCRIPT, "run"]).arg(self.dir.path()).arg(machine.to_string());
        self.daemons.push(setpriv.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        Ok(())
    }

    fn with_pool(self) -> anyhow::Result<Self> {
        stdout(Command::new("timeout").args([COMMAND_LIMIT_S, SCRIPT, "pool"]).arg(self.dir.path()))?;
        Ok(self)
    }

    /// Waits until a document of a VM or volume contains the text.
    pub fn await_document(&self, owner: &str, name: &str, text: &str) -> anyhow::Result<()> {
        eventually(name, DOCUMENT_LIMIT, || {
            let content = self.admin(&format!("rados -p vms -N dunlin-meta getomapval {owner} {name} -"));
            content
                .map_err(|e| e.to_string())?
                .contains(text)
                .then_some(())
                .ok_or("it is outdated".to_owned())
        })
    }

    /// One of its files, such as `dunlin.keyring`.
    #[must_use]
    pub fn file(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// The options of `pool create` for it.
    #[must_use]
    pub fn options(&self) -> String {
        let [agent, guest] = ["dunlin.keyring", "dunlin-qemu.keyring"].map(|name| self.file(name));
        format!("--ceph {}/vms --keyring {agent} --guest-keyring {guest}", self.monitor)
    }

    /// Creates a storage pool, and waits until so many hosts have it.
    pub fn create_pool(&self, fleet: &Fleet, name: &str, hosts: usize) -> anyhow::Result<()> {
        fleet.line(&format!("pool create {name} {}", self.options()))?;
        pool::ready_on(fleet, name, hosts)
    }

    /// Runs a shell command as its administrator.
    pub fn admin(&self, line: &str) -> anyhow::Result<String> {
        stdout(
            Command::new("timeout")
                .args([COMMAND_LIMIT_S, "sh", "-ec", line])
                .env("CEPH_CONF", self.file("ceph.conf")),
        )
    }

    /// The name by which QEMU's tools open an image.
    #[must_use]
    pub fn image(&self, name: &str) -> PathBuf {
        format!("rbd:vms/dunlin/{name}:conf={}", self.file("ceph.conf")).into()
    }

    /// The same for all images whose names begin so.
    pub fn images(&self, prefix: &str) -> anyhow::Result<Vec<PathBuf>> {
        Ok(self
            .admin("rbd list vms/dunlin")?
            .lines()
            .filter(|name| name.starts_with(prefix))
            .map(|name| self.image(name))
            .collect())
    }
}

impl Drop for Ceph {
    fn drop(&mut self) {
        for script in &mut self.daemons {
            // It may have ended already.
            let _ = script.kill();
            let _ = script.wait();
        }
    }
}

fn stdout(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?}: {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}
