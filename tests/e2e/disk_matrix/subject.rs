//! A VM with one disk whose content the test knows.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_tests::ceph::Ceph;
use dunlin_tests::{Fleet, FleetOptions, eventually, pool};

use super::{Origin, State, Storage};

pub(super) const MIB: usize = 1 << 20;
/// Size of the disk.
const DISK_MIB: usize = 8;
/// Limit for what hosts clean up after a command has returned.
pub(super) const CLEANUP_LIMIT: Duration = Duration::from_secs(60);

fn seed() -> Vec<u8> {
    [b"seed".repeat(MIB / 4), vec![0; (DISK_MIB - 1) * MIB]].concat()
}

/// Two hosts with the pool `share` and the image `seed`.
pub(super) fn cluster() -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    pool::share(&fleet, "share", 2)?;
    pool::ready_on(&fleet, "local", 2)?;
    let file = fleet.scratch().join("seed.raw");
    std::fs::write(&file, seed())?;
    fleet.line(&format!("image import seed {}", file.display()))?;
    Ok(fleet)
}

fn succeeds(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

pub(super) struct Subject<'a> {
    pub(super) fleet: &'a Fleet,
    ceph: Option<&'a Ceph>,
    pub(super) name: String,
    /// What its disk has to contain.
    pub(super) content: Vec<u8>,
    /// The same for each of its snapshots.
    pub(super) snapshots: Vec<Vec<u8>>,
}

impl<'a> Subject<'a> {
    pub(super) fn create(
        fleet: &'a Fleet,
        name: &str,
        origin: Origin,
        storage: Storage,
    ) -> anyhow::Result<Self> {
        Self::create_with(fleet, None, name, origin, storage)
    }

    pub(super) fn create_with(
        fleet: &'a Fleet,
        ceph: Option<&'a Ceph>,
        name: &str,
        origin: Origin,
        storage: Storage,
    ) -> anyhow::Result<Self> {
        let pool = match storage {
            Storage::Local => "local",
            Storage::Shared => "share",
            Storage::Ceph => "ceph",
        };
        let mut subject = Self { fleet, ceph, name: name.to_owned(), content: seed(), snapshots: Vec::new() };
        match origin {
            Origin::Flags => {
                subject
                    .run(&format!("vm create @ --memory 32 --disk image=seed,format=qcow2,pool={pool}"))?;
            }
            Origin::Import => subject.import(pool)?,
            Origin::VirtInstall => subject.virt_install(pool)?,
            Origin::Template | Origin::Clone | Origin::Restore => {
                let mut original =
                    Self::create_with(fleet, ceph, &format!("{name}-original"), Origin::Flags, storage)?;
                original.write(1)?;
                subject = original.copy(name, origin)?;
                original.delete()?;
            }
        }
        let vm = fleet.vm(name)?;
        ensure!(
            vm.status.is_unstarted() && vm.spec.has_local_disks() == (storage == Storage::Local),
            "{vm:?}"
        );
        Ok(subject)
    }

    fn import(&self, pool: &str) -> anyhow::Result<()> {
        let config = self.fleet.scratch().join("100.conf");
        std::fs::write(
            &config,
            format!("name: {}\nmemory: 32\nvirtio0: local:100/seed.raw,size={DISK_MIB}M\n", self.name),
        )?;
        self.run(&format!("vm import {} --pool {pool}", config.display()))
    }

    fn virt_install(&mut self, pool: &str) -> anyhow::Result<()> {
        self.content.fill(0);
        let uri = self.fleet.ok(&["libvirt", "uri", "--transport", "unix"])?;
        let options = "-q --memory 128 --osinfo debian11 --import --noreboot --noautoconsole --network none --graphics none";
        let disk = format!("pool={pool},format=qcow2,size={}", DISK_MIB as f64 / 1024.0);
        let mut command = Command::new("virt-install");
        command.env("HOME", self.fleet.scratch()).args(options.split(' '));
        succeeds(command.args(["--connect", uri.trim(), "--name", &self.name, "--disk", &disk]))
    }

    /// Another VM with the same data: by a template, a backup or an export, or else a clone.
    pub(super) fn copy(&self, name: &str, by: Origin) -> anyhow::Result<Self> {
        let ova = self.fleet.scratch().join(format!("{name}.ova")).display().to_string();
        self.run(&match by {
            Origin::Template => format!("template create {name} --vm @; vm create {name} --template {name}"),
            Origin::Restore => {
                format!("vm backup @ --to share --wait; vm restore @ --backup latest --as {name}")
            }
            Origin::Import => {
                format!("vm export @ {ova}; vm import {ova} --name {name} --new-identity --pool share")
            }
            _ => format!("vm clone @ {name}"),
        })?;
        eventually("temporary snapshots are gone", CLEANUP_LIMIT, || {
            let listed = self.fleet.json(&["snapshot", "list", &self.name]).map_err(|e| e.to_string())?;
            (listed["items"].as_array().map(Vec::len) == Some(self.snapshots.len()))
                .then_some(())
                .ok_or(listed.to_string())
        })?;
        Ok(self.twin(name))
    }

