//! Requests that apply to the next start of a VM only: `vm set --boot-once`, `vm reset-firmware` and `vm enrol-keys`.

use clap::{ArgGroup, Args};
use dunlin_model::vm::{Vm, VmSpec};
use dunlin_model::{Invalid, Kind, Object, Timestamp};

use crate::failure::Failure;
use crate::output::{self, Surroundings};
use crate::verbs::Session;
use crate::verbs::shared::vms;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("state").required(true).multiple(true))]
pub struct ResetFirmwareArgs {
    /// Name of the VM
    name: String,
    /// Discard the UEFI variables: boot entries, settings and enrolled keys
    #[arg(long, group = "state")]
    uefi: bool,
    /// Discard the data of the TPM; disks that the guest has encrypted with it then need their recovery keys
    #[arg(long, group = "state")]
    tpm: bool,
}

pub(super) async fn reset_firmware(session: &Session, args: &ResetFirmwareArgs) -> Result<(), Failure> {
    let vm = vms::fetch(session, &args.name).await?;
    let spec = vm.spec.at_next_start();
    let lacks = [("--uefi", args.uefi && spec.uefi.is_none()), ("--tpm", args.tpm && !spec.tpm)];
    if let Some((flag, _)) = lacks.into_iter().find(|(_, lacks)| *lacks) {
        let problem = format!("vm {} has nothing to reset", args.name);
        return Err(Invalid::new(flag, problem, format!("a VM that was given {flag}")).into());
    }
    // A time that is not later changes nothing, and the last reset may have come from a clock that is ahead.
    let last = vm.status.firmware_reset.max(spec.uefi_reset).max(spec.tpm_reset).unwrap_or_default();
    let time = Some(Surroundings::at_this_moment().now.max(Timestamp(last.0 + 1)));
    let reset = |spec: &mut VmSpec| {
        spec.uefi_reset = if args.uefi { time } else { spec.uefi_reset };
        spec.tpm_reset = if args.tpm { time } else { spec.tpm_reset };
    };
    let vm = request(session, &vm.metadata.uid.to_string(), reset).await?;
    output::done(
        session.format,
        "gets new firmware state at its next start; `vm set --no-next` cancels that",
        &vm,
    )
}

pub(super) async fn enrol_keys(session: &Session, name: &str) -> Result<(), Failure> {
    let vm = vms::fetch(session, name).await?;
    if !vm.spec.at_next_start().has_secure_boot() {
        let problem = format!("vm {name} has no secure boot");
        return Err(Invalid::new("NAME", problem, "a VM that was given --secure-boot").into());
    }
    let vm = request(session, &vm.metadata.uid.to_string(), |spec| spec.enrol_keys = true).await?;
    output::done(
        session.format,
        "gets the keys of 2023 at its next start; suspend BitLocker before that",
        &vm,
    )
}

/// Changes the spec with which the VM starts next, and leaves a running guest alone.
pub(super) async fn request(
    session: &Session,
    name: &str,
    change: impl Fn(&mut VmSpec) + Sync,
) -> Result<Object, Failure> {
    let edit = |object: &mut Object| match object {
        Object::Vm(vm) if has_begun(vm) => {
            let mut next = vm.spec.at_next_start();
            change(&mut next);
            vm.spec.set_next(next);
        }
        Object::Vm(vm) => change(&mut vm.spec),
        _ => {}
    };
    Ok(session.fleet.update(Kind::Vm, name, edit).await?)
}

/// Is its spec that of an earlier start?
pub(super) fn has_begun(vm: &Vm) -> bool {
    vm.status.host.is_some() || vm.status.saved.is_some() || vm.spec.next.is_some()
}
