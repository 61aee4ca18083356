//! The fast path, recorded CPUs and CPU limits, as far as they need KVM or another QEMU.

use dunlin_model::{Incarnation, Level};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{Fleet, PATIENCE, close};
use crate::hypervisor::{Hypervisor, Launch};
use crate::qemu::Qemu;
use crate::qemu::qmp::Qmp;

impl Fleet {
    /// The launch that receives the guest of `from`, which was started with `launch`.
    async fn receiver(&self, from: &Qemu, launch: &Launch) -> Launch {
        let guest = self.guest(from).await;
        Launch {
            incarnation: Incarnation(guest.incarnation.0 + 1),
            mode: self.incoming(&launch.disks[0].path, true).mode,
            layout: guest.layout,
            cpu_features: guest.cpu_features,
            ..launch.clone()
        }
    }

    /// The bits of CPUID that the first vCPU really has. The monitor takes only one client, so this ends the driver.
    async fn cpuid(&self, host: &str, qemu: Qemu) -> Vec<Value> {
        close(qemu).await;
        let (qmp, _events) = Qmp::connect(&self.run_dir(host).file("qmp.sock"), Instant::now() + PATIENCE)
            .await
            .expect("its monitor");
        let path = qmp.run("query-cpus-fast", json!({})).await.expect("vCPUs")[0]["qom-path"].take();
        let words =
            qmp.run("qom-get", json!({ "path": path, "property": "feature-words" })).await.expect("features");
        let mut words: Vec<_> =
            words.as_array().expect("a list").iter().filter(|word| word["features"] != 0).cloned().collect();
        words.sort_by_key(Value::to_string);
        words
    }
}

mod long {
    use dunlin_model::vm::DiskBus;

    use super::*;
    use crate::hypervisor::SnapshotSource;
    use crate::qemu::live::guest_files;
    use crate::qemu::live::releases::{by_age, with};
    use crate::qemu::probe::{Hardware, hardware};

    /// The newer QEMU emulates more features, as a newer host has more.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_guest_keeps_its_cpu_on_a_newer_host_and_returns() {
        let fleet = Fleet::new();
        let [older, newer] = by_age();
        let (a, mut launch) = (with(&fleet, "a", older), fleet.launch(&fleet.disk("a"), true));
        (launch.level, launch.spec.cpu_model) = (Level::NEWEST, "Broadwell".to_owned());
        a.start(launch.clone()).await.expect("start");
        fleet.wait_tick("a", 0).await;
        let first = fleet.cpuid("a", a).await;
        for (from, to, binary) in [("a", "b", newer), ("b", "c", older)] {
            let from = fleet.driver(from);
            let incoming = fleet.receiver(&from, &launch).await;
            let moved = fleet.move_between(from, with(&fleet, to, binary), incoming).await;
            fleet.assert_goes_on(to).await;
            assert_eq!(fleet.cpuid(to, moved).await, first, "{to}");
        }
        fleet.end(&fleet.driver("c")).await;
        let d = with(&fleet, "d", newer);
        d.start(launch.clone()).await.expect("start");
        let refused = with(&fleet, "e", older).start(fleet.receiver(&d, &launch).await).await;
        assert!(refused.expect_err("it has more").message.contains("rdseed"));
    }

    /// Both use an NBD export. The hosts are told to give an emulated guest the threads of one under KVM.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_scsi_disk_in_its_thread_is_backed_up_and_migrated() {
        let fleet = Fleet::new();
        let [a, b, probed] = ["a", "b", "c"].map(|host| with(&fleet, host, by_age()[1]));
        for qemu in [&a, &b] {
            crate::qemu::findings::of(&qemu.site)
                .await
                .hardware
                .set(Hardware { loses_interrupts: false, ..hardware(&probed.site).await.clone() })
                .expect("not probed");
        }
        let (mut launch, general) = (fleet.launch(&fleet.disk("a"), false), guest_files().join("general"));
        (launch.kernel, launch.initrd) = (Some(general.join("vmlinuz")), Some(general.join("initrd.img")));
        (launch.level, launch.spec.mem_mib, launch.disks[0].bus) = (Level::NEWEST, 256, DiskBus::Scsi);
        let pid = a.start(launch.clone()).await.expect("start").pid.expect("a process");
        assert!(
            std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
                .expect("it runs")
                .contains("id=scsi0,iothread=io0")
        );
        fleet.wait_tick("a", 2).await;
        a.take_snapshot(fleet.vm, fleet.raw_snapshot("one")).await.expect("take");
        assert!(fleet.ticks_then(&a, "one", SnapshotSource::Process).await.contains(&2));
        a.drop_snapshot(fleet.vm, fleet.raw_snapshot("one")).await.expect("drop");
        launch.disks[0].path = fleet.disk("b");
        let incoming = fleet.receiver(&a, &launch).await;
        let b = fleet.move_between(a, b, incoming).await;
        fleet.assert_goes_on("b").await;
        fleet.end(&b).await;
        fleet.assert_on_disk(&["a", "b"], &launch.disks[0].path);
    }
}

