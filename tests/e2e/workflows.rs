//! Tests the tasks of the leader that import images, copy volumes and clone VMs: what they make, and what interruptions leave.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_pki::Sha256;
use dunlin_tests::{Fleet, FleetOptions, eventually, pool};
use serde_json::{Value, json};

use super::clone::names;

/// Limit for a task, with an election in it.
const LIMIT: Duration = Duration::from_secs(90);
const DISK_BYTES: usize = 4 << 20;

/// Writes a raw disk with some data, and returns its path and its content.
fn disk(fleet: &Fleet) -> anyhow::Result<(PathBuf, Vec<u8>)> {
    let content: Vec<u8> = (0..DISK_BYTES).map(|at| (at % 251).to_le_bytes()[0]).collect();
    let path = fleet.scratch().join("disk.raw");
    std::fs::write(&path, &content)?;
    Ok((path, content))
}

/// A web server on the bridge of the cluster. The test responds to each request itself.
struct Server(TcpListener);

impl Server {
    fn start(fleet: &Fleet) -> anyhow::Result<Self> {
        let endpoint = fleet.endpoints()?.remove(0);
        let (address, _) = endpoint.trim_start_matches("https://").rsplit_once(':').context("no port")?;
        let listener = TcpListener::bind((address, 0))?;
        listener.set_nonblocking(true)?;
        Ok(Self(listener))
    }

    /// Starts `image import --remote` for its URL.
    fn import(&self, fleet: &Fleet, name: &str, more: &[&str]) -> anyhow::Result<std::process::Child> {
        let url = format!("http://{}/disk.raw.gz", self.0.local_addr()?);
        let mut command = fleet.command(&[&["image", "import", name, &url, "--remote"], more].concat())?;
        Ok(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?)
    }

    /// Takes the next request, and sends the head of a response for `file` and its first `bytes`.
    fn respond(&self, status: u16, file: &[u8], bytes: usize) -> anyhow::Result<TcpStream> {
        let (mut stream, _) =
            eventually("a host connects", LIMIT, || self.0.accept().map_err(|e| e.to_string()))?;
        let head = BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        ensure!(head.count() > 0, "the request is empty");
        write!(stream, "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n", file.len())?;
        stream.write_all(&file[..bytes])?;
        Ok(stream)
    }
}

/// Waits until no task is under way, and returns the newest.
fn last_task(fleet: &Fleet) -> anyhow::Result<Value> {
    eventually("all tasks have ended", LIMIT, || {
        let tasks =
            fleet.json(&["task", "list", "--sort", "-created"]).map_err(|e| e.to_string())?["items"].take();
        let has_ended = tasks.as_array().into_iter().flatten().all(|task| !task["status"]["ended"].is_null());
        if has_ended { Ok(tasks[0].clone()) } else { Err(tasks.to_string()) }
    })
}

fn fails_with(child: std::process::Child, text: &str) -> anyhow::Result<()> {
    let output = child.wait_with_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && stderr.contains(text), "{stderr}");
    Ok(())
}

/// The files with data of images on all controllers.
fn blobs(fleet: &Fleet) -> anyhow::Result<String> {
    let found = Command::new("find").arg(fleet.dir()).args(["-path", "*/blobs/*", "-type", "f"]).output()?;
    Ok(String::from_utf8(found.stdout)?)
}

