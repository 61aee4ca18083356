//! Reads single files from a backup, with the real libguestfs.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, eventually, pool};
use serde_json::{Value, json};

use super::backup::back_up_to;

/// Where tests/install puts guestfish.
const LIBGUESTFS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/libguestfs/bin");

/// The first disk gets partitions with ext4 and NTFS, the second a logical volume.
const FILL: &str = r#"
run
part-init /dev/sda mbr
part-add /dev/sda p 2048 65535
part-add /dev/sda p 65536 -1
mkfs ntfs /dev/sda2 label:Windows
mount /dev/sda2 /
mkdir /Users
upload random "/Users/Grüße 1.docx"
umount-all
pvcreate /dev/sdb
vgcreate vg /dev/sdb
lvcreate-free data vg 100
mkfs ext4 /dev/vg/data
mount /dev/vg/data /
write /note "on LVM"
touch /huge
truncate-size /huge 100G
umount-all
mkfs ext4 /dev/sda1
mount /dev/sda1 /
mkdir /etc
upload random /etc/random
touch /etc/empty
ln-s /etc/random /etc/link
mkfifo 0600 /etc/pipe
write "/etc/-rf 'a' \x22b\x22 <i>&\n!é\xff\x5c" odd
mkdir "/two\nlines"
write "/two\nlines/inner" inside
mkdir /many
fill-dir /many 1100
"#;

/// One file on ext4, for the gate: an emulated appliance takes minutes for [`FILL`].
const FILL_SMALL: &str = r#"
run
part-disk /dev/sda mbr
mkfs ext4 /dev/sda1
mount /dev/sda1 /
write /note "on ext4"
"#;

/// That file in /etc, as it is listed.
const ODD: &str = r#"-rf 'a' "b" <i>&\x0a!é\xff\"#;

/// A cluster with a backup of those disks. Of its two hosts, only the second has libguestfs.
pub(crate) struct Site {
    pub(crate) fleet: Fleet,
    backup: String,
    share: PathBuf,
    random: Vec<u8>,
}

impl Site {
    pub(crate) fn start(controllers: u8) -> anyhow::Result<Self> {
        Self::start_with(controllers, FILL, "")
    }

    /// `first_disk` has more settings of that disk.
    fn start_with(controllers: u8, fill: &str, first_disk: &str) -> anyhow::Result<Self> {
        let fleet = Fleet::start(FleetOptions { controllers, hosts: 2, drivers: "qemu" })?;
        let (share, random) =
            (pool::share(&fleet, "nas", 2)?, fill_disks(fleet.scratch(), fill, first_disk)?);
        let [a, b] = ["test1.img", "test2.img"]
            .map(|file| format!("path={},format=raw", fleet.scratch().join(file).display()));
        fleet.ok(&[
            "vm",
            "create",
            "web",
            "--mem-mib",
            "64",
            "--disk",
            &(a + first_disk),
            "--disk",
            &b,
            "--start",
            "--wait",
        ])?;
        fleet.ok(&["vm", "destroy", "web", "--wait"])?;
        let site = Self { backup: back_up_to(&fleet, "nas")?, fleet, share, random };
        if !dunlin_drivers::guestfs::is_installed() {
            site.refuses("/vda1/etc", "install the package guestfish")?;
            ensure!(site.fleet.run(&["doctor"])?.stdout.contains("install the package guestfish"));
        }
        site.fleet.agent("host-2")?.kill()?;
        site.start_agent()?;
        Ok(site)
    }

    fn start_agent(&self) -> anyhow::Result<()> {
        let path = format!("{LIBGUESTFS}:{}", std::env::var("PATH")?);
        stdout(self.fleet.up_command()?.env("PATH", path))?;
        eventually("the backup is open", 3 * BOOT_LIMIT, || {
            self.list(&[]).map(drop).map_err(|e| format!("{e:#}"))
        })
    }

    fn list(&self, arguments: &[&str]) -> anyhow::Result<Value> {
        self.fleet.json(&[&["vm", "backup-files", &self.backup], arguments].concat())
    }

    fn restore(&self, arguments: &[&str]) -> anyhow::Result<Command> {
        let mut command = self.fleet.command(&["vm", "restore-file", &self.backup])?;
        command.args(arguments).current_dir(self.fleet.scratch());
        Ok(command)
    }

    fn read(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        stdout(&mut self.restore(&[path, "-"])?)
    }

    fn refuses(&self, path: &str, why: &str) -> anyhow::Result<()> {
        let error =
            stdout(&mut self.restore(&[path])?).err().with_context(|| format!("{path} was restored"))?;
        ensure!(error.to_string().contains(why), "{error}");
        Ok(())
    }

    fn curl(&self, controller: u64, path: &str) -> anyhow::Result<Command> {
        let mut curl = self.fleet.curl(controller, &format!("/v1/backups/{}/files/content", self.backup))?;
        curl.args(["--get", "--data-urlencode", &format!("path={path}")]).current_dir(self.fleet.scratch());
        Ok(curl)
    }
}

