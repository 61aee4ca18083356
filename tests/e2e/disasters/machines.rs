//! Machines that are cloned, set back to a snapshot, reinstalled or full.

use anyhow::ensure;
use dunlin_tests::eventually;

use super::{Runbook, agent, await_output, cluster, copy, json, local, restart};
use crate::full_disk::SmallDisk;
use crate::operations::{Controllers, wait_host};
use crate::site::LIMIT;

#[test]
fn copies_and_older_states_of_machines_are_turned_away() -> anyhow::Result<()> {
    let (mut all, h1) = cluster(3)?;
    let mut runbook = Runbook::of("A machine was cloned or set back")?;
    // The original is away, as during an upgrade.
    h1.kill()?;
    copy(&all.site.path("h1"), &all.site.path("clone"))?;
    agent(&all, "h1", "clone", "", &["--address", "127.0.0.77"])?.ends_saying(&["this machine is a copy"])?;
    let _h1 = agent(&all, "h1", "h1", "", &[])?;
    wait_host(&all, "Up")?;

    all.ok(&["controller", "transfer", "1"])?;
    all.kill(3)?;
    copy(&all.site.path("c3"), &all.site.path("snapshot"))?;
    restart(&mut all, 3)?;
    all.ok(&["project", "create", "later"])?;
    eventually("controller 3 has it", LIMIT, || {
        all.ok_at(3, &["project", "show", "later"]).map_err(|e| e.to_string())
    })?;
    all.kill(3)?;
    std::fs::remove_dir_all(all.site.path("c3/raft"))?;
    copy(&all.site.path("snapshot"), &all.site.path("c3"))?;
    restart(&mut all, 3)?;
    await_output(&all, "doctor", &["controller 3: was set back"])?;
    let findings = runbook.step(&all, "doctor")?.stdout;
    ensure!(findings.contains("127.0.0.77 is turned away: it is a copy"), "{findings}");
    all.kill(3)?;
    runbook.ok(&all, "controller remove 3")?;
    runbook.ok(&all, "token create")?;
    assert_eq!(all.voters()?.0, [1, 2]);
    runbook.end()
}

#[test]
fn a_host_that_was_set_back_makes_no_empty_disks() -> anyhow::Result<()> {
    let (all, h1) = cluster(1)?;
    copy(&all.site.path("h1"), &all.site.path("snapshot"))?;
    local(&all, "vm create db --driver test --mem-mib 64 --disk empty=8 --start --wait")?.ok()?;
    h1.kill()?;
    std::fs::remove_dir_all(all.site.path("h1"))?;
    copy(&all.site.path("snapshot"), &all.site.path("h1"))?;
    let _h1 = agent(&all, "h1", "h1", "", &[])?;
    await_output(&all, "vm show db -o json", &["\"phase\": \"Failed\"", "remove the disk from the VM"])
        .map(drop)
}

#[test]
fn a_reinstalled_host_keeps_its_settings() -> anyhow::Result<()> {
    let (all, h1) = cluster(1)?;
    local(&all, "host set h1 --rack r7 --label gpu=yes")?.ok()?;
    local(&all, "vm delete web --wait")?.ok()?;
    h1.kill()?;
    let token = all.ok(&["token", "create"])?;
    agent(&all, "h1", "too-early", &token, &[])?.ends_saying(&["h1"])?;

    let mut runbook = Runbook::of("A host was reinstalled")?;
    runbook.ok(&all, "host revoke h1")?;
    let _h1 = agent(&all, "h1", "new", &runbook.ok(&all, "token create")?, &[])?;
    await_output(&all, "host show h1 -o json", &["\"phase\": \"Up\""])?;
    let host = json(&all, "host show h1")?;
    assert_eq!([&host["spec"]["rack"], &host["metadata"]["labels"]["gpu"]], ["r7", "yes"]);
    runbook.end()
}

#[test]
fn a_leader_with_a_full_disk_hands_over() -> anyhow::Result<()> {
    let mut all = Controllers::found_with(1, &[])?;
    let disk = SmallDisk::mount(all.site.path("c2"), 256)?;
    all.join(2)?;
    all.add(&["add"], 2)?;
    all.ok(&["controller", "transfer", "2"])?;
    disk.fill(24 << 20)?;
    eventually("a VM can be created again", LIMIT, || {
        let leader = all.voters().map_err(|e| e.to_string())?.1;
        if leader == 1 { Ok(()) } else { Err(format!("controller {leader} leads")) }
    })?;
    all.ok(&["vm", "create", "web", "--driver", "test"])?;

    all.kill(2)
}

