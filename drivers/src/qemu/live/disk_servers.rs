//! Adds disks on the network to a guest, from servers that answer and from those that do not.

use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;

use tokio::time::{Duration, Instant, sleep};

use super::{Fleet, PATIENCE};
use crate::error::DriverErrorKind::{Refused, Transient};
use crate::hypervisor::{Device, Hypervisor, LaunchDisk, NetworkSource};

fn disk_at(fleet: &Fleet, url: &str) -> Device {
    let network = Some(NetworkSource { disk: url.parse().expect("a URL"), auth: None });
    let like = fleet.launch(&PathBuf::new(), true).disks.remove(0);
    Device::Disk(LaunchDisk { name: "vdb".parse().expect("name"), network, ..like })
}

/// The guest's process never waits for a server that accepts a connection and says nothing: its monitor still answers afterwards. The probe
/// does not use up a server that has only one client.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_server_stops_no_guest() {
    let fleet = Fleet::new();
    let qemu = fleet.ticking("a").await;
    let silent = TcpListener::bind("127.0.0.1:0").expect("bind");
    let at = silent.local_addr().expect("address");
    for url in [format!("nbd://{at}/data"), format!("iscsi://{at}/iqn.2026-01.org.example:tank/1")] {
        let error = qemu.plug(fleet.vm, disk_at(&fleet, &url)).await.expect_err("it is silent");
        assert!(error.kind == Transient && error.message.contains("did not respond"), "{url}: {error}");
        fleet.assert_goes_on("a").await;
    }
    drop(silent);
    let nbd = disk_at(&fleet, &format!("nbd://{at}/data"));
    assert_eq!(qemu.plug(fleet.vm, nbd.clone()).await.expect_err("nobody listens").kind, Refused);

    let mut server = Command::new("qemu-nbd");
    server.args(["--format", "raw", "--export-name", "data", "--bind", "127.0.0.1", "--port"]);
    server.arg(at.port().to_string()).arg(fleet.disk("served"));
    let _server = tokio::process::Command::from(server).kill_on_drop(true).spawn().expect("qemu-nbd runs");
    let deadline = Instant::now() + PATIENCE;
    while TcpStream::connect(at).is_err() {
        assert!(Instant::now() < deadline, "qemu-nbd does not listen");
        sleep(Duration::from_millis(10)).await;
    }
    qemu.plug(fleet.vm, nbd).await.expect("it answers");
    fleet.end(&qemu).await;
}
