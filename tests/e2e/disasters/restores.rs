//! The controllers are lost: all of them, or all but one.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};
use dunlin_tests::eventually;

use super::{Runbook, agent, await_output, cluster, command, json, local, restart};
use crate::operations::{Controllers, wait_host};
use crate::site::LIMIT;

/// Has the cluster back itself up, and saves the key and the first backup as an admin would.
fn schedule_backups(all: &Controllers) -> anyhow::Result<()> {
    await_output(all, "doctor", &["does not back itself up"])?;
    std::fs::create_dir(all.site.path("vault"))?;
    local(all, &format!("pool create vault --path {}", all.site.path("vault").display()))?.ok()?;
    let changed = json(all, "cluster set --backup-pool vault --backup-keep 1")?;
    let key = changed["spec"]["backups"]["key"].as_str().context("no key")?;
    std::fs::write(all.site.path("backup.key"), key)?;
    ensure!(json(all, "cluster show")?["spec"]["backups"]["key"] == "********");
    await_output(all, "event list", &["ClusterBackedUp"])?;
    std::fs::copy(&backups(all)?[0], all.site.path("fleet.backup"))?;
    let holders = Command::new("grep")
        .args(["-rlF", key, "h1", "vault", "c1/audit"])
        .current_dir(all.site.root.path())
        .output()?;
    ensure!(holders.status.code() == Some(1), "the key is in {}", String::from_utf8_lossy(&holders.stdout));
    let without_key = local(all, "restore fleet.backup --check")?;
    ensure!(without_key.stderr.contains("--key-file"), "{without_key:?}");
    let shared = local(all, "pool set vault --backup-key-file backup.key")?;
    ensure!(shared.stderr.contains("hosts get those of pools"), "{shared:?}");
    let deleted = local(all, "pool delete vault")?;
    ensure!(deleted.stderr.contains("the cluster backs itself up there"), "{deleted:?}");
    needs_all_rights(all)
}

/// Whoever sets the key can read the key of the certificate authority.
fn needs_all_rights(all: &Controllers) -> anyhow::Result<()> {
    local(all, "role create tuner --allow read:Cluster --allow update:Cluster")?.ok()?;
    local(all, "user create tuner --no-password --role tuner")?.ok()?;
    let token = local(all, "api-token create ci --user tuner")?.ok()?;
    let is_allowed = |line| {
        let mut command = command(all, line)?;
        command.env("DUNLIN_ENDPOINT", &all.addresses[&1].0).env("DUNLIN_API_TOKEN", token.trim());
        anyhow::Ok(command.output()?.status.success())
    };
    ensure!(is_allowed("cluster set --spare-hosts 0")? && !is_allowed("cluster set --backup-pool none")?);
    Ok(())
}

fn backups(all: &Controllers) -> anyhow::Result<Vec<PathBuf>> {
    let uid = json(all, "cluster show")?["metadata"]["uid"].as_str().context("no uid")?.to_owned();
    let folder = all.site.path("vault/cluster-backups").join(uid);
    Ok(std::fs::read_dir(folder)?.flatten().map(|file| file.path()).collect())
}

/// A backup follows at once, and replaces the only one that is kept.
fn rotate_authority(all: &Controllers) -> anyhow::Result<()> {
    let first = backups(all)?;
    all.ok(&["ca", "rotate"])?;
    eventually("the old authority and backup are gone", LIMIT, || {
        let shown = all.ok(&["event", "list"]).map_err(|e| e.to_string())?;
        let files = backups(all).map_err(|e| e.to_string())?;
        let is_done = shown.contains("AuthorityDropped") && files.len() == 1 && files != first;
        if is_done { Ok(()) } else { Err(format!("{files:?} {shown}")) }
    })
}