#[test]
fn an_import_outlives_its_caller_and_the_leader() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 1, drivers: "test" })?;
    let (share, server, (path, content)) =
        (pool::share(&fleet, "nas", 1)?, Server::start(&fleet)?, disk(&fleet)?);
    let packed = Command::new("gzip").arg("--stdout").arg(path).output()?.stdout;

    let import = server.import(&fleet, "missing", &[])?;
    server.respond(404, b"", 0)?;
    fails_with(import, "404")?;
    let import = server.import(&fleet, "changed", &["--sha256", &"0".repeat(64)])?;
    server.respond(200, &packed, packed.len())?;
    fails_with(import, &format!("has the SHA-256 {}", Sha256::hex(&packed)))?;
    let import = server.import(&fleet, "cancelled", &[])?;
    let _hanging = server.respond(200, &packed, 100)?;
    Command::new("kill").args(["-INT", &import.id().to_string()]).status()?;
    fails_with(import, "no image was made")?;
    ensure!(last_task(&fleet)?["status"]["phase"] == "Cancelled");

    let mut import =
        server.import(&fleet, "pooled", &["--pool", "nas", "--sha256", &Sha256::hex(&packed)])?;
    let _hanging = server.respond(200, &packed, 100)?;
    import.kill()?;
    import.wait()?;
    fleet.controller(fleet.leader()?)?.kill()?;
    server.respond(200, &packed, packed.len())?;
    let task = last_task(&fleet)?;
    ensure!(task["status"]["phase"] == "Succeeded", "{task}");
    ensure!(std::fs::read(share.join(format!("images/{}.raw", Sha256::hex(&content))))? == content);
    ensure!(blobs(&fleet)?.is_empty(), "the controllers have data");

    let mut import = server.import(&fleet, "kept", &["--project", "default"])?;
    server.respond(200, &packed, packed.len())?;
    ensure!(import.wait()?.success(), "{}", last_task(&fleet)?);
    let spec = fleet.json(&["image", "show", "kept"])?["spec"].take();
    ensure!(
        spec["sha256"] == Sha256::hex(&content) && spec["format"] == "raw" && spec["project"] == "default",
        "{spec}"
    );
    ensure!(names(&fleet, "image")? == ["kept", "pooled"]);
    Ok(())
}

/// Sends a part of a file by REST, and returns the response.
fn put(fleet: &Fleet, path: &str, content: &[u8], part: std::ops::Range<usize>) -> anyhow::Result<Value> {
    let file = fleet.scratch().join("part");
    let range = format!("Content-Range: bytes {}-{}/{}", part.start, part.end - 1, content.len());
    std::fs::write(&file, &content[part])?;
    let headers = ["--header", "Content-Type: application/octet-stream", "--header", &range];
    let output = fleet.curl(1, path)?.args(headers).arg("--upload-file").arg(file).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn apply(fleet: &Fleet, kind: &str, name: &str, spec: &Value) -> anyhow::Result<()> {
    let document = json!({"kind": kind, "metadata": {"name": name}, "spec": spec});
    fleet.run_with_input(&["apply", "-f", "-"], &document.to_string())?.ok().map(drop)
}

fn has_content(fleet: &Fleet, volume: &str, disk: &Path) -> anyhow::Result<()> {
    let file = fleet.scratch().join(format!("{volume}.qcow2"));
    fleet.ok(&["volume", "download", volume, &file.display().to_string()])?;
    ensure!(
        Command::new("qemu-img").args(["compare", "-q", "-F", "raw"]).args([&file, disk]).status()?.success(),
        "{volume} differs"
    );
    Ok(())
}

#[test]
fn files_are_uploaded_without_a_hash_and_volumes_copied() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?;
    let (share, (path, content)) = (pool::share(&fleet, "nas", 2)?, disk(&fleet)?);
    let image = "/v1/pools/nas/image-upload?upload=disk.raw";
    ensure!(put(&fleet, image, &content, 0..1000)? == json!({"received_bytes": 1000}));
    let spec = put(&fleet, image, &content, 1000..DISK_BYTES)?["spec"].take();
    apply(&fleet, "Image", "disk", &spec)?;
    ensure!(std::fs::read(share.join(format!("images/{}.raw", Sha256::hex(&content))))? == content);

    apply(
        &fleet,
        "Volume",
        "data",
        &json!({"pool": "nas", "size_mib": 4, "upload": {"size_bytes": DISK_BYTES, "format": "raw"}}),
    )?;
    ensure!(put(&fleet, "/v1/volumes/data/content", &content, 0..1000)?["done"] == false);
    let early = fleet.run(&["volume", "copy", "data", "early"])?;
    ensure!(early.stderr.contains("is being uploaded"), "{early:?}");
    ensure!(put(&fleet, "/v1/volumes/data/content", &content, 1000..DISK_BYTES)?["done"] == true);

    fleet.ok(&["volume", "copy", "data", "near", "--pool", "local", "--host", "host-2"])?;
    let far = fleet.run(&["volume", "copy", "near", "far", "--host", "host-1"])?;
    ensure!(far.stderr.contains("no host has both"), "{far:?}");
    fleet.ok(&["volume", "copy", "near", "back", "--pool", "nas"])?;
    has_content(&fleet, "back", &path)?;
    fleet.ok(&["volume", "create", "new", "--pool", "nas", "--size", "4", "--image", "disk"])?;
    fleet.ok(&["volume", "copy", "new", "new-2"])?;
    fleet.line("vm create off --driver test --mem-mib 64 --disk volume=new")?;
    fleet.ok(&["volume", "copy", "new", "new-3"])?;
    for copy in ["new-2", "new-3"] {
        ensure!(fleet.json(&["volume", "show", copy])?["spec"]["image"] == "disk");
    }
    ensure!(
        names(&fleet, "volume")? == ["back", "data", "near", "new", "new-2", "new-3"]
            && blobs(&fleet)?.is_empty()
    );
    Ok(())
}

