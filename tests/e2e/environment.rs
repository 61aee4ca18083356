//! Tests faults in the environment of the daemons: ports in use, folders of other daemons, and missing files. The errors are clear, and all
//! other daemons keep working.

use std::net::TcpListener;
use std::process::Command;

use anyhow::{Context, ensure};
use dunlin_model::vm::VmPhase;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, eventually};

use crate::site::{Daemon, LIMIT, Site, free_addresses};

/// A controller ends at once if its port, data folder or identity belongs to another one. So does an agent with a copied folder, a used
/// token or a taken name. The error says why. The others keep running, and nothing is left of the refused ones.
#[test]
fn daemons_end_where_they_are_not_at_home() -> anyhow::Result<()> {
    let site = Site::new()?;
    let mut controller = site.controller(&site.path("c"))?;
    site.wait_answering()?;
    taken_ports(&site)?;
    foreign_folders(&site)?;
    let token = site.ok(&["token", "create"])?;
    let token = token.trim();
    let mut agent = site.agent("h1", &site.path("h1"), Some(token), "test")?;
    site.wait_host("h1", "Up")?;
    site.ok(&["vm", "create", "web", "--driver", "test", "--mem-mib", "64", "--start", "--wait"])?;
    strange_agents(&site, token)?;
    ensure!(controller.alive()? && agent.alive()?, "somebody was disturbed");
    site.wait_host("h1", "Up")?;
    site.wait_vm("web", "Running")?;
    assert_eq!(site.names("host")?, ["h1"]);
    // It refuses another cluster name than the one in its folder. Then it starts again normally.
    controller.kill()?;
    let other_name = site.path("c").display().to_string();
    let [api, raft] = free_addresses()?;
    let member = format!("1={api}/{raft}");
    let words =
        ["controller", "--id", "1", "--data-dir", &other_name, "--listen", &api, "--raft-listen", &raft];
    let named =
        site.start("named", &[&words[..], &["--member", &member, "--cluster", "lab"]].concat(), &[])?;
    named.ends_saying(&["belongs to a cluster called dunlin", "started for one called lab"])?;
    let _controller = site.controller(&site.path("c"))?;
    site.wait_host("h1", "Up")?;
    Ok(())
}

fn taken_ports(site: &Site) -> anyhow::Result<()> {
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let taken = taken.local_addr()?.to_string();
    let [free] = free_addresses()?;
    for (api, raft) in [(&taken, &free), (&free, &taken)] {
        let data = site.path("nowhere");
        let (data_dir, member) = (data.display().to_string(), format!("1={api}/{raft}"));
        let words =
            ["controller", "--id", "1", "--data-dir", &data_dir, "--listen", api, "--raft-listen", raft];
        let daemon = site.start("port", &[&words[..], &["--member", &member]].concat(), &[])?;
        daemon.ends_saying(&[&taken, "Address already in use"])?;
        ensure!(!data.join("raft").exists(), "a controller that never was has left a store");
    }
    Ok(())
}

fn foreign_folders(site: &Site) -> anyhow::Result<()> {
    let ours = site.path("c").display().to_string();
    let start = |id: &str, data: &str| -> anyhow::Result<Daemon> {
        let [api, raft] = free_addresses()?;
        let member = format!("{id}={api}/{raft}");
        let words = ["controller", "--id", id, "--data-dir", data, "--listen", &api, "--raft-listen", &raft];
        site.start("folder", &[&words[..], &["--member", &member]].concat(), &[])
    };
    start("1", &ours)?.ends_saying(&[&ours, "is in use by another process"])?;
    // A copy of the folder contains the identity of its controller.
    let copy = site.path("copy");
    copied(&site.path("c"), &copy)?;
    start("2", &copy.display().to_string())?.ends_saying(&["belongs to controller 1", "this is controller 2"])
}

fn strange_agents(site: &Site, used: &str) -> anyhow::Result<()> {
    let (data, copy) = (site.path("h1"), site.path("h1-copy"));
    site.agent("again", &data, None, "test")?.ends_saying(&["another agent", "is using", "h1"])?;
    copied(&data, &copy)?;
    let says = ["another agent with the identity of host", "was copied", "h1-copy"];
    site.agent("copied", &copy, None, "test")?.ends_saying(&says)?;
    site.agent("h2", &site.path("h2"), Some(used), "test")?
        .ends_saying(&["the token was refused", "used before"])?;
    site.agent("h2", &site.path("h3"), None, "test")?.ends_saying(&["a one-time token is needed"])?;
    let fresh = site.ok(&["token", "create"])?;
    let fresh = fresh.trim();
    site.agent("h1", &site.path("h4"), Some(fresh), "test")?.ends_saying(&["cannot join as h1"])?;
    // A refused name does not use up the token.
    let other = site.agent("h5", &site.path("h4"), Some(fresh), "test")?;
    site.wait_host("h5", "Up")?;
    other.kill()?;
    site.wait_host("h5", "Down")?;
    site.ok(&["host", "remove", "h5"])?;
    Ok(())
}

fn copied(from: &std::path::Path, to: &std::path::Path) -> anyhow::Result<()> {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status().context("running cp")?;
    ensure!(status.success(), "cp failed");
    Ok(())
}

mod long {
    use super::*;