/// The backup is from before a change of a running VM, a new VM, and a new certificate authority.
#[test]
fn a_scheduled_backup_is_restored_under_newer_guests() -> anyhow::Result<()> {
    let (mut all, h1) = cluster(1)?;
    std::fs::write(all.site.path("disk.raw"), vec![7; 1 << 20])?;
    local(&all, "image import base disk.raw")?.ok()?;
    schedule_backups(&all)?;
    local(&all, "vm set web --add-disk empty=8 --label tier=db --wait")?.ok()?;
    local(&all, "vm create later --driver test --mem-mib 64 --label tier=app --start --wait")?.ok()?;
    let before = json(&all, "vm show web")?;
    rotate_authority(&all)?;
    all.kill(1)?;
    std::fs::remove_dir_all(all.site.path("c1"))?;

    let mut runbook = Runbook::of("All controllers are lost")?;
    runbook.ok(&all, "restore")?;
    restart(&mut all, 1)?;
    await_output(&all, "doctor", &["has another certificate authority", "one token serves all hosts"])?;
    ensure!(runbook.step(&all, "doctor")?.stdout.contains("image base: no controller has its data"));
    local(&all, "image import base disk.raw")?.ok()?;
    ensure!(local(&all, "vm adopt --all")?.stderr.contains("host h1 has not reported its guests yet"));
    let token = runbook.ok(&all, "token create")?;
    h1.kill()?;
    let _h1 = agent(&all, "h1", "h1", &token, &[])?;
    await_output(
        &all,
        "doctor",
        &["is newer than the restored backup has it", "is missing from the restored backup"],
    )?;
    await_output(&all, "vm list --unmanaged", &["web", "later"])?;
    ensure!(local(&all, "vm destroy web")?.stderr.contains("takes no orders"));
    runbook.ok(&all, "vm adopt --all")?;
    runbook.ok(&all, "host uncordon")?;
    ensure!(runbook.ok(&all, "doctor")?.contains("nothing is left to do after a restore"));

    let after = json(&all, "vm show web")?;
    for path in ["/spec/disks", "/metadata/labels", "/status/phase", "/status/pid"] {
        assert_eq!(after.pointer(path), before.pointer(path), "{path}");
    }
    assert_eq!(json(&all, "vm show later")?["metadata"]["labels"]["tier"], "app");
    runbook.end()
}

/// The survivor keeps its last write, its images and its audit log. The others were only off, and stop when they return.
#[test]
fn a_survivor_becomes_the_cluster() -> anyhow::Result<()> {
    let (mut all, _h1) = cluster(3)?;
    std::fs::write(all.site.path("disk.raw"), vec![7; 1 << 20])?;
    local(&all, "image import base disk.raw")?.ok()?;
    local(&all, "project create last")?.ok()?;
    await_output(&all, "project list", &["last"])?;
    (1..=3).rev().try_for_each(|id| all.kill(id))?;

    let mut runbook = Runbook::of("One controller is left")?;
    runbook.ok(&all, "restore --in-place")?;
    restart(&mut all, 1)?;
    all.wait_answering()?;
    wait_host(&all, "Up")?;
    await_output(&all, "doctor", &["nothing is left to do after a restore"])?;
    runbook.ok(&all, "doctor")?;
    runbook.ok(&all, "host uncordon")?;
    await_output(&all, "project list", &["last"])?;
    await_output(&all, "audit list", &["base"])?;
    local(&all, "vm create new --driver test --mem-mib 64 --disk image=base --start --wait")?.ok()?;

    for id in [2, 3] {
        restart(&mut all, id)?;
        all.running
            .remove(&id)
            .context("it was started")?
            .ends_saying(&["was restored from a backup", "its data are kept"])?;
    }
    runbook.end()
}

