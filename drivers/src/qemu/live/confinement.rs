//! What the processes of a guest can reach. QEMU is told over its monitor to try it, and so has exactly the rights of a guest that has
//! taken it over.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use dunlin_model::isolation::GUEST_UIDS;
use dunlin_model::vm::{Boot, Vnc};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::{Fleet, PATIENCE, close};
use crate::hypervisor::{Hypervisor, Launch};
use crate::qemu::confinement::{self, cgroup};
use crate::qemu::qmp::Qmp;

/// The owner of a disk that belongs to somebody else.
const OWNER: u32 = 4242;

/// A guest that only runs its firmware.
fn idle(fleet: &Fleet) -> Launch {
    let mut launch = fleet.launch(&fleet.disk("a"), false);
    (launch.spec.boot, launch.kernel, launch.initrd, launch.paused) = (Boot::Disk, None, None, true);
    launch
}

/// The uid of a process, which must be a guest's and have no capabilities.
fn uid_without_capabilities(pid: u32) -> u32 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let values = |key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
        line.expect(key).split_whitespace().collect::<Vec<_>>()
    };
    for set in ["CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb"] {
        assert_eq!(values(set), ["0000000000000000"], "{set}");
    }
    let uid = values("Uid")[0];
    assert_eq!([values("Uid"), values("Gid")], [[uid; 4], [uid; 4]]);
    assert!(values("NoNewPrivs") == ["1"] && !values("Groups").contains(&"0"), "{status}");
    uid.parse().ok().filter(|uid| GUEST_UIDS.contains(uid)).expect("a uid of guests")
}

/// QEMU and swtpm of one VM share a uid and a cgroup that no other has. QEMU uses a disk of another owner, which stays theirs. It cannot
/// open the disk of another VM even if everybody may, nor its monitor, its descriptors or its memory, and cannot signal it.
#[tokio::test(flavor = "multi_thread")]
async fn a_guest_reaches_nothing_of_another() {
    let (mine, other) = (Fleet::new(), Fleet::new());
    let (mut launch, neighbour) = (idle(&mine), idle(&other));
    let (disk, other_disk) = (launch.disks[0].path.clone(), neighbour.disks[0].path.clone());
    launch.spec.tpm = true;
    chown(&disk, Some(OWNER), Some(OWNER)).expect("this needs root");
    for (path, mode) in [(disk.as_path(), 0o600), (&other_disk, 0o666), (other.dir.path(), 0o777)] {
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("mode");
    }
    let (qemu, other_qemu) = (mine.driver("a"), other.driver("a"));
    let pid = qemu.start(launch).await.expect("start").pid.expect("a process");
    let other_pid = other_qemu.start(neighbour).await.expect("start").pid.expect("a process");
    assert_eq!(confinement::support(&qemu.site).await.gaps, [""; 0], "this machine can confine guests");
    let uid = uid_without_capabilities(pid);
    assert_ne!(uid, uid_without_capabilities(other_pid));
    let parent = cgroup::parent().expect("cgroups").expect("version 2");
    let members =
        fs::read_to_string(parent.join(format!("guest-{}.1/cgroup.procs", mine.vm))).expect("a cgroup");
    let uids: Vec<u32> =
        members.lines().map(|pid| uid_without_capabilities(pid.parse().expect("pid"))).collect();
    assert_eq!(uids, [uid, uid], "QEMU and swtpm");

    close(qemu).await;
    let monitor = |fleet: &Fleet| fleet.run_dir("a").file("qmp.sock");
    let (qmp, _events) = Qmp::connect(&monitor(&mine), Instant::now() + PATIENCE).await.expect("its monitor");
    let open = |path: &Path| {
        let node = json!({ "driver": "file", "node-name": "tried", "filename": path, "read-only": true, "locking": "off" });
        qmp.run("blockdev-add", node)
    };
    let of_other = |name: &str| format!("/proc/{other_pid}/{name}").into();
    for path in [
        other_disk,
        other.run_dir("a").file("guest.json"),
        of_other("fd/1"),
        of_other("mem"),
        "/dev/net/tun".into(),
    ] {
        let error = open(&path).await.expect_err("not its own").to_string();
        assert!(error.contains("Permission denied"), "{}: {error}", path.display());
    }
    open(Path::new("/etc/passwd")).await.expect("a file of the system");
    let address = json!({ "type": "unix", "data": { "path": monitor(&other) } });
    let socket = json!({ "id": "tried", "backend": { "type": "socket", "data": { "addr": address, "server": false } } });
    let error = qmp.run("chardev-add", socket).await.expect_err("not its own").to_string();
    assert!(error.contains("Permission denied"), "{error}");
    let signals =
        |pid: u32| Command::new("sh").args(["-c", &format!("kill -0 {pid}")]).uid(uid).gid(uid).output();
    assert!(signals(pid).expect("sh").status.success() && !signals(other_pid).expect("sh").status.success());
    drop(qmp);

    let qemu = mine.driver("a");
    mine.end(&qemu).await;
    other.end(&other_qemu).await;
    assert!(!parent.join(format!("guest-{}.1", other.vm)).exists(), "a cgroup is left");
    let kept = fs::metadata(&disk).expect("the disk");
    assert_eq!((kept.uid(), kept.mode() & 0o777), (OWNER, 0o600));
}

