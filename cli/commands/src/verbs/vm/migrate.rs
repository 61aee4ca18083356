//! `vm migrate`: migrates a running VM to another host. `--pool` moves its disks too, or only them: see `disk_move`.

use clap::Args;
use dunlin_client::idempotency_key;
use dunlin_model::capabilities::DriverName;
use dunlin_model::migration::{Migration, MigrationCause, MigrationLimits, MigrationSpec, MigrationStatus};
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Labels, Metadata, MigrationId, Object, Resource};

use crate::args::{SpeedArgs, WaitArgs, whole};
use crate::failure::Failure;
use crate::verbs::Session;
use crate::verbs::shared::migration_flags;
use crate::verbs::shared::vms::{derived_name, fetch};
use crate::{output, wait};

#[derive(Clone, Debug, Args)]
pub struct VmMigrateArgs {
    pub name: String,
    /// Host to migrate to [default: chosen by the scheduler]
    #[arg(long)]
    pub to: Option<dunlin_model::Name>,
    /// Storage pool to move the disks to, or `local` for the host's own storage; without --to the VM stays on its host
    #[arg(long, conflicts_with_all = ["downtime_ms", "timeout_s", "when_stuck", "streams"])]
    pub pool: Option<String>,
    /// Move only this disk [default: all disks]
    #[arg(long, requires = "pool")]
    pub disk: Option<dunlin_model::Name>,
    /// Maximum planned downtime, ms, 1 to 60000
    #[arg(long, default_value_t = 300, allow_negative_numbers = true, value_parser = whole::<u64>("1 to 60000"))]
    pub downtime_ms: u64,
    #[command(flatten)]
    pub speed: SpeedArgs,
    /// Give up if a live migration takes longer than this many seconds, 1 to 86400 [default: when it stops making progress]
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u64>("1 to 86400"))]
    pub timeout_s: Option<u64>,
    /// What to do if the guest writes memory faster than it can be sent: throttle slows the guest down, give-up leaves it on its
    /// host, post-copy moves it anyway and fetches the rest afterwards
    #[arg(long, default_value = "throttle")]
    pub when_stuck: String,
    /// Number of parallel connections for sending memory, 1 to 16
    #[arg(long, default_value_t = 1, allow_negative_numbers = true, value_parser = whole::<u32>("1 to 16"))]
    pub streams: u32,
    #[command(flatten)]
    pub wait: WaitArgs,
}

pub(super) async fn run(session: &Session, args: &VmMigrateArgs) -> Result<(), Failure> {
    let vm = fetch(session, &args.name).await?;
    refuse_off(&vm)?;
    let limits = limits(args)?;
    let losses = losses(session, &vm).await;
    let migration = migration(args, vm, limits)?;
    let made = session.fleet.create(migration, &idempotency_key()).await?;
    losses.iter().for_each(|loss| output::remark(loss));
    if !args.wait.wait {
        return output::done(session.format, "started", &made);
    }
    let ended = wait::until(&session.fleet, args.wait, made, wait::migration_done).await?;
    output::done(session.format, &summary(&ended)?, &ended)
}

/// What depends on the address of the VM's host, and so does not survive a migration.
async fn losses(session: &Session, vm: &Vm) -> Vec<String> {
    let (name, mut losses) = (&vm.metadata.name, Vec::new());
    for port in vm.status.ports.iter().filter(|_| vm.status.host.is_some()) {
        let Ok(Object::Network(network)) = session.fleet.get(Kind::Network, port.network.as_str()).await
        else {
            continue;
        };
        if network.spec.has_gateway() {
            let nat = if network.spec.has_nat() && port.floating.is_none() { " and through NAT" } else { "" };
            losses.push(format!(
                "network {}: connections between guests stay open; connections through `vm ssh`{nat} are dropped",
                port.network
            ));
        } else if !port.groups.is_empty() && port.ip.is_none() {
            losses.push(format!("network {}: the address of {name} is not known, so its security groups may interrupt connections", port.network));
        }
    }
    if !vm.status.published.is_empty() {
        losses.push(format!(
            "its published ports move to the address of the new host: see `dunlin vm show {name}`"
        ));
    }
    losses
}

