//! Runs the programs in tests/python, which use the API as others do: by the Python SDK, Ansible, a VNC client and a fuzzer.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use dunlin_tests::fleet::{binary, guest_dir};
use dunlin_tests::{Fleet, FleetOptions, pool};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/venv/bin");
pub(crate) const PASSWORD: &str = "planted-password-42";

/// A folder with the SDK, installed as its users do.
pub(crate) struct Python(tempfile::TempDir);

impl Python {
    pub(crate) fn install() -> anyhow::Result<Self> {
        let (sdk, mut pip) = (tempfile::tempdir()?, Command::new(format!("{TOOLS}/pip")));
        pip.args(
            "install --quiet --disable-pip-version-check --no-build-isolation --no-deps --target".split(' '),
        );
        ensure!(
            pip.arg(sdk.path()).arg(format!("{ROOT}/sdk/python")).status()?.success(),
            "the SDK cannot be installed"
        );
        Ok(Self(sdk))
    }

    /// Runs a program, which its arguments may follow, with further variables. The user `ada` is an admin of the cluster.
    pub(crate) fn run(
        &self,
        fleet: &Fleet,
        program: &str,
        variables: &[(&str, &Path)],
    ) -> anyhow::Result<()> {
        fleet.run_with_input(&["user", "create", "ada"], &format!("{PASSWORD}\n"))?.ok()?;
        fleet.ok(&["binding", "create", "ada", "--role", "admin", "--user", "ada"])?;
        let (endpoints, leader) = (fleet.endpoints()?, usize::try_from(fleet.leader()?)?);
        let (file, arguments) = program.split_once(' ').unwrap_or((program, ""));
        let status = Command::new(format!("{TOOLS}/python"))
            .args(["-B", &format!("{ROOT}/tests/python/{file}")])
            .args(arguments.split_whitespace())
            .current_dir(fleet.scratch())
            .env("PYTHONPATH", self.0.path())
            .env("DUNLIN", binary()?)
            .env("DUNLIN_CONFIG", fleet.scratch().join("contexts.yaml"))
            .env_remove("DUNLIN_ENDPOINT")
            .env("FOLLOWER", &endpoints[leader % endpoints.len()])
            .env("GUEST", guest_dir()?)
            .env("ANSIBLE_HOME", fleet.scratch().join("ansible"))
            .envs([("PASSWORD", PASSWORD), ("LC_ALL", "C.UTF-8")])
            .envs(variables.iter().copied())
            .status()?;
        ensure!(status.success(), "{program}: {status}");
        Ok(())
    }
}

fn with_pool(drivers: &'static str) -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers })?;
    pool::share(&fleet, "nas", 2)?;
    Ok(fleet)
}

/// They share a test, because the installation takes longer than most of them.
#[test]
fn clients_connect_alike_and_the_sdk_and_ansible_manage_objects() -> anyhow::Result<()> {
    let python = Python::install()?;
    ["connecting.py", "conveniences.py", "ansible_modules.py"]
        .into_iter()
        .try_for_each(|program| python.run(&with_pool("test")?, program, &[]))
}

#[test]
fn real_qemu_a_program_on_the_sdk_sees_a_vm_through_its_life() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 2, drivers: "qemu" })?;
    pool::share(&fleet, "nas", 2)?;
    Python::install()?.run(&fleet, "life_of_a_vm.py", &[])
}

mod long {
    use super::*;

    #[test]
    fn ansible_of_pypi_sets_up_two_tenants() -> anyhow::Result<()> {
        Python::install()?.run(&with_pool("qemu")?, "ansible_tenants.py", &[])
    }

    #[test]
    fn ansible_of_debian_sets_up_two_tenants() -> anyhow::Result<()> {
        let program = ("ANSIBLE_PLAYBOOK", Path::new("/usr/bin/ansible-playbook"));
        Python::install()?.run(&with_pool("qemu")?, "ansible_tenants.py", &[program])
    }

    #[test]
    fn the_first_quarter_of_the_routes_fits_the_description() -> anyhow::Result<()> {
        responses_fit_the_description("1/4")
    }

    #[test]
    fn the_second_quarter_of_the_routes_fits_the_description() -> anyhow::Result<()> {
        responses_fit_the_description("2/4")
    }

    #[test]
    fn the_third_quarter_of_the_routes_fits_the_description() -> anyhow::Result<()> {
        responses_fit_the_description("3/4")
    }

    #[test]
    fn the_last_quarter_of_the_routes_fits_the_description() -> anyhow::Result<()> {
        responses_fit_the_description("4/4")
    }

    /// All routes together take ten minutes of one CPU, half of it for the six that take the spec of a VM.
    fn responses_fit_the_description(shard: &str) -> anyhow::Result<()> {
        let fleet = with_pool("test")?;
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
        Python::install()?.run(&fleet, &format!("conformance.py {shard}"), &[])
    }
}