    /// A controller with the folder of another cluster's controller with the same number ends and says so. Its own cluster does not accept
    /// it, and accepts it again with its own folder.
    #[test]
    fn a_controller_with_another_clusters_folder_ends() -> anyhow::Result<()> {
        let options = || FleetOptions { controllers: 3, hosts: 0, drivers: "test" };
        let (ours, theirs) = (Fleet::start(options())?, Fleet::start(options())?);
        ours.ok(&["vm", "create", "mine", "--driver", "test"])?;
        let (mine, other) = (ours.controller(3)?, theirs.controller(3)?);
        mine.kill()?;
        other.kill()?;
        let gone = |fleet: &Fleet| {
            eventually("the controller is gone", LIMIT, || match fleet.controller(3) {
                Ok(_) => Err("it is there".to_owned()),
                Err(_) => Ok(()),
            })
        };
        gone(&ours)?;
        gone(&theirs)?;
        let site = Site::new()?;
        let copy = site.path("foreign");
        copied(&theirs.dir().join("controller-3/data"), &copy)?;
        let home = ours.dir().join("controller-3/data").display().to_string();
        let there = copy.display().to_string();
        let words = mine.words[1..].iter().filter(|word| !word.is_empty() && *word != "--own-session");
        let words: Vec<_> =
            words.map(|word| if *word == home { there.as_str() } else { word.as_str() }).collect();
        ensure!(words.contains(&there.as_str()), "{words:?}");
        site.start("copied", &words, &[])?.ends_saying(&["this machine is a copy"])?;
        // The message allows that for a machine that replaces the original.
        std::fs::remove_file(copy.join("tls/machine"))?;
        site.start("foreign", &words, &[])?.ends_saying(&[
            "belongs to cluster",
            "another authority",
            "point this controller at its own",
        ])?;
        ours.ok(&["vm", "create", "still", "--driver", "test"])?;
        ours.up()?;
        eventually("three controllers again", LIMIT, || ours.controller(3).map_err(|e| e.to_string()))?;
        assert_eq!(ours.json(&["vm", "list"])?["items"].as_array().map(Vec::len), Some(2));
        Ok(())
    }

    /// A VM fails if a disk or kernel is not on the host, or if its display port is taken. The message names the file, or has QEMU's own
    /// error. When the cause is gone, the VM starts. A deleted VM leaves nothing behind.
    #[test]
    fn real_qemu_guests_without_their_files_or_ports() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        fleet.import_guest()?;
        let disk = fleet.scratch().join("late.raw");
        let path = disk.display().to_string();
        let from_path = format!("path={path},format=raw");
        let failed = |name: &str, says: &[&str]| -> anyhow::Result<()> {
            let vm = fleet.wait_phase(name, VmPhase::Failed, BOOT_LIMIT)?;
            for part in says {
                let message = &vm.status.message;
                ensure!(message.contains(part), "{name} does not say {part:?}: {message}");
            }
            println!("{name}: {}", vm.status.message);
            Ok(())
        };
        let cmdline = std::fs::read_to_string(dunlin_tests::fleet::guest_dir()?.join("cmdline"))?;
        let usual =
            ["--mem-mib", "128", "--kernel", "kernel", "--initrd", "initrd", "--cmdline", cmdline.trim()];
        fleet.ok(&[&["vm", "create", "late", "--disk", &from_path, "--start"], &usual[..]].concat())?;
        failed("late", &["disk vda", &path, "is not on this host"])?;
        fleet.ok(&[
            "vm",
            "create",
            "kernel",
            "--kernel",
            "/nowhere/vmlinux",
            "--mem-mib",
            "64",
            "--start",
        ])?;
        failed("kernel", &["kernel", "/nowhere/vmlinux", "is not on this host"])?;
        std::fs::write(&disk, "no disk")?;
        fleet.ok(&[
            "vm",
            "create",
            "odd",
            "--disk",
            &format!("path={path},format=qcow2"),
            "--mem-mib",
            "64",
            "--start",
        ])?;
        failed("odd", &["disk vda", &path, "is not a qcow2 file"])?;

        let display = ["--vnc", "5950"];
        fleet.create_ticking("first", "image=disk,format=raw", &display)?;
        fleet.ok(&[&["vm", "create", "second", "--start"], &usual[..], &display[..]].concat())?;
        failed("second", &["127.0.0.1:5950", "Address already in use"])?;
        fleet.ok(&["vm", "destroy", "first", "--wait"])?;
        fleet.ok(&["vm", "start", "second", "--wait"])?;

        std::fs::copy(dunlin_tests::fleet::guest_dir()?.join("disk.raw"), &disk)?;
        fleet.ok(&["vm", "start", "late", "--wait"])?;
        fleet.ticks_beyond(&disk, None, BOOT_LIMIT)?;
        for name in ["late", "kernel", "odd", "first", "second"] {
            fleet.ok(&["vm", "delete", name, "--wait"])?;
        }
        let left = std::fs::read_dir(fleet.dir().join("host-1/data/volumes"))?.count();
        assert_eq!((left, disk.exists()), (0, true), "what was made goes with the VM, what was given stays");
        Ok(())
    }

    /// A disk that does not answer prevents the start of its own VM, which reports it. All other VMs on the host work.
    #[test]
    fn real_qemu_a_silent_disk_holds_up_no_other_vm() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        fleet.import_guest()?;
        // Opening this pipe to read blocks until it is opened to write, like a file on a share whose server is gone.
        let pipe = fleet.scratch().join("silent");
        ensure!(Command::new("mkfifo").arg(&pipe).status().context("running mkfifo")?.success());
        fleet.create_guest("silent", &format!("path={}", pipe.display()), "", &[])?;
        fleet.wait_phase("silent", VmPhase::Starting, LIMIT)?;
        fleet.create_ticking("web", "image=disk", &[])?;
        eventually("the reason", LIMIT, || {
            let message = fleet.vm("silent").map_err(|e| e.to_string())?.status.message;
            if message.contains("no answer within") { Ok(()) } else { Err(message) }
        })?;
        fleet.ok(&["vm", "delete", "silent", "--wait"])?;
        fleet.ok(&["vm", "destroy", "web", "--wait"]).map(drop)
    }
}
