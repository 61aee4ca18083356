//! The test guest with tests/guest/workload.c as a VM of a cluster, and what the other side of a comparison needs to run the same.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use dunlin_tests::Fleet;
use dunlin_tests::fleet::guest_dir;

pub(crate) const VM: &str = "loaded";

/// Board, accelerator and CPU are the arguments of our QEMU, so the other side has KVM exactly where we do.
pub(crate) struct Guest {
    pub(crate) kernel: String,
    pub(crate) initrd: String,
    pub(crate) cmdline: String,
    pub(crate) machine: String,
    pub(crate) accel: String,
    pub(crate) cpu: String,
}

impl Guest {
    /// Starts [`VM`] with 2 vCPUs and these options. It runs `script` when it has booted.
    pub(crate) fn start(fleet: &Fleet, options: &str, script: &str) -> anyhow::Result<Self> {
        let (files, initrd) = (guest_dir()?, build_initrd(fleet, script)?);
        fleet.import_guest_with(&initrd)?;
        // Ticks would flush the disk.
        let cmdline = format!("{} tick.disk=none", std::fs::read_to_string(files.join("cmdline"))?.trim());
        let create = format!(
            "vm create {VM} --cpus 2 --kernel kernel --initrd initrd {options} --start --wait --cmdline"
        );
        fleet.ok(&create.split(' ').chain([cmdline.as_str()]).collect::<Vec<_>>())?;
        let words = fleet.guests(&fleet.vm(VM)?).pop().context("no guest process")?.words;
        let value =
            |flag: &'static str| words.iter().skip_while(|word| *word != flag).nth(1).cloned().context(flag);
        let (machine, accel, cpu) = (value("-machine")?, value("-accel")?, value("-cpu")?);
        Ok(Self { kernel: files.join("vmlinux").display().to_string(), initrd, cmdline, machine, accel, cpu })
    }

    pub(crate) fn has_kvm(&self) -> bool {
        self.accel.starts_with("kvm")
    }
}

/// The guest's `/workload`, which also runs on hosts.
pub(crate) fn program(fleet: &Fleet) -> PathBuf {
    fleet.scratch().join("workload")
}

/// The kernel unpacks a second archive over the first, so the guest of the tests stays as it is.
fn build_initrd(fleet: &Fleet, script: &str) -> anyhow::Result<String> {
    let initrd = fleet.scratch().join("initrd.img");
    std::fs::copy(guest_dir()?.join("initrd.img"), &initrd)?;
    std::fs::write(fleet.scratch().join("rc"), script)?;
    std::fs::write(fleet.scratch().join("workload.c"), include_str!("../guest/workload.c"))?;
    shell(
        fleet.scratch(),
        "gcc -static -pthread -O2 -s -std=gnu11 -Wall -Wextra -Werror -o workload workload.c
         ls rc workload | cpio -o -H newc >>initrd.img",
    )?;
    Ok(initrd.display().to_string())
}

pub(crate) fn shell(folder: &Path, script: &str) -> anyhow::Result<()> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(folder).output()?;
    ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
