//! Tests with Debian's qemu-guest-agent in a real guest.

use dunlin_model::observed::EndCause;

use super::*;
use crate::error::DriverErrorKind;

impl Fleet {
    /// Starts a guest with two disks, and waits until its guest agent answers.
    async fn answering(&self, host: &str) -> Qemu {
        let qemu = self.driver(host);
        let mut launch = with_agent(self.launch(&self.disk(host), false));
        let more = self.path("more.raw");
        std::fs::File::create(&more).and_then(|file| file.set_len(8 << 20)).expect("create");
        launch.disks.push(LaunchDisk {
            name: "vdb".parse().expect("name"),
            path: more,
            ..launch.disks[0].clone()
        });
        qemu.start(launch).await.expect("start");
        self.until_answering(&qemu).await;
        qemu
    }

    async fn until_answering(&self, qemu: &Qemu) {
        let deadline = Instant::now() + PATIENCE;
        while let Err(error) = qemu.ping_guest(self.vm).await {
            let booting = matches!(error.kind, DriverErrorKind::Transient | DriverErrorKind::Deadline);
            assert!(booting && Instant::now() < deadline, "{error}");
            sleep(Duration::from_millis(20)).await;
        }
    }
}

mod long {
    use super::*;

    /// A freeze stops writes to a real file system. It ends with the driver, so no guest stays frozen for ever.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_freeze_ends_with_its_driver() {
        let fleet = Fleet::new();
        let qemu = fleet.answering("a").await;
        fleet.say(&qemu, "sh mke2fs /dev/vdb >/dev/null && mount /dev/vdb /tmp && echo mounted").await;
        fleet.wait_serial("a", "\nmounted").await;
        assert_eq!(qemu.freeze(fleet.vm).await.expect("freeze"), 1);
        fleet.say(&qemu, "sh date >/tmp/one && sync && echo wrote one").await;
        fleet.assert_goes_on("a").await;
        let said = || String::from_utf8_lossy(&std::fs::read(fleet.serial("a")).expect("log")).into_owned();
        assert!(!said().contains("\nwrote one"), "its file system stands still: {}", said());
        close(qemu).await;
        fleet.wait_serial("a", "\nwrote one").await;

        let qemu = fleet.driver("a");
        assert!(!qemu.thaw(fleet.vm).await.expect("thaw"), "it was thawed before");
        qemu.freeze(fleet.vm).await.expect("freeze");
        assert!(qemu.thaw(fleet.vm).await.expect("thaw"), "until now");
        fleet.end(&qemu).await;
    }

    /// A guest is shut down by its guest agent, and by the power button if it ignores that.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_agent_shuts_its_guest_down() {
        let fleet = Fleet::new();
        let qemu = fleet.answering("a").await;
        qemu.shutdown(fleet.vm).await.expect("shutdown");
        let guest = fleet.until_ended(&qemu).await;
        assert!(matches!(guest.run, Run::Ended(EndCause::GuestShutdown, _)), "{guest:?}");
        fleet.wait_serial("a", "shutdown -h -P +0").await;
        fleet.end(&qemu).await;
    }
}