mod long {
    use dunlin_tests::fleet::BOOT_LIMIT;

    use super::*;

    /// Each phase of a clone, as what a watch shows when it begins.
    const PHASES: [[&str; 2]; 7] = [
        [r#""kind":"Task""#, r#""clone":"#],
        [r#""kind":"Snapshot""#, r#""phase":"Creating""#],
        [r#""kind":"Snapshot""#, r#""phase":"Ready""#],
        [r#""kind":"Task""#, r#""message":"disk vda"#],
        [r#""kind":"Image""#, "clone-"],
        [r#""kind":"Vm""#, r#""name":"copy""#],
        [r#""kind":"Snapshot""#, r#""phase":"Deleting""#],
    ];

    /// Starts a clone, and kills its command and the leader when the phase begins.
    fn interrupt(fleet: &Fleet, marks: [&str; 2]) -> anyhow::Result<()> {
        let (leader, revision) = (fleet.leader()?, fleet.json(&["vm", "list"])?["revision"].take());
        let process = fleet.controller(leader)?;
        let mut watch = fleet
            .curl(leader, &format!("/v1/watch?kinds=Task,Snapshot,Image,Vm&after_revision={revision}"))?;
        let mut watch = watch.args(["--no-buffer", "--max-time", "90"]).stdout(Stdio::piped()).spawn()?;
        let mut clone = fleet.command(&["vm", "clone", "web", "copy"])?.stderr(Stdio::null()).spawn()?;
        let mut lines = BufReader::new(watch.stdout.take().context("no pipe")?).lines().map_while(Result::ok);
        let has_begun = lines.any(|line| marks.iter().all(|mark| line.contains(mark)));
        process.kill()?;
        for child in [&mut clone, &mut watch] {
            child.kill()?;
            child.wait()?;
        }
        ensure!(has_begun, "the phase {marks:?} has not come");
        Ok(())
    }

    #[test]
    fn real_qemu_a_snapshot_keeps_a_volume_that_was_detached() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        let (_share, (path, _)) = (pool::share(&fleet, "nas", 1)?, disk(&fleet)?);
        for line in [
            &format!("volume upload data {} --pool nas", path.display()),
            "vm create web --mem-mib 32 --disk volume=data",
            "snapshot create web before --wait",
            "volume detach data",
            "vm set web --add-disk empty=2,pool=nas,name=vda",
            "vm start web --wait",
            "vm clone web copy --snapshot before",
            "snapshot revert before --wait",
            "vm start web --wait",
            "vm destroy web --wait",
        ] {
            fleet.line(line)?;
        }
        ensure!(fleet.vm("web")?.status.kept_in_pools.len() == 1, "its own disk is not kept");
        has_content(&fleet, "data", &path)
    }

    #[test]
    fn real_qemu_a_clone_outlives_the_leader_in_each_phase() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 1, drivers: "qemu" })?;
        fleet.import_guest()?;
        pool::share(&fleet, "nas", 1)?;
        fleet.create_ticking("web", "empty=64,format=qcow2,pool=nas", &[])?;
        fleet.ticks_in_boot("web", 1)?;
        for marks in PHASES {
            interrupt(&fleet, marks)?;
            last_task(&fleet)?;
            let tasks = fleet.json(&["task", "list", "--search", "clone"])?["items"].take();
            ensure!(
                tasks.as_array().into_iter().flatten().all(|task| task["status"]["phase"] == "Succeeded"),
                "{marks:?}: {tasks}"
            );
            fleet.up()?;
            fleet.ok(&["vm", "start", "copy", "--wait"])?;
            fleet.ticks_in_boot("copy", 2)?;
            fleet.ok(&["vm", "delete", "copy", "--wait"])?;
            eventually("nothing is left", BOOT_LIMIT, || {
                let left = ["snapshot", "image"].map(|kind| names(&fleet, kind).unwrap_or_default()).concat();
                if left == ["disk", "initrd", "kernel"] { Ok(()) } else { Err(left.join(", ")) }
            })?;
        }
        Ok(())
    }
}
