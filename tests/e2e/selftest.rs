//! Tests `dunlin selftest` on healthy clusters, and on ones with planted faults.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_model::selftest::{SelftestOutcome, SelftestReport, SelftestStep};
use dunlin_tests::{Fleet, FleetOptions, eventually, pool};

/// Limit for a clean-up.
const LIMIT: Duration = Duration::from_secs(120);

fn start(controllers: u8, hosts: u8, drivers: &'static str) -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers, hosts, drivers })?;
    pool::share(&fleet, "nas", hosts.into())?;
    Ok(fleet)
}

/// Runs it, and checks the exit status and the clean-up.
fn selftest(fleet: &Fleet, options: &[&str]) -> anyhow::Result<SelftestReport> {
    let output = fleet.run(&[&["selftest", "-o", "json"], options].concat())?;
    let report: SelftestReport = serde_json::Deserializer::from_str(&output.stdout)
        .into_iter()
        .next()
        .context("no report")?
        .context(output.stderr)?;
    println!("{}", output.stdout);
    ensure!(output.status == if report.has_passed() { 0 } else { 17 }, "exit status {}", output.status);
    nothing_is_left(fleet).map(|()| report)
}

fn nothing_is_left(fleet: &Fleet) -> anyhow::Result<()> {
    eventually("all is deleted", LIMIT, || {
        let list = |kind| fleet.line(&format!("get {kind}")).map_err(|e| e.to_string());
        let all = ["vm", "image", "project", "backup", "snapshot"]
            .map(list)
            .into_iter()
            .collect::<Result<String, _>>()?;
        if all.contains("selftest") { Err(all) } else { Ok(()) }
    })
}

fn title(step: &SelftestStep) -> String {
    let [host, subject] =
        [&step.host, &step.subject].map(|name| name.as_ref().map_or("", |name| name.as_str()));
    format!("{host} {} {subject}", step.check.as_str()).trim().to_owned()
}

fn titles(report: &SelftestReport, outcomes: &[SelftestOutcome]) -> Vec<String> {
    let mut all: Vec<_> =
        report.steps.iter().filter(|step| outcomes.contains(&step.outcome)).map(title).collect();
    all.sort();
    all
}

#[test]
fn real_qemu_a_healthy_cluster_passes() -> anyhow::Result<()> {
    let fleet = start(1, 2, "qemu")?;
    fleet.line("vm create other --mem-mib 32 --start --wait")?;
    let (before, report) = (fleet.vm("other")?.status, selftest(&fleet, &[])?);
    let of_host = |host, other| {
        let checks = [
            "backup nas",
            &format!("migration {other}"),
            "network default",
            "pool local",
            "pool nas",
            "snapshot",
            "start",
            "tpm",
            "uefi",
        ];
        checks.map(|check| format!("{host} {check}"))
    };
    let all = [&of_host("host-1", "host-2")[..], &of_host("host-2", "host-1"), &["links default".to_owned()]]
        .concat();
    assert_eq!(titles(&report, &[SelftestOutcome::Passed, SelftestOutcome::Warning]), all);
    assert_eq!(fleet.vm("other")?.status, before);
    let refused = |line, why| fleet.line(line).is_err_and(|error| format!("{error:#}").contains(why));
    ensure!(
        refused("selftest host-9", "there is no host host-9")
            && refused("selftest --pool none", "none does not exist")
    );
    ensure!(refused(&format!("selftest --drill {}", before.host_name.context("no host")?), "has VM other"));
    Ok(())
}

#[test]
fn simulated_hosts_are_skipped() -> anyhow::Result<()> {
    let report = selftest(&start(1, 2, "test")?, &[])?;
    assert_eq!(titles(&report, &[SelftestOutcome::Failed]), [""; 0]);
    assert!(titles(&report, &[SelftestOutcome::Skipped]).contains(&"links default".to_owned()));
    Ok(())
}

mod long {
    use std::process::Stdio;

    use rustix::process::Signal;

    use super::*;
    use crate::share::inside;

    /// Exactly these steps have failed, each with this in its message or remedy.
    fn has_failed(report: &SelftestReport, expected: &[(&str, &str)]) -> anyhow::Result<()> {
        assert_eq!(
            titles(report, &[SelftestOutcome::Failed]),
            Vec::from_iter(expected.iter().map(|(title, _)| *title))
        );
        for (wanted, text) in expected {
            let step = report.steps.iter().find(|step| title(step) == *wanted).context("no step")?;
            ensure!(format!("{} {}", step.message, step.remedy).contains(text), "{step:?}");
        }
        Ok(())
    }

