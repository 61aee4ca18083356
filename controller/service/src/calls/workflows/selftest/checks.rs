//! What each step does with its guest.

use std::time::Duration;

use dunlin_model::backup::{BackupPhase, BackupSpec};
use dunlin_model::capabilities::Accel;
use dunlin_model::migration::{MigrationLimits, MigrationPhase};
use dunlin_model::network::HostCheck;
use dunlin_model::selftest::{SelftestCheck as Check, SelftestOutcome};
use dunlin_model::snapshot::{SnapshotPhase, SnapshotSpec};
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::{Power, VmPhase};
use dunlin_model::{BackupId, Kind, Labels, Metadata, MigrationId, Name, Object, SnapshotId, TaskId};
use dunlin_state::State;
use serde_json::json;
use uuid::Uuid;

use super::super::steps::{Steps, Stop, new_object};
use super::guest::{Guest, WAIT_LIMIT, failure};
use super::plan::Step;
use super::verdict::Verdict;
use super::{drill, objects};
use crate::calls::network_check;
use crate::calls::restore::Restore;
use crate::calls::writes::{Ask, Move};

/// Limit for a migration. With a port that drops packets, the kernel would try to connect for two minutes.
const MIGRATION_LIMIT: Duration = Duration::from_secs(60);
/// Most hosts that a failed probe of a network names.
const NAMED_MAX: usize = 3;

pub(super) async fn run(guest: &Guest<'_>, step: &Step) -> Result<Verdict, Stop> {
    let subject = || step.subject.as_ref().ok_or_else(|| failure("the step lacks its subject"));
    let passed = |message: String| Verdict::passed(&message);
    match step.check {
        Check::Start => start(guest).await,
        Check::Uefi | Check::Tpm => guest.request(step.check.as_str()).await.map(passed),
        Check::Pool => guest.write_token().await.map(|_| Verdict::passed("")),
        Check::Network => network(guest, subject()?).await,
        Check::Links => links(guest.steps, step).await,
        Check::Snapshot => snapshot(guest).await.map(|()| Verdict::passed("")),
        Check::Backup => backup(guest, subject()?).await.map(|()| Verdict::passed("")),
        Check::Migration => migration(guest, subject()?).await.map(passed),
        Check::Drill => drill::run(guest).await.map(passed),
    }
}

async fn start(guest: &Guest<'_>) -> Result<Verdict, Stop> {
    guest.request("boot").await?;
    let (vm, view) = (guest.vm()?, guest.steps.node.replica.read());
    let driver = vm.status.host.and_then(|host| view.host(host)?.status.capabilities.driver(vm.spec.driver));
    let Some(driver) = driver.filter(|driver| driver.can_run(Accel::Tcg) && !driver.can_run(Accel::Kvm))
    else {
        return Ok(Verdict::passed(""));
    };
    let probe = driver.accels.iter().find(|probe| probe.accel == Accel::Kvm);
    let message = format!(
        "guests are emulated, for want of KVM: {}",
        probe.map_or("it was not found", |probe| &probe.evidence)
    );
    let remedy = "enable virtualisation in the machine's firmware, or nested virtualisation if it is a VM, and restart the agent";
    Ok(Verdict::new(SelftestOutcome::Warning, &message).with_remedy(remedy))
}

async fn network(guest: &Guest<'_>, name: &Name) -> Result<Verdict, Stop> {
    let lease = guest.request("network").await?;
    let has_dhcp = guest
        .steps
        .node
        .replica
        .read()
        .network_named(name)
        .is_some_and(|it| it.spec.subnet.is_some() && !it.spec.no_dhcp);
    match lease.as_str() {
        "" if has_dhcp => Err(failure("the guest got no address by DHCP")),
        "" => Ok(Verdict::skipped(
            "the guest has its NIC, but no DHCP server has responded, so it could not test more",
        )),
        lease => Ok(Verdict::passed(lease)),
    }
}

pub(super) async fn links(steps: &Steps, step: &Step) -> Result<Verdict, Stop> {
    let (_, network) = step.names();
    let check =
        steps.unless_cancelled(network_check::check_here(&steps.node, &steps.caller, network)).await?;
    // A host that is down has a step of its own.
    let is_up = |name: &Name| {
        steps
            .node
            .replica
            .read()
            .host_named(name)
            .is_some_and(|host| host.status.phase == dunlin_model::host::HostPhase::Up)
    };
    let hosts = || check.hosts.iter().filter(|(name, _)| is_up(name));
    let problems =
        hosts().filter_map(|(name, host)| Some(format!("{name} {}", link_problem(host, check.mtu)?)));
    let problems: Vec<_> = problems.take(NAMED_MAX).collect();
    if problems.is_empty() {
        return Ok(Verdict::passed(&format!("MTU {}", check.mtu)));
    }
    let commands = hosts().find(|(_, host)| !host.remedies.is_empty());
    let first = match commands {
        Some((name, host)) => format!("run `{}` on {name}", host.remedies.join("; ")),
        None => "let the hosts reach each other on UDP 4789 and 4787 for an overlay, or check the switch ports of a LAN".to_owned(),
    };
    Ok(Verdict::failed(&problems.join("; "))
        .with_remedy(format!("{first}; see `dunlin network check {network}`")))
}

