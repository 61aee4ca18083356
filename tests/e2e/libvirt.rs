//! Runs the tests in `tests/python/libvirt_clients`, which use the cluster with Debian's unmodified clients of libvirt.

mod clients;

use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use dunlin_tests::fleet::{binary, guest_dir};
use dunlin_tests::libvirtd::Libvirtd;
use dunlin_tests::{Fleet, FleetOptions, pool};

fn cluster(controllers: u8) -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers, ..FleetOptions::default() })?;
    pool::share(&fleet, "share", 3)?;
    Ok(fleet)
}

/// The tests get an empty `/run`, so that `qemu:///system` is never a daemon of this machine.
fn run(fleet: &Fleet, files: &[&str], variables: &[(&str, String)]) -> anyhow::Result<()> {
    let pytest = r#"mount -t tmpfs run /run && exec /usr/bin/python3 -B -m pytest -q -p no:cacheprovider --tb=short "$@""#;
    let status = Command::new("unshare")
        .args(["--mount", "sh", "-c", pytest, "sh"])
        .args(
            files
                .iter()
                .map(|file| format!("{}/python/libvirt_clients/{file}.py", env!("CARGO_MANIFEST_DIR"))),
        )
        .current_dir(fleet.scratch())
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/usr/sbin", binary()?.parent().context("no folder")?.display()))
        .env("HOME", fleet.scratch())
        .env("LC_ALL", "C.UTF-8")
        .env("DUNLIN_CONFIG", fleet.scratch().join("contexts.yaml"))
        .env("GUEST", guest_dir()?)
        .envs(variables.iter().cloned())
        .stdin(Stdio::null())
        .status()?;
    ensure!(status.success(), "{files:?}: {status}");
    Ok(())
}

#[test]
fn real_qemu_the_article_from_end_to_end() -> anyhow::Result<()> {
    run(&Fleet::start(FleetOptions::default())?, &["article"], &[])
}

#[test]
fn real_qemu_pools_and_volumes_behave_as_clients_expect() -> anyhow::Result<()> {
    run(
        &Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?,
        &["pools", "volumes"],
        &[],
    )
}

#[test]
fn real_qemu_python_and_ansible_manage_vms() -> anyhow::Result<()> {
    let fleet = cluster(1)?;
    fleet.import_guest()?;
    run(&fleet, &["automation"], &[])
}

fn with_guest_agent() -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    fleet.import_guest_with("initrd-agent.img")?;
    Ok(fleet)
}

#[test]
fn devices_of_hosts_are_node_devices() -> anyhow::Result<()> {
    run(&Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?, &["node_devices"], &[])
}

#[test]
fn real_qemu_settings_are_kept_or_warned_of() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    let uri = fleet.line("libvirt uri --transport unix")?;
    let options = "-q --name web --memory 128 --osinfo debian11 --import --noreboot --noautoconsole --graphics none --boot network,hd \
                   --disk pool=local,size=0.01,serial=DATA1 --network user,filterref.filter=only-ssh";
    let mut install = Command::new("virt-install");
    let output = install
        .env("HOME", fleet.scratch())
        .args(["--connect", uri.trim()])
        .args(options.split(' '))
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    let spec = fleet.vm("web")?.spec;
    assert_eq!((&*spec.disks[0].serial, spec.boot_order().join(" ")), ("DATA1", "nic:0 disk:vda".to_owned()));
    let events = fleet.line("event list --vm web")?;
    ensure!(events.matches("SettingIgnored").count() == 1 && events.contains("filterref"), "{events}");
    fleet.line("vm create other --mem-mib 64")?;
    let nic = fleet.scratch().join("nic.xml");
    std::fs::write(&nic, "<interface type='user'><filterref filter='only-web'/></interface>")?;
    let mut attach = Command::new("virsh");
    ensure!(
        attach
            .args(["--connect", uri.trim(), "attach-device", "other", "--config"])
            .arg(nic)
            .status()?
            .success()
    );
    ensure!(fleet.line("event list --vm other")?.contains("filterref"));

    fleet.line("vm set other --max-cpus 2 --max-memory 1G")?;
    let script = "setmaxmem other 2G --config; start other; setvcpus other 2 --live; setvcpus other 1 --live";
    let output = Command::new("virsh").args(["--connect", uri.trim(), script]).output()?;
    let spec = fleet.vm("other")?.spec;
    assert_eq!(
        (spec.cpus, spec.mem_mib, spec.hotplug.max_mem_mib),
        (2, 2_048, 2_048),
        "no guest releases a vCPU: {output:?}"
    );
    Ok(())
}

#[test]
fn clients_connect_in_every_way_and_bad_ones_disturb_nobody() -> anyhow::Result<()> {
    run(
        &Fleet::start(FleetOptions { controllers: 3, hosts: 0, drivers: "test" })?,
        &["transports", "faults"],
        &[],
    )
}

#[test]
fn networks_are_defined_updated_and_started_as_in_libvirt() -> anyhow::Result<()> {
    run(&Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?, &["networks"], &[])
}

mod long {
    use super::*;

    #[test]
    fn real_qemu_clients_use_folders_and_files_of_hosts() -> anyhow::Result<()> {
        run(
            &Fleet::start(FleetOptions { controllers: 3, hosts: 2, drivers: "qemu" })?,
            &["host_storage"],
            &[],
        )
    }

    #[test]
    fn real_qemu_desktop_programs_show_a_display_and_a_client_in_go_works() -> anyhow::Result<()> {
        run(&cluster(3)?, &["desktop"], &[])
    }

    #[test]
    fn real_qemu_a_member_installs_and_clones() -> anyhow::Result<()> {
        run(&cluster(1)?, &["installing"], &[])
    }

    #[test]
    fn real_qemu_virsh_tunes_and_inspects_domains() -> anyhow::Result<()> {
        run(&with_guest_agent()?, &["domain_calls", "guest_calls"], &[])
    }

    #[test]
    fn real_qemu_virsh_prints_the_same_as_with_libvirtd() -> anyhow::Result<()> {
        let libvirtd = Libvirtd::start("peer")?;
        run(&cluster(1)?, &["comparison"], &[("LIBVIRTD", libvirtd.uri())])
    }
}

mod external {
    use super::*;

    #[test]
    fn public_domains_are_defined_or_refused_by_field() -> anyhow::Result<()> {
        run(&cluster(1)?, &["documents"], &[])
    }
}