/// Since the backup, a guest has got the address of a deleted VM, a new security group, and the volume of another project.
#[test]
fn a_newer_guest_keeps_its_address_and_waits_for_what_it_needs() -> anyhow::Result<()> {
    let (mut all, _h1) = cluster(1)?;
    let run = |all: &Controllers, lines: &[&str]| {
        lines.iter().try_for_each(|line| local(all, line)?.ok().map(drop))
    };
    let address = |all: &Controllers, vm: &str| {
        anyhow::Ok(json(all, &format!("vm show {vm}"))?["status"]["ports"][0]["ip"].clone())
    };
    let small = "--driver test --mem-mib 64";
    let (first, later) = (
        format!("vm create first {small} --nic network=net"),
        format!("vm create later {small} --nic network=net"),
    );
    run(&all, &["project create shop", "network create net --subnet 10.78.0.0/24", &first])?;
    run(&all, &[&format!("vm create brief {small} --transient --start --wait")])?;
    run(&all, &["volume create data --project shop --pool local --host h1 --size 8", "backup fleet.backup"])?;
    run(
        &all,
        &[
            "vm delete first --wait",
            "security-group create web --allow tcp/80",
            "volume transfer data --to default",
        ],
    )?;
    run(&all, &[&format!("{later} --security-group web --disk volume=data --start --wait")])?;
    let before = address(&all, "later")?;

    all.bring_back(&all.site.path("fleet.backup").display().to_string())?;
    await_output(
        &all,
        "doctor",
        &["its security group web is missing", "its volume data belongs to project shop"],
    )?;
    ensure!(local(&all, "vm adopt later")?.stderr.contains("dunlin volume transfer"));
    run(
        &all,
        &[
            "security-group create web --allow tcp/80",
            "volume transfer data --to default",
            "vm adopt later --wait",
        ],
    )?;
    ensure!(before.is_string() && address(&all, "later")? == before && address(&all, "first")? != before);
    ensure!(json(&all, "vm show brief")?["spec"]["transient"] != true);
    Ok(())
}

/// Since the backup, a VM that was off has gone to another project, and the name of a deleted project to a new one.
#[test]
fn a_restore_gives_no_guest_to_a_former_project() -> anyhow::Result<()> {
    let (mut all, _h1) = cluster(1)?;
    let run = |all: &Controllers, lines: &[&str]| {
        lines.iter().try_for_each(|line| local(all, line)?.ok().map(drop))
    };
    let small = "--driver test --mem-mib 64 --disk empty=8 --start --wait";
    std::fs::create_dir(all.site.path("vault"))?;
    let pool = format!("pool create vault --path {}", all.site.path("vault").display());
    run(&all, &[&pool, "project create shop", "project create lab", &format!("vm create moved {small}")])?;
    run(&all, &["volume create data --pool vault --size 8", "vm set moved --add-disk volume=data --wait"])?;
    run(&all, &["vm destroy moved --wait", "snapshot create moved early --wait", "backup fleet.backup"])?;
    run(&all, &["vm transfer moved --to lab", "vm start moved --wait", "vm destroy moved --wait"])?;
    run(&all, &["project delete shop", "project create shop"])?;
    run(
        &all,
        &[
            &format!("vm create first --project shop {small}"),
            &format!("vm create second --project shop {small}"),
        ],
    )?;

    all.bring_back(&all.site.path("fleet.backup").display().to_string())?;
    await_output(&all, "doctor", &["it is of project lab", "the backup has an earlier one of that name"])?;
    for line in [
        "vm clone moved copy",
        "vm backup moved --to vault",
        "snapshot create moved late",
        "snapshot revert early",
        "snapshot delete early",
        "snapshot download early early.img --disk vda",
        "vm logs moved",
        "vm rename moved gone",
        "volume download data data.img",
        "volume copy data mine",
        "volume grow data --size 16",
    ] {
        let refused = local(&all, line)?;
        ensure!(refused.stderr.contains("dunlin vm adopt moved"), "{line}: {refused:?}");
    }
    let removal = local(&all, "host remove h1 --force")?;
    ensure!(removal.stderr.contains("dunlin vm transfer moved --to lab"), "{removal:?}");
    ensure!(local(&all, "vm adopt moved")?.stderr.contains("`dunlin vm transfer`"));
    run(&all, &["vm transfer moved --to lab"])?;
    await_output(&all, "vm list --unmanaged -o wide", &["PROJECT", "lab", "shop"])?;
    ensure!(local(&all, "vm adopt first")?.stderr.contains("an earlier one of that name"));
    run(&all, &["vm adopt first --project lab --wait", "project delete shop", "project create shop"])?;
    run(&all, &["vm adopt --all --wait"])?;
    for (vm, project) in [("moved", "lab"), ("first", "lab"), ("second", "shop")] {
        assert_eq!(json(&all, &format!("vm show {vm}"))?["spec"]["project"], project, "{vm}");
    }
    Ok(())
}

