//! Clocks that are wrong, and a site that was off for months. libfaketime gives the daemons their time.

use anyhow::{Context, ensure};
use dunlin_model::Timestamp;

use super::{Runbook, agent, await_output, cluster, json, local, restart};
use crate::operations::Controllers;

const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
const DAY_MS: u64 = 86_400_000;

/// Sets the clock of the daemons and commands that start from now on.
fn set_clock(all: &mut Controllers, offset: &str) -> anyhow::Result<()> {
    ensure!(std::path::Path::new(FAKETIME).exists(), "libfaketime is missing: run tests/install test");
    let vars = [
        ("LD_PRELOAD", FAKETIME),
        ("FAKETIME", offset),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("NO_FAKE_STAT", "1"),
    ];
    all.site.vars = vars.map(|(name, value)| (name, value.to_owned())).into();
    Ok(())
}

fn reboot_with_clock(all: &mut Controllers, offset: &str) -> anyhow::Result<()> {
    all.kill(1)?;
    set_clock(all, offset)?;
    restart(all, 1)?;
    await_output(all, "vm list", &["web"]).map(drop)
}

/// Whole days by which the stamp of a write is ahead of the true time.
fn days_ahead(all: &Controllers, project: &str) -> anyhow::Result<u64> {
    await_output(all, &format!("project create {project}"), &[project])?;
    let created: Timestamp = serde_json::from_value(
        json(all, &format!("project show {project}"))?["metadata"]["created"].clone(),
    )?;
    Ok((created.millis_since(dunlin_pki::Clock::system().now()) + DAY_MS / 2) / DAY_MS)
}

#[test]
fn a_wrong_time_is_doubted_and_can_be_corrected() -> anyhow::Result<()> {
    let (mut all, _h1) = cluster(1)?;
    reboot_with_clock(&mut all, "+10d")?;
    assert_eq!(days_ahead(&all, "doubted")?, 0);
    // As if the clock had been wrong for ten minutes.
    local(&all, "cluster correct-time")?.ok()?;
    assert_eq!(days_ahead(&all, "followed")?, 10);

    reboot_with_clock(&mut all, "+0")?;
    let mut runbook = Runbook::of("A clock was wrong")?;
    ensure!(runbook.step(&all, "doctor")?.stdout.contains("dunlin cluster correct-time"));
    ensure!(runbook.ok(&all, "cluster correct-time --dry-run")?.contains("would be set"));
    runbook.ok(&all, "cluster correct-time")?;
    assert_eq!(days_ahead(&all, "corrected")?, 0);
    await_output(&all, "doctor", &["clocks agree"])?;
    local(&all, "vm destroy web --wait")?.ok()?;
    runbook.end()
}

#[test]
fn a_site_comes_back_after_months_without_its_revoked_host() -> anyhow::Result<()> {
    let (mut all, h1) = cluster(1)?;
    let h2 = agent(&all, "h2", "h2", &all.ok(&["token", "create"])?, &[])?;
    await_output(&all, "host show h2 -o json", &["\"phase\": \"Up\""])?;
    all.ok(&["host", "revoke", "h2"])?;
    drop((h1, h2));
    let session = json(&all, "host show h1")?["status"]["session"].as_u64().context("no session")?;

    reboot_with_clock(&mut all, "+200d")?;
    let _agents = (agent(&all, "h1", "h1", "", &[])?, agent(&all, "h2", "h2", "", &[])?);
    await_output(
        &all,
        "host show h1 -o json",
        &["\"phase\": \"Up\"", &format!("\"session\": {}", session + 1)],
    )?;
    let mut runbook = Runbook::of("The site was off for months")?;
    runbook.ok(&all, "admin enroll")?;
    await_output(&all, "doctor", &["host h2", "revoked"])?;
    runbook.step(&all, "doctor")?;
    ensure!(json(&all, "host show h2")?["status"]["phase"] != "Up");
    local(&all, "vm create new --driver test --mem-mib 64 --start --wait")?.ok()?;
    runbook.end()
}