    /// Another VM that has to have the same data.
    pub(super) fn twin(&self, name: &str) -> Self {
        Self { name: name.to_owned(), content: self.content.clone(), snapshots: Vec::new(), ..*self }
    }

    /// A VM that has run has other data than its source, so that a disk which is made anew is noticed.
    pub(super) fn enter(&mut self, state: State) -> anyhow::Result<()> {
        if state == State::NeverStarted {
            return Ok(());
        }
        self.write(2)?;
        if state == State::WithSnapshot {
            self.snapshot("")?;
            self.write(3)?;
        }
        if matches!(state, State::Stopped | State::CopyingBehind) {
            Ok(())
        } else {
            self.run("vm start @ --wait")
        }
    }

    /// Runs commands, separated by semicolons, with the name of the VM for `@`.
    pub(super) fn run(&self, lines: &str) -> anyhow::Result<()> {
        lines.replace('@', &self.name).split("; ").try_for_each(|line| self.fleet.line(line).map(drop))
    }

    pub(super) fn is_refused(&self, line: &str, why: &str) -> anyhow::Result<()> {
        let error = self.run(line).err().with_context(|| format!("{line} was not refused"))?;
        ensure!(format!("{error:#}").contains(why), "{error:#}");
        Ok(())
    }

    pub(super) fn snapshot(&mut self, options: &str) -> anyhow::Result<()> {
        self.run(format!("snapshot create @ @-{} --wait {options}", self.snapshots.len()).trim())?;
        self.snapshots.push(self.content.clone());
        Ok(())
    }

    /// Fills this MiB of the disk. Leaves the VM stopped.
    pub(super) fn write(&mut self, mib: u8) -> anyhow::Result<()> {
        self.run("vm start @ --wait; vm destroy @ --wait")?;
        self.content[usize::from(mib) * MIB..][..MIB].fill(mib);
        succeeds(Command::new("qemu-io").args(["-c", &format!("write -P {mib} {mib}M 1M")]).arg(self.file()?))
    }

    /// The uid of the volume or the VM, which names the folder of the disk.
    fn owner(&self) -> anyhow::Result<String> {
        let vm = self.fleet.vm(&self.name)?;
        let Some(volume) = vm.spec.disks[0].volume() else { return Ok(vm.metadata.uid.to_string()) };
        Ok(self.fleet.json(&["volume", "show", volume.as_str()])?["metadata"]["uid"]
            .as_str()
            .context("no uid")?
            .to_owned())
    }

    /// Waits until there are so many files of the disk on all hosts and in the pool together.
    fn files(&self, owner: &str, count: usize) -> anyhow::Result<Vec<PathBuf>> {
        let pattern = format!(r".*/\({owner}/\(vda\|volume\)\(\+linked\)?\.qcow2[^/]*\|set-aside/.*\)");
        eventually(&format!("{count} files or images are of {owner}"), CLEANUP_LIMIT, || {
            let mut files = self.matches(&pattern)?;
            if let Some(ceph) = self.ceph {
                files.extend(ceph.images(owner).map_err(|e| e.to_string())?);
            }
            if files.len() == count { Ok(files) } else { Err(format!("{files:?}")) }
        })
    }

    fn matches(&self, pattern: &str) -> Result<Vec<PathBuf>, String> {
        let output = Command::new("find")
            .arg(self.fleet.scratch())
            .args(["-regex", pattern])
            .output()
            .map_err(|e| e.to_string())?;
        Ok(String::from_utf8_lossy(&output.stdout).lines().map(PathBuf::from).collect())
    }

    /// Waits until so many paths of the cluster match a regular expression of `find`.
    pub(super) fn find(&self, pattern: &str, count: usize) -> anyhow::Result<Vec<PathBuf>> {
        eventually(&format!("{count} files match {pattern}"), CLEANUP_LIMIT, || {
            let files = self.matches(pattern)?;
            if files.len() == count { Ok(files) } else { Err(format!("{files:?}")) }
        })
    }

    pub(super) fn file(&self) -> anyhow::Result<PathBuf> {
        Ok(self.files(&self.owner()?, 1)?.remove(0))
    }

    fn starts_with(&self, content: &[u8]) -> anyhow::Result<()> {
        self.run("vm start @ --wait; vm destroy @ --wait")?;
        let raw = self.fleet.scratch().join("read.raw");
        succeeds(Command::new("qemu-img").args(["convert", "-O", "raw"]).args([&self.file()?, &raw]))?;
        ensure!(std::fs::read(raw)? == content, "the disk of {} has other data", self.name);
        Ok(())
    }

    /// Checks that the VM starts with the right bytes, also after a revert to each snapshot. Then deletes it.
    pub(super) fn verify(self) -> anyhow::Result<()> {
        self.starts_with(&self.content)?;
        for (number, content) in self.snapshots.iter().enumerate() {
            self.run(&format!("snapshot revert @-{number} --wait"))?;
            self.starts_with(content)?;
        }
        self.delete()
    }

    /// Deletes the VM, and checks that no file of its disk is left.
    pub(super) fn delete(self) -> anyhow::Result<()> {
        let owner = self.owner()?;
        self.run("vm delete @ --with-volumes --wait")?;
        self.files(&owner, 0).map(drop)
    }
}