    /// Reports success for the first request on its control socket, and ends.
    const SWTPM_OF_ONE_RESPONSE: &str = r#"#!/bin/bash
control=${!#} && exec <&"${control##*=}"
dd bs=8 count=1 status=none >/dev/null && head -c 4 /dev/zero >&0
"#;

    #[test]
    fn real_qemu_each_planted_fault_has_its_remedy() -> anyhow::Result<()> {
        let fleet = start(1, 3, "qemu")?;
        let drop = "nft add table inet planted; nft add chain inet planted input '{ type filter hook input priority 0; }'; nft add rule inet planted input";
        fleet.on_host("host-2", &format!("{drop} tcp flags == syn drop"))?;
        fleet.on_host("host-1", &format!("{drop} udp dport 4789 drop"))?;
        let nas =
            fleet.json(&["pool", "show", "nas"])?["spec"]["path"].as_str().context("no path")?.to_owned();
        inside(&fleet, "host-3", &["mount", "--bind", "-o", "ro", &nas, &nas])?;
        // Where KVM does not work, the driver may be probed again at any time. So swtpm and the firmware are damaged, not removed.
        let swtpm = fleet.scratch().join("swtpm").display().to_string();
        std::fs::write(&swtpm, SWTPM_OF_ONE_RESPONSE)?;
        crate::share::run("chmod", &["755", &swtpm])?;
        inside(&fleet, "host-1", &["mount", "--bind", &swtpm, "/usr/bin/swtpm"])?;
        inside(&fleet, "host-2", &["mount", "--bind", &swtpm, "/usr/share/OVMF/OVMF_CODE_4M.fd"])?;
        has_failed(
            &selftest(&fleet, &[])?,
            &[
                (
                    "host-1 migration host-2",
                    "let host-1 connect to the TCP ports in net.ipv4.ip_local_port_range on host-2",
                ),
                ("host-1 tpm", "check that swtpm works on host-1"),
                ("host-2 uefi", "reinstall the UEFI firmware on host-2"),
                ("host-3 backup nas", "let host-3 write to pool nas"),
                ("host-3 pool nas", "let host-3 write to pool nas"),
                ("links default", "host-1 receives nothing"),
            ],
        )
    }

    /// The wrapper stands for AppArmor: swtpm starts, but cannot use its folder.
    #[test]
    fn real_qemu_the_probe_finds_a_tpm_that_cannot_write() -> anyhow::Result<()> {
        let fleet = start(1, 1, "qemu")?;
        let wrapper = fleet.scratch().join("swtpm");
        std::fs::write(
            &wrapper,
            "#!/bin/sh\n[ $1 = --version ] || { echo 'Permission denied' >&2; exit 1; }\n",
        )?;
        crate::share::run("chmod", &["755", &fleet.scratch().to_string_lossy(), &wrapper.to_string_lossy()])?;
        fleet.agent("host-1")?.kill()?;
        let path = format!("{}:{}", fleet.scratch().display(), std::env::var("PATH")?);
        ensure!(fleet.up_command()?.env("PATH", path).status()?.success());
        eventually("the probe", LIMIT, || {
            let host = fleet.line("host show host-1 -o json").map_err(|e| e.to_string())?;
            if host.contains("\"swtpm\"") { Ok(()) } else { Err(host) }
        })?;
        fleet.line("vm create windows --mem-mib 64 --tpm")?;
        ensure!(fleet.run(&["doctor"])?.stdout.contains("swtpm is installed but does not work"));
        has_failed(&selftest(&fleet, &["--pool", "local"])?, &[("host-1 tpm", "AppArmor")])
    }

    /// The wrapper stands for an update of QEMU that is under way when the agent starts.
    #[test]
    fn real_qemu_a_probe_that_has_failed_is_repeated() -> anyhow::Result<()> {
        let fleet = start(1, 1, "qemu")?;
        let (wrapper, path) = (fleet.scratch().join("qemu-system-x86_64"), std::env::var("PATH")?);
        std::fs::write(&wrapper, "#!/bin/sh\nexit 1\n")?;
        crate::share::run("chmod", &["755", &fleet.scratch().to_string_lossy(), &wrapper.to_string_lossy()])?;
        fleet.agent("host-1")?.kill()?;
        fleet.up_command()?.env("PATH", format!("{}:{path}", fleet.scratch().display())).status()?;
        shows(&fleet, "host show host-1 -o json", |host| host.contains("does not answer"))?;
        std::fs::write(&wrapper, format!("#!/bin/sh\nPATH='{path}' exec qemu-system-x86_64 \"$@\"\n"))?;
        fleet.line("vm create web --mem-mib 64 --start --wait").map(drop)
    }

    fn spawn(fleet: &Fleet, options: &[&str]) -> anyhow::Result<std::process::Child> {
        let child = fleet.command(&[&["selftest"], options].concat())?.stdout(Stdio::piped()).spawn()?;
        shows(fleet, "vm list", |vms| {
            vms.lines().any(|vm| vm.starts_with("selftest") && vm.contains("Running"))
        })?;
        Ok(child)
    }

    fn shows(fleet: &Fleet, line: &str, is_wanted: impl Fn(&str) -> bool) -> anyhow::Result<()> {
        eventually(line, 2 * LIMIT, || {
            let output = fleet.line(line).map_err(|e| e.to_string())?;
            if is_wanted(&output) { Ok(()) } else { Err(output) }
        })
    }

    fn stdout(child: std::process::Child) -> anyhow::Result<String> {
        Ok(String::from_utf8(child.wait_with_output()?.stdout)?)
    }

    /// Another VM keeps its protection throughout. The second drill gives way to a VM that needs the host.
    #[test]
    fn real_qemu_the_drill_restarts_a_guest() -> anyhow::Result<()> {
        let fleet = start(1, 3, "qemu")?;
        fleet.line("pool set nas --trust-locks on")?;
        fleet.line("host cordon host-3")?;
        fleet.line("vm create other --mem-mib 32 --disk size=8,pool=nas --ha --start --wait")?;
        fleet.line("host uncordon host-3")?;
        fleet.line("ha suspend --for 1h")?;
        ensure!(
            fleet
                .line("selftest --drill host-3")
                .is_err_and(|error| format!("{error:#}").contains("suspended"))
        );
        fleet.line("ha resume")?;
        shows(&fleet, "ha forecast -o yaml", |forecast| forecast.contains("bound_s"))?;
        let (pid, report) = (fleet.vm("other")?.status.pid, selftest(&fleet, &DRILL)?);
        let last = report.steps.last().context("no step")?;
        ensure!(report.has_passed() && last.message.starts_with("restarted on"), "{last:?}");
        assert_eq!(fleet.vm("other")?.status.pid, pid);

        let child = spawn_drill(&fleet)?;
        fleet.line("vm create next --mem-mib 32 --host host-3 --disk size=8,pool=nas --start --wait")?;
        let output = stdout(child)?;
        ensure!(output.contains("broken off, since VM next waits for a host"), "{output}");
        nothing_is_left(&fleet)
    }

    const DRILL: [&str; 5] = ["host-3", "--pool", "nas", "--drill", "host-3"];

    /// Returns once the drill has cut its host off.
    fn spawn_drill(fleet: &Fleet) -> anyhow::Result<std::process::Child> {
        fleet.line("pool set nas --trust-locks on")?;
        let child = spawn(fleet, &DRILL)?;
        shows(fleet, "host list", |hosts| hosts.contains("Down"))?;
        Ok(child)
    }

    #[test]
    fn real_qemu_the_drill_gives_way_to_a_real_failure() -> anyhow::Result<()> {
        let fleet = start(1, 3, "qemu")?;
        let child = spawn_drill(&fleet)?;
        fleet.agent("host-1")?.kill()?;
        shows(&fleet, "host list", |hosts| {
            hosts.lines().any(|host| host.starts_with("host-3") && host.contains("Up"))
        })?;
        fleet.up()?;
        let output = stdout(child)?;
        ensure!(output.contains("broken off, since host host-1 has failed"), "{output}");
        nothing_is_left(&fleet)
    }

    #[test]
    fn real_qemu_a_new_leader_repeats_the_drill() -> anyhow::Result<()> {
        let fleet = start(3, 3, "qemu")?;
        let child = spawn_drill(&fleet)?;
        fleet.controller(fleet.leader()?)?.kill()?;
        let output = stdout(child)?;
        ensure!(output.contains("restarted on"), "{output}");
        ensure!(!fleet.line("host list")?.contains("Down"));
        nothing_is_left(&fleet)
    }

    #[test]
    fn real_qemu_no_host_is_cut_off_for_a_guest_that_would_not_restart() -> anyhow::Result<()> {
        let fleet = start(1, 3, "qemu")?;
        fleet.line("pool set nas --trust-locks on")?;
        let child = spawn(&fleet, &DRILL)?;
        for host in ["host-1", "host-2"] {
            fleet.line(&format!("host cordon {host}"))?;
        }
        let output = stdout(child)?;
        ensure!(output.contains("the guest would not restart"), "{output}");
        ensure!(!fleet.line("event list")?.contains("HostDown"));
        nothing_is_left(&fleet)
    }

    #[test]
    fn real_qemu_a_restored_cluster_deletes_the_guests() -> anyhow::Result<()> {
        let fleet = start(1, 1, "qemu")?;
        let (mut child, controller) = (spawn(&fleet, &[])?, fleet.controller(1)?);
        let value = |flag| controller.words.iter().skip_while(|word| *word != flag).nth(1).context(flag);
        controller.kill()?;
        child.kill()?;
        child.wait()?;
        fleet.ok(&[
            "restore",
            "--in-place",
            "--member",
            value("--member")?,
            "--data-dir",
            value("--data-dir")?,
        ])?;
        fleet.up()?;
        nothing_is_left(&fleet)
    }

    #[test]
    fn real_qemu_a_cluster_that_is_restored_to_a_drill_deletes_the_guest() -> anyhow::Result<()> {
        let fleet = start(1, 3, "qemu")?;
        let child = spawn_drill(&fleet)?;
        let (file, controller) =
            (fleet.scratch().join("drill.backup").display().to_string(), fleet.controller(1)?);
        fleet.ok(&["backup", &file])?;
        stdout(child)?;
        controller.kill()?;
        let value = |flag| controller.words.iter().skip_while(|word| *word != flag).nth(1).context(flag);
        std::fs::remove_dir_all(value("--data-dir")?)?;
        fleet.ok(&["restore", &file, "--member", value("--member")?, "--data-dir", value("--data-dir")?])?;
        fleet.up()?;
        nothing_is_left(&fleet)
    }

    #[test]
    fn real_qemu_it_gives_way_to_a_drain() -> anyhow::Result<()> {
        let fleet = start(1, 2, "qemu")?;
        let child = spawn(&fleet, &["host-1"])?;
        fleet.line("host drain host-1 --wait")?;
        let output = stdout(child)?;
        ensure!(output.contains("host host-1 is cordoned") && !output.contains("failed"), "{output}");
        nothing_is_left(&fleet)
    }

    #[test]
    fn real_qemu_it_cleans_up_after_an_interrupt_and_outlives_its_leader() -> anyhow::Result<()> {
        let fleet = start(3, 1, "qemu")?;
        let mut child = spawn(&fleet, &[])?;
        ensure!(fleet.line("selftest").is_err_and(|error| format!("{error:#}").contains("already running")));
        // An image of somebody else, whose name ends like those of the test.
        let projects = fleet.line("project list")?;
        let suffix = projects
            .split_whitespace()
            .find_map(|word| word.strip_prefix("selftest"))
            .context("no project")?;
        fleet.line(&format!(
            "image import mine{suffix} {}",
            dunlin_tests::fleet::guest_dir()?.join("cmdline").display()
        ))?;
        rustix::process::kill_process(rustix::process::Pid::from_child(&child), Signal::INT)?;
        ensure!(!child.wait()?.success());
        nothing_is_left(&fleet)?;
        fleet.line(&format!("image delete mine{suffix}"))?;
        let mut child = spawn(&fleet, &[])?;
        fleet.controller(fleet.leader()?)?.kill()?;
        ensure!(child.wait()?.success());
        nothing_is_left(&fleet)
    }

    #[test]
    fn real_guests_of_other_drivers_pass() -> anyhow::Result<()> {
        let report = selftest(&start(1, 1, "lxc,uml")?, &[])?;
        let each = ["host-1 network default", "host-1 pool local", "host-1 pool nas", "host-1 start"];
        assert_eq!(titles(&report, &[SelftestOutcome::Passed]), each.map(|title| [title; 2]).concat());
        Ok(())
    }
}
