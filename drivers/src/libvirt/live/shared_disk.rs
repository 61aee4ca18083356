//! Tests a disk that all hosts reach, such as one in a storage pool.

use std::time::Duration;

use dunlin_model::migration::MigrationLimits;
use dunlin_model::{Incarnation, VmId};
use tokio::time::{Instant, sleep};

use super::conforms::{LibvirtFixture, PATIENCE};
use crate::conformance::Fixture;
use crate::hypervisor::{Guest, Hypervisor, Launch, LaunchMode, Run, Send};

/// How often the state of a guest is checked.
const LOOK_EVERY: Duration = Duration::from_millis(20);

async fn until(driver: &dyn Hypervisor, vm: VmId, is: impl Fn(&Guest) -> bool) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let guests = driver.list().await.expect("list");
        if guests.iter().any(|guest| guest.vm == vm && is(guest)) {
            return;
        }
        assert!(Instant::now() < deadline, "{guests:?}");
        sleep(LOOK_EVERY).await;
    }
}

mod long {
    use super::*;

    /// Only one guest can write to the disk at a time: no other one can be started with it, on either host, until that
    /// has ended. A migration copies nothing.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_disk_of_all_hosts_has_one_writer() {
        let fixture = LibvirtFixture::new("qemu:///system");
        let hosts = [fixture.open(0).await.expect("open"), fixture.open(1).await.expect("open")];
        let [one, two]: [VmId; 2] = [1, 2].map(|number: u8| {
            format!("00000000-0000-4000-9400-{number:012}").parse().expect("twelve digits make a UUID whole")
        });
        let disk = fixture.path(0, "shared.raw");
        std::fs::File::create(&disk).and_then(|file| file.set_len(4 << 20)).expect("create");
        let launch = |host: usize, vm: VmId, incarnation: u64| {
            let mut launch = fixture.launch(host, vm, Incarnation(incarnation));
            launch.name = format!("guest-{}", &vm.to_string()[35..]).parse().expect("name");
            (launch.disks[0].path, launch.disks[0].shared) = (disk.clone(), true);
            launch
        };
        let refused = async |host: usize| {
            let refused = hosts[host].start(launch(host, two, 1)).await.expect_err("the disk has a writer");
            assert!(refused.to_string().contains("lock"), "{refused}");
        };
        hosts[0].start(launch(0, one, 1)).await.expect("start");
        refused(0).await;
        refused(1).await;

        let limits = MigrationLimits::default();
        let mode = LaunchMode::Incoming { listen: fixture.listen(1), terms: limits.clone().into() };
        let waits = hosts[1].start(Launch { mode, ..launch(1, one, 2) }).await.expect("it waits");
        let endpoint = waits.endpoint.expect("an endpoint");
        hosts[0].migrate_out(one, endpoint, limits.into()).await.expect("it is sent");
        until(&*hosts[0], one, |guest| matches!(guest.send, Some(Send::AtSwitchover(_)))).await;
        hosts[0].migrate_switch(one).await.expect("it may run there");
        until(&*hosts[1], one, |guest| guest.run == Run::Arrived).await;
        assert_eq!(hosts[1].resume(one).await.expect("it runs there").run, Run::Running);
        hosts[0].destroy(one).await.expect("it has ended here");
        refused(0).await;

        hosts[1].destroy(one).await.expect("it has ended");
        hosts[0].start(launch(0, two, 1)).await.expect("the disk is free");
    }
}
