//! A cluster of real processes on this machine. `dunlin up` starts it, and it is removed when dropped.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use dunlin_model::Object;
use dunlin_model::migration::Migration;
use dunlin_model::vm::{Vm, VmPhase};
use serde_json::Value;

use crate::process::{self, Process};
use crate::sealed::Sealed;
use crate::{Ring, eventually, program};

/// Limit for a new guest to write ticks. An emulated boot takes three seconds, and longer if other guests run.
pub const BOOT_LIMIT: Duration = Duration::from_secs(90);

/// The size of a test cluster.
#[derive(Clone, Debug)]
pub struct FleetOptions {
    /// Number of controllers: 1 or 3.
    pub controllers: u8,
    /// Number of hosts.
    pub hosts: u8,
    /// `qemu`, `test` or both.
    pub drivers: &'static str,
}

impl Default for FleetOptions {
    fn default() -> Self {
        Self { controllers: 3, hosts: 3, drivers: "qemu" }
    }
}

/// A running cluster.
#[derive(Debug)]
pub struct Fleet {
    root: tempfile::TempDir,
    options: FleetOptions,
    subnet: String,
    port: u16,
    is_isolated: bool,
    _slot: UnixListener,
}

/// Output and exit status of a command.
#[derive(Clone, Debug)]
pub struct Output {
    /// Exit status.
    pub status: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// So many clusters fit below the ports that the kernel gives to connections, so that the port of a killed controller stays free.
const SLOTS: u16 = 790;

/// Finds a subnet and a first port that no other cluster has. They are locked for as long as the socket is open.
fn reserve_slot() -> anyhow::Result<(String, u16, UnixListener)> {
    let first = u16::try_from(std::process::id() % u32::from(SLOTS))?;
    let addresses = std::fs::read_to_string("/proc/thread-self/net/fib_trie")?;
    let reserve = |slot: u16| {
        let subnet = format!("10.{}.{}", 100 + slot / 250, slot % 250);
        let lock =
            UnixListener::bind_addr(&SocketAddr::from_abstract_name(format!("dunlin-test-{slot}")).ok()?)
                .ok()?;
        // A test that was killed leaves its bridge behind.
        (!addresses.contains(&format!(" {subnet}."))).then_some((subnet, 20_000 + slot * 16, lock))
    };
    (first..SLOTS).chain(0..first).find_map(reserve).context("no subnet is free for a cluster")
}

impl Fleet {
    /// Starts a cluster, and waits until every host is up.
    pub fn start(options: FleetOptions) -> anyhow::Result<Self> {
        Self::start_as(options, true)
    }

    /// The same without `--isolated`. That changes forwarding and firewall, so it needs a machine of its own.
    pub fn start_with_way_out(options: FleetOptions, _machine: &Sealed) -> anyhow::Result<Self> {
        Self::start_as(options, false)
    }

    /// The same as [`Fleet::start`], with another release of the program.
    pub fn start_with(options: FleetOptions, program: &Path) -> anyhow::Result<Self> {
        let fleet = Self::reserve(options, true)?;
        fleet.up_with(program)?;
        Ok(fleet)
    }

    fn start_as(options: FleetOptions, is_isolated: bool) -> anyhow::Result<Self> {
        let fleet = Self::reserve(options, is_isolated)?;
        fleet.up()?;
        Ok(fleet)
    }

    fn reserve(options: FleetOptions, is_isolated: bool) -> anyhow::Result<Self> {
        let root = tempfile::Builder::new().prefix("dl").tempdir()?;
        let (subnet, port, slot) = reserve_slot()?;
        Ok(Self { root, options, subnet, port, is_isolated, _slot: slot })
    }

    /// Starts all processes that do not run, with this program.
    pub fn up_with(&self, program: &Path) -> anyhow::Result<()> {
        let (own, mut command) = (self.up_command()?, Command::new(program));
        command.args(own.get_args()).envs(own.get_envs().filter_map(|(name, value)| Some((name, value?))));
        Self::output(command, "")?.ok().map(drop)
    }

    /// Starts all processes that do not run.
    pub fn up(&self) -> anyhow::Result<()> {
        Self::output(self.up_command()?, "")?.ok().map(drop)
    }

