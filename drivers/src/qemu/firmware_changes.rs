//! Before a VM boots, makes its firmware state follow its spec: resets what was to be reset, and switches secure boot on or off, and enrols keys.
//!
//! The state itself notes what it has followed, so that goes wherever the state goes, and a reset happens once. What is replaced stays
//! beside it as `NAME.old`.

use std::fs;
use std::io;
use std::path::Path;

use dunlin_appliance::uefi::{Settings, Variables};
use dunlin_model::Timestamp;
use dunlin_model::vm::VmSpec;

use super::{firmware_state, secure_boot_keys};
use crate::hypervisor::{Launch, LaunchMode};
use crate::run_dir::RunDir;

fn millis(time: Option<Timestamp>) -> u64 {
    time.map_or(0, |time| time.0)
}

/// What new variables have followed.
pub(super) fn settings_of(spec: &VmSpec) -> Settings {
    Settings { reset_ms: millis(spec.uefi_reset), secure_boot: spec.has_secure_boot() }
}

/// Sets the variables aside if the spec asks for a reset that they have not had.
pub(super) fn reset_variables(spec: &VmSpec, file: &Path) -> io::Result<()> {
    if spec.uefi_reset.is_none() || !file.exists() {
        return Ok(());
    }
    let followed =
        Variables::read(&fs::read(file)?).map(|variables| variables.settings()).unwrap_or_default();
    if followed.reset_ms < millis(spec.uefi_reset) { firmware_state::set_aside(file) } else { Ok(()) }
}

/// Adds or removes the keys of secure boot. `template`: the first variables of this firmware, and `keyed` those with the host's keys.
pub(super) fn follow_secure_boot(
    spec: &VmSpec,
    file: &Path,
    template: &Path,
    keyed: Option<&Path>,
) -> io::Result<()> {
    let (Some(uefi), Some(mut variables)) = (&spec.uefi, Variables::read(&fs::read(file)?)) else {
        return Ok(());
    };
    let (before, followed) = (variables.clone(), variables.settings());
    let host_keys = || {
        io::Result::Ok(
            keyed
                .map(secure_boot_keys::completed)
                .transpose()?
                .and_then(|file| Variables::read(&file))
                .unwrap_or_default(),
        )
    };
    match (uefi.secure_boot, before.platform_key()) {
        (true, None) => {
            variables.take_keys(&host_keys()?);
            let imported = Variables::from_spec(&uefi.initial_variables);
            imported.platform_key().into_iter().for_each(|_| variables.take_keys(&imported));
        }
        // Keys that the guest has enrolled by itself stay, and so do those in an admin's own file.
        (false, Some(key))
            if followed.secure_boot || uefi.vars.is_empty() && host_keys()?.platform_key() == Some(key) =>
        {
            variables.take_keys(&Variables::default());
        }
        _ => {}
    }
    if spec.enrol_keys {
        variables.trust_like(&host_keys()?);
    }
    variables.note_settings(Settings { secure_boot: uefi.secure_boot, ..followed });
    if variables == before {
        return Ok(());
    }
    let content = variables.added_to(&fs::read(template)?);
    firmware_state::replace(
        file,
        &content.ok_or_else(|| io::Error::other("the variables have no room for the keys"))?,
    )
}

/// The same for the TPM. One that arrives with the memory of its guest has had the reset at its last boot.
pub(super) fn reset_tpm(dir: &RunDir, launch: &Launch) -> io::Result<()> {
    let asked_ms = millis(launch.spec.tpm_reset);
    if asked_ms <= firmware_state::tpm_reset_ms(dir)? {
        return Ok(());
    }
    let data = firmware_state::tpm_file(dir);
    if launch.mode == LaunchMode::Boot && data.symlink_metadata().is_ok() {
        firmware_state::set_aside(&data)?;
    }
    firmware_state::note_tpm_reset(dir, asked_ms)
}

#[cfg(test)]
mod tests {
    use dunlin_model::vm::{Arch, MachineType, Uefi};

    use super::super::firmware;
    use super::*;

    /// With the firmware of this host: the boot entries outlast both changes, and a reset happens once.
    #[test]
    fn variables_follow_the_spec() {
        let [plain, keyed] = [false, true]
            .map(|secure| firmware::find(Arch::X86_64, MachineType::Q35, secure).unwrap().template);
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("vars.fd");
        let mut installed = Variables::default();
        installed.boot_from(r"\EFI\debian\grubx64.efi");
        fs::write(&file, installed.added_to(&fs::read(&plain).unwrap()).unwrap()).unwrap();
        for (secure_boot, template) in [(true, &keyed), (false, &plain)] {
            let spec = VmSpec { uefi: Some(Uefi { secure_boot, ..Uefi::default() }), ..VmSpec::new(64) };
            follow_secure_boot(&spec, &file, template, Some(&keyed)).unwrap();
            let now = Variables::read(&fs::read(&file).unwrap()).unwrap();
            assert_eq!(
                (now.platform_key().is_some(), now.entries_for_copy()),
                (secure_boot, installed.entries_for_copy())
            );
        }
        let spec = VmSpec { uefi_reset: Some(Timestamp(7)), ..VmSpec::new(64) };
        reset_variables(&spec, &file).unwrap();
        assert!(!file.exists());
        installed.note_settings(settings_of(&spec));
        fs::write(&file, installed.added_to(&fs::read(&plain).unwrap()).unwrap()).unwrap();
        reset_variables(&spec, &file).unwrap();
        assert!(file.exists());
    }
}
