//! Which variables an imported VM keeps. Real firmware and file systems are in the end-to-end tests.

use super::*;

/// An EFI disk with these variables.
fn efi_disk(variables: &[(Uuid, &str, &[u8])]) -> Vec<u8> {
    let mut file = vec![0xff; 256 << 10];
    file[40..50].copy_from_slice(b"_FVH\0\0\0\0\x48\0");
    file[72..88].copy_from_slice(&uuid!("aaf32c78-947b-439a-a180-2e144ec37792").to_bytes_le());
    file[88..92].copy_from_slice(&200_000_u32.to_le_bytes());
    let variables = variables
        .iter()
        .map(|(vendor, name, data)| ((*vendor, (*name).to_owned()), Variable::new(data.to_vec())));
    Variables(variables.collect()).added_to(&file).unwrap()
}

/// Whether the VM has secure boot, its variables, and the remark.
fn taken(efi_disk: &[u8]) -> (bool, Variables, Option<Loss>) {
    let mut uefi = Uefi { secure_boot: true, ..Uefi::default() };
    let loss = take_variables(&mut uefi, efi_disk).map(|remark| remark.loss);
    (uefi.secure_boot, Variables::from_spec(&uefi.initial_variables), loss)
}

#[test]
fn entries_for_files_are_kept_without_their_slots() {
    let entry = |nodes: &[&[u8]]| {
        let path = [&nodes.concat()[..], &END_NODE].concat();
        [&ACTIVE[..], &[u8::try_from(path.len()).unwrap(), 0], &wide("debian"), &path, b"quiet"].concat()
    };
    let (slot, file): (&[u8], &[u8]) = (&[1, 1, 6, 0, 0, 5], b"\x04\x04\x08\0a\0\0\0");
    let (_, kept, _) = taken(&efi_disk(&[
        (GLOBAL, "Boot0001", &entry(&[slot])),
        (GLOBAL, "Boot000A", &entry(&[slot, file])),
        (GLOBAL, "BootOrder", &[1, 0, 10, 0, 3, 0]),
        (GLOBAL, "ConOut", slot),
    ]));
    assert_eq!(kept.data(GLOBAL, "Boot000A"), Some(&entry(&[file])[..]));
    assert_eq!((kept.data(GLOBAL, "BootOrder"), kept.0.len()), (Some(&[10, 0][..]), 2));
    assert_eq!(Variables::from_spec(&kept.entries_for_copy()), kept, "a clone gets the same");
}

#[test]
fn keys_are_kept_if_secure_boot_was_on() {
    let check = |switch: u8, revoked_bytes: usize, expected| {
        let (is_secure, kept, loss) = taken(&efi_disk(&[
            (GLOBAL, "PK", b"key"),
            (SIGNATURES, "dbx", &vec![1; revoked_bytes]),
            (SHIM, "MokList", b"own"),
            (SECURE_BOOT_SWITCH, "SecureBootEnable", &[switch]),
        ]));
        assert_eq!((is_secure, kept.0.len(), loss), expected);
    };
    check(1, 30_000, (true, 3, None));
    check(0, 30_000, (false, 1, Some(Loss::Change)));
    check(1, 70_000, (true, 0, Some(Loss::Part)));
    assert_eq!(taken(&[0; 4_096]), (true, Variables::default(), Some(Loss::Part)));
}

#[test]
fn a_deleted_variable_is_not_read() {
    let mut file = efi_disk(&[(SHIM, "MokList", b"old"), (SHIM, "MokListX", b"new")]);
    file[102] = 0x3c;
    assert_eq!(Variables::read(&file), Variables::read(&efi_disk(&[(SHIM, "MokListX", b"new")])));
}
