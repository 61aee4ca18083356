//! Tests a rolling upgrade under load. The old release is simulated by the current one with a lower feature level.

use anyhow::ensure;
use dunlin_model::Level;
use dunlin_tests::{Output, eventually};

use crate::operations::{Controllers, Load, wait_host};
use crate::site::{Daemon, LIMIT};

/// Starts the agent of h1. It needs a token to join.
fn agent(all: &Controllers, token: Option<&str>, level: Option<&str>) -> anyhow::Result<Daemon> {
    let data = all.site.path("h1").display().to_string();
    let endpoints: Vec<_> = all.addresses.values().map(|(api, _)| format!("https://{api}")).collect();
    let mut words = vec!["agent", "--data-dir", &data, "--name", "h1", "--driver", "test"];
    endpoints.iter().for_each(|endpoint| words.extend(["--controller", endpoint]));
    level.iter().for_each(|level| words.extend(["--level", level]));
    let vars: Vec<_> = token.into_iter().map(|token| ("DUNLIN_TOKEN", token)).collect();
    all.site.start("h1", &words, &vars)
}

/// Kills a controller, restarts it with the current settings, and waits until it is a member again.
fn replace(all: &mut Controllers, id: u64) -> anyhow::Result<()> {
    all.kill(id)?;
    let member = all.member(id);
    all.start(id, &[member], false)?;
    eventually(&format!("controller {id} answers"), LIMIT, || {
        all.ok_at(id, &["cluster", "show"]).map(drop).map_err(|e| e.to_string())
    })
}

/// Three controllers and a host of the old release are replaced one by one, while VMs are created and one runs. Until all support the new
/// feature level, it cannot be raised, the errors name those that do not, and features that need it are refused. After that, old
/// controllers and agents are rejected. No write fails, and the guest keeps running.
#[test]
fn a_release_is_rolled_out() -> anyhow::Result<()> {
    let mut all = Controllers::found_with(1, &["--level", "1"])?;
    for id in [2, 3] {
        all.join(id)?;
        all.add(&["add"], id)?;
    }
    let token = all.ok(&["token", "create"])?;
    let old = agent(&all, Some(token.trim()), Some("1"))?;
    wait_host(&all, "Up")?;
    all.ok(&["vm", "create", "runs", "--driver", "test", "--mem-mib", "64", "--start", "--wait"])?;
    all.refused(
        &["host", "set", "h1", "--resource", "licence/db=2"],
        &["needs feature level 2, and the cluster is at 1", "dunlin cluster upgrade"],
    )?;
    all.refused(
        &["vm", "set", "runs", "--mem-mib", "96"],
        &["stop it first, or raise the feature level to 2"],
    )?;

    all.more.clear();
    let load = Load::start(&all, "meanwhile");
    let leader = all.voters()?.1;
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    replace(&mut all, followers[0])?;
    let held = [format!("controller {} of release", followers[1]), format!("controller {leader} of release")];
    let too_old = format!("supports feature levels up to 1, not {}", Level::NEWEST.0);
    let says: Vec<&str> = held.iter().chain([&too_old]).map(String::as_str).collect();
    all.refused(&["cluster", "upgrade", "--dry-run"], &says)?;
    replace(&mut all, followers[1])?;
    load.more(3)?;
    replace(&mut all, leader)?;
    load.more(3)?;
    wait_host(&all, "Up")?;
    all.refused(&["cluster", "upgrade"], &["the agent of host h1, of release", &too_old])?;
    old.kill()?;
    let new = agent(&all, None, None)?;
    eventually("the level can be raised", LIMIT, || {
        let told = all.run(&["cluster", "upgrade", "--dry-run"]).and_then(Output::ok);
        told.map(drop).map_err(|e| e.to_string())
    })?;
    let told = all.run(&["doctor"])?;
    let advice = format!("the feature level is 1 and can be raised to {}", Level::NEWEST.0);
    ensure!(told.stdout.contains(&advice), "{told:?}");
    let told = all.ok(&["cluster", "upgrade", "--to", "2"])?;
    ensure!(told.contains("the feature level is now 2"), "{told}");
    let names = load.end()?;
    let present = all.names()?;
    ensure!(names.iter().all(|name| present.contains(name)), "an acknowledged VM is lost");
    all.ok(&["host", "set", "h1", "--resource", "licence/db=2"])?;
    all.ok(&["vm", "set", "runs", "--mem-mib", "96"])?;
    let vm = all.ok(&["vm", "show", "runs", "-o", "json"])?;
    ensure!(vm.contains("\"phase\": \"Running\""), "{vm}");

    an_older_agent_copies_no_disk(&all, new)?;
    the_old_are_kept_out(&mut all, followers[0])
}

