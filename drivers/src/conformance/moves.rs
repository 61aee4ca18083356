//! Checks of migrations from host 0 to host 1: never do both run the guest, and it is never lost.

use dunlin_model::capabilities::DriverPower;
use dunlin_model::migration::MigrationLimits;
use dunlin_model::{Incarnation, MigrationId};

use super::world::{FIRST, World, refused};
use super::{Check, Checked, Failed, check, ensure};
use crate::error::DriverErrorKind::{Busy, Refused};
use crate::hypervisor::{Credentials, Guest, Run, Send, Terms};

const MOVES: &[DriverPower] = &[DriverPower::Migrate];
const MOVES_OVER_TLS: &[DriverPower] = &[DriverPower::Migrate, DriverPower::MigrateTls];
const MOVES_PAUSED: &[DriverPower] = &[DriverPower::Migrate, DriverPower::Pause];

pub(super) const CHECKS: &[Check] = &[
    check!(
        moves,
        "migrate_out migrate_switch resume",
        "the source stops permanently before the destination runs",
        MOVES
    ),
    check!(waits, "start(Incoming)", "a waiting destination cannot be resumed", MOVES),
    check!(
        cancelled_early,
        "migrate_cancel",
        "after a cancelled copy the guest keeps running and can migrate again",
        MOVES
    ),
    check!(cancelled_late, "migrate_cancel", "after a cancelled switch-over the guest keeps running", MOVES),
    check!(paused, "pause migrate_out migrate_cancel", "a paused guest stays paused", MOVES_PAUSED),
    check!(destination_dies, "migrate_out", "the guest survives losing the destination mid-copy", MOVES),
    check!(
        wrong_certificate,
        "migrate_out",
        "another migration's certificate is rejected, and the guest keeps running",
        MOVES_OVER_TLS
    ),
    check!(back_at_switchover, "adopt_incarnation resume", "hand-back works at the switch-over", MOVES),
    check!(
        back_after_switch,
        "migrate_switch resume",
        "hand-back works if the destination dies before the switch",
        MOVES
    ),
    check!(
        back_after_arrival,
        "adopt_incarnation resume",
        "hand-back works if the destination dies after the transfer",
        MOVES
    ),
    check!(
        paused_on_arrival,
        "pause resume",
        "a received guest can be paused before it first runs",
        MOVES_PAUSED
    ),
    check!(
        paused_when_handed_back,
        "adopt_incarnation pause resume",
        "a guest can be paused after a hand-back",
        MOVES_PAUSED
    ),
    check!(ever_ran, "resume list", "the record that a received guest ran survives agent and process", MOVES),
    check!(
        sent_is_adopted,
        "list resume",
        "a restarted source driver does not resume a migrated guest",
        MOVES
    ),
];

fn copying(guest: &Guest) -> bool {
    matches!(guest.send, Some(Send::Copying(_))) && guest.run == Run::Running
}

fn at_switchover(guest: &Guest) -> bool {
    matches!(guest.send, Some(Send::AtSwitchover(_))) && guest.run == Run::Outgoing
}

fn cancelled(guest: &Guest) -> bool {
    matches!(guest.send, Some(Send::Cancelled(_))) && guest.run == Run::Running
}

/// Migrates the guest of this check up to the switch-over.
async fn to_switchover(world: &World<'_>) -> Checked {
    let limits = MigrationLimits::default();
    let endpoint = world.pair(&limits).await?;
    let mut notices = world.notices(0);
    world.send(&endpoint, &limits).await?;
    notices.wait_for("AtSwitchover", at_switchover).await?;
    Ok(())
}

/// Migrates the guest of this check until it has arrived, but does not run anywhere.
async fn to_arrival(world: &World<'_>) -> Checked {
    to_switchover(world).await?;
    let (mut source, mut destination) = (world.notices(0), world.notices(1));
    world.host(0).migrate_switch(world.vm()).await?;
    source.wait_for("Sent", |guest| matches!(guest.send, Some(Send::Sent(_)))).await?;
    destination.wait_for("Arrived", |guest| guest.run == Run::Arrived).await?;
    Ok(())
}

/// Hands the guest back to the source, which resumes it.
async fn hand_back(world: &World<'_>) -> Checked {
    let (host, vm) = (world.host(0), world.vm());
    let back = Incarnation(FIRST.0 + 2);
    refused("resume on the source without a hand-back", host.resume(vm).await, &[Refused])?;
    host.adopt_incarnation(vm, back).await?;
    host.adopt_incarnation(vm, back).await?;
    refused("an older incarnation", host.adopt_incarnation(vm, FIRST).await, &[Refused])?;
    let mut notices = world.notices(0);
    for _ in 0..2 {
        let guest = host.resume(vm).await?;
        ensure!(guest.run == Run::Running && guest.incarnation == back, "handed back as {guest:?}");
    }
    notices.wait_for("Running after the hand-back", |guest| guest.run == Run::Running).await?;
    Ok(())
}

