//! The same through a bucket, with a link that fails.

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
    let create = |link: &Proxy| {
        format!("pool create offsite --s3 {}/{BUCKET}/a {} --wait", link.endpoint, server.login())
    };
    let (created, key) = (main.line(&create(&links[0]))?, spare.scratch().join("key"));
    let (_, rest) = created.split_once("backup key: ").with_context(|| created.clone())?;
    std::fs::write(&key, rest.lines().next().unwrap_or_default())?;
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