/// Waits until host h1 no longer has this field.
fn await_cleared(all: &Controllers, field: &str) -> anyhow::Result<()> {
    eventually(&format!("{field} is cleared"), LIMIT, || {
        let host = json(all, "host show h1").map_err(|e| e.to_string())?.to_string();
        if host.contains(&format!("\"{field}\"")) { Err(host) } else { Ok(()) }
    })
}

/// Only its record in the pool says that the volume has moved.
#[test]
fn a_restore_gives_no_volume_to_a_former_project() -> anyhow::Result<()> {
    let (mut all, _h1) = cluster(1)?;
    let run = |all: &Controllers, line: &str| local(all, line)?.ok();
    std::fs::create_dir(all.site.path("vault"))?;
    std::fs::write(all.site.path("disk.raw"), vec![7; 1 << 20])?;
    run(&all, &format!("pool create vault --path {}", all.site.path("vault").display()))?;
    await_output(&all, "pool show vault -o json", &["\"prepared_by\""])?;
    let await_record = |all: &Controllers, volume: &str, project: &str| {
        let uid = json(all, &format!("volume show {volume}"))?["metadata"]["uid"].clone();
        let file = all.site.path("vault/volumes").join(uid.as_str().context("no uid")?).join("volume.json");
        eventually("the record names the project", LIMIT, || {
            let record = std::fs::read_to_string(&file).map_err(|e| e.to_string())?;
            if record.contains(&format!("\"project\": \"{project}\"")) { Ok(()) } else { Err(record) }
        })
    };
    run(&all, "project create lab")?;
    run(&all, "project create shop")?;
    run(&all, "volume upload data disk.raw --pool vault")?;
    run(&all, "backup fleet.backup")?;
    run(&all, "volume transfer data --to lab")?;
    await_record(&all, "data", "lab")?;

    all.bring_back(&all.site.path("fleet.backup").display().to_string())?;
    await_output(&all, "doctor", &["dunlin volume transfer data --to lab"])?;
    await_cleared(&all, "unheard")?;
    for line in [
        "volume download data data.img",
        "volume copy data mine",
        "volume delete data",
        "volume attach data --vm web",
    ] {
        let refused = local(&all, line)?;
        ensure!(refused.stderr.contains("has moved to another project"), "{line}: {refused:?}");
    }
    run(&all, "volume transfer data --to lab")?;
    run(&all, "volume download data data.img")?;
    await_output(&all, "doctor", &["nothing is left to do after a restore"])?;
    await_cleared(&all, "transferred_volumes")?;
    run(&all, "volume transfer data --to shop")?;
    await_record(&all, "data", "shop")
}