/// An agent that supports only the current level of the cluster would misunderstand the request to copy a disk, so it does not get it.
fn an_older_agent_copies_no_disk(all: &Controllers, new: Daemon) -> anyhow::Result<()> {
    all.ok(&["snapshot", "create", "runs", "kept", "--memory", "--wait"])?;
    new.kill()?;
    let older = agent(all, None, Some("2"))?;
    eventually("the host is named", LIMIT, || {
        let told = all.run(&["snapshot", "download", "kept", "-"]).map_err(|e| e.to_string())?;
        let refused = told.status == 8 && told.stderr.contains("the agent of host h1, of release");
        if refused { Ok(()) } else { Err(format!("{told:?}")) }
    })?;
    older.kill()
}

/// Tests an agent, a new controller and a former member, all of the old release.
fn the_old_are_kept_out(all: &mut Controllers, member: u64) -> anyhow::Result<()> {
    let late = agent(all, None, Some("1"))?;
    eventually("the old agent is sent away", LIMIT, || {
        let said = late.said();
        let why = "this agent of release";
        if said.contains(why) && said.contains("VMs keep running meanwhile") { Ok(()) } else { Err(said) }
    })?;
    wait_host(all, "Down")?;
    all.more = vec!["--level".to_owned(), "1".to_owned()];
    all.join(4)?;
    let (api, raft) = all.addresses[&4].clone();
    let words = ["controller", "add", "4", &api, &raft];
    all.refused(
        &words,
        &["controller 4 runs release", "supports feature levels up to 1, but the cluster uses level 2"],
    )?;
    all.kill(4)?;
    let addresses = all.member(member);
    all.kill(member)?;
    all.start(member, &[addresses], false)?;
    let outdated = all.running.remove(&member).expect("it was started");
    outdated.ends_saying(&[
        "the cluster uses feature level 2",
        "supports levels up to 1: install the same release",
    ])
}

/// An upgraded cluster is shown the settings that it lacks, and takes one. The warning about another is acknowledged.
#[test]
fn defaults_are_previewed_adopted_or_acknowledged() -> anyhow::Result<()> {
    let mut all = Controllers::found_with(1, &["--level", "4"])?;
    all.more.clear();
    replace(&mut all, 1)?;
    all.ok(&["cluster", "upgrade"])?;
    all.ok(&["project", "create", "bank"])?;
    let preview = all.ok(&["cluster", "defaults"])?;
    ensure!(preview.contains("isolation: ") && preview.contains("Affects projects bank"), "{preview}");
    all.ok(&["cluster", "defaults", "--adopt", "isolation"])?;
    let preview = all.ok(&["cluster", "defaults"])?;
    ensure!(!preview.contains("isolation: ") && preview.contains("strict-passwords: "), "{preview}");

    let is_reported = || anyhow::Ok(all.ok(&["doctor"])?.contains("--strict-passwords"));
    let findings: serde_json::Value = serde_json::from_str(&all.ok(&["doctor", "-o", "json"])?)?;
    let warning = findings["findings"].as_array().into_iter().flatten().find(|one| one["check"] == "login");
    let id = warning.and_then(|one| one["id"].as_str()).unwrap_or_default();
    all.ok(&["doctor", "--acknowledge", id])?;
    ensure!(!is_reported()?);
    all.ok(&["doctor", "--acknowledge", id, "--undo"])?;
    ensure!(is_reported()?);
    all.ok(&["cluster", "defaults", "--adopt"])?;
    ensure!(!is_reported()? && all.ok(&["cluster", "defaults"])?.contains("nothing to adopt"));
    Ok(())
}

pub(crate) mod external {
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::{Path, PathBuf};

    use dunlin_tests::{Fleet, FleetOptions, Ring};
    use rustix::process::Signal;

    use super::*;

