//! Tests LUNs of an iSCSI target as volumes of a pool, and as disks with a URL. The target is that of Debian's package tgt.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use dunlin_tests::fleet::{BOOT_LIMIT, guest_dir};
use dunlin_tests::{Fleet, FleetOptions, Ring, eventually};
use serde_json::{Value, json};

use super::network_disk::Address;
use super::pool;

/// Limit for a new target to accept commands.
const SERVER_LIMIT: Duration = Duration::from_secs(30);
/// Limit for the hosts to query the target again, which they do every 30 s.
const LOOK_LIMIT: Duration = Duration::from_secs(90);
/// Limit for one migration and the next tick of the guest.
const MOVE_LIMIT: Duration = Duration::from_secs(60);

/// Limit for a guest to continue after its server was away. QEMU tries to reconnect at least every half minute.
const RETURN_LIMIT: Duration = Duration::from_secs(120);

const TARGET: &str = "iqn.2026-01.org.example:tank";
const USER: &str = "ada";
pub(crate) const PASSWORD: &str = "open-sesame-1234";

/// A server that has one target with two LUNs. Killed when dropped.
pub(crate) struct Server {
    daemon: Child,
    at: Address,
    /// The socket for its commands.
    orders: PathBuf,
    pub(crate) luns: [PathBuf; 2],
    wants_login: bool,
}

impl Server {
    pub(crate) fn start(fleet: &Fleet, wants_login: bool) -> anyhow::Result<Self> {
        let at = Address::free(fleet)?;
        let file = |name: &str| fleet.scratch().join(format!("{name}-{}", at.port));
        let (orders, luns) = (file("tgtd"), [file("lun1"), file("lun2")]);
        for lun in &luns {
            std::fs::copy(guest_dir()?.join("disk.raw"), lun)?;
        }
        let server = Self { daemon: daemon(&at, &orders)?, at, orders, luns, wants_login };
        server.show_target()?;
        Ok(server)
    }

    /// Kills the server, and starts another one with the same LUNs.
    fn restart(&mut self) -> anyhow::Result<()> {
        self.daemon.kill()?;
        self.daemon.wait()?;
        self.daemon = daemon(&self.at, &self.orders)?;
        self.show_target()
    }

    fn show_target(&self) -> anyhow::Result<()> {
        eventually("tgtd takes orders", SERVER_LIMIT, || {
            self.order("new", "target", &["--targetname", TARGET]).map_err(|e| e.to_string())
        })?;
        for (number, file) in ["1", "2"].into_iter().zip(&self.luns) {
            let file = file.display().to_string();
            self.order("new", "logicalunit", &["--lun", number, "--backing-store", &file])?;
        }
        if self.wants_login {
            self.run(&["--op", "new", "--mode", "account", "--user", USER, "--password", PASSWORD])?;
            self.order("bind", "account", &["--user", USER])?;
        }
        self.order("bind", "target", &["--initiator-address", "ALL"])
    }

    /// Changes the target.
    fn order(&self, what: &str, to: &str, how: &[&str]) -> anyhow::Result<()> {
        self.run(&[&["--op", what, "--mode", to, "--tid", "1"], how].concat())
    }

    fn run(&self, words: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new(tool("tgtadm")?);
        command.args(["--lld", "iscsi"]).args(words).env("TGT_IPC_SOCKET", &self.orders);
        let output = command.output().context("starting tgtadm")?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "tgtadm {}: {said}", words.join(" "));
        Ok(())
    }

    pub(crate) fn url(&self) -> String {
        format!("iscsi://{}:{}/{TARGET}", self.at.host, self.at.port)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Fails if the process has ended, which is fine.
        let _ = self.daemon.kill();
        let _ = self.daemon.wait();
    }
}

/// Starts a tgtd without a target.
fn daemon(at: &Address, orders: &Path) -> anyhow::Result<Child> {
    Command::new(tool("tgtd")?)
        .args(["--foreground", "--iscsi", &format!("portal={}:{}", at.host, at.port)])
        .env("TGT_IPC_SOCKET", orders)
        .stdin(Stdio::null())
        .spawn()
        .context("starting tgtd")
}

fn tool(name: &str) -> anyhow::Result<PathBuf> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/tools").join(name);
    ensure!(file.is_file(), "{name} is not there: tests/install test");
    Ok(file)
}

/// Creates the pool `san` on a server that requires a login.
pub(crate) fn create_pool(fleet: &Fleet, server: &Server, password: &str) -> anyhow::Result<()> {
    let (url, file) = (server.url(), password_file(fleet, password)?);
    fleet.ok(&["pool", "create", "san", "--iscsi", &url, "--user", USER, "--password-file", &file]).map(drop)
}

/// Writes a password where nobody sees it on a command line.
fn password_file(fleet: &Fleet, password: &str) -> anyhow::Result<String> {
    let file = fleet.scratch().join("password");
    std::fs::write(&file, format!("{password}\n"))?;
    Ok(file.display().to_string())
}