/// Returns the content of the file `random`, which spans several pieces.
fn fill_disks(folder: &Path, fill: &str, first_disk: &str) -> anyhow::Result<Vec<u8>> {
    let mut random = vec![0; 5_000_001];
    fs::File::open("/dev/urandom")?.read_exact(&mut random)?;
    fs::write(folder.join("random"), &random)?;
    fs::File::create(folder.join("test1.img"))?.set_len(64 << 20)?;
    let sector_bytes = first_disk.strip_prefix(",sector=").unwrap_or("512");
    let add = format!("add test1.img format:raw blocksize:{sector_bytes}\nsparse test2.img 32M");
    fs::write(folder.join("fill"), add + fill)?;
    let mut guestfish = Command::new(format!("{LIBGUESTFS}/guestfish"));
    guestfish.args(["--file", "fill"]).current_dir(folder).env("LIBGUESTFS_BACKEND_SETTINGS", "force_tcg");
    stdout(&mut guestfish).context("guestfish, which `tests/install test` unpacks")?;
    Ok(random)
}

fn stdout(command: &mut Command) -> anyhow::Result<Vec<u8>> {
    let output = command.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

fn column(listing: &Value, field: &str) -> Value {
    listing["entries"].as_array().into_iter().flatten().map(|entry| entry[field].clone()).collect()
}

#[test]
fn real_qemu_a_file_comes_back_from_a_backup() -> anyhow::Result<()> {
    let site = Site::start_with(1, FILL_SMALL, "")?;
    assert_eq!(column(&site.list(&["/vda1"])?, "name"), json!(["lost+found", "note"]));
    assert_eq!(site.read("/vda1/note")?, b"on ext4");
    for _ in 0..2 {
        assert_eq!(stdout(&mut site.curl(1, "/vda1/note")?)?, b"on ext4");
    }
    let sessions = fs::read_dir(site.fleet.dir().join("host-2/data/backup-files"))?;
    assert_eq!(sessions.count(), 1, "a request after a complete download has started another appliance");
    site.refuses("/vda1/hosts", "no file or folder /vda1/hosts")
}

mod long {
    use std::os::unix::fs::MetadataExt as _;
    use std::process::{Child, Stdio};

    use super::*;

    /// Starts a download, and waits until data arrives in `file`.
    fn under_way(site: &Site, command: &mut Command, file: &str) -> anyhow::Result<Child> {
        let child = command.stderr(Stdio::piped()).spawn()?;
        eventually("data arrives", 3 * BOOT_LIMIT, || {
            let found = fs::metadata(site.fleet.scratch().join(file));
            found.is_ok_and(|found| found.len() > 0).then_some(()).ok_or_else(|| format!("none in {file}"))
        })?;
        Ok(child)
    }

    /// The folders in /proc of the processes that work below `folder`.
    fn working_in(folder: &Path) -> Vec<PathBuf> {
        let all = fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path());
        all.filter(|process| fs::read_link(process.join("cwd")).is_ok_and(|cwd| cwd.starts_with(folder)))
            .collect()
    }

    /// Kills the agent during a download. That fails, and neither processes nor sockets stay.
    fn kill_agent_under(site: &Site, mut download: Child) -> anyhow::Result<()> {
        let sessions = site.fleet.dir().join("host-2/data/backup-files");
        let is_confined = |process: &PathBuf| {
            fs::read_link(process.join("root")).is_ok_and(|root| root.starts_with(&sessions))
                && process.metadata().is_ok_and(|found| found.uid() != 0)
        };
        let qemu = working_in(&sessions).into_iter().find(is_confined).context("no confined appliance")?;
        let arguments = fs::read_to_string(qemu.join("cmdline"))?;
        let socket =
            arguments.split([',', '=']).find(|word| word.ends_with("guestfsd.sock")).context("no socket")?;
        site.fleet.agent("host-2")?.kill()?;
        ensure!(!download.wait()?.success());
        eventually("nothing is left", BOOT_LIMIT, || {
            let left = working_in(&sessions);
            (left.is_empty() && !Path::new(socket).exists())
                .then_some(())
                .ok_or_else(|| format!("{left:?}, {socket}"))
        })?;
        site.start_agent()?;
        assert_eq!(fs::read_dir(sessions)?.count(), 1, "only the new session has a folder");
        Ok(())
    }

    /// The first disk has sectors of 4 KiB, and both have a volume group `rl`.
    const FILL_ODD: &str = r#"
run
part-disk /dev/sda mbr
lvm-set-filter /dev/sda1
pvcreate /dev/sda1
vgcreate rl /dev/sda1
lvcreate root rl 16
mkfs ext4 /dev/rl/root blocksize:4096
mount /dev/rl/root /
write /note "first"
umount-all
vg-activate-all false
lvm-set-filter /dev/sdb
pvcreate /dev/sdb
vgcreate rl /dev/sdb
lvcreate root rl 16
mkfs ext4 /dev/rl/root
mount /dev/rl/root /
write /note "second"
"#;

    #[test]
    fn real_qemu_large_sectors_and_equal_volume_groups_are_read() -> anyhow::Result<()> {
        let site = Site::start_with(1, FILL_ODD, ",sector=4096")?;
        let names: Vec<String> = serde_json::from_value(column(&site.list(&[])?, "name"))?;
        let volumes = names.iter().filter(|name| name.starts_with("rl_"));
        let mut notes =
            volumes.map(|name| site.read(&format!("/{name}/note"))).collect::<Result<Vec<_>, _>>()?;
        notes.sort();
        assert_eq!(notes, [&b"first"[..], b"second"], "{names:?}");
        Ok(())
    }

    #[test]
    fn faults_never_leave_half_a_file() -> anyhow::Result<()> {
        let site = Site::start(3)?;
        let follower = site.fleet.leader()? % 3 + 1;
        assert_eq!(column(&site.list(&["/vda1/many", "--limit", "5000"])?, "name")[1099], "00001099");
        let archive =
            under_way(&site, site.curl(follower, "/vg-data/huge")?.args(["-o", "cut.tar"]), "cut.tar")?;
        kill_agent_under(&site, archive)?;

        assert_eq!(site.read("/vda1/etc/empty")?, b"");
        for folder in fs::read_dir(site.share.join("backups/pieces"))? {
            for piece in fs::read_dir(folder?.path())? {
                fs::write(piece?.path(), "damaged")?;
            }
        }
        site.refuses("/vda1", "the backup is damaged")?;
        ensure!(!["vda1.tar", "vda1.tar.part"].iter().any(|file| site.fleet.scratch().join(file).exists()));
        site.refuses("/vda1", "the backup is damaged")?;

        let backup = site.fleet.json(&["get", "backup", &site.backup])?;
        let uid = backup["metadata"]["uid"].as_str().context("no uid")?;
        fs::remove_file(site.share.join(format!("backups/{uid}.backup")))?;
        site.refuses("/vda1", "the backup was deleted")
    }

    #[test]
    fn real_qemu_files_come_back_from_ext4_and_ntfs() -> anyhow::Result<()> {
        let site = Site::start(1)?;
        let (root, etc) = (site.list(&[])?, site.list(&["vda1/etc/"])?);
        assert_eq!(column(&root, "name"), json!(["vda1", "vda2", "vdb", "vg-data"]));
        assert_eq!(column(&root, "kind"), json!(["file_system", "file_system", "other", "file_system"]));
        assert_eq!([&root["entries"][1]["detail"], &root["entries"][3]["detail"]], ["ntfs Windows", "ext4"]);
        site.refuses("/vdb/etc", "a physical volume of LVM")?;
        ensure!(site.read("/vg-data")?.len() < 1 << 20, "the holes of a file are in the archive");
        assert_eq!(column(&etc, "name"), json!([ODD, "empty", "link", "pipe", "random"]));
        assert_eq!(column(&etc, "kind"), json!(["file", "file", "link", "other", "file"]));
        let page = site.list(&["/vda1/many", "--after", "00000500", "--limit", "2"])?;
        assert_eq!(
            (column(&page, "name"), &page["next_after"]),
            (json!(["00000501", "00000502"]), &json!("00000502"))
        );

        for path in
            ["/vda1/etc/random", "/vda1/etc/link", "/vda2/Users/Grüße 1.docx", r"/vda2/users\grüße 1.DOCX"]
        {
            ensure!(site.read(path)? == site.random, "{path} differs");
        }
        assert_eq!(site.read("/vg-data/note")?, b"on LVM");
        stdout(&mut site.restore(&["/vda1/two\nlines"])?)?;
        let archive = site.fleet.scratch().join("two_lines.tar");
        assert_eq!(stdout(Command::new("tar").arg("-xOf").arg(archive).arg("./inner"))?, b"inside");
        assert_eq!(site.read("/vda1/etc/empty")?, b"");

        let odd = format!("/vda1/etc/{ODD}");
        stdout(&mut site.restore(&[&odd])?)?;
        assert_eq!(fs::read(site.fleet.scratch().join(r#"-rf 'a' "b" <i>&_!é__"#))?, b"odd");
        let response = String::from_utf8(stdout(site.curl(1, &odd)?.arg("--include"))?)?;
        ensure!(
            response.contains(r#"attachment; filename="-rf _a_ _b_ _i_______";"#)
                && response.ends_with("\nodd"),
            "{response}"
        );

        site.refuses(&odd, "--force")?;
        site.refuses("/etc/hosts", "/vda1 or /vda2 or /vg-data")?;
        site.refuses("/vda1/etc/hosts", "no file or folder /vda1/etc/hosts")?;
        site.refuses("/vda1/etc/pipe", "neither a regular file nor a folder")?;
        ensure!(site.fleet.ok(&["audit", "list", "-o", "json"])?.contains("/vg-data/note"));
        Ok(())
    }
}