async fn moves(world: &mut World<'_>) -> Checked {
    let vm = world.vm();
    let (a, b) = (world.host(0), world.host(1));
    let limits = MigrationLimits::default();
    let endpoint = world.pair(&limits).await?;
    let mut source = world.notices(0);
    world.send(&endpoint, &limits).await?;
    world.send(&endpoint, &limits).await?;
    source.wait_for("Copying", |guest| matches!(guest.send, Some(Send::Copying(_)))).await?;
    source.wait_for("AtSwitchover", at_switchover).await?;
    world.send(&endpoint, &limits).await?;
    refused("resume at the switch-over", a.resume(vm).await, &[Refused])?;
    let waiting = world.guest(1).await?;
    ensure!(
        waiting.run == Run::Incoming && !waiting.ever_ran,
        "before the switch-over the destination is {waiting:?}"
    );
    let mut destination = world.notices(1);
    a.migrate_switch(vm).await?;
    a.migrate_switch(vm).await?;
    let sent = source.wait_for("Sent", |guest| matches!(guest.send, Some(Send::Sent(_)))).await?;
    ensure!(sent.run == Run::Outgoing, "sent, and {:?}", sent.run);
    let arrived = destination.wait_for("Arrived", |guest| guest.run == Run::Arrived).await?;
    ensure!(!arrived.ever_ran && arrived.incarnation == FIRST.next(), "arrived as {arrived:?}");
    refused("resume of what was sent", a.resume(vm).await, &[Refused])?;
    refused("cancel of what was sent", a.migrate_cancel(vm).await, &[Refused])?;
    for _ in 0..2 {
        let running = b.resume(vm).await?;
        ensure!(running.run == Run::Running && running.ever_ran, "resumed as {running:?}");
    }
    destination
        .wait_for("Running after Arrived", |guest| guest.run == Run::Running && guest.ever_ran)
        .await?;
    let stopped_at_ms = match sent.send {
        Some(Send::Sent(figures)) => figures.stopped_at_ms,
        _ => 0,
    };
    let resumed_at_ms = world.guest(1).await?.resumed_at_ms;
    ensure!(
        stopped_at_ms > 0 && resumed_at_ms >= Some(stopped_at_ms),
        "stopped at {stopped_at_ms} ms and resumed at {resumed_at_ms:?}"
    );
    a.destroy(vm).await?;
    ensure!(world.guest(1).await?.run == Run::Running, "it stopped when the source was destroyed");
    Ok(())
}

async fn waits(world: &mut World<'_>) -> Checked {
    let limits = MigrationLimits::default();
    let first = world.host(1).start(world.incoming(&limits)).await?;
    let again = world.host(1).start(world.incoming(&limits)).await?;
    ensure!(first.run == Run::Incoming && first.endpoint.is_some(), "waits as {first:?}");
    ensure!(first == again, "started again as {again:?}, was {first:?}");
    refused("resume of nothing received", world.host(1).resume(world.vm()).await, &[Refused, Busy])?;
    let mut notices = world.notices(1);
    world.host(1).destroy(world.vm()).await?;
    let ended = notices.wait_for("Ended", |guest| matches!(guest.run, Run::Ended(..))).await?;
    ensure!(!ended.ever_ran && ended.endpoint.is_none(), "it never ran, and its end says {ended:?}");
    Ok(())
}

async fn cancelled_early(world: &mut World<'_>) -> Checked {
    let limits = world.fixture.slow();
    let endpoint = world.pair(&limits).await?;
    let mut notices = world.notices(0);
    world.send(&endpoint, &limits).await?;
    notices.wait_for("Copying", copying).await?;
    world.host(0).migrate_cancel(world.vm()).await?;
    world.host(0).migrate_cancel(world.vm()).await?;
    notices.wait_for("Cancelled, and Running", cancelled).await?;
    let (b, vm) = (world.host(1), world.vm());
    b.destroy(vm).await?;
    b.forget(vm).await?;
    to_arrival(world).await
}

async fn cancelled_late(world: &mut World<'_>) -> Checked {
    to_switchover(world).await?;
    let mut notices = world.notices(0);
    world.host(0).migrate_cancel(world.vm()).await?;
    notices.wait_for("Cancelled, and Running", cancelled).await?;
    refused("a switch of what was cancelled", world.host(0).migrate_switch(world.vm()).await, &[Refused])
}

async fn paused(world: &mut World<'_>) -> Checked {
    let limits = MigrationLimits::default();
    let endpoint = world.pair(&limits).await?;
    let (host, vm) = (world.host(0), world.vm());
    host.pause(vm).await?;
    let mut notices = world.notices(0);
    world.send(&endpoint, &limits).await?;
    notices.wait_for("AtSwitchover", at_switchover).await?;
    host.migrate_cancel(vm).await?;
    let guest = notices.wait_for("Cancelled", |guest| matches!(guest.send, Some(Send::Cancelled(_)))).await?;
    ensure!(guest.run == Run::Paused, "it was paused, and is {:?} after the cancel", guest.run);
    Ok(())
}

async fn destination_dies(world: &mut World<'_>) -> Checked {
    let limits = world.fixture.slow();
    let endpoint = world.pair(&limits).await?;
    let mut notices = world.notices(0);
    world.send(&endpoint, &limits).await?;
    notices.wait_for("Copying", copying).await?;
    world.host(1).destroy(world.vm()).await?;
    notices.wait_for("Cancelled, and Running", cancelled).await?;
    Ok(())
}