/// A QEMU that does not run under a uid of its own still runs guests, and the probe says what they lack and why.
#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_cannot_confine_says_so() {
    let fleet = Fleet::new();
    let mut config = fleet.driver("a").site.config.clone();
    config.binary = fleet.path("only-root");
    fs::write(&config.binary, "#!/bin/sh\nexec /usr/bin/qemu-system-x86_64 \"$@\"\n").expect("write");
    fs::set_permissions(&config.binary, Permissions::from_mode(0o700)).expect("mode");
    let qemu = super::Qemu::new(config);
    let unconfined = qemu.probe().await.unconfined;
    assert!(
        unconfined.starts_with("they run as the agent's user") && unconfined.contains("denied"),
        "{unconfined}"
    );
    let pid = qemu.start(idle(&fleet)).await.expect("start").pid.expect("a process");
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    assert!(status.contains("CapEff:\t0000000000000000"), "{status}");
    fleet.end(&qemu).await;
}

async fn greeting(address: &str) -> (TcpStream, [u8; 12]) {
    let mut viewer = TcpStream::connect(address).await.expect("connect");
    let mut version = [0; 12];
    viewer.read_exact(&mut version).await.expect("a greeting");
    (viewer, version)
}

/// A guest with QEMU's NAT reaches the host's loopback, but no display there. A viewer on the host does, stays connected when the agent
/// ends, and finds a port with the next one.
#[tokio::test(flavor = "multi_thread")]
async fn a_display_is_for_viewers_on_the_host() {
    let (desk, web) = (Fleet::new(), Fleet::new());
    let (qemu, mut launch) = (desk.driver("a"), idle(&desk));
    launch.spec.vnc = Some(Vnc::default());
    let address = qemu.start(launch).await.expect("start").vnc.expect("a display");
    let neighbour = web.ticking("a").await;
    let service = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let ports = [service.local_addr().expect("a port").to_string(), address.clone()];
    tokio::spawn(async move { service.accept().await?.0.write_all(b"RFB of the test\n").await });
    web.shell(&neighbour, "until ip route | grep -q default; do sleep 0.1; done").await;
    let mut received = Vec::new();
    for port in ports.map(|address| address.replace("127.0.0.1:", "")) {
        // The connection ends when the host closes it, or with the first line that arrives.
        received.push(
            web.shell(&neighbour, &format!("nc 10.0.2.2 {port} -e sh -c 'head -n 1 >/got'; cat /got")).await,
        );
    }
    assert!(received[0].contains("RFB of the test") && !received[1].contains("RFB"), "{received:?}");

    let (mut viewer, version) = greeting(&address).await;
    assert_eq!(&version, b"RFB 003.008\n");
    close(qemu).await;
    viewer.write_all(&version).await.expect("it is connected");
    assert_eq!(viewer.read_u16().await.expect("the kinds of security"), 0x0101);
    let qemu = desk.driver("a");
    let again = desk.guest(&qemu).await.vnc.expect("a display");
    assert_eq!(greeting(&again).await.1, version);
    desk.end(&qemu).await;
    web.end(&neighbour).await;
}
