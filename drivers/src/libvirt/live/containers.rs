//! Tests libvirt's containers beyond the conformance suite.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dunlin_model::vm::{Nic, NicNetwork};
use dunlin_model::{Incarnation, VmId};

use super::conforms::LibvirtFixture;
use crate::conformance::{Fixture, say};
use crate::hypervisor::{Guest, Hypervisor, Launch, LaunchNic, Run};
use crate::libvirt::client::Client;
use crate::libvirt::wire::calls::RegisterDomainEvent;
use crate::libvirt::wire::events::{Event, lifecycle};
use crate::libvirt::{Libvirt, LibvirtConfig};
use dunlin_model::observed::EndCause;

/// The pid of the container's first process, which is the child of its `libvirt_lxc`.
fn first_process(guest: &Guest) -> String {
    let libvirt_lxc = guest.pid.expect("it has a process");
    let children = std::fs::read_to_string(format!("/proc/{libvirt_lxc}/task/{libvirt_lxc}/children"))
        .expect("children");
    children.split_whitespace().next().expect("it runs something").to_owned()
}

/// The memory limit of this process's control group, bytes, with control groups of version 1 or 2.
fn memory_limit(process: &str) -> String {
    let groups = std::fs::read_to_string(format!("/proc/{process}/cgroup")).expect("groups");
    let of = |line: &str, controller: &str| {
        let (names, path) = line.split_once(':')?.1.split_once(':')?;
        names.split(',').any(|name| name == controller).then(|| path.trim_start_matches('/').to_owned())
    };
    let find = |controller| groups.lines().find_map(|line| of(line, controller));
    let root = Path::new("/sys/fs/cgroup");
    let at = match find("memory") {
        Some(path) => root.join("memory").join(path).join("memory.limit_in_bytes"),
        None => root.join(find("").expect("it is in some group")).join("memory.max"),
    };
    std::fs::read_to_string(&at).unwrap_or_else(|e| panic!("{}: {e}", at.display())).trim().to_owned()
}

/// Waits until `is` is true for a guest.
async fn until(driver: &dyn Hypervisor, what: &str, is: impl Fn(&Guest) -> bool) -> Guest {
    let mut notices = driver.notices();
    let wait = async {
        loop {
            let guests = driver.list().await.expect("list");
            if let Some(guest) = guests.into_iter().find(|guest| is(guest)) {
                return guest;
            }
            notices.recv().await.expect("the driver is there");
        }
    };
    match tokio::time::timeout(super::conforms::PATIENCE, wait).await {
        Ok(guest) => guest,
        Err(_) => panic!("it is not {what}: {:?}", driver.list().await),
    }
}

/// Freezes the file system of a container, never that of the host. Thaws it however the test ends, since otherwise
/// nothing could be removed.
struct Frozen(std::fs::File);

impl Frozen {
    fn new(process: &str) -> Self {
        use std::os::unix::fs::MetadataExt as _;
        let root = std::fs::File::open(format!("/proc/{process}/root")).expect("its root");
        let device = root.metadata().expect("its root's device").dev();
        for of_the_host in [Path::new("/"), &std::env::temp_dir(), Path::new(env!("CARGO_MANIFEST_DIR"))] {
            let host = std::fs::metadata(of_the_host).expect("a folder of the host").dev();
            assert_ne!(device, host, "the container is not in its own root yet");
        }
        let frozen = Self(root);
        frozen.run("--freeze");
        frozen
    }

    fn run(&self, what: &str) {
        use std::os::fd::AsRawFd as _;
        let path = format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd());
        assert!(
            Command::new("fsfreeze").args([what, &path]).status().expect("fsfreeze runs").success(),
            "{what}"
        );
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        self.run("--unfreeze");
    }
}

/// libvirt gives up on a container that it cannot kill after some six seconds, and reports its end.
const GIVES_UP_WITHIN: Duration = Duration::from_secs(15);

/// Reboots the container from inside.
async fn reboot(driver: &dyn Hypervisor, started: &Guest) {
    say(driver, started.vm, "reboot", super::conforms::PATIENCE).await.expect("it hears its console");
    let now = until(driver, "up again", |guest| guest.reboots == 1 && guest.run == Run::Running).await;
    assert!(now.pid.is_some() && now.pid != started.pid, "{now:?}, was {started:?}");
}

mod long {
    use super::*;

    /// A process that waits for its disk cannot be killed. libvirt gives up on such a container after some seconds,
    /// reports its end once, and then lists it as running; or it does not even notice that `libvirt_lxc` has ended. The
    /// driver still reports the end, once the disk answers.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_container_that_dies_slowly_is_told_of() {
        let fixture = LibvirtFixture::new("lxc:///system");
        let driver = fixture.open(0).await.expect("open");
        let vm: VmId = "00000000-0000-4000-9300-000000000002".parse().expect("uid");
        let started = driver.start(fixture.launch(0, vm, Incarnation(3))).await.expect("start");
        let uri = fixture.uri(0).parse().expect("uri");
        let (client, mut events) = Client::open(&uri, None).await.expect("somebody else who listens");
        client.call(&RegisterDomainEvent { event: 0, domain: None }).await.expect("register");

