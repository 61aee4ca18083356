//! Tests disks on the network: a VM with an export of an NBD server is migrated without a copy of it, and waits while the server is away.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use dunlin_model::vm::{HaltCause, VmPhase};
use dunlin_tests::fleet::{BOOT_LIMIT, guest_dir};
use dunlin_tests::{Fleet, FleetOptions, eventually};

/// Limit for a new server to answer.
const SERVER_LIMIT: Duration = Duration::from_secs(30);
/// Limit for a migration, or for a guest to be halted or to continue. It waits 10 s for its server, and after that QEMU and the agent check
/// every 15 s.
const CHANGE_LIMIT: Duration = Duration::from_secs(120);

/// An address where every host of a cluster reaches a server of the test.
pub(crate) struct Address {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Address {
    /// The address of the controllers with a free port.
    pub(crate) fn free(fleet: &Fleet) -> anyhow::Result<Self> {
        let endpoints = fleet.endpoints()?;
        let endpoint = endpoints.first().context("no controller")?.trim_start_matches("https://");
        let host = endpoint.rsplit_once(':').context("no port")?.0.to_owned();
        let port = TcpListener::bind((host.as_str(), 0))?.local_addr()?.port();
        Ok(Self { host, port })
    }
}

/// A qemu-nbd that serves a file as the export `data`. Killed when dropped.
pub(crate) struct NbdServer(Child);

impl NbdServer {
    pub(crate) fn start(at: &Address, file: &Path) -> anyhow::Result<Self> {
        let port = at.port.to_string();
        let server = Command::new("qemu-nbd")
            // During a migration there are two clients.
            .args(["--format", "raw", "--export-name", "data", "--persistent", "--shared", "8"])
            .args(["--bind", &at.host, "--port", &port])
            .arg(file)
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("starting qemu-nbd")?;
        let server = Self(server);
        eventually("qemu-nbd answers", SERVER_LIMIT, || {
            TcpStream::connect((at.host.as_str(), at.port)).map(drop).map_err(|e| e.to_string())
        })?;
        Ok(server)
    }
}

impl Drop for NbdServer {
    fn drop(&mut self) {
        // Fails if the process has ended, which is fine.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A guest writes to an export and is migrated without a copy. It is halted while the server is away, and then continues automatically with
/// all of its data. No other VM can use its disk.
#[test]
fn real_qemu_a_vm_on_an_nbd_export_is_on_no_host() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    fleet.import_guest()?;
    let disk = fleet.scratch().join("data.raw");
    std::fs::copy(guest_dir()?.join("disk.raw"), &disk)?;
    let at = Address::free(&fleet)?;
    let server = NbdServer::start(&at, &disk)?;
    let url = format!("url=nbd://{}:{}/data", at.host, at.port);
    fleet.create_ticking("web", &url, &[])?;
    let before = fleet.ticks_beyond(&disk, None, BOOT_LIMIT)?;
    let from = fleet.vm("web")?.status.host_name.context("no host")?;
    let refused = fleet.run(&["vm", "create", "other", "--disk", &url])?.ok().expect_err("it is taken");
    assert!(refused.to_string().contains("is a disk of VM web"), "{refused}");

    fleet.ok(&["vm", "migrate", "web", "--wait"])?;
    let moved = fleet.ticks_beyond(&disk, Some(before.last_seq), CHANGE_LIMIT)?;
    assert_eq!((moved.first_seq, moved.boots), (0, 1), "it lost its past");
    assert_ne!(fleet.vm("web")?.status.host_name, Some(from));
    let migrations = fleet.migrations()?;
    let figures = migrations.first().and_then(|migration| migration.status.figures).context("no figures")?;
    assert_eq!(figures.disk_bytes, 0, "a disk was copied");

    drop(server);
    let halted = eventually("the VM is halted", CHANGE_LIMIT, || {
        let vm = fleet.vm("web").map_err(|e| e.to_string())?;
        vm.status.halted.ok_or_else(|| format!("it is {}", vm.status.phase))
    })?;
    assert_eq!(halted.cause, HaltCause::IoError, "{}", halted.message);
    let _server = NbdServer::start(&at, &disk)?;
    fleet.wait_phase("web", VmPhase::Running, CHANGE_LIMIT)?;
    let after = fleet.ticks_beyond(&disk, Some(moved.last_seq + 1), CHANGE_LIMIT)?;
    assert_eq!((after.first_seq, after.boots), (0, 1), "it lost its past");
    Ok(())
}