    /// The command for that, for tests that change the environment of those processes.
    pub fn up_command(&self) -> anyhow::Result<Command> {
        let FleetOptions { controllers, hosts, drivers } = &self.options;
        let (controllers, hosts, port) = (controllers.to_string(), hosts.to_string(), self.port.to_string());
        let dir = self.dir().display().to_string();
        let words =
            ["up", "--dir", &dir, "--controllers", &controllers, "--hosts", &hosts, "--driver", drivers];
        let isolated: &[&str] = if self.is_isolated { &["--isolated"] } else { &[] };
        self.command(&[&words[..], &["--subnet", &self.subnet, "--port", &port], isolated].concat())
    }

    /// The folder of the cluster.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        self.root.path().join("f")
    }

    /// A folder for files of the test.
    #[must_use]
    pub fn scratch(&self) -> &Path {
        self.root.path()
    }

    /// Connects as the admin that `up` has created.
    pub fn dialer(&self) -> anyhow::Result<dunlin_pki::Dialer> {
        Ok(self.keyring()?.dialer())
    }

    /// Certificate and trusted authorities of that admin.
    pub fn keyring(&self) -> anyhow::Result<std::sync::Arc<dunlin_pki::Keyring>> {
        let file = |name: &str| self.root.path().join(name);
        let shown = dunlin_pki::read_shown(&file("local.pem"))?;
        let roots = dunlin_pki::read_roots(&file("local-ca.pem"))?.context("no authorities")?;
        let ring = dunlin_pki::Ring { shown, trust: dunlin_pki::Trust::Roots(roots), beside: Vec::new() };
        Ok(dunlin_pki::Keyring::new(ring, dunlin_pki::Clock::system())?)
    }

    /// Runs `dunlin WORDS...` with this cluster.
    pub fn run(&self, words: &[&str]) -> anyhow::Result<Output> {
        self.run_with_input(words, "")
    }

    /// The same, with text on standard input.
    pub fn run_with_input(&self, words: &[&str], input: &str) -> anyhow::Result<Output> {
        Self::output(self.command(words)?, input)
    }