/// `tests/nested/kvm` runs these.
mod nested {
    use std::time::Duration;

    use dunlin_model::vm::{CpuTune, GuestOs, Nic};

    use super::*;
    use crate::hypervisor::{Adjustment, Device, LaunchNic};
    use crate::qemu::fast_path::FastPath;
    use crate::qemu::live::is_nested;

    fn on_host(script: &str) -> String {
        assert!(is_nested(), "this test is for the machine of tests/nested/kvm");
        let output = std::process::Command::new("sh").args(["-ec", script]).output().expect("a shell");
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn tap(name: &str) -> LaunchNic {
        on_host(&format!(
            "/iproute2/ip tuntap add {name} mode tap multi_queue; ip link set {name} address 02:00:00:00:00:01 up"
        ));
        LaunchNic::Tap { interface: name.to_owned(), mtu: None }
    }

    /// How often each thread of vhost-net has worked for this process.
    fn vhost_wakeups(pid: u32) -> Vec<u64> {
        let script = format!(
            "for comm in $(grep -lsx vhost-{pid} /proc/*/task/*/comm); do awk '{{ print $3 }}' ${{comm%comm}}schedstat; done"
        );
        on_host(&script).lines().map(|count| count.parse().expect("a number")).collect()
    }

    async fn in_guest(fleet: &Fleet, qemu: &Qemu, script: &str) {
        let output = fleet.converse(qemu, &format!("sh {script}; echo status-$?-$((6*7))"), "-42").await;
        assert!(output.contains("status-0-42"), "{script}: {output}");
    }

    /// Each vCPU sends on a queue of its own.
    async fn assert_queues_work(fleet: &Fleet, qemu: &Qemu, tap: &str, vhost_threads: usize) {
        let pid = fleet.guest(qemu).await.pid.expect("a process");
        on_host(&format!("ip address add 10.9.0.1/24 dev {tap}"));
        let before = vhost_wakeups(pid);
        in_guest(fleet, qemu, "[ -e /sys/class/net/eth0/queues/tx-1 ] && taskset 1 ping -c 2 10.9.0.1 && taskset 2 ping -c 2 10.9.0.1").await;
        let busy = vhost_wakeups(pid).iter().zip(&before).filter(|(after, before)| after > before).count();
        assert_eq!((before.len(), busy), (vhost_threads, vhost_threads));
        on_host(&format!("ip address flush dev {tap}"));
    }

    /// Checks the limit of the guest's two vCPUs, and returns its cgroup.
    async fn assert_is_limited(fleet: &Fleet, qemu: &Qemu, limit_milli: u32) -> String {
        let cgroup = format!(
            "/sys/fs/cgroup/dunlin-guests/guest-{}.{}",
            fleet.vm,
            fleet.guest(qemu).await.incarnation
        );
        let found = on_host(&format!(
            "cd {cgroup}; echo $(cat cpu.weight vcpus/cpu.max; wc -l <vcpus/cgroup.threads)"
        ));
        assert_eq!(found, format!("50 {} 100000 2", limit_milli * 100));
        cgroup
    }

    /// Waits until the kernel has held the vCPUs back twenty more times.
    async fn assert_is_throttled(fleet: &Fleet, qemu: &Qemu) {
        let cgroup = assert_is_limited(fleet, qemu, 400).await;
        let count = || {
            on_host(&format!("sed -n 's/^nr_throttled //p' {cgroup}/vcpus/cpu.stat"))
                .parse::<u64>()
                .expect("a number")
        };
        let (before, deadline) = (count(), Instant::now() + PATIENCE);
        in_guest(fleet, qemu, "(yes >/dev/null &)").await;
        while count() < before + 20 {
            assert!(Instant::now() < deadline, "it is not throttled");
            sleep(Duration::from_secs(1)).await;
        }
        in_guest(fleet, qemu, "killall yes").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn vhost_net_queues_and_a_limit_work_and_migrate() {
        let fleet = Fleet::new();
        let (a, mut launch) = (fleet.driver("a"), fleet.launch(&fleet.disk("a"), true));
        (launch.level, launch.spec.cpus, launch.nics) = (Level::NEWEST, 2, Vec::new());
        a.start(launch.clone()).await.expect("start");
        fleet.wait_serial("a", "ready button=").await;
        a.plug(fleet.vm, Device::Nic { index: 0, card: Nic::default(), end: tap("ta"), port: None })
            .await
            .expect("plug");
        in_guest(
            &fleet,
            &a,
            "until ip link set eth0 up; do sleep 1; done; ip address add 10.9.0.2/24 dev eth0",
        )
        .await;
        assert_queues_work(&fleet, &a, "ta", 2).await;
        let tune = CpuTune { shares: 50, limit_milli: 400 };
        a.adjust(fleet.vm, Adjustment::CpuTune(tune)).await.expect("tune");
        assert_is_throttled(&fleet, &a).await;
        // Emulated twice over, the guest needs more than that for its timers.
        launch.spec.cpu_tune = CpuTune { limit_milli: 1_500, ..tune };
        a.adjust(fleet.vm, Adjustment::CpuTune(launch.spec.cpu_tune)).await.expect("tune");

        let first = fleet.cpuid("a", a).await;
        let [mut qemu, without_vhost, c] = ["a", "b", "c"].map(|host| fleet.driver(host));
        crate::qemu::findings::of(&without_vhost.site)
            .await
            .fast_path
            .set(FastPath::default())
            .expect("not probed");
        for (to, interface, vhost_threads) in [(without_vhost, "tb", 0), (c, "tc", 2)] {
            let incoming = Launch { nics: vec![tap(interface)], ..fleet.receiver(&qemu, &launch).await };
            qemu = fleet.move_between(qemu, to, incoming).await;
            assert_is_limited(&fleet, &qemu, 1_500).await;
            assert_queues_work(&fleet, &qemu, interface, vhost_threads).await;
        }
        assert_eq!(fleet.cpuid("c", qemu).await, first);
        fleet.end(&fleet.driver("c")).await;
        assert!(!on_host("ls /sys/fs/cgroup/dunlin-guests").contains(&fleet.vm.to_string()));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_vcpu_of_the_start_is_removed_and_comes_back() {
        let fleet = Fleet::new();
        let (a, mut launch) = (fleet.driver("a"), fleet.launch(&fleet.disk("a"), true));
        (launch.level, launch.spec.cpus, launch.spec.hotplug.max_cpus) = (Level::NEWEST, 2, 3);
        a.start(launch.clone()).await.expect("start");
        fleet.wait_serial("a", "ready button=").await;
        // This slow guest may take longer than the driver waits.
        let removed = a.adjust(fleet.vm, Adjustment::Cpus(1)).await;
        fleet.until(&a, &format!("one vCPU after {removed:?}"), |guest| guest.cpus == Some(1)).await;
        let incoming = fleet.receiver(&a, &launch).await;
        let b = fleet.move_to("b", a, incoming).await;
        b.adjust(fleet.vm, Adjustment::Cpus(2)).await.expect("add");
        in_guest(
            &fleet,
            &b,
            "until echo 1 >/sys/devices/system/cpu/cpu1/online; do sleep 1; done; taskset 2 true",
        )
        .await;
        fleet.end(&b).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_machine_for_windows_has_its_timers_and_migrates() {
        let fleet = Fleet::new();
        let (a, mut launch) = (fleet.driver("a"), fleet.launch(&fleet.disk("a"), true));
        (launch.level, launch.spec.os) = (Level::NEWEST, GuestOs::Windows);
        let layout = a.start(launch.clone()).await.expect("start").layout.expect("a layout");
        assert!(layout.contains("hv-stimer-direct"), "{layout}");
        fleet.wait_serial("a", "ready button=").await;
        let incoming = fleet.receiver(&a, &launch).await;
        let b = fleet.move_to("b", a, incoming).await;
        in_guest(&fleet, &b, "cd /sys/firmware/acpi/tables && [ ! -e HPET ]").await;
        fleet.end(&b).await;
    }
}
