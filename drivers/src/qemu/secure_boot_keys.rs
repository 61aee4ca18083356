//! The keys that a VM with secure boot gets: those of the host's firmware, and Microsoft's authorities of 2023 if the host has them.

use std::fs;
use std::io;
use std::path::Path;

use dunlin_appliance::uefi::{AUTHORITIES, Variables};

/// Folders with the certificates: the administrator's, and those of the package python3-virt-firmware in Debian and in Enterprise Linux 9.
const FOLDERS: [&str; 3] = [
    "/etc/dunlin/secure-boot",
    "/usr/lib/python3/dist-packages/virt/firmware/certs",
    "/usr/lib/python3.9/site-packages/virt/firmware/certs",
];

/// The content of a template of variables, with the authorities that it lacks.
pub(super) fn completed(template: &Path) -> io::Result<Vec<u8>> {
    Ok(with_certificates(fs::read(template)?, &FOLDERS.map(Path::new)))
}

/// Does a VM that begins with this template trust them all?
pub(super) fn are_current(template: &Path) -> bool {
    let variables = completed(template).ok().and_then(|file| Variables::read(&file));
    variables.is_some_and(|variables| AUTHORITIES.iter().all(|authority| variables.trusts(authority)))
}

fn with_certificates(template: Vec<u8>, folders: &[&Path]) -> Vec<u8> {
    let Some(before) = Variables::read(&template) else { return template };
    let mut variables = before.clone();
    for authority in &AUTHORITIES {
        let files = folders.iter().filter_map(|folder| fs::read(folder.join(authority.file)).ok());
        files.for_each(|file| variables.trust(authority, &file));
    }
    variables.added_to(&template).filter(|_| variables != before).unwrap_or(template)
}

#[cfg(test)]
mod tests {
    use dunlin_model::vm::{Arch, MachineType, Uefi, VmSpec};

    use super::super::{firmware, firmware_changes};
    use super::*;

    /// With the firmware of this host, and certificates that only have the right names.
    #[test]
    fn the_authorities_of_2023_are_added_once_and_only_to_keys() {
        let template = |secure| {
            fs::read(firmware::find(Arch::X86_64, MachineType::Q35, secure).unwrap().template).unwrap()
        };
        let folder = tempfile::tempdir().unwrap();
        for (authority, format) in AUTHORITIES.iter().zip(["PEM", "DER", "PEM"]) {
            let mut openssl = dunlin_program::command("openssl");
            openssl.args([
                "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "key", "-outform", format,
            ]);
            openssl
                .args(["-subj", &format!("/CN={}", authority.name), "-out", authority.file])
                .current_dir(&folder);
            dunlin_program::run_blocking(
                &mut openssl,
                dunlin_program::Deadline::After(super::super::VERB_DEADLINE),
            )
            .unwrap();
        }
        let completed = with_certificates(template(true), &[folder.path()]);
        let variables = Variables::read(&completed).unwrap();
        assert!(AUTHORITIES.iter().all(|authority| variables.trusts(authority)));
        assert!(with_certificates(completed.clone(), &[folder.path()]) == completed);
        assert!(with_certificates(template(false), &[folder.path()]) == template(false));

        let [own, of_host] = ["own.fd", "host.fd"].map(|name| folder.path().join(name));
        fs::write(&own, template(true)).unwrap();
        fs::write(&of_host, completed).unwrap();
        for enrol_keys in [false, true] {
            let uefi = Some(Uefi { secure_boot: true, ..Uefi::default() });
            let spec = VmSpec { uefi, enrol_keys, ..VmSpec::new(64) };
            firmware_changes::follow_secure_boot(&spec, &own, &own, Some(&of_host)).unwrap();
            let now = Variables::read(&fs::read(&own).unwrap()).unwrap();
            assert_eq!(AUTHORITIES.map(|authority| now.trusts(&authority)), [enrol_keys; 3]);
            assert_eq!(now.platform_key(), variables.platform_key());
        }
    }
}
