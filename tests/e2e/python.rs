//! Runs the programs in tests/python, which use the API as others do: by the Python SDK, Ansible, a VNC client and a fuzzer.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use dunlin_tests::fleet::{binary, guest_dir};
use dunlin_tests::{Fleet, FleetOptions, pool};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const PASSWORD: &str = "planted-password-42";

/// Installs the SDK as its users do, and runs a program with it. The user `ada` is an admin of the cluster.
fn run(fleet: &Fleet, program: &str) -> anyhow::Result<()> {
    fleet.run_with_input(&["user", "create", "ada"], &format!("{PASSWORD}\n"))?.ok()?;
    fleet.ok(&["binding", "create", "ada", "--role", "admin", "--user", "ada"])?;
    let (tools, sdk) = (Path::new(ROOT).join("target/tools/venv/bin"), fleet.scratch().join("sdk"));
    let mut pip = Command::new(tools.join("pip"));
    pip.args([
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--no-build-isolation",
        "--no-deps",
        "--no-compile",
        "--target",
    ]);
    ensure!(
        pip.arg(&sdk).arg(Path::new(ROOT).join("sdk/python")).status()?.success(),
        "the SDK cannot be installed"
    );

    let (endpoints, leader) = (fleet.endpoints()?, usize::try_from(fleet.leader()?)?);
    let status = Command::new(tools.join("python"))
        .args(["-B", &format!("{ROOT}/tests/python/{program}")])
        .current_dir(fleet.scratch())
        .env("PYTHONPATH", sdk)
        .env("DUNLIN", binary()?)
        .env("DUNLIN_CONFIG", fleet.scratch().join("contexts.yaml"))
        .env("FOLLOWER", &endpoints[leader % endpoints.len()])
        .env("GUEST", guest_dir()?)
        .env("PASSWORD", PASSWORD)
        .status()?;
    ensure!(status.success(), "{program}: {status}");
    Ok(())
}

#[test]
fn real_qemu_a_program_on_the_sdk_sees_a_vm_through_its_life() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 2, drivers: "qemu" })?;
    pool::share(&fleet, "nas", 2)?;
    run(&fleet, "life_of_a_vm.py")
}

mod long {
    use super::*;

    #[test]
    fn every_response_fits_the_description() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?;
        pool::share(&fleet, "nas", 2)?;
        std::fs::write(fleet.scratch().join("disk"), [1; 512])?;
        fleet.ok(&["image", "import", "disk", &fleet.scratch().join("disk").display().to_string()])?;
        for command in [
            "vm create web --driver test --mem-mib 64 --disk image=disk,pool=nas --start --wait",
            "vm migrate web --wait",
            "snapshot create web first --wait",
            "template create bare --vm web --without-disk vda",
            "volume create data --pool nas --size 8",
        ] {
            fleet.ok(&command.split(' ').collect::<Vec<_>>())?;
        }
        run(&fleet, "conformance.py")
    }
}