fn link_problem(host: &HostCheck, mtu: u16) -> Option<String> {
    if !host.problem.is_empty() {
        Some(format!("takes no part: {}", host.problem))
    } else if let Some(sender) = host.missing.first() {
        Some(format!("receives nothing from {sender}"))
    } else if !host.blocked.is_empty() {
        Some(format!("blocks {}", host.blocked.join(" and ")))
    } else {
        host.mtu.filter(|passed| *passed < mtu).map(|passed| format!("receives only {passed} of {mtu} bytes"))
    }
}

fn gone<T>() -> Result<T, String> {
    Err("its object was deleted".to_owned())
}

async fn snapshot(guest: &Guest<'_>) -> Result<(), Stop> {
    let (token, name) = (guest.write_token().await?, objects::new_name(guest.steps)?);
    let spec = SnapshotSpec {
        vm: guest.uid,
        vm_name: guest.name.clone(),
        memory: true,
        quiesce: false,
        copy_before_write: false,
        description: String::new(),
    };
    let snapshot = new_object(Metadata::new(name.clone(), SnapshotId(Uuid::nil()), Labels::new()), spec);
    let uid = SnapshotId(objects::write(guest.steps, Ask::Create(Object::Snapshot(snapshot))).await?);
    let taken = |state: &State| match state.snapshot(uid).map(|snapshot| &snapshot.status) {
        None => Some(gone()),
        Some(status) if status.phase == SnapshotPhase::Creating => None,
        Some(status) => {
            Some((status.phase == SnapshotPhase::Ready).then_some(()).ok_or_else(|| status.message.clone()))
        }
    };
    guest.wait(("the snapshot", WAIT_LIMIT), taken).await?;
    guest.write_token().await?;
    let revert =
        Ask::StartTask { kind: Kind::Vm, name: guest.uid.to_string(), act: Act::Revert { snapshot: name } };
    let task = TaskId(objects::write(guest.steps, revert).await?);
    let reverted = |state: &State| match state.task(task).map(|task| &task.status) {
        None => Some(gone()),
        Some(status) if status.phase == TaskPhase::Succeeded => Some(Ok(())),
        Some(status) => status.phase.is_terminal().then(|| Err(status.message.clone())),
    };
    guest.wait(("the revert", WAIT_LIMIT), reverted).await?;
    guest.until_running().await?;
    guest.expect_token(&token).await?;
    // A local disk with snapshots does not migrate.
    objects::delete(guest.steps, Kind::Snapshot, uid.0).await?;
    guest
        .wait(("deleting the snapshot", WAIT_LIMIT), |state| state.snapshot(uid).is_none().then_some(Ok(())))
        .await
}

async fn backup(guest: &Guest<'_>, pool: &Name) -> Result<(), Stop> {
    let (token, steps) = (guest.write_token().await?, guest.steps);
    let metadata = Metadata::new(objects::new_name(steps)?, BackupId(Uuid::nil()), Labels::new());
    let backup = new_object(metadata, BackupSpec::new(guest.name.clone(), pool.clone()));
    let uid = BackupId(objects::write(steps, Ask::Create(Object::Backup(backup))).await?);
    let made = |state: &State| match state.backup(uid).map(|backup| &backup.status) {
        None => Some(gone()),
        Some(status) if status.phase == BackupPhase::Creating => None,
        Some(status) => {
            Some((status.phase == BackupPhase::Ready).then_some(()).ok_or_else(|| status.message.clone()))
        }
    };
    guest.wait(("the backup", WAIT_LIMIT), made).await?;
    let is_released = |state: &State| state.snapshots_of(guest.uid).next().is_none().then_some(Ok(()));
    guest.wait(("deleting the backup's snapshot", WAIT_LIMIT), is_released).await?;
    guest.write_token().await?;
    guest.set_power(Power::Stopped).await?;
    guest.until_phase(("the power-off", WAIT_LIMIT), |phase| phase == VmPhase::Stopped).await?;
    let restore = Restore {
        vm: guest.uid.to_string(),
        backup: uid.to_string(),
        name: None,
        pool: None,
        labels: Labels::new(),
        instant_mib_s: None,
        relocation: None,
    };
    objects::write(steps, Ask::Restore(restore)).await?;
    guest.set_power(Power::Running).await?;
    guest.until_running().await?;
    guest.expect_token(&token).await
}

async fn migration(guest: &Guest<'_>, to: &Name) -> Result<String, Stop> {
    let (token, boot) = (guest.write_token().await?, guest.request("boot").await?);
    let taints = guest.steps.node.replica.read().host_named(to).map(|host| host.spec.taints.clone());
    guest.unpin(json!(taints.unwrap_or_default()), None).await?;
    let request = Move {
        name: None,
        vm: guest.uid.to_string(),
        to: Some(to.clone()),
        limits: MigrationLimits::default(),
    };
    let uid = MigrationId(objects::write(guest.steps, Ask::Migrate(request)).await?);
    let ended = |state: &State| match state.migration(uid).map(|migration| &migration.status) {
        None => Some(gone()),
        Some(status) if status.phase == MigrationPhase::Done => {
            Some(Ok(status.figures.as_ref().map(|it| it.downtime_ms)))
        }
        Some(status) => (status.phase == MigrationPhase::Aborted).then(|| Err(status.message.clone())),
    };
    let downtime_ms = guest.wait(("the migration", MIGRATION_LIMIT), ended).await?;
    if guest.request("boot").await? != boot {
        return Err(failure("the guest has booted again"));
    }
    guest.expect_token(&token).await?;
    Ok(downtime_ms.map(|ms| format!("downtime {ms} ms")).unwrap_or_default())
}
