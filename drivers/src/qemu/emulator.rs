//! The programs of QEMU for other architectures than the host's. They are queried and not booted, so that agents start no slower.

use std::path::{Path, PathBuf};

use dunlin_model::capabilities::Emulator;
use dunlin_model::vm::Arch;
use futures_util::future::join_all;

use super::fault::Fault;
use super::probe::{self, Hardware, Offers};
use super::{Site, confinement, program};

/// An emulator on this host.
#[derive(Debug)]
pub(super) struct Installed {
    program: PathBuf,
    hardware: Hardware,
    pub(super) report: Emulator,
}

/// Probed only once.
pub(super) async fn all(site: &Site) -> &[Installed] {
    let find = || async {
        join_all(site.config.arch.others().map(|arch| find(site, arch))).await.into_iter().flatten().collect()
    };
    site.emulators.get_or_init(find).await
}

/// One beside the host's own QEMU is of the same release, and comes before that in PATH.
async fn find(site: &Site, arch: Arch) -> Option<Installed> {
    let name = arch.facts().program;
    let exists = |file: &PathBuf| file.is_absolute() && file.is_file();
    let beside = Some(site.config.binary.with_file_name(name)).filter(exists);
    let program = beside.or_else(|| Some(program::locate(Path::new(name))).filter(exists))?;
    let (Offers { version, machines, hardware, cpu_models, powers, .. }, problem) =
        match probe::emulated_offers(&program, arch).await {
            Ok(offers) => (offers, String::new()),
            Err(why) => (Offers::default(), format!("{} does not answer: {why}", program.display())),
        };
    Some(Installed {
        program,
        hardware,
        report: Emulator { arch, version, machines, cpu_models, powers, problem },
    })
}

/// The file of the program that runs guests of an architecture, and its hardware.
pub(super) async fn for_guest(site: &Site, arch: Arch) -> Result<(&Path, &Hardware), Fault> {
    if arch.family() == site.config.arch {
        return Ok((&confinement::support(site).await.program, probe::hardware(site).await));
    }
    match all(site).await.iter().find(|emulator| emulator.report.arch == arch.family()) {
        Some(emulator) if emulator.report.problem.is_empty() => Ok((&emulator.program, &emulator.hardware)),
        Some(emulator) => Err(Fault::Refused(emulator.report.problem.clone())),
        None => Err(Fault::Refused(format!(
            "this host cannot emulate {arch}: install {}, and restart the agent",
            dunlin_program::distribution().package(arch.facts().package)
        ))),
    }
}