async fn wrong_certificate(world: &mut World<'_>) -> Checked {
    let limits = MigrationLimits::default();
    let endpoint = world.pair(&limits).await?;
    let other = world.fixture.credentials(MigrationId(uuid::Uuid::max()));
    let [source, _] = world.terms(&limits);
    let (Some([wrong, _]), Some(expected)) = (other, source.tls) else {
        return Err(Failed("a driver that encrypts is given nothing to do it with".to_owned()));
    };
    // The source of another migration, which knows where the guest is expected, and the name of the destination.
    let tls = Some(Credentials { peer: expected.peer, ..wrong });
    let mut notices = world.notices(0);
    // It is refused at once if disks are copied first, otherwise when it begins to send memory.
    if world.host(0).migrate_out(world.vm(), endpoint, Terms { limits, tls }).await.is_ok() {
        notices.wait_for("Cancelled, and Running", cancelled).await?;
    }
    let guest = world.guest(0).await?;
    ensure!(guest.run == Run::Running, "turned away, it is {:?}", guest.run);
    let there = world.guest(1).await?;
    ensure!(
        !matches!(there.run, Run::Arrived | Run::Running),
        "a guest that was turned away is {:?} there",
        there.run
    );
    Ok(())
}

async fn back_at_switchover(world: &mut World<'_>) -> Checked {
    to_switchover(world).await?;
    world.host(1).destroy(world.vm()).await?;
    hand_back(world).await
}

async fn back_after_switch(world: &mut World<'_>) -> Checked {
    to_switchover(world).await?;
    world.host(1).destroy(world.vm()).await?;
    let mut notices = world.notices(0);
    world.host(0).migrate_switch(world.vm()).await?;
    // This depends on when the kernel learns that the other end is gone. The guest is stopped in both cases.
    let told = |guest: &Guest| matches!(guest.send, Some(Send::Holding(_) | Send::Sent(_)));
    let guest = notices.wait_for("Holding or Sent", told).await?;
    ensure!(guest.run == Run::Outgoing, "it is {:?} after a switch that failed", guest.run);
    hand_back(world).await
}

async fn back_after_arrival(world: &mut World<'_>) -> Checked {
    to_arrival(world).await?;
    let mut notices = world.notices(1);
    world.host(1).destroy(world.vm()).await?;
    let ended = notices.wait_for("Ended", |guest| matches!(guest.run, Run::Ended(..))).await?;
    ensure!(!ended.ever_ran, "it never ran, and its end says it did");
    hand_back(world).await
}

async fn paused_on_arrival(world: &mut World<'_>) -> Checked {
    to_arrival(world).await?;
    let (b, vm) = (world.host(1), world.vm());
    for _ in 0..2 {
        let guest = b.pause(vm).await?;
        ensure!(guest.run == Run::Paused && !guest.ever_ran, "parked as {guest:?}");
    }
    let guest = b.resume(vm).await?;
    ensure!(guest.run == Run::Running && guest.ever_ran, "resumed as {guest:?}");
    Ok(())
}

async fn paused_when_handed_back(world: &mut World<'_>) -> Checked {
    to_arrival(world).await?;
    world.host(1).destroy(world.vm()).await?;
    let (a, vm) = (world.host(0), world.vm());
    a.adopt_incarnation(vm, Incarnation(FIRST.0 + 2)).await?;
    for _ in 0..2 {
        let guest = a.pause(vm).await?;
        ensure!(guest.run == Run::Paused, "handed back to stand still, and is {guest:?}");
    }
    let guest = a.resume(vm).await?;
    ensure!(guest.run == Run::Running, "resumed as {guest:?}");
    Ok(())
}

async fn ever_ran(world: &mut World<'_>) -> Checked {
    to_arrival(world).await?;
    let b = world.reopen(1).await?;
    let found = world.guest(1).await?;
    ensure!(found.run == Run::Arrived && !found.ever_ran, "found as {found:?}, had arrived");
    b.resume(world.vm()).await?;
    drop(b);
    world.reopen(1).await?;
    let found = world.guest(1).await?;
    ensure!(found.run == Run::Running && found.ever_ran, "found as {found:?}, had been resumed");
    let mut notices = world.notices(1);
    world.fixture.kill(1, world.vm()).await;
    let ended = notices.wait_for("Ended", |guest| matches!(guest.run, Run::Ended(..))).await?;
    ensure!(ended.ever_ran, "it ran, and its end says it never did");
    Ok(())
}

async fn sent_is_adopted(world: &mut World<'_>) -> Checked {
    to_arrival(world).await?;
    let a = world.reopen(0).await?;
    let found = world.guest(0).await?;
    let sent = matches!(found.send, Some(Send::Sent(_))) && found.run == Run::Outgoing;
    ensure!(sent, "found as {found:?}, had been sent");
    refused("resume of what was sent", a.resume(world.vm()).await, &[Refused])?;
    a.destroy(world.vm()).await?;
    Ok(())
}