/// The host is away until the old state has a higher revision than it has followed, so only its own last session tells.
#[test]
fn hosts_do_not_follow_controllers_that_were_set_back() -> anyhow::Result<()> {
    let (mut all, h1) = cluster(1)?;
    all.kill(1)?;
    copy(&all.site.path("c1"), &all.site.path("snapshot"))?;
    restart(&mut all, 1)?;
    all.wait_answering()?;
    create_projects(&all, 0..5)?;
    local(&all, "vm create db --driver test --mem-mib 64 --disk empty=8 --start --wait")?.ok()?;
    let before = json(&all, "vm show db")?;
    h1.kill()?;
    set_back(&mut all)?;
    wait_host(&all, "Down")?;
    create_projects(&all, 5..35)?;
    ensure!(revision(&json(&all, "project show p34")?) > revision(&before));

    let h1 = agent(&all, "h1", "h1", "", &[])?;
    await_output(&all, "doctor", &["has followed a newer state", "restore --in-place"])?;
    eventually("the host requires a restore", LIMIT, || {
        std::fs::metadata(all.site.path("h1/required-revision")).map_err(|e| e.to_string())
    })?;
    // Now the host's own revision is higher too.
    local(&all, "host set h1 --rack r7")?.ok()?;
    h1.kill()?;
    all.kill(1)?;
    restart(&mut all, 1)?;
    let _h1 = agent(&all, "h1", "h1", "", &[])?;
    await_output(&all, "doctor", &["has followed a newer state"])?;

    all.kill(1)?;
    let mut runbook = Runbook::of("All controllers were set back")?;
    runbook.ok(&all, "restore --in-place")?;
    restart(&mut all, 1)?;
    await_output(&all, "vm list --unmanaged", &["db"])?;
    await_output(&all, "doctor", &["is missing from the restored backup"])?;
    runbook.ok(&all, "doctor")?;
    runbook.ok(&all, "vm adopt --all")?;
    runbook.ok(&all, "host uncordon")?;
    assert_eq!(json(&all, "vm show db")?["status"]["pid"], before["status"]["pid"]);
    runbook.end()
}

#[test]
fn no_token_admits_a_host_that_joined_after_the_snapshot() -> anyhow::Result<()> {
    let mut all = Controllers::found_with(1, &[])?;
    all.kill(1)?;
    copy(&all.site.path("c1"), &all.site.path("snapshot"))?;
    restart(&mut all, 1)?;
    all.wait_answering()?;
    let h1 = agent(&all, "h1", "h1", &all.ok(&["token", "create"])?, &[])?;
    wait_host(&all, "Up")?;
    local(&all, "vm create db --driver test --mem-mib 64 --disk empty=8 --start --wait")?.ok()?;
    let before = json(&all, "vm show db")?;
    h1.kill()?;
    set_back(&mut all)?;
    create_projects(&all, 0..30)?;
    ensure!(revision(&json(&all, "project show p29")?) > revision(&before));

    let _h1 = agent(&all, "h1", "h1", &all.ok(&["token", "create"])?, &[])?;
    await_output(&all, "doctor", &["has followed a newer state"])?;
    all.kill(1)?;
    Runbook::of("All controllers were set back")?.ok(&all, "restore --in-place")?;
    restart(&mut all, 1)?;
    await_output(&all, "vm list --unmanaged", &["db"])?;
    assert_eq!(json(&all, "vm adopt db --wait")?["status"]["pid"], before["status"]["pid"]);
    Ok(())
}

/// Starts the only controller with the data in the folder `snapshot`.
fn set_back(all: &mut Controllers) -> anyhow::Result<()> {
    all.kill(1)?;
    std::fs::remove_dir_all(all.site.path("c1/raft"))?;
    copy(&all.site.path("snapshot"), &all.site.path("c1"))?;
    restart(all, 1)?;
    all.wait_answering()
}

fn create_projects(all: &Controllers, mut numbers: std::ops::Range<u64>) -> anyhow::Result<()> {
    numbers.try_for_each(|number| all.ok(&["project", "create", &format!("p{number}")]).map(drop))
}

fn revision(object: &serde_json::Value) -> Option<u64> {
    object["metadata"]["revision"].as_u64()
}