    pub(crate) fn output(mut command: Command, input: &str) -> anyhow::Result<Output> {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("starting dunlin")?;
        if let Some(mut stdin) = child.stdin.take() {
            std::io::Write::write_all(&mut stdin, input.as_bytes())?;
        }
        let output = child.wait_with_output()?;
        Ok(Output {
            status: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// The command itself, for tests that need the process.
    pub fn command(&self, words: &[&str]) -> anyhow::Result<Command> {
        let mut command = Command::new(binary()?);
        command
            .args(words)
            .env("DUNLIN_CONFIG", self.root.path().join("contexts.yaml"))
            .env("DUNLIN_SELFTEST_GUESTS", concat!(env!("CARGO_MANIFEST_DIR"), "/../target/selftest"))
            .env_remove("DUNLIN_ENDPOINT");
        Ok(command)
    }

    /// A REST request of the admin to controller `id`, which fails if the response is an error.
    pub fn curl(&self, id: u64, path: &str) -> anyhow::Result<Command> {
        let endpoint =
            self.endpoints()?.into_iter().nth(usize::try_from(id)? - 1).context("no such controller")?;
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--fail-with-body", "--noproxy", "*"])
            .arg(format!("{endpoint}{path}"));
        curl.arg("--cacert")
            .arg(self.scratch().join("local-ca.pem"))
            .arg("--cert")
            .arg(self.scratch().join("local.pem"));
        Ok(curl)
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn ok(&self, words: &[&str]) -> anyhow::Result<String> {
        self.run(words)?.ok().with_context(|| format!("dunlin {}", words.join(" ")))
    }

    /// Runs a command that must succeed and print JSON.
    pub fn json(&self, words: &[&str]) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.ok(&[words, &["-o", "json"]].concat())?)?)
    }

    /// The current state of a VM.
    pub fn vm(&self, name: &str) -> anyhow::Result<Vm> {
        match serde_json::from_value(self.json(&["vm", "show", name])?)? {
            Object::Vm(vm) => Ok(vm),
            other => bail!("{name} is a {}", other.kind()),
        }
    }

    /// All migrations, oldest first.
    pub fn migrations(&self) -> anyhow::Result<Vec<Migration>> {
        let list = self.json(&["migration", "list"])?;
        let items: Vec<Object> = serde_json::from_value(list["items"].clone())?;
        let mut found: Vec<_> = items
            .into_iter()
            .filter_map(|item| if let Object::Migration(migration) = item { Some(migration) } else { None })
            .collect();
        found.sort_by_key(|migration| (migration.metadata.created, migration.metadata.revision));
        Ok(found)
    }

    /// Waits until a VM has this phase.
    pub fn wait_phase(&self, name: &str, phase: VmPhase, limit: Duration) -> anyhow::Result<Vm> {
        eventually(&format!("vm {name} {phase}"), limit, || {
            let vm = self.vm(name).map_err(|e| e.to_string())?;
            let told = format!("is {} {} {}", vm.status.phase, vm.status.reason, vm.status.message);
            if vm.status.phase == phase { Ok(vm) } else { Err(told) }
        })
    }

    /// Processes of this cluster whose arguments contain all `marks`.
    #[must_use]
    pub fn processes(&self, marks: &[&str]) -> Vec<Process> {
        let all = process::below(&self.dir()).into_iter();
        all.filter(|process| marks.iter().all(|mark| process.mentions(mark))).collect()
    }

    /// The process of controller `id`.
    pub fn controller(&self, id: u64) -> anyhow::Result<Process> {
        let found = self.processes(&[&format!("controller-{id}/data")]);
        found
            .into_iter()
            .find(|process| process.words.get(1).is_some_and(|word| word == "controller"))
            .context("no such controller")
    }

    /// The process of an agent.
    pub fn agent(&self, host: &str) -> anyhow::Result<Process> {
        let found = self.processes(&[&format!("{host}/data")]);
        found
            .into_iter()
            .find(|process| process.words.get(1).is_some_and(|word| word == "agent"))
            .context("no such agent")
    }

    /// The process of the lease daemon of a host.
    pub fn lease_daemon(&self, host: &str) -> anyhow::Result<Process> {
        self.processes(&["lease-daemon", &format!("{host}/data")]).pop().context("no such lease daemon")
    }

    /// Number of the leader.
    pub fn leader(&self) -> anyhow::Result<u64> {
        let cluster = self.json(&["cluster", "show"])?;
        cluster["status"]["leader"].as_u64().context("no leader known")
    }

    /// Endpoints of the controllers, ordered by their numbers.
    pub fn endpoints(&self) -> anyhow::Result<Vec<String>> {
        let cluster = self.json(&["cluster", "show"])?;
        let controllers = cluster["status"]["controllers"].as_array().context("no controllers")?;
        let endpoint = |known: &Value| known["endpoint"].as_str().map(str::to_owned);
        controllers.iter().map(endpoint).collect::<Option<_>>().context("a controller without an endpoint")
    }

    /// The QEMU processes of a VM, on any host.
    pub fn guests(&self, vm: &Vm) -> Vec<Process> {
        process::guests(&self.dir(), &vm.metadata.uid.to_string())
    }

    /// Imports the kernel, initrd and empty disk of the test guest.
    pub fn import_guest(&self) -> anyhow::Result<()> {
        self.import_guest_with("initrd.img")
    }

    /// The same with another initial RAM disk.
    pub fn import_guest_with(&self, initrd: &str) -> anyhow::Result<()> {
        let guest = guest_dir()?;
        for (name, file) in [("kernel", "vmlinux"), ("initrd", initrd), ("disk", "disk.qcow2")] {
            self.ok(&["image", "import", name, &guest.join(file).display().to_string()])?;
        }
        Ok(())
    }

    /// Creates and starts a VM that writes ticks, with `disk` as its disk argument.
    pub fn create_ticking(&self, name: &str, disk: &str, more: &[&str]) -> anyhow::Result<Vm> {
        self.create_guest(name, disk, "", more)?;
        self.wait_phase(name, VmPhase::Running, BOOT_LIMIT)
    }

    /// The same without waiting, and with `knobs` added to the kernel's command line.
    pub fn create_guest(&self, name: &str, disk: &str, knobs: &str, more: &[&str]) -> anyhow::Result<()> {
        let cmdline = std::fs::read_to_string(guest_dir()?.join("cmdline"))?;
        let cmdline = format!("{} {knobs}", cmdline.trim());
        let words = ["vm", "create", name, "--mem-mib", "128", "--kernel", "kernel", "--initrd", "initrd"];
        let rest = ["--cmdline", cmdline.trim(), "--disk", disk, "--start"];
        self.ok(&[&words[..], &rest[..], more].concat())?;
        Ok(())
    }

    /// The raw file of a VM's disk on its host.
    pub fn disk_file(&self, vm: &Vm) -> anyhow::Result<PathBuf> {
        let host = vm.status.host_name.as_ref().context("the VM is on no host")?;
        let folder = self.dir().join(format!("{host}/data/volumes/{}", vm.metadata.uid));
        let entries = std::fs::read_dir(&folder).with_context(|| format!("reading {}", folder.display()))?;
        let raw = entries
            .flatten()
            .map(|entry| entry.path())
            .find(|path| path.extension().is_some_and(|e| e == "raw"));
        raw.with_context(|| format!("no raw disk in {}", folder.display()))
    }

    /// Waits until the disk has a tick after `after`, and returns the ring.
    pub fn ticks_beyond(&self, disk: &Path, after: Option<u64>, limit: Duration) -> anyhow::Result<Ring> {
        eventually("a tick on the disk", limit, || {
            let ring = Ring::read(disk).map_err(|e| e.to_string())?;
            let fresh = after.is_none_or(|after| ring.last_seq > after);
            if fresh { Ok(ring) } else { Err(format!("the newest is {}", ring.last_seq)) }
        })
    }

    /// Waits until a guest has booted from its disk for this time, and has ticked since. Only a tick records the boot on the disk.
    pub fn ticks_in_boot(&self, vm: &str, boot: u32) -> anyhow::Result<()> {
        eventually(&format!("a tick of {vm} after boot {boot}"), BOOT_LIMIT, || {
            let log = self.ok(&["vm", "logs", vm]).map_err(|e| e.to_string())?;
            let has_ticked =
                log.split_once(&format!("boot {boot} ")).is_some_and(|(_, since)| since.contains("\ntick "));
            if has_ticked { Ok(()) } else { Err(log) }
        })
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if std::thread::panicking() || std::env::var_os("DUNLIN_LOGS").is_some() {
            self.tell_logs();
        }
        let dir = self.dir().display().to_string();
        if let Ok(output) = self.run(&["down", "--dir", &dir])
            && output.status != 0
        {
            tracing::error!("dunlin down: {}", output.stderr);
        }
    }
}

impl Fleet {
    /// Prints the ends of all daemons' logs, for a failed test.
    pub fn tell_logs(&self) {
        let Ok(entries) = std::fs::read_dir(self.dir()) else { return };
        for entry in entries.flatten() {
            if let Ok(log) = std::fs::read_to_string(entry.path().join("log")) {
                let lines: Vec<_> = log.lines().collect();
                let tail = &lines[lines.len().saturating_sub(40)..];
                println!("--- {}\n{}", entry.path().display(), tail.join("\n"));
            }
        }
    }
}

impl Output {
    /// The standard output. Fails if the command has failed.
    pub fn ok(self) -> anyhow::Result<String> {
        ensure!(self.status == 0, "exit status {}: {}{}", self.status, self.stderr, self.stdout);
        Ok(self.stdout)
    }
}

/// Path of the `dunlin` program under test.
pub fn binary() -> anyhow::Result<PathBuf> {
    static FOUND: LazyLock<Result<PathBuf, String>> =
        LazyLock::new(|| program::find().map_err(|e| format!("{e:#}")));
    FOUND.clone().map_err(anyhow::Error::msg)
}

/// The test guest, built by tests/guest/build.
pub fn guest_dir() -> anyhow::Result<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/guest");
    ensure!(dir.join("vmlinux").is_file(), "the test guest is not built: tests/guest/build");
    Ok(dir.canonicalize()?)
}
