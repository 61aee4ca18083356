//! The machine that loses its power. It has a kernel, a disk with the program, and a disk with the controller's data.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use dunlin_tests::{eventually, fleet};

use crate::site::Site;

/// Limit for an emulated machine to boot and its controller to lead.
const START_LIMIT: Duration = Duration::from_secs(180);
/// Enough for the log, snapshots and objects of a long run. The file is sparse.
const DATA_MIB: u32 = 2_048;
/// The content has about 100 MiB.
const PROGRAM_MIB: u32 = 512;

/// The first process loads drivers, mounts disks, starts the network, and then becomes the controller.
const INIT: &str = r#"#!/bin/sh
mount -t devtmpfs dev /dev; mount -t proc proc /proc; mount -t sysfs sys /sys
for name in virtio_ring virtio virtio_pci_modern_dev virtio_pci_legacy_dev virtio_pci virtio_blk failover net_failover virtio_net; do
    insmod /modules.d/$name.ko
done
mkdir -p /program /data
mount -t ext4 -o ro /dev/vda /program && mount -t ext4 /dev/vdb /data
ip link set lo up; ip link set eth0 up; ip addr add 10.0.2.15/24 dev eth0; ip route add default via 10.0.2.2
exec /program/ld.so --library-path /program /program/dunlin $(cat /program/words) >/dev/ttyS0 2>&1
"#;

/// Founds the cluster on this machine, where its admin can enrol, and copies its data and the program to disks.
pub(super) fn prepare(site: &Site) -> anyhow::Result<()> {
    let data = site.path("controller");
    let founded = site.controller(&data)?;
    site.wait_answering()?;
    founded.kill()?;
    let program = site.path("program");
    fs::create_dir(&program)?;
    copy_with_libraries(&fleet::binary()?, &program)?;
    fs::write(program.join("words"), site.controller_words(Path::new("/data"), "0.0.0.0").join(" "))?;
    disk(&program, &site.path("program.img"), PROGRAM_MIB)?;
    disk(&data, &site.path("data.img"), DATA_MIB)?;
    initrd(site)
}

/// Copies the program without debug information, and its libraries.
fn copy_with_libraries(binary: &Path, into: &Path) -> anyhow::Result<()> {
    run(Command::new("strip").arg("-o").arg(into.join("dunlin")).arg(binary))?;
    let listed = Command::new("ldd").arg(binary).output()?;
    let listed = String::from_utf8(listed.stdout)?;
    for library in listed.split_whitespace().filter(|word| word.starts_with('/')).map(Path::new) {
        let name = library.file_name().context("a library without a name")?;
        let is_loader = name.to_string_lossy().starts_with("ld-");
        fs::copy(library, into.join(if is_loader { Path::new("ld.so") } else { Path::new(name) }))?;
    }
    ensure!(into.join("ld.so").exists(), "{} names no loader: {listed}", binary.display());
    Ok(())
}

/// Creates an ext4 file system of this size with the content of `folder`.
fn disk(folder: &Path, image: &Path, mib: u32) -> anyhow::Result<()> {
    run(Command::new("mkfs.ext4").arg("-q").arg("-d").arg(folder).arg(image).arg(format!("{mib}M")))
}

/// The archive of the test guest, followed by ours with the first process. The kernel unpacks both in order.
fn initrd(site: &Site) -> anyhow::Result<()> {
    use std::io::Write;
    use std::os::unix::fs::PermissionsExt;
    let folder = site.path("initrd");
    fs::create_dir(&folder)?;
    fs::write(folder.join("serve"), INIT)?;
    fs::set_permissions(folder.join("serve"), fs::Permissions::from_mode(0o755))?;
    fs::copy(fleet::guest_dir()?.join("initrd.img"), site.path("initrd.img"))?;
    let archive = File::options().append(true).open(site.path("initrd.img"))?;
    let mut cpio = Command::new("cpio");
    cpio.args(["-o", "-H", "newc", "--quiet"]).current_dir(folder).stdin(Stdio::piped()).stdout(archive);
    let mut packing = cpio.spawn().context("starting cpio")?;
    packing.stdin.take().context("no stdin")?.write_all(b"serve\n")?;
    ensure!(packing.wait()?.success(), "cpio failed");
    Ok(())
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("starting {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// A running machine.
pub(super) struct Machine {
    qemu: Child,
    console: PathBuf,
}

impl Machine {
    /// Returns when the controller answers.
    pub(super) fn start(site: &Site) -> anyhow::Result<Self> {
        let (guest, console) = (fleet::guest_dir()?, site.path("console"));
        let port = site.api.rsplit(':').next().context("no port")?;
        let image = |name: &str| format!("if=virtio,format=raw,file={}", site.path(name).display());
        let mut qemu = Command::new("qemu-system-x86_64");
        qemu.args([
            "-nodefaults",
            "-display",
            "none",
            "-no-reboot",
            "-accel",
            "tcg",
            "-cpu",
            "max",
            "-m",
            "768",
        ]);
        qemu.arg("-kernel").arg(guest.join("vmlinux")).arg("-initrd").arg(site.path("initrd.img"));
        let cmdline = std::fs::read_to_string(guest.join("cmdline"))?;
        qemu.args(["-append", &format!("{} rdinit=/serve random.trust_cpu=on", cmdline.trim())]);
        qemu.arg("-serial").arg(format!("file:{}", console.display()));
        qemu.args(["-drive", &format!("{},readonly=on", image("program.img")), "-drive", &image("data.img")]);
        qemu.args([
            "-netdev",
            &format!("user,id=net,restrict=on,hostfwd=tcp:127.0.0.1:{port}-10.0.2.15:{port}"),
        ]);
        qemu.args(["-device", "virtio-net-pci,netdev=net,romfile="]);
        let qemu = qemu.stdin(Stdio::null()).spawn().context("starting qemu-system-x86_64")?;
        let this = Self { qemu, console };
        eventually("the controller answers", START_LIMIT, || {
            site.ok(&["cluster", "show"]).map(drop).map_err(|error| format!("{error:#}: {}", this.said()))
        })?;
        Ok(this)
    }

    /// The end of the controller's output.
    fn said(&self) -> String {
        let text = fs::read(&self.console).unwrap_or_default();
        String::from_utf8_lossy(&text[text.len().saturating_sub(2_000)..]).into_owned()
    }

    /// The term in which the controller leads.
    pub(super) fn term(&self) -> anyhow::Result<u64> {
        let text = String::from_utf8_lossy(&fs::read(&self.console)?).into_owned();
        let said = text.lines().rev().find(|line| line.contains("is_me") && line.contains("true"));
        let said = said.context("it does not lead")?;
        let digits = said.rsplit("term").next().unwrap_or_default();
        let digits: String =
            digits.chars().skip_while(|c| !c.is_ascii_digit()).take_while(char::is_ascii_digit).collect();
        digits.parse().with_context(|| format!("no term in {said:?}"))
    }

    /// Kills the machine, so that everything in its memory is lost.
    pub(super) fn cut_power(mut self) -> anyhow::Result<()> {
        self.qemu.kill()?;
        self.qemu.wait()?;
        Ok(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Fails after a power cut, which is fine.
        let _ = self.qemu.kill();
        let _ = self.qemu.wait();
    }
}
