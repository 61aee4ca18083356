//! Checks of verbs that ask a running guest: its guest agent and its display.

use dunlin_model::capabilities::DriverPower;
use dunlin_model::guest::Program;
use dunlin_model::vm::Vnc;
use tokio::time::Instant;

use super::world::{FIRST, World, refused};
use super::{Check, Checked, check, ensure};
use crate::error::DriverErrorKind::{Deadline, Refused, Transient};
use crate::hypervisor::Run;

pub(super) const CHECKS: &[Check] = &[
    check!(
        tells_of_itself,
        "ping_guest guest_facts",
        "the guest agent responds and identifies the guest",
        &[DriverPower::GuestAgent]
    ),
    check!(
        has_no_agent,
        "ping_guest",
        "a guest without an agent channel is refused",
        &[DriverPower::GuestAgent]
    ),
    check!(
        stands_still,
        "freeze thaw",
        "file systems stay frozen until thawed or the driver exits",
        &[DriverPower::GuestAgent]
    ),
    check!(
        runs_programs,
        "run_in_guest",
        "a program's exit status and output are returned",
        &[DriverPower::GuestAgent]
    ),
    check!(
        is_seen,
        "screenshot",
        "a screenshot is a PNG, and is refused without a display",
        &[DriverPower::Screenshot]
    ),
];

/// Starts the guest of this check with a guest agent, and waits until that answers.
async fn start(world: &World<'_>) -> Checked {
    let launch = world.fixture.with_agent(world.launch(0, FIRST));
    world.host(0).start(launch).await?;
    let until = Instant::now() + world.fixture.deadline();
    // While the guest boots, no guest agent runs in it.
    while let Err(error) = world.host(0).ping_guest(world.vm()).await {
        let booting = matches!(error.kind, Transient | Deadline) && Instant::now() < until;
        ensure!(booting, "ping_guest: {error} ({:?})", error.kind);
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    Ok(())
}

async fn tells_of_itself(world: &mut World<'_>) -> Checked {
    start(world).await?;
    let facts = world.host(0).guest_facts(world.vm()).await?;
    let named = !(facts.agent.is_empty() || facts.host_name.is_empty() || facts.os.is_empty());
    ensure!(named && facts.validate().is_ok(), "it says {facts:?}");
    let host = world.reopen(0).await?;
    let again = host.guest_facts(world.vm()).await?;
    ensure!(again.host_name == facts.host_name, "to a new driver it says {again:?}");
    Ok(())
}

async fn has_no_agent(world: &mut World<'_>) -> Checked {
    world.start().await?;
    refused("ping_guest", world.host(0).ping_guest(world.vm()).await, &[Refused])
}

async fn stands_still(world: &mut World<'_>) -> Checked {
    start(world).await?;
    let (host, vm) = (world.host(0), world.vm());
    let count = host.freeze(vm).await?;
    ensure!(host.freeze(vm).await? == count, "frozen again, there are others");
    ensure!(host.thaw(vm).await?, "nothing thawed it, and it did not stand still until now");
    ensure!(!host.thaw(vm).await?, "thawed again, it stood still until now");
    host.freeze(vm).await?;
    drop(host);
    let host = world.reopen(0).await?;
    ensure!(!host.thaw(vm).await?, "its driver was gone, and it stood still until now");
    ensure!(world.guest(0).await?.run == Run::Running, "it does not run on");
    Ok(())
}

async fn runs_programs(world: &mut World<'_>) -> Checked {
    start(world).await?;
    let (host, vm) = (world.host(0), world.vm());
    let program = |path: &str, word: &str| Program {
        path: path.to_owned(),
        arguments: vec![word.to_owned()],
        timeout_s: 30,
    };
    let ran = host.run_in_guest(vm, program("echo", "a \"b\"")).await?;
    ensure!(ran.status == 0 && ran.stdout == b"a \"b\"\n", "echo: {ran:?}");
    let ran = host.run_in_guest(vm, program("false", "")).await?;
    ensure!(ran.status == 1 && ran.stdout.is_empty(), "false: {ran:?}");
    refused("a program that is not there", host.run_in_guest(vm, program("/no/such", "")).await, &[Refused])
}

async fn is_seen(world: &mut World<'_>) -> Checked {
    let (host, vm) = (world.host(0), world.vm());
    let mut launch = world.launch(0, FIRST);
    host.start(launch.clone()).await?;
    refused("a screenshot without a display", host.screenshot(vm).await, &[Refused])?;
    host.destroy(vm).await?;
    host.forget(vm).await?;
    launch.incarnation = FIRST.next();
    launch.spec.vnc = Some(Vnc::default());
    host.start(launch).await?;
    for _ in 0..2 {
        let png = host.screenshot(vm).await?;
        ensure!(png.starts_with(b"\x89PNG\r\n\x1a\n"), "it begins with {:?}", png.get(..8));
    }
    Ok(())
}