/// The leader guards the disks by itself. A host that gets its token late keeps the only disks of a VM, which cannot be adopted.
#[test]
fn newer_guests_are_guarded_below_level_6() -> anyhow::Result<()> {
    let mut all = Controllers::found_with(1, &["--level", "5"])?;
    let _h1 = agent(&all, "h1", "h1", &all.ok(&["token", "create"])?, &[])?;
    wait_host(&all, "Up")?;
    let run = |all: &Controllers, line: &str| local(all, line)?.ok();
    for vm in ["db", "moved", "stayed"] {
        run(&all, &format!("vm create {vm} --driver test --mem-mib 64 --disk empty=8 --start --wait"))?;
    }
    run(&all, "project create lab")?;
    run(&all, "vm destroy moved stayed --wait")?;
    run(&all, "backup fleet.backup")?;
    run(&all, "vm set moved --project lab")?;
    run(&all, "vm start moved stayed --wait")?;
    let h2 = agent(&all, "h2", "h2", &all.ok(&["token", "create"])?, &[])?;
    await_output(&all, "host show h2", &["Up"])?;
    run(&all, "vm migrate db --to h2 --wait")?;
    let await_disks = |all: &Controllers, host: &str, count: usize| {
        eventually("the host has the disks of so many VMs", LIMIT, || {
            let found = std::fs::read_dir(all.site.path(host).join("volumes")).map_or(0, Iterator::count);
            if found == count { Ok(()) } else { Err(format!("it has {found}")) }
        })
    };
    await_disks(&all, "h1", 2)?;

    all.bring_back(&all.site.path("fleet.backup").display().to_string())?;
    await_output(&all, "doctor", &["is newer than the restored backup has it"])?;
    await_output(&all, "vm list --unmanaged -o wide", &["lab", "stayed"])?;
    for line in ["vm clone moved copy", "snapshot create moved late", "vm logs moved"] {
        let refused = local(&all, line)?;
        ensure!(refused.stderr.contains("dunlin vm adopt moved"), "{line}: {refused:?}");
    }
    run(&all, "vm logs stayed")?;

    run(&all, "host uncordon h1")?;
    await_output(&all, "vm show db -o json", &["\"phase\": \"Failed\""])?;
    h2.kill()?;
    let h2 = agent(&all, "h2", "h2", &all.ok(&["token", "create"])?, &[])?;
    await_output(&all, "host show h2", &["Up"])?;
    // Once this VM runs, the host has followed its orders for the other one.
    run(&all, "vm create probe --driver test --mem-mib 64 --host h2 --start --wait")?;
    run(&all, "vm delete probe --wait")?;
    h2.kill()?;
    await_disks(&all, "h2", 1)
}

/// The VM has moved to a host that the backup lacks. That host gets its token only after a start of the VM has failed on the old one.
#[test]
fn a_host_that_is_readmitted_late_keeps_its_guests() -> anyhow::Result<()> {
    let (mut all, _h1) = cluster(1)?;
    local(&all, "vm create db --driver test --mem-mib 64 --disk empty=8 --start --wait")?.ok()?;
    local(&all, "backup fleet.backup")?.ok()?;
    let h2 = agent(&all, "h2", "h2", &all.ok(&["token", "create"])?, &[])?;
    await_output(&all, "host show h2", &["Up"])?;
    local(&all, "vm migrate db --to h2 --wait")?.ok()?;
    eventually("h1 has removed the old disk", LIMIT, || {
        let left = std::fs::read_dir(all.site.path("h1/volumes")).map_or(0, Iterator::count);
        if left == 0 { Ok(()) } else { Err(format!("{left} are left")) }
    })?;
    let before = json(&all, "vm show db")?;

    all.bring_back(&all.site.path("fleet.backup").display().to_string())?;
    await_output(&all, "doctor", &["has joined after the restored backup was taken"])?;
    local(&all, "host uncordon h1")?.ok()?;
    await_output(&all, "vm show db -o json", &["\"phase\": \"Failed\""])?;
    h2.kill()?;
    let _h2 = agent(&all, "h2", "h2", &all.ok(&["token", "create"])?, &[])?;
    await_output(&all, "vm list --unmanaged", &["db"])?;
    let after = json(&all, "vm adopt db --wait")?;
    assert_eq!(
        [&after["status"]["host"], &after["status"]["pid"]],
        [&before["status"]["host"], &before["status"]["pid"]]
    );
    Ok(())
}