    /// The program of release 0.5, the last with openraft 0.9.
    pub(crate) fn unpack_old(program: PathBuf) -> anyhow::Result<PathBuf> {
        let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/releases/80b6d92/dunlin.zst");
        let status =
            std::process::Command::new("zstd").arg("-dq").arg(&packed).arg("-o").arg(&program).status()?;
        ensure!(status.success(), "cannot unpack {}", packed.display());
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755))?;
        Ok(program)
    }

    fn transfer(all: &Controllers, to: u64) -> anyhow::Result<()> {
        eventually(&format!("controller {to} leads"), LIMIT, || {
            let leader = all.ok(&["controller", "transfer", &to.to_string()]).and_then(|_| all.voters());
            leader
                .map_err(|e| e.to_string())
                .and_then(|(_, leader)| if leader == to { Ok(()) } else { Err(format!("{leader} leads")) })
        })
    }

    /// A restored cluster has a snapshot and no log, so each release sends one to the other. Then every controller leads, dies and comes
    /// back as the other release, twice, while VMs are created.
    #[test]
    fn controllers_of_0_5_and_of_this_release_work_together() -> anyhow::Result<()> {
        let mut all = Controllers::found_with(1, &["--level", "5"])?;
        let (old, backup) =
            (unpack_old(all.site.path("dunlin-0.5"))?, all.site.path("backup").display().to_string());
        all.ok(&["vm", "create", "first", "--driver", "test"])?;
        all.ok(&["backup", &backup])?;
        let mut is_old = [false, true, false, true];
        for id in 1..=3 {
            all.site.program = is_old[usize::try_from(id)?].then(|| old.clone());
            if id == 1 {
                all.bring_back(&backup)?;
                continue;
            }
            all.join(id)?;
            all.add(&["add"], id)?;
            transfer(&all, id)?;
        }
        let load = Load::start(&all, "meanwhile");
        for id in [1, 3, 2, 2, 1, 3] {
            transfer(&all, id)?;
            load.more(3)?;
            is_old[usize::try_from(id)?] ^= true;
            all.site.program = is_old[usize::try_from(id)?].then(|| old.clone());
            replace(&mut all, id)?;
            load.more(3)?;
        }
        let (mut names, present) = (load.end()?, all.names()?);
        names.push("first".to_owned());
        ensure!(names.iter().all(|name| present.contains(name)), "an acknowledged VM is lost");
        Ok(())
    }

    /// Replaces the daemons of one machine after the other, as its packages do. After each, all guests move on to the next host.
    fn install(fleet: &Fleet, program: &Path, disks: &[PathBuf]) -> anyhow::Result<()> {
        for number in 1..=3 {
            let host = format!("host-{number}");
            for daemon in [fleet.controller(number)?, fleet.lease_daemon(&host)?, fleet.agent(&host)?] {
                daemon.signal(Signal::TERM)?;
                eventually("the daemon has ended", LIMIT, || {
                    if fleet.processes(&[]).iter().any(|one| one.pid == daemon.pid) {
                        Err("it runs".to_owned())
                    } else {
                        Ok(())
                    }
                })?;
                fleet.up_with(program)?;
            }
            for (index, disk) in disks.iter().enumerate() {
                let vm = format!("ha{index}");
                eventually(&format!("{vm} migrates"), LIMIT, || {
                    fleet.ok(&["vm", "migrate", &vm, "--wait"]).map_err(|e| format!("{e:#}"))
                })?;
                fleet.ticks_beyond(disk, Some(Ring::read(disk)?.last_seq), LIMIT)?;
            }
        }
        Ok(())
    }

    /// Three machines, each with a controller and a host, go from 0.5 to this release, back, and up again. No highly available guest
    /// restarts or loses a record, and at the end the cluster has today's defaults.
    #[test]
    fn real_qemu_guests_outlast_an_upgrade_and_its_reversal() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let (old, new) = (unpack_old(folder.path().join("dunlin"))?, dunlin_tests::fleet::binary()?);
        let fleet = Fleet::start_with(FleetOptions::default(), &old)?;
        fleet.import_guest()?;
        let (pool, mut disks) = (crate::ha::site::locking_pool(&fleet, "nas", 3)?, Vec::new());
        for vm in ["ha0", "ha1"] {
            let vm = fleet.create_ticking(vm, "image=disk,format=raw,pool=nas", &["--ha"])?;
            disks.push(pool.join(format!("volumes/{}/vda.raw", vm.metadata.uid)));
            fleet.ticks_beyond(&disks[disks.len() - 1], None, dunlin_tests::fleet::BOOT_LIMIT)?;
        }
        [&new, &old, &new].into_iter().try_for_each(|program| install(&fleet, program, &disks))?;
        fleet.ok(&["cluster", "upgrade"])?;
        ensure!(fleet.ok(&["cluster", "defaults", "--adopt"])?.contains("strict-projects"));
        for disk in &disks {
            let ring = fleet.ticks_beyond(disk, Some(Ring::read(disk)?.last_seq), LIMIT)?;
            assert_eq!(ring.boots, 1, "{ring:?}");
        }
        Ok(())
    }
}
