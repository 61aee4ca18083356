//! Tests guests with UEFI and a TPM.

use std::time::Duration;

use dunlin_model::capabilities::DriverPower;
use dunlin_model::vm::Uefi;
use tokio::process::Command;

use super::{Fleet, guest_files};
use crate::hypervisor::{Hypervisor, Launch, SnapshotFirmware, SnapshotParts};

/// Path of a UEFI variable in the guest: its name and the GUID of its owner.
const VARIABLE: &str = "/tmp/Dunlin-11111111-2222-3333-4444-555555555555";

/// Adds UEFI and a TPM to a launch. `vars` is the file for the UEFI variables, or empty.
fn with_firmware(vars: &str, mut launch: Launch) -> Launch {
    (launch.spec.uefi, launch.spec.tpm) = (Some(Uefi { vars: vars.to_owned(), ..Uefi::default() }), true);
    // The firmware needs more memory than the test guest has, and does not boot a plain ELF file.
    launch.spec.mem_mib = 256;
    launch.kernel = Some(guest_files().join("vmlinuz"));
    launch
}

/// A snapshot of a VM that is off contains its UEFI variables, even if none of its disks can have a snapshot.
#[tokio::test]
async fn a_snapshot_without_disks_has_the_variables() {
    let fleet = Fleet::new();
    let vars = fleet.path("web.vars");
    std::fs::write(&vars, "variables").expect("write");
    let firmware =
        SnapshotFirmware { file: fleet.path("one.firmware"), vars: vars.to_str().expect("text").to_owned() };
    let copy_before_write = [("vda".parse().expect("name"), fleet.disk("a"))].into();
    let parts = SnapshotParts {
        disks: Default::default(),
        copy_before_write,
        firmware: Some(firmware.clone()),
        ..fleet.snapshot("one", false)
    };
    let qemu = fleet.driver("a");
    for _ in 0..2 {
        qemu.take_snapshot(fleet.vm, parts.clone()).await.expect("take");
        assert!(firmware.file.is_file());
    }
    std::fs::write(&vars, "others").expect("write");
    qemu.revert(fleet.vm, parts.clone()).await.expect("revert");
    assert_eq!(std::fs::read(&vars).expect("read"), b"variables");
    qemu.drop_snapshot(fleet.vm, parts).await.expect("drop");
    assert!(!firmware.file.exists());
}

#[tokio::test]
async fn the_probe_of_the_tpm_leaves_no_process() {
    let fleet = Fleet::new();
    assert!(fleet.driver("a").probe().await.powers.contains(&DriverPower::Tpm));
    let own = std::process::id().to_string();
    let children = || Command::new("pgrep").args(["--exact", "swtpm", "--parent", &own]).output();
    let ended = async {
        while children().await.expect("pgrep").status.success() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), ended).await.expect("swtpm ends");
}

mod long {
    use super::*;

    /// UEFI variables and the TPM's data migrate with the guest. Nothing is left of them on the old host once the VM is erased there.
    #[tokio::test(flavor = "multi_thread")]
    async fn variables_and_a_tpm_move_along() {
        let fleet = Fleet::new();
        let a = fleet.driver("a");
        a.start(with_firmware("", fleet.launch(&fleet.disk("a"), false))).await.expect("start");
        fleet.wait_serial("a", "ready ").await;
        let mount = "insmod /modules.d/efivarfs.ko; mount -t efivarfs none /tmp";
        let told = fleet
            .shell(&a, &format!("{mount}; printf '\\007\\000\\000\\000kept' > {VARIABLE}; echo $?"))
            .await;
        assert!(told.contains("\n0\r"), "{told}");
        // Extending a register needs the TPM itself, not only what the kernel knows about it.
        let version = "cat /sys/class/tpm/tpm0/tpm_version_major /sys/class/tpm/tpm0/pcr-sha256/16";
        let told = fleet.shell(&a, version).await;
        assert!(told.contains("\n2\r") && told.contains(&"0".repeat(64)), "{told}");

        let b = fleet.move_to("b", a, with_firmware("", fleet.incoming(&fleet.disk("b"), false))).await;
        let told = fleet.shell(&b, &format!("tail -c 4 {VARIABLE}; echo; {version}")).await;
        assert!(told.contains("kept") && told.contains("\n2\r") && told.contains(&"0".repeat(64)), "{told}");
        b.destroy(fleet.vm).await.expect("destroy");
        b.forget(fleet.vm).await.expect("forget");
        let (vars, tpm) = (fleet.run_dir("b").vars(), fleet.run_dir("b").tpm());
        let kept = std::fs::read(&vars).expect("variables");
        assert!(kept.windows(4).any(|part| part == b"kept") && tpm.join("tpm2-00.permall").is_file());
        b.erase(fleet.vm).await.expect("erase");
        assert!(!vars.exists() && !tpm.exists());
    }

    /// UEFI variables in a file that both hosts reach are used by the host that runs the guest, and kept when the VM is
    /// erased. They cannot be replaced while it runs.
    #[tokio::test(flavor = "multi_thread")]
    async fn variables_in_a_shared_file() {
        let fleet = Fleet::new();
        let (a, vars) = (fleet.driver("a"), fleet.path("shared vars.fd"));
        let shared = vars.to_str().expect("text");
        a.start(with_firmware(shared, fleet.launch(&fleet.disk("a"), false))).await.expect("start");
        fleet.wait_serial("a", "ready ").await;
        let b = fleet.move_to("b", a, with_firmware(shared, fleet.incoming(&fleet.disk("b"), false))).await;
        let mount = "insmod /modules.d/efivarfs.ko; mount -t efivarfs none /tmp";
        let told = fleet
            .shell(&b, &format!("{mount}; printf '\\007\\000\\000\\000kept' > {VARIABLE}; echo $?"))
            .await;
        assert!(told.contains("\n0\r"), "{told}");
        let others = br#"{"version":1,"uefi":"eA=="}"#.to_vec();
        let refused =
            b.put_firmware(fleet.vm, shared.to_owned(), others).await.expect_err("the guest has them");
        assert!(refused.message.contains("a guest has it open"), "{refused}");
        fleet.end(&b).await;
        b.erase(fleet.vm).await.expect("erase");
        let kept = std::fs::read(&vars).expect("variables");
        assert!(kept.windows(4).any(|part| part == b"kept") && !fleet.run_dir("b").vars().exists());
    }
}