/// Below level 6 the leader sends the spec of the backup. `restorer` is the program that restores it, if not this release.
fn keeps_newer_devices(restorer: Option<PathBuf>) -> anyhow::Result<()> {
    let mut all = Controllers::found_with(1, &["--level", "5"])?;
    let _h1 = agent(&all, "h1", "h1", &all.ok(&["token", "create"])?, &[])?;
    wait_host(&all, "Up")?;
    let run = |all: &Controllers, line: &str| local(all, line)?.ok();
    let disks = |all: &Controllers| {
        let vm = json(all, "vm show web")?;
        let disks = vm.pointer("/status/built/disks").unwrap_or(&vm["spec"]["disks"]);
        anyhow::Ok(disks.as_array().map_or(0, Vec::len))
    };
    run(&all, "vm create web --driver test --mem-mib 64 --start --wait")?;
    run(&all, "backup fleet.backup")?;
    run(&all, "vm set web --add-disk empty=8 --add-disk empty=9 --wait")?;
    all.site.program = restorer;
    all.bring_back(&all.site.path("fleet.backup").display().to_string())?;
    await_output(&all, "vm show web", &["disks[vda]: differs from the restored backup"])?;
    assert_eq!(disks(&all)?, 2);

    let _h2 = agent(&all, "h2", "h2", &all.ok(&["token", "create"])?, &[])?;
    await_output(&all, "host show h2", &["Up"])?;
    let refused = local(&all, "vm migrate web --wait")?;
    ensure!(refused.stderr.contains("the guest would be changed on another host"), "{refused:?}");

    run(&all, "vm set web --add-disk empty=8")?;
    eventually("the first disk is in the spec again", LIMIT, || {
        let shown = run(&all, "vm show web").map_err(|e| e.to_string())?;
        let is_held = |disk| shown.contains(&format!("disks[{disk}]: differs from the restored backup"));
        if !is_held("vda") && is_held("vdb") { Ok(()) } else { Err(shown) }
    })?;
    assert_eq!(disks(&all)?, 2);
    run(&all, "vm set web --add-disk empty=9 --wait")?;
    run(&all, "vm migrate web --wait").map(drop)
}

#[test]
fn a_guest_keeps_newer_devices_below_level_6() -> anyhow::Result<()> {
    keeps_newer_devices(None)
}

/// A restored controller that has none of the hosts stops nobody, and is reported.
#[test]
fn a_rehearsal_stops_nothing() -> anyhow::Result<()> {
    let (mut all, _h1) = cluster(1)?;
    local(&all, "backup fleet.backup")?.ok()?;
    all.address(7)?;
    local(&all, &format!("restore fleet.backup --data-dir c7 --member {}", all.member(7)))?.ok()?;
    restart(&mut all, 7)?;
    await_output(&all, "doctor", &["it was restored from a backup of this cluster"])?;
    local(&all, "vm destroy web --wait")?.ok().map(drop)
}

mod long {
    use dunlin_tests::s3::{BUCKET, Server};

    use super::*;

    #[test]
    fn the_portal_adopts_all_newer_guests() -> anyhow::Result<()> {
        dunlin_tests::sealed::run(|sealed| {
            let (mut all, _h1) = cluster(1)?;
            local(&all, "backup fleet.backup")?.ok()?;
            for name in ["first", "second"] {
                local(&all, &format!("vm create {name} --driver test --mem-mib 64 --start --wait"))?.ok()?;
            }
            all.bring_back(&all.site.path("fleet.backup").display().to_string())?;
            await_output(&all, "doctor", &["vm first", "vm second"])?;
            let cli = command(&all, "")?;
            let mut browser = crate::portal::browser(sealed, "tasks/restore.spec.ts");
            browser.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
            ensure!(browser.env("DUNLIN", cli.get_program()).status()?.success());
            Ok(())
        })
    }

    #[test]
    fn a_backup_in_a_bucket_is_read_with_its_key() -> anyhow::Result<()> {
        let (server, (all, _h1)) = (Server::start()?, cluster(1)?);
        local(
            &all,
            &format!("pool create offsite --s3 http://{}/{BUCKET}/site {}", server.address, server.login()),
        )?
        .ok()?;
        let changed = json(&all, "cluster set --backup-pool offsite")?;
        std::fs::write(
            all.site.path("backup.key"),
            changed["spec"]["backups"]["key"].as_str().context("no key")?,
        )?;
        await_output(&all, "event list", &["ClusterBackedUp"])?;
        let object = server.keys("cluster-backups/")?.pop().context("no object")?;
        std::fs::write(all.site.path("fleet.backup"), server.get(&object)?)?;
        ensure!(local(&all, "restore fleet.backup --key-file backup.key --check")?.ok()?.contains("1 VMs"));
        Ok(())
    }
}

mod external {
    #[test]
    fn a_guest_keeps_newer_devices_when_0_5_restores() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        super::keeps_newer_devices(Some(crate::upgrade::external::unpack_old(folder.path().join("dunlin"))?))
    }
}
