//! A libvirtd with its own mount, network, host name and process namespaces, so that it seems to have the machine for itself. Nothing is
//! left when it is dropped.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use tempfile::TempDir;

use crate::eventually;
use crate::fleet::guest_dir;
use crate::process::{self, Process};

/// Limit for libvirtd to start. It takes a second, its first check of QEMU four, and on a busy machine ten times as long.
const UP_WITHIN: Duration = Duration::from_secs(60);

/// One host.
#[derive(Debug)]
pub struct Libvirtd {
    dir: TempDir,
    child: Child,
}

impl Libvirtd {
    /// Two hosts that are connected. The first one has the address 10.98.0.1, the second one 10.98.0.2.
    pub fn pair() -> anyhow::Result<[Self; 2]> {
        let pair = [Self::start("lva")?, Self::start("lvb")?];
        let [a, b] = [0, 1].map(|host: usize| pair[host].child.id().to_string());
        let inside = |pid: &str, words: &str| {
            let mut command = Command::new("nsenter");
            command.args(["--target", pid, "--net", "--", "ip"]).args(words.split(' '));
            ensure!(command.status()?.success(), "ip {words}");
            Ok(())
        };
        inside(&a, &format!("link add cable type veth peer name cable netns {b}"))?;
        for (pid, address) in [(&a, "10.98.0.1/24"), (&b, "10.98.0.2/24")] {
            inside(pid, &format!("addr add {address} dev cable"))?;
            inside(pid, "link set cable up")?;
        }
        Ok(pair)
    }

    /// The same with certificates for `virsh migrate --tls`: one for both hosts, as server and as client. See `migrate_tls_x509_cert_dir`
    /// in libvirt's qemu.conf.
    pub fn pair_with_tls() -> anyhow::Result<[Self; 2]> {
        let pair = Self::pair()?;
        let [here, there] = [0, 1].map(|host: usize| pair[host].dir.path().join("etc/tls"));
        let requests = [
            "-subj /CN=ca -keyout ca-key.pem -out ca-cert.pem",
            "-subj /CN=host -keyout server-key.pem -out server-cert.pem -CA ca-cert.pem -CAkey ca-key.pem \
             -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:10.98.0.1,IP:10.98.0.2",
        ];
        for request in requests {
            let arguments = format!("req -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256 {request}");
            let output = Command::new("openssl").current_dir(&here).args(arguments.split(' ')).output()?;
            ensure!(output.status.success(), "openssl: {}", String::from_utf8_lossy(&output.stderr));
        }
        for part in ["cert", "key"] {
            std::fs::copy(here.join(format!("server-{part}.pem")), here.join(format!("client-{part}.pem")))?;
        }
        for file in std::fs::read_dir(&here)? {
            let file = file?;
            std::fs::copy(file.path(), there.join(file.file_name()))?;
        }
        Ok(pair)
    }

    /// One host, without a network.
    pub fn start(name: &str) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("lv").tempdir()?;
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("libvirt-host");
        let child = Command::new(script)
            .arg(dir.path())
            .arg(name)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .context("running tests/libvirt-host, as root")?;
        let host = Self { dir, child };
        eventually("libvirtd listens", UP_WITHIN, || {
            UnixStream::connect(host.socket()).map_err(|e| e.to_string())
        })?;
        Ok(host)
    }

    /// Defines a test guest that writes ticks to this raw disk, with the same hardware as from `dunlin vm create`. `devices` are added in
    /// libvirt's XML. [`Libvirtd::ask`] uses its console.
    pub fn define_ticking(&self, name: &str, mem_mib: u64, disk: &Path, devices: &str) -> anyhow::Result<()> {
        let files = guest_dir()?;
        let cmdline = std::fs::read_to_string(files.join("cmdline"))?;
        let document = format!(
            "<domain type='qemu'><name>{name}</name><memory unit='MiB'>{mem_mib}</memory><vcpu>1</vcpu>\
             <os><type arch='x86_64' machine='q35'>hvm</type><kernel>{files}/vmlinux</kernel>\
             <initrd>{files}/initrd.img</initrd><cmdline>{cmdline}</cmdline></os><features><acpi/></features>\
             <devices><disk type='file' device='disk'><driver name='qemu' type='raw' cache='none'/><source file='{disk}'/>\
             <target dev='vda' bus='virtio'/><shareable/></disk>{devices}<controller type='usb' model='none'/>\
             <serial type='unix'><source mode='bind' path='{console}'/></serial><memballoon model='none'/></devices></domain>",
            files = files.display(),
            cmdline = cmdline.trim(),
            disk = disk.display(),
            console = Self::console(disk).display(),
        );
        let file = disk.with_extension("xml");
        std::fs::write(&file, document)?;
        self.virsh(&["define", &file.display().to_string()])?;
        Ok(())
    }

    /// The socket for the serial console of the guest with this disk.
    fn console(disk: &Path) -> PathBuf {
        disk.with_extension("tty")
    }

    /// Types `line` on that console, and returns the line of the answer that contains `wanted`.
    pub fn ask(disk: &Path, line: &str, wanted: &str, limit: Duration) -> anyhow::Result<String> {
        let deadline = Instant::now() + limit;
        let mut console = UnixStream::connect(Self::console(disk))?;
        console.set_read_timeout(Some(limit))?;
        console.write_all(format!("{line}\n").as_bytes())?;
        for said in BufReader::new(console).split(b'\n') {
            let said = String::from_utf8_lossy(&said?).trim_end().to_owned();
            if said.contains(wanted) {
                return Ok(said);
            }
            ensure!(Instant::now() < deadline, "no {wanted} on its console within {limit:?}");
        }
        bail!("its console was closed")
    }

    /// The process of the daemon.
    pub fn daemon(&self) -> anyhow::Result<Process> {
        let daemon = |process: &Process| process.words[0] == "libvirtd";
        process::below(self.dir.path()).into_iter().find(daemon).context("no libvirtd")
    }

    /// The socket of the daemon.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("run/libvirt-sock")
    }

    /// The URI that an agent on this machine uses.
    #[must_use]
    pub fn uri(&self) -> String {
        format!("qemu+unix:///system?socket={}", self.socket().display())
    }

    /// Runs virsh with this libvirtd, and returns its output.
    pub fn virsh(&self, words: &[&str]) -> anyhow::Result<String> {
        let output =
            Command::new("virsh").args(["--quiet", "--connect", &self.uri()]).args(words).output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "virsh {}: {said}", words.join(" "));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

impl Drop for Libvirtd {
    fn drop(&mut self) {
        // Fails if the process has ended, which is fine.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
