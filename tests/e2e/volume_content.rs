//! Tests uploads and downloads of volumes.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_model::vm::VmPhase;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, console, eventually};

use super::{pool, snapshot};

const MIB: usize = 1 << 20;
/// Size of the disk, and the start of the part that is never written to. The ticks of the test guest end before it.
const DISK_MIB: usize = 64;
const KEPT_MIB: usize = 34;
/// Amount that is sent before the first interruption.
const HEAD_MIB: usize = 20;
/// Bytes that are read of a download before it is interrupted.
const BEGINNING_BYTES: usize = MIB;
/// Limit for one command, or for deleting a file.
const VERB_LIMIT: Duration = Duration::from_secs(60);

/// A cluster with a pool on all of its hosts, and the directory of the pool.
fn start(controllers: u8, hosts: u8, drivers: &'static str) -> anyhow::Result<(Fleet, PathBuf)> {
    let fleet = Fleet::start(FleetOptions { controllers, hosts, drivers })?;
    let share = fleet.scratch().join("share");
    std::fs::create_dir(&share)?;
    pool::create(&fleet, "share", &share)?;
    pool::ready_on(&fleet, "share", hosts.into())?;
    Ok((fleet, share))
}

/// Writes a file with this content.
fn file(fleet: &Fleet, name: &str, content: &[u8]) -> anyhow::Result<String> {
    let path = fleet.scratch().join(name);
    std::fs::write(&path, content)?;
    Ok(path.display().to_string())
}

/// Random bytes, which cannot be compressed.
fn noise(count: usize) -> anyhow::Result<Vec<u8>> {
    let mut noise = vec![0; count];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut noise)?;
    Ok(noise)
}

fn sha256(file: &str) -> anyhow::Result<String> {
    let said = String::from_utf8(Command::new("sha256sum").arg(file).output()?.stdout)?;
    Ok(said.split(' ').next().context("no hash")?.to_owned())
}

/// Creates the volume `data` for a file, and returns the folder of its files.
fn declare(fleet: &Fleet, share: &Path, file: &str, format: &str) -> anyhow::Result<PathBuf> {
    let (sha256, size_bytes) = (sha256(file)?, std::fs::metadata(file)?.len());
    let document = format!(
        "kind: Volume\nmetadata: {{name: data}}\nspec:\n  pool: share\n  size_mib: {DISK_MIB}\n  format: {format}\n  \
         upload: {{sha256: {sha256}, size_bytes: {size_bytes}, format: {format}}}\n"
    );
    fleet.run_with_input(&["apply", "-f", "-"], &document)?.ok()?;
    let volume = fleet.json(&["volume", "show", "data"])?;
    ensure!(volume["status"]["uploading"] == true, "{volume}");
    let uid = volume["metadata"]["uid"].as_str().context("it has no uid")?;
    Ok(share.join("volumes").join(uid))
}

/// A REST request for the data of the volume.
fn curl(fleet: &Fleet, words: &[&str]) -> anyhow::Result<Command> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--fail-with-body"]).args(words);
    let identity = |name: &str| fleet.scratch().join(name);
    curl.arg("--cacert").arg(identity("local-ca.pem")).arg("--cert").arg(identity("local.pem"));
    curl.arg(format!("{}/v1/volumes/data/content", fleet.endpoints()?[0]));
    Ok(curl)
}

/// A request that sends a part of the file.
fn put(fleet: &Fleet, part: &str, range: &str, more: &[&str]) -> anyhow::Result<Command> {
    let range = format!("Content-Range: bytes {range}");
    let words = ["--upload-file", part, "--header", "Content-Type: application/octet-stream"];
    curl(fleet, &[&words[..], &["--header", &range], more].concat())
}

/// Downloads the whole volume with the CLI, and once in two parts: an interrupted download with the CLI, and the rest with REST.
fn download(fleet: &Fleet) -> anyhow::Result<[PathBuf; 2]> {
    let [whole, parts] = ["whole.qcow2", "parts.qcow2"].map(|name| fleet.scratch().join(name));
    fleet.ok(&["volume", "download", "data", &whole.display().to_string()])?;
    let mut broken_off =
        fleet.command(&["volume", "download", "data", "-"])?.stdout(Stdio::piped()).spawn()?;
    let mut beginning = vec![0; BEGINNING_BYTES];
    broken_off.stdout.take().context("no pipe")?.read_exact(&mut beginning)?;
    broken_off.kill()?;
    broken_off.wait()?;
    let range = format!("Range: bytes={BEGINNING_BYTES}-");
    let rest = curl(fleet, &["--header", &range])?.output()?;
    ensure!(rest.status.success(), "{}", String::from_utf8_lossy(&rest.stderr));
    let mut file = std::fs::File::create(&parts)?;
    file.write_all(&beginning)?;
    file.write_all(&rest.stdout)?;
    Ok([whole, parts])
}

