//! The same through a bucket, with a link that fails.

use dunlin_tests::pool;
use dunlin_tests::s3::{BUCKET, Fault, Proxy, Server};

use super::*;

/// Two clusters with the encrypted pool `offsite`, the plan `all` and a backup of `web`, which is in a network of its own.
struct Sites {
    main: Fleet,
    spare: Fleet,
    /// The way of each to the bucket.
    links: [Proxy; 2],
    _server: Server,
}

fn sites() -> anyhow::Result<Sites> {
    let (server, main, spare) = (Server::start()?, cluster()?, cluster()?);
    let link = |fleet: &Fleet| Proxy::start(&server, &fleet.lan_address(254)?);
    let links = [link(&main)?, link(&spare)?];
    let create =
        |link: &Proxy| format!("pool create offsite --s3 {}/{BUCKET}/a {}", link.endpoint, server.login());
    let (created, key) = (main.line(&create(&links[0]))?, spare.scratch().join("key"));
    let (_, rest) = created.split_once("backup key: ").with_context(|| created.clone())?;
    std::fs::write(&key, rest.lines().next().unwrap_or_default())?;
    pool::ready_on(&main, "offsite", 1)?;
    main.line("pool set offsite --failover on")?;
    main.line("network create inner --subnet 192.168.77.0/24")?;
    main.create_ticking(
        "web",
        "empty=64,format=qcow2",
        &["--restart", "on_crash", "--autostart", "--nic", "network=inner"],
    )?;
    later(&main, 3)?;
    main.line("vm backup web --to offsite --wait")?;
    spare.line(&format!("{} --follow --backup-key-file {}", create(&links[1]), key.display()))?;
    pool::ready_on(&spare, "offsite", 1)?;
    spare.line("site create all --pool offsite --rpo 1m")?;
    prints(&spare, "site forecast all", "1 of 1 VMs can start here")?;
    Ok(Sites { main, spare, links, _server: server })
}

#[test]
fn real_qemu_a_vm_changes_sites_through_a_bucket() -> anyhow::Result<()> {
    let sites = sites()?;
    sites.spare.line("site drill all")?;
    there_and_back_and_lost(&sites.main, &sites.spare)?;
    prints(&sites.spare, "network list", "192.168.77.0/24")
}

/// The one case in which a VM runs twice.
#[test]
fn real_qemu_a_site_that_was_cut_off_stops_its_copy() -> anyhow::Result<()> {
    let Sites { main, spare, links, _server } = &sites()?;
    links[0].set_rule(|_| Some(Fault::Throttle));
    prints(spare, "event list", "RpoMissed")?;
    prints(spare, "doctor", "would lose more")?;

    links[1].set_rule(|line| line.starts_with("PUT").then_some(Fault::Throttle));
    prints(spare, "site failover all --force", "cannot write its claims")?;
    links[1].set_rule(|_| None);
    prints(spare, "site failover all --force", "1 of 1 VMs are at this site")?;
    ensure!(main.vm("web")?.status.phase == VmPhase::Running);

    links[0].set_rule(|_| None);
    main.wait_phase("web", VmPhase::Stopped, NEWS_LIMIT)?;
    resumed_at(spare, 2)?;
    is_filled(spare, "web")?;
    hand_over(spare, main, "site failback offsite --planned", 3)
}

/// Two clusters with the directory pools `offsite` and `other`, a plan for each, and backups of `web` in both.
fn sites_with_two_pools(options: &[&str]) -> anyhow::Result<([tempfile::TempDir; 2], Fleet, Fleet)> {
    let (folders, main, spare) = ([tempfile::tempdir()?, tempfile::tempdir()?], cluster()?, cluster()?);
    main.create_ticking("web", "empty=64,format=qcow2", options)?;
    later(&main, 3)?;
    for ((pool, plan), folder) in [("offsite", "all"), ("other", "other")].into_iter().zip(&folders) {
        let create = format!("pool create {pool} --path {} --wait", folder.path().display());
        main.line(&create)?;
        main.line(&format!("pool set {pool} --failover on"))?;
        main.line(&format!("vm backup web --to {pool} --wait"))?;
        spare.line(&format!("{create} --follow"))?;
        spare.line(&format!("site create {plan} --pool {pool}"))?;
    }
    Ok((folders, main, spare))
}

#[test]
fn real_qemu_a_protected_vm_keeps_to_its_pool_and_its_project() -> anyhow::Result<()> {
    let (_folders, main, spare) = sites_with_two_pools(&["--protect"])?;
    hand_over(&main, &spare, "site failover all --planned", 2)?;
    hand_over(&spare, &main, "site failback offsite --planned", 3)?;
    prints(&spare, "site failover other --planned", "it changes sites through pool offsite")?;
    ensure!(main.vm("web")?.status.phase == VmPhase::Running);

    let lines = "vm destroy web --wait; project create bank; vm transfer web --to bank; vm backup bank/web --to offsite --wait";
    lines.split("; ").try_for_each(|line| main.line(line).map(drop))?;
    prints(&spare, "site failover all --planned", "it is in project bank at the other site")
}