/// Refuses a VM that is off and whose driver migrates only running ones, and says how it comes to another host.
fn refuse_off(vm: &Vm) -> Result<(), Fault> {
    let (name, phase) = (&vm.metadata.name, vm.status.phase);
    if !matches!(phase, VmPhase::Stopped | VmPhase::Failed) || vm.spec.driver == DriverName::Qemu {
        return Ok(());
    }
    let how = match vm.status.volumes_on {
        Some(_) => {
            "tied to one host: start it and then migrate it, or move its disks to a storage pool with --pool"
        }
        None => "not assigned to a host: it can start on any host that has its storage",
    };
    Err(Fault::new(ErrorCode::WrongState, format!("VM {name} is {phase}, and {how}")))
}

fn limits(args: &VmMigrateArgs) -> Result<MigrationLimits, Invalid> {
    let when_stuck = migration_flags::when_stuck("--when-stuck", Some(&args.when_stuck))?;
    let limits = MigrationLimits {
        downtime_ms: args.downtime_ms,
        bandwidth_mib_s: args.speed.bandwidth_mib_s,
        timeout_s: args.timeout_s,
        when_stuck: when_stuck.unwrap_or_default(),
        streams: args.streams,
    };
    limits.validate()?;
    Ok(limits)
}

/// The migration to create.
fn migration(args: &VmMigrateArgs, vm: Vm, limits: MigrationLimits) -> Result<Migration, Invalid> {
    let uid = uuid::Uuid::new_v4();
    let metadata =
        Metadata::new(derived_name(vm.metadata.name.as_str(), uid)?, MigrationId(uid), Labels::new());
    let spec = MigrationSpec {
        vm: vm.metadata.uid,
        vm_name: vm.metadata.name,
        to: args.to.clone(),
        cause: MigrationCause::User,
        limits,
        grounds: None,
    };
    Ok(Resource { metadata, spec: spec.into(), status: MigrationStatus::default() })
}

/// Where the VM runs now, and the figures of its migration.
fn summary(ended: &Object) -> Result<String, Failure> {
    let Object::Migration(Migration { spec, status, .. }) = ended else {
        return Err(Failure::Local("the cluster returned an object of the wrong kind".into()));
    };
    let figures = status.figures.unwrap_or_default();
    let to = status.to_name.as_ref().map_or_else(|| "its destination".to_owned(), ToString::to_string);
    if status.offline {
        return Ok(format!(
            "done: the files of {} are on {to}; total time {} ms",
            spec.vm_name, figures.total_ms
        ));
    }
    Ok(format!(
        "done: {} runs on {to}; downtime {} ms, total time {} ms",
        spec.vm_name, figures.downtime_ms, figures.total_ms
    ))
}

#[cfg(test)]
mod tests {
    use dunlin_model::HostId;
    use dunlin_model::vm::VmSpec;

    use super::*;
    use crate::verbs::vm::create::example;

    /// Whoever wants a VM elsewhere that is off hears what to do instead.
    #[test]
    fn a_vm_that_is_off_is_not_migrated() {
        let check = |phase: VmPhase, tied: bool, expected: &str| {
            let mut vm = example("web", Labels::new(), VmSpec::new(64)).unwrap();
            (vm.spec.driver, vm.status.phase) = (DriverName::Lxc, phase);
            vm.status.volumes_on = tied.then(|| HostId(uuid::Uuid::from_u128(1)));
            let refused = refuse_off(&vm).map_err(|fault| fault.message).err().unwrap_or_default();
            assert_eq!(refused.is_empty(), expected.is_empty(), "{refused}");
            assert!(refused.contains(expected), "{refused}");
        };
        check(VmPhase::Running, true, "");
        check(VmPhase::Pending, false, "");
        check(VmPhase::Stopped, true, "web is Stopped, and tied to one host");
        check(VmPhase::Failed, false, "web is Failed, and not assigned to a host");
    }
}