/// A file that is not a disk is refused, by the CLI or by the host, and leaves no volume. A volume that is deleted during its upload leaves
/// no file.
#[test]
fn half_a_volume_leaves_nothing() -> anyhow::Result<()> {
    let (fleet, share) = start(1, 1, "test")?;
    let base = file(&fleet, "base.raw", &noise(4 * MIB)?)?;
    let upon = fleet.scratch().join("upon.qcow2").display().to_string();
    let words = ["create", "-q", "-f", "qcow2", "-b", &base, "-F", "raw", &upon];
    ensure!(Command::new("qemu-img").args(words).status()?.success(), "no qcow2");
    let refused = fleet.run(&["volume", "upload", "data", &upon, "--pool", "share"])?;
    ensure!(refused.status != 0 && refused.stderr.contains("builds on a backing file"), "{}", refused.stderr);
    let volumes = || fleet.json(&["volume", "list"]).map(|list| list["items"].as_array().map_or(0, Vec::len));
    ensure!(volumes()? == 0, "a volume is left");

    let gone = |folder: &Path| {
        eventually("its files are gone", VERB_LIMIT, || {
            if folder.exists() { Err("they are there".to_owned()) } else { Ok(()) }
        })
    };
    let folder = declare(&fleet, &share, &base, "qcow2")?;
    let range = format!("0-{}/{}", 4 * MIB - 1, 4 * MIB);
    let wrong = String::from_utf8(put(&fleet, &base, &range, &[])?.output()?.stdout)?;
    ensure!(wrong.contains("it is not in the format qcow2") && volumes()? == 0, "{wrong}");
    gone(&folder)?;

    let folder = declare(&fleet, &share, &base, "raw")?;
    let half = file(&fleet, "half", &std::fs::read(&base)?[..2 * MIB])?;
    put(&fleet, &half, &format!("0-{}/{}", 2 * MIB - 1, 4 * MIB), &[])?.output()?;
    ensure!(folder.join("upload").exists(), "nothing has come");
    fleet.ok(&["volume", "delete", "data"])?;
    gone(&folder)
}

mod long {
    use super::*;

    /// A file is sent in three parts. The second one is interrupted because the agents of all hosts are killed. The received data are kept
    /// and become the volume. Only then can a VM use it, with all data intact. When no guest writes to it any more, it is downloaded
    /// unchanged, also in two parts.
    #[test]
    fn real_qemu_a_volume_comes_and_goes_as_a_file() -> anyhow::Result<()> {
        let (fleet, share) = start(3, 2, "qemu")?;
        fleet.import_guest()?;
        let mut content = vec![0; DISK_MIB * MIB];
        content[KEPT_MIB * MIB..].copy_from_slice(&noise((DISK_MIB - KEPT_MIB) * MIB)?);
        let whole = file(&fleet, "disk.raw", &content)?;
        let folder = declare(&fleet, &share, &whole, "raw")?;
        let early = fleet.run(&["vm", "create", "web", "--mem-mib", "64", "--disk", "volume=data"])?;
        ensure!(early.status != 0 && early.stderr.contains("it is being uploaded"), "{}", early.stderr);

        let (head, size) = (HEAD_MIB * MIB, content.len());
        let first = file(&fleet, "head", &content[..head])?;
        let told = put(&fleet, &first, &format!("0-{}/{size}", head - 1), &[])?.output()?;
        let told = String::from_utf8(told.stdout)?;
        ensure!(told.contains(&format!("\"received_bytes\":{head}")), "{told}");
        let part = folder.join("upload");
        let inode = part.metadata()?.ino();

        let rest = file(&fleet, "rest", &content[head..])?;
        let range = format!("{head}-{}/{size}", size - 1);
        let mut slow = put(&fleet, &rest, &range, &["--limit-rate", "8M"])?.stdout(Stdio::null()).spawn()?;
        eventually("more has come", VERB_LIMIT, || {
            let bytes = part.metadata().map_err(|e| e.to_string())?.len();
            if bytes > (head + 4 * MIB) as u64 { Ok(()) } else { Err(format!("{bytes} bytes are there")) }
        })?;
        ["host-1", "host-2"].iter().try_for_each(|host| fleet.agent(host)?.kill())?;
        ensure!(!slow.wait()?.success(), "nobody was there to take it in");
        fleet.up()?;
        let words = ["volume", "upload", "data", &whole, "--pool", "share", "--format", "raw"];
        fleet.ok(&words)?;
        let volume = folder.join("volume.raw");
        ensure!(volume.metadata()?.ino() == inode, "it was sent anew");
        ensure!(std::fs::read(&volume)? == content, "it is another disk");
        let record = std::fs::read_to_string(folder.join("volume.json"))?;
        ensure!(record.contains("\"data\""), "the pool alone does not tell what it is: {record}");
        fleet.ok(&words).context("it is there already")?;

        fleet.create_ticking("web", "volume=data", &[])?;
        fleet.ticks_beyond(&volume, None, BOOT_LIMIT)?;
        snapshot::later(&fleet, 3)?;
        let kept = sha256(&file(&fleet, "kept", &content[KEPT_MIB * MIB..])?)?;
        let read = format!("sh dd if=/dev/vda bs=1M skip={KEPT_MIB} | sha256sum");
        console(&fleet, "web", &read, &kept, BOOT_LIMIT)?;
        let held = fleet.run(&["volume", "download", "data", "-"])?;
        ensure!(held.status != 0 && held.stderr.contains("VM web writes to volume data"), "{}", held.stderr);
        fleet.ok(&["vm", "destroy", "web", "--wait"])?;
        fleet.wait_phase("web", VmPhase::Stopped, VERB_LIMIT)?;
        for copy in download(&fleet)? {
            let compared = Command::new("qemu-img")
                .args(["compare", "-f", "qcow2", "-F", "raw"])
                .args([&copy, &volume])
                .output()?;
            ensure!(compared.status.success(), "{}: {compared:?}", copy.display());
        }
        Ok(())
    }
}