/// If the target has a wrong name, the error lists the existing ones.
fn names_are_told(fleet: &Fleet, server: &Server) -> anyhow::Result<()> {
    let other = server.url().replace(":tank", ":other");
    fleet.ok(&["pool", "create", "other", "--iscsi", &other])?;
    eventually("the hosts list the targets", LOOK_LIMIT, || {
        let shown = fleet.json(&["pool", "show", "other"]).map_err(|e| e.to_string())?.to_string();
        if shown.contains(&format!("it shows {TARGET}")) { Ok(()) } else { Err(shown) }
    })?;
    fleet.ok(&["pool", "delete", "other"]).map(drop)
}

/// Creates the pool with a wrong password, which no host can use, and then sets the right one.
fn make_pool(fleet: &Fleet, server: &Server) -> anyhow::Result<()> {
    create_pool(fleet, server, "wrong")?;
    eventually("the hosts are refused", LOOK_LIMIT, || {
        let shown = fleet.json(&["pool", "show", "san"]).map_err(|e| e.to_string())?.to_string();
        if shown.matches("check user and password").count() == 2 { Ok(()) } else { Err(shown) }
    })?;
    let file = password_file(fleet, PASSWORD)?;
    fleet.ok(&["pool", "set", "san", "--user", USER, "--password-file", &file])?;
    pool::ready_on(fleet, "san", 2)
}

fn luns(fleet: &Fleet) -> anyhow::Result<Value> {
    Ok(fleet.json(&["pool", "show", "san"])?["status"]["luns"].clone())
}

/// A guest has a LUN as its volume, and is migrated without a copy of it. No other VM can use the LUN meanwhile. The data are still there
/// after VM and volume were deleted.
#[test]
fn real_qemu_a_lun_is_a_volume() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    fleet.import_guest()?;
    let server = Server::start(&fleet, true)?;
    names_are_told(&fleet, &server)?;
    make_pool(&fleet, &server)?;
    let size_mib = std::fs::metadata(&server.luns[0])?.len() >> 20;
    fleet.ok(&["volume", "create", "db", "--pool", "san", "--lun", "1"])?;
    let expected = json!([
        { "number": 1, "size_mib": size_mib, "volume": "db" },
        { "number": 2, "size_mib": size_mib },
    ]);
    assert_eq!(luns(&fleet)?, expected);
    let refused = |words: &[&str], why: &str| -> anyhow::Result<()> {
        let output = fleet.run(words)?;
        assert!(output.status != 0 && output.stderr.contains(why), "{words:?}: {}", output.stderr);
        Ok(())
    };
    refused(&["volume", "create", "logs", "--pool", "san", "--lun", "1"], "it is volume db")?;

    fleet.create_ticking("web", "volume=db", &[])?;
    let before = fleet.ticks_beyond(&server.luns[0], None, BOOT_LIMIT)?;
    refused(&["vm", "create", "other", "--disk", "volume=db"], "VM web has it")?;
    refused(&["vm", "create", "other", "--disk", &format!("url={}/1", server.url())], "is volume db")?;
    fleet.ok(&["vm", "migrate", "web", "--wait"])?;
    let after = fleet.ticks_beyond(&server.luns[0], Some(before.last_seq), MOVE_LIMIT)?;
    assert_eq!((after.first_seq, after.boots), (0, 1), "it lost its past");
    let migrations = fleet.migrations()?;
    let figures = migrations.first().and_then(|migration| migration.status.figures).context("no figures")?;
    assert_eq!(figures.disk_bytes, 0, "a disk was copied");

    fleet.ok(&["vm", "delete", "web", "--wait"])?;
    fleet.ok(&["volume", "delete", "db"])?;
    fleet.ok(&["pool", "delete", "san"])?;
    let left = Ring::read(&server.luns[0])?;
    assert!(left.last_seq >= after.last_seq, "the LUN was written to");
    Ok(())
}

mod long {
    use super::*;

    /// The server of a LUN is killed while a guest uses it. The guest waits for the next server and loses nothing.
    #[test]
    fn real_qemu_a_lun_is_away() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        fleet.import_guest()?;
        let mut server = Server::start(&fleet, true)?;
        let disk = format!("url={}/1,user={USER},password={PASSWORD}", server.url());
        fleet.create_ticking("web", &disk, &[])?;
        let before = fleet.ticks_beyond(&server.luns[0], None, BOOT_LIMIT)?;
        server.restart()?;
        // At most one tick was being written at that moment.
        let after = fleet.ticks_beyond(&server.luns[0], Some(before.last_seq + 2), RETURN_LIMIT)?;
        assert_eq!((after.first_seq, after.boots), (0, 1), "it lost its past");
        Ok(())
    }

    /// A guest can use a LUN by its URL, with a login if the target requires one.
    #[test]
    fn real_qemu_a_lun_is_a_disk() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        fleet.import_guest()?;
        for (name, wants_login) in [("open", false), ("closed", true)] {
            let server = Server::start(&fleet, wants_login)?;
            let login = if wants_login { format!(",user={USER},password={PASSWORD}") } else { String::new() };
            fleet.create_ticking(name, &format!("url={}/2{login}", server.url()), &[])?;
            fleet.ticks_beyond(&server.luns[1], None, BOOT_LIMIT)?;
            fleet.ok(&["vm", "delete", name, "--wait"])?;
        }
        Ok(())
    }
}
