//! Tests copying a disk while its guest writes to it: to a file, and to an image for other VMs.

use std::io::Read as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, console, eventually};

use super::snapshot::{last, later};

/// Bytes that are read of a download before it is interrupted. Much more is left than fits into any buffer.
const BEGINNING_BYTES: usize = 1 << 20;

/// An image is created from a snapshot, and a VM from the image, which has the data of the disk. Downloads have the same data through any
/// controller, also in two parts. The guest keeps running, and requests for missing things are refused.
#[test]
fn real_qemu_a_disk_becomes_a_template() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    fleet.create_ticking("web", "empty=64,format=qcow2", &[])?;
    later(&fleet, 3)?;
    // After the ticks, and random, so that it cannot be compressed.
    let fill = "sh dd if=/dev/urandom of=/dev/vda bs=1M seek=34 count=28 && sync";
    console(&fleet, "web", fill, "sh-exit 0", BOOT_LIMIT)?;
    fleet.ok(&["snapshot", "create", "web", "golden", "--wait"])?;
    let kept = last(&fleet)?;

    fleet.ok(&["image", "create", "template", "--snapshot", "golden"])?;
    fleet.create_ticking("copy", "image=template,format=qcow2", &[])?;
    let log = eventually("the copy has booted", BOOT_LIMIT, || {
        let log = fleet.ok(&["vm", "logs", "copy"]).map_err(|e| e.to_string())?;
        if log.contains(" resume-at ") { Ok(log) } else { Err(log) }
    })?;
    ensure!(log.contains("boot 2 "), "it was booted once before, on the first VM: {log}");

    let copies = download(&fleet)?;
    later(&fleet, kept + 5)?;
    let refused = |words: &[&str], why: &str| {
        let ran = fleet.run(words)?;
        ensure!(ran.status != 0 && ran.stderr.contains(why), "{}", ran.stderr);
        Ok(())
    };
    refused(&["image", "create", "template", "--snapshot", "golden"], "called template already exists")?;
    refused(&["snapshot", "download", "golden", "-", "--disk", "vdb"], "allowed: vda")?;
    refused(&["snapshot", "download", "silver", "-"], "no snapshot is called")?;

    fleet.ok(&["vm", "destroy", "web", "--wait"])?;
    fleet.ok(&["snapshot", "revert", "golden", "--wait"])?;
    let uid = fleet.vm("web")?.metadata.uid;
    let disk = fleet.dir().join(format!("host-1/data/volumes/{uid}/vda.qcow2"));
    for copy in copies {
        let compared = Command::new("qemu-img").arg("compare").args([&copy, &disk]).output()?;
        let told = String::from_utf8_lossy(&compared.stdout).into_owned();
        ensure!(compared.status.success(), "{}: {told}", copy.display());
    }
    Ok(())
}

/// Downloads the whole disk with the CLI at each controller, and once in two parts: an interrupted download with the CLI, and the rest with
/// REST.
fn download(fleet: &Fleet) -> anyhow::Result<[PathBuf; 2]> {
    let file = |name: &str| fleet.scratch().join(name);
    let (whole, parts) = (file("whole.qcow2"), file("parts.qcow2"));
    let endpoints = fleet.endpoints()?;
    for endpoint in &endpoints {
        fleet.ok(&["snapshot", "download", "golden", &whole.display().to_string(), "-e", endpoint])?;
    }
    let mut broken_off =
        fleet.command(&["snapshot", "download", "golden", "-"])?.stdout(Stdio::piped()).spawn()?;
    let mut data = vec![0; BEGINNING_BYTES];
    broken_off.stdout.take().context("no pipe")?.read_exact(&mut data)?;
    broken_off.kill()?;
    broken_off.wait()?;

    let url = format!("{}/v1/snapshots/golden/disks/vda?offset={BEGINNING_BYTES}", endpoints[0]);
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--fail-with-body", &url]);
    curl.arg("--cacert").arg(file("local-ca.pem")).arg("--cert").arg(file("local.pem"));
    let rest = curl.output()?;
    ensure!(rest.status.success(), "{}", String::from_utf8_lossy(&rest.stderr));
    data.extend(rest.stdout);
    std::fs::write(&parts, data)?;
    Ok([whole, parts])
}