        say(&*driver, vm, "true", super::super::conforms::PATIENCE).await.expect("it is up, in its own root");
        let frozen = Frozen::new(&first_process(&started));
        say(&*driver, vm, "while :; do echo x >/waits; done", super::super::conforms::PATIENCE)
            .await
            .expect("it writes");
        fixture.kill(0, vm).await;
        let told = async {
            while !matches!(events.recv().await, Ok(Event::Lifecycle(told)) if told.event == lifecycle::STOPPED)
            {
            }
        };
        let noticed = tokio::time::timeout(GIVES_UP_WITHIN, told).await.is_ok();
        println!("libvirt has noticed: {noticed}");
        drop(frozen);
        until(&*driver, "dead", |guest| matches!(guest.run, Run::Ended(EndCause::Died, _))).await;
        driver.forget(vm).await.expect("forget");
    }

    /// On a busy machine libvirt loses its connection to some containers as they start, and would miss their end.
    #[tokio::test(flavor = "multi_thread")]
    async fn no_power_off_is_taken_for_a_crash() {
        let fixture = LibvirtFixture::new("lxc:///system");
        let driver = fixture.open(0).await.expect("open");
        let vm: VmId = "00000000-0000-4000-9300-000000000003".parse().expect("uid");
        for incarnation in (1..=80).map(Incarnation) {
            driver.start(fixture.launch(0, vm, incarnation)).await.expect("start");
            fixture.power_off(0, vm).await;
            let ended = until(&*driver, "ended", Guest::has_ended).await;
            assert!(matches!(ended.run, Run::Ended(EndCause::GuestShutdown, _)), "{ended:?}");
            driver.forget(vm).await.expect("forget");
        }
    }

    /// A container has the memory, CPUs and interfaces of its spec and no others. It can reboot itself, reacts to its
    /// power button, and its definition in libvirt is read as the same spec.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_container_is_what_its_spec_says() {
        let fixture = LibvirtFixture::new("lxc:///system");
        let driver = fixture.open(0).await.expect("open");
        assert!(
            driver.makes_ends().await.expect("connected"),
            "a container's interfaces are its driver's to make"
        );
        let vm: VmId = "00000000-0000-4000-9300-000000000001".parse().expect("uid");
        let mut launch = fixture.launch(0, vm, Incarnation(3));
        let (mac, tap) = (Some("52:54:00:12:34:56".parse().expect("mac")), "dltest0".to_owned());
        let network = NicNetwork::Tap(tap.clone());
        launch.spec.nics = vec![Nic { mac, network, ..Default::default() }];
        launch.spec.cpus = 2;
        launch.nics = vec![LaunchNic::Veth { mtu: None, interface: tap, bridge: None }];
        let mut spec = launch.spec.clone();
        spec.disks[0].source = dunlin_model::vm::DiskSource::Path(launch.disks[0].path.display().to_string());
        let started = driver.start(launch.clone()).await.expect("start");

        let init = first_process(&started);
        assert_eq!(memory_limit(&init), (spec.mem_mib << 20).to_string());
        let shown =
            Command::new("nsenter").args(["--target", &init, "--net", "ip", "-brief", "link"]).output();
        let shown = String::from_utf8(shown.expect("nsenter runs").stdout).expect("text");
        let links: Vec<&str> = shown.lines().collect();
        assert!(links.len() == 2 && links[1].starts_with("eth0@") && links[1].contains(",UP"), "{shown}");

        reboot(&*driver, &started).await;

        for incarnation in 4..7 {
            fixture.kill(0, vm).await;
            until(&*driver, "dead", |guest| matches!(guest.run, Run::Ended(EndCause::Died, _))).await;
            driver.forget(vm).await.expect("forget");
            driver
                .start(Launch { incarnation: Incarnation(incarnation), ..launch.clone() })
                .await
                .expect("start");
        }

        // A driver that does not know the container.
        let config = LibvirtConfig::new(fixture.path(0, "another agent"), &fixture.uri(0)).expect("uri");
        let other = Libvirt::open(config).expect("open");
        let foreign = other.foreign().await.expect("foreign");
        let found = foreign.iter().find(|foreign| foreign.vm == vm).expect("it is seen");
        let read = found.spec.as_ref().expect("it has a spec");
        assert_eq!(
            (&read.disks[0].source, read.cpus, read.mem_mib),
            (&spec.disks[0].source, 2, spec.mem_mib)
        );
        assert_eq!((&read.nics, read.driver), (&spec.nics, spec.driver), "left out: {:?}", found.left_out);
        drop(other);

        say(&*driver, vm, "true", super::super::conforms::PATIENCE).await.expect("it is up");
        driver.shutdown(vm).await.expect("shutdown");
        let off = |guest: &Guest| matches!(guest.run, Run::Ended(EndCause::GuestShutdown, _));
        until(&*driver, "off", off).await;
        driver.forget(vm).await.expect("forget");
        assert!(!Path::new("/var/lib/dunlin/roots").join(vm.to_string()).exists(), "a link is left");
    }
}
