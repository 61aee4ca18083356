//! Tests a build of QEMU that has no panic device for PCI, like that of RHEL 9.

use super::Fleet;
use crate::hypervisor::{Hypervisor, Launch};
use crate::qemu::probe::{self, Hardware};

fn devices(pid: Option<u32>) -> Vec<String> {
    let line = std::fs::read_to_string(format!("/proc/{}/cmdline", pid.expect("a process"))).expect("read");
    line.split('\0').filter(|word| word.starts_with("pvpanic")).map(str::to_owned).collect()
}

/// Its guests get the device for ISA, and keep it on a host that has both.
#[tokio::test(flavor = "multi_thread")]
async fn a_build_without_the_pci_device_gets_the_other() {
    let fleet = Fleet::new();
    let (usual, lacking) = (fleet.driver("usual"), fleet.driver("a"));
    let found = probe::hardware(&usual.site).await;
    assert!(!found.lacks_pci_panic);
    crate::qemu::findings::of(&lacking.site)
        .await
        .hardware
        .set(Hardware { boards: found.boards.clone(), lacks_pci_panic: true, ..Hardware::default() })
        .expect("not probed");
    let disk = fleet.disk("a");
    let guest = lacking.start(fleet.launch(&disk, true)).await.expect("start");
    assert_eq!(devices(guest.pid), ["pvpanic"]);
    let moved =
        fleet.move_to("b", lacking, Launch { layout: guest.layout, ..fleet.incoming(&disk, true) }).await;
    assert_eq!(devices(fleet.guest(&moved).await.pid), ["pvpanic"]);
    fleet.end(&moved).await;
}