#[test]
fn real_qemu_a_host_without_controllers_stops_its_copy() -> anyhow::Result<()> {
    let (_folders, main, spare) = sites_with_two_pools(&[])?;
    hand_over(&main, &spare, "site failover all --planned", 2)?;
    let vm = spare.vm("web")?;
    spare.controller(1)?.kill()?;
    main.line("site failback offsite --force")?;
    ensure!(spare.guests(&vm).is_empty(), "it runs at both sites");
    ensure!(main.vm("web")?.status.phase == VmPhase::Running, "it was off only for its last backup");
    Ok(())
}

#[test]
fn real_qemu_a_backup_that_was_damaged_after_its_listing_is_passed_over() -> anyhow::Result<()> {
    let ([folder, _other], main, spare) = sites_with_two_pools(&[])?;
    let newest = main.json(&["vm", "backup", "web", "--to", "offsite", "--wait"])?["metadata"].take();
    let field = |key: &str| newest[key].as_str().unwrap_or_default();
    prints(&spare, "site forecast all", field("name"))?;
    std::fs::write(folder.path().join(format!("backups/{}.backup", field("uid"))), "cut")?;
    prints(&spare, "site forecast all", &format!("its newer backup {} is damaged", field("name")))?;
    spare.line("site failover all --force")?;
    resumed_at(&spare, 2).map(drop)
}

#[test]
fn real_qemu_a_site_that_returns_obeys_the_claims_in_a_pool_that_was_adopted() -> anyhow::Result<()> {
    let (folder, main, spare) = (tempfile::tempdir()?, cluster()?, cluster()?);
    let vm = main.create_ticking("web", "empty=64,format=qcow2", &[])?;
    later(&main, 3)?;
    follow_tutorial(&main, &spare, &folder.path().display().to_string())?;
    main.agent("host-1")?.kill()?;
    spare.line("site failover all --force")?;
    is_filled(&spare, "web")?;
    let older = crate::backup::back_up_to(&spare, "offsite")?;
    prints(&spare, "pool adopt offsite", "recovery plan all uses it")?;
    spare.line("site delete all")?;
    prints(&spare, "pool forget offsite", "VM web has changed sites")?;
    spare.line("pool adopt offsite --wait")?;
    // The schedule that came with the VM could make a newer backup.
    spare.line("pool set offsite --backup-every 0")?;
    let newest = crate::backup::back_up_to(&spare, "offsite")?;
    let cluster = spare.json(&["cluster", "show"])?["metadata"]["uid"].take();
    let record = folder.path().join("sites").join(cluster.as_str().unwrap_or_default());
    eventually("the adopter's record has an inventory", NEWS_LIMIT, || {
        let text = std::fs::read_to_string(&record).map_err(|e| e.to_string())?;
        if text.contains(r#""inventory":{"#) { Ok(()) } else { Err(text) }
    })?;
    ensure!(!main.guests(&vm).is_empty(), "it is off already");
    main.up()?;
    prints(&main, "event list", "VmStoppedForSite")?;
    main.wait_phase("web", VmPhase::Stopped, NEWS_LIMIT)?;
    prints(&main, "vm start web", "it belongs to another site")?;

    spare.processes(&[]).iter().try_for_each(Process::kill)?;
    main.line("pool adopt offsite --wait")?;
    [&older, &newest].into_iter().try_for_each(|backup| prints(&main, "vm backups web", backup))?;
    let forecast = main.line("site failback offsite --dry-run")?;
    ensure!(forecast.contains(&newest), "{newest} is the newest backup: {forecast}");
    Ok(())
}

#[test]
fn real_qemu_a_drill_keeps_its_plan_its_pool_and_its_copy() -> anyhow::Result<()> {
    let (folder, main, spare) = (tempfile::tempdir()?, cluster()?, cluster()?);
    // No guest agent responds, so the drill lasts.
    main.create_ticking("web", "empty=64,format=qcow2", &["--guest-agent"])?;
    let path = folder.path().display();
    main.line(&format!("pool create offsite --path {path} --wait"))?;
    main.line("pool set offsite --failover on")?;
    main.line("vm backup web --to offsite --wait")?;
    spare.line(&format!("pool create offsite --path {path} --follow --wait"))?;
    spare.line("site create all --pool offsite")?;
    prints(&spare, "site forecast all", "1 of 1 VMs can start here")?;
    std::thread::scope(|scope| {
        let drill = scope.spawn(|| spare.run(&["site", "drill", "all"]));
        prints(&spare, "vm list", "drill-web")?;
        let listed = spare.json(&["vm", "list"])?;
        let copy = &listed["items"][0]["metadata"];
        let (name, task) =
            (copy["name"].as_str().context("name")?, copy["labels"]["drill"].as_str().context("task")?);
        let refusals = [
            (format!("vm rename {name} mine"), "copy for a drill"),
            (format!("vm set {name} --protect"), "copy for a drill"),
            ("site delete all".to_owned(), "is under way"),
            ("pool set offsite --failover off".to_owned(), "is under way"),
        ];
        let refused = refusals.iter().try_for_each(|(line, why)| prints(&spare, line, why));
        spare.line(&format!("task cancel {task}"))?;
        drill.join().expect("it does not panic").and(refused)
    })?;
    ensure!(spare.json(&["vm", "list"])?["items"] == serde_json::json!([]), "the drill has left its copy");
    Ok(())
}
