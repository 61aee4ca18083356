use dunlin_drivers::hypervisor::{Hypervisor, Launch, LaunchMode};
use dunlin_drivers::simulated::Injection;
use dunlin_model::MigrationId;
use dunlin_model::desired::SendStep;
use dunlin_model::migration::{Endpoint, MigrationLimits};
use dunlin_model::observed::EndCause;
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::{Disk, DiskFormat, DiskSource};
use dunlin_proto::v1;

use super::*;

/// A guest is started once, follows the ordered power state, and outlives its agent. An assignment that cannot be read holds up no other.
#[tokio::test]
async fn a_guest_outlives_its_agent() {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    host.start().await;
    let (id, one) = (host.id(&fake).await, vm(1));
    let mut unreadable = assign(vm(2), 1, running());
    unreadable.spec.cpus = 0;
    fake.tell(id, 1, &[unreadable, assign(one, 1, running())], &[]).await;
    fake.sees("running", id, one, runs_as(1)).await;
    let content = host.sim().memory(one).unwrap().content;
    fake.tell(id, 2, &[assign(one, 1, paused())], &[]).await;
    fake.sees("paused", id, one, |seen| seen.process == Process::Paused).await;
    host.restart(&fake).await;
    fake.until("a complete report", |state| (state.hosts.get(&id)?.completes == 2).then_some(())).await;
    fake.sees("still paused", id, one, |seen| seen.process == Process::Paused).await;
    fake.tell(id, 3, &[assign(one, 1, running())], &[]).await;
    fake.sees("running again", id, one, runs_as(1)).await;
    assert_eq!(host.sim().memory(one).unwrap().content, content, "it was started afresh");
}

/// The way in which a guest ended is reported, and it is not started again under an incarnation that has ended. A stopped guest keeps its
/// disks, a discarded one leaves nothing.
#[tokio::test]
async fn an_incarnation_ends_once() {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    host.start().await;
    let (id, one) = (host.id(&fake).await, vm(1));
    let with_disk = |incarnation, role| Assignment {
        incarnation: Incarnation(incarnation),
        ..with_disks(one, &["vda"], role)
    };
    fake.tell(id, 1, &[with_disk(1, running())], &[]).await;
    assert!(fake.sees("running", id, one, runs_as(1)).await.has_volumes);
    let content = host.sim().memory(one).unwrap().content;

    host.sim().inject(one, Injection::PowerOff).unwrap();
    let seen = fake.sees("its end", id, one, has_ended).await;
    assert!(matches!(seen.process, Process::Ended { cause: EndCause::GuestShutdown, ever_ran: true, .. }));
    fake.tell(id, 2, &[with_disk(1, running())], &[]).await;
    fake.tell(id, 3, &[with_disk(2, running())], &[]).await;
    fake.sees("running under the next incarnation", id, one, runs_as(2)).await;
    assert_ne!(host.sim().memory(one).unwrap().content, content);

    fake.tell(id, 4, &[with_disk(2, Role::Hold)], &[]).await;
    let seen = fake.sees("stopped", id, one, has_ended).await;
    assert!(matches!(seen.process, Process::Ended { cause: EndCause::Told, ever_ran: true, .. }));
    assert!(seen.has_volumes);
    fake.tell(id, 5, &[with_disk(2, Role::Discard { elsewhere: false })], &[]).await;
    fake.sees_gone(id, one).await;
    assert!(!host.config.data_dir.join("volumes").join(one.to_string()).exists());
    // If the same is ordered again, the VM is reported as gone again.
    fake.with(|state| state.hosts.get_mut(&id).unwrap().gone.clear());
    fake.tell(id, 6, &[], &[]).await;
    fake.tell(id, 7, &[with_disk(2, Role::Discard { elsewhere: false })], &[]).await;
    fake.sees_gone(id, one).await;
}

fn with_disks(vm: VmId, names: &[&str], role: Role) -> Assignment {
    let mut assignment = assign(vm, 1, role);
    let source = || DiskSource::EmptyMib(4);
    let disk = |name: &&str| Disk { format: DiskFormat::Raw, ..Disk::new(name.parse().unwrap(), source()) };
    assignment.spec.disks = names.iter().map(disk).collect();
    assignment
}

/// Runs a VM called `web` with two disks, takes one out of its spec, and moves the VM away. That disk contains the VM's uid.
async fn leaves_a_disk(fake: &Fake, host: &TestHost, one: VmId, generation: u64) {
    let id = host.id(fake).await;
    let with =
        |names: &[&str], role| Assignment { name: "web".parse().unwrap(), ..with_disks(one, names, role) };
    fake.tell(id, generation, &[with(&["vda", "data"], running())], &[]).await;
    fake.sees("running", id, one, runs_as(1)).await;
    let disk = host.config.data_dir.join("volumes").join(one.to_string()).join("data.raw");
    std::fs::write(disk, one.to_string()).unwrap();
    fake.tell(id, generation + 1, &[with(&["vda"], running())], &[]).await;
    let has_one = |seen: &ObservedVm| seen.built.as_ref().is_some_and(|built| built.disks.len() == 1);
    fake.sees("running without it", id, one, has_one).await;
    let nowhere = Endpoint {
        memory: "tcp:127.0.0.1:1".to_owned(),
        disks: String::new(),
        blank_disks: Default::default(),
    };
    let send = Role::Send {
        migration: MigrationId(Uuid::from_u128(9)),
        endpoint: nowhere,
        limits: MigrationLimits::default(),
        step: SendStep::Copy,
        power: Power::Running,
        tls: false,
    };
    fake.tell(id, generation + 2, &[with(&["vda"], send)], &[]).await;
    fake.sees("sent", id, one, |seen: &ObservedVm| seen.send.is_some()).await;
    // A host that is to discard a VM is not told which disks it had.
    fake.tell(id, generation + 3, &[assign(one, 1, Role::Discard { elsewhere: true })], &[]).await;
    fake.sees_gone(id, one).await;
}

/// A disk that was taken out of the spec does not move along with its VM. It is kept, is not overwritten when another VM of the same name
/// leaves one, too, and is reported to the leader.
#[tokio::test]
async fn disks_that_stay_behind_are_kept() {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    host.start().await;
    for (number, generation) in [(1, 1), (2, 5)] {
        leaves_a_disk(&fake, &host, vm(number), generation).await;
    }
    let folder = host.config.data_dir.join("set-aside");
    let read = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap();
    assert_eq!(read("web-1-data.raw"), vm(1).to_string());
    assert_eq!(read("web-1-data.raw.2"), vm(2).to_string());
    let id = host.id(&fake).await;
    let both = |state: &mut fake::State| (state.hosts.get(&id)?.set_aside.len() == 2).then_some(());
    fake.until("both are told", both).await;
}

/// A file that another VM names by its path stays when the VM it was made for is discarded. That other VM may run here, or be known only to
/// the leader. An order to delete the disk fails, too.
#[tokio::test]
async fn what_another_vm_names_is_not_removed() {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    host.start().await;
    let (id, one, two) = (host.id(&fake).await, vm(1), vm(2));
    fake.tell(id, 1, &[with_disks(one, &["vda", "vdb", "vdc"], running())], &[]).await;
    fake.sees("running", id, one, runs_as(1)).await;
    let first = with_disks(one, &["vdb", "vdc"], running());
    let folder = host.config.data_dir.join("volumes").join(one.to_string());
    let path = |disk: &str| folder.join(disk).display().to_string();
    let mut second = assign(two, 1, running());
    second.spec.disks = vec![Disk::new("vda".parse().unwrap(), DiskSource::Path(path("vda.raw")))];
    fake.tell(id, 2, &[first.clone(), second.clone()], &[]).await;
    fake.sees("running", id, two, runs_as(1)).await;
    let has_two = |seen: &ObservedVm| seen.built.as_ref().is_some_and(|built| built.disks.len() == 2);
    fake.sees("running without it", id, one, has_two).await;

    let discard = order(1, one, Act::DiscardDisk { disk: "vda".parse().unwrap() });
    fake.tell(id, 3, &[first, second.clone()], std::slice::from_ref(&discard)).await;
    let ended = act_ended(&fake, id, 1).await;
    assert!(ended.phase == TaskPhase::Failed && ended.message.contains("VM vm-2 uses"), "{ended:?}");

    let gone =
        Assignment { named: vec![path("vdb.raw")], ..assign(one, 1, Role::Discard { elsewhere: false }) };
    fake.tell(id, 4, &[gone, second], &[]).await;
    fake.sees_gone(id, one).await;
    let mut left: Vec<_> =
        std::fs::read_dir(&folder).unwrap().map(|file| file.unwrap().file_name()).collect();
    left.sort();
    assert_eq!(left, ["vda.raw", "vdb.raw"]);
}

/// The agent may be killed at any moment of a start: afterwards every guest runs, once, and nothing else does.
#[tokio::test]
async fn killed_while_it_starts_guests() {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    host.start().await;
    let id = host.id(&fake).await;
    let vms: Vec<_> = (1..=20).map(vm).collect();
    for round in 1..=6 {
        let all: Vec<_> = vms.iter().map(|vm| assign(*vm, round, running())).collect();
        fake.tell(id, round, &all, &[]).await;
        // In each round the agent is killed a little later.
        for _ in 0..round * round * 40 {
            tokio::task::yield_now().await;
        }
        host.restart(&fake).await;
        let complete = |state: &mut fake::State| {
            (state.hosts.get(&id)?.completes == u32::try_from(round).unwrap() + 1).then_some(())
        };
        fake.until("a complete report", complete).await;
    }
    let all: Vec<_> = vms.iter().map(|vm| assign(*vm, 6, running())).collect();
    fake.tell(id, 6, &all, &[]).await;
    for one in &vms {
        fake.sees("running", id, *one, runs_as(6)).await;
    }
    let guests = host.sim().list().await.unwrap();
    assert_eq!(guests.len(), vms.len());
    assert!(guests.iter().all(|guest| guest.incarnation == Incarnation(6)), "{guests:#?}");
}

/// Sets of an older generation and assignments of an older incarnation are refused, after a restart too.
#[tokio::test]
async fn outdated_orders_are_refused() {
    const RESTORED: u64 = 1_000_000_000_000;
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    host.start().await;
    let (id, one) = (host.id(&fake).await, vm(1));
    let taken_in = async |generation: u64| {
        let is_known =
            |state: &mut fake::State| (state.hosts.get(&id)?.generation == generation).then_some(());
        fake.until("taken in", is_known).await;
    };
    fake.tell(id, 10, &[assign(one, 3, running())], &[]).await;
    fake.sees("running", id, one, runs_as(3)).await;

    // Controllers that were set back are refused until they are restored, also when their generation has caught up.
    fake.tell(id, 9, &[assign(one, 3, Role::Hold)], &[]).await;
    fake.tell(id, 11, &[assign(one, 3, Role::Discard { elsewhere: false })], &[]).await;
    fake.tell(id, RESTORED, &[assign(one, 2, Role::Hold)], &[]).await;
    taken_in(RESTORED).await;
    assert!(host.config.data_dir.join(crate::session::set_back::FILE).exists());
    host.restart(&fake).await;
    let resumed = |state: &mut fake::State| {
        let heard = state.hosts.get(&id)?;
        (heard.completes == 2).then_some(heard.resumed_at)
    };
    assert!(fake.until("a complete report", resumed).await >= 10);
    fake.tell(id, 9, &[assign(one, 3, Role::Discard { elsewhere: false })], &[]).await;
    fake.tell(id, RESTORED + 1, &[assign(one, 2, running())], &[]).await;
    taken_in(RESTORED + 1).await;
    fake.sees("the guest", id, one, runs_as(3)).await;
    assert_eq!(host.sim().list().await.unwrap().len(), 1);
}

/// A guest that the set does not name is reported, and left alone until Discard is ordered for the incarnation that runs.
#[tokio::test]
async fn a_guest_that_no_set_names_is_left_alone() {
    let (fake, mut host, id, one) = a_running_guest().await;
    let unnamed = vm(2);
    let own = assign(unnamed, 7, running());
    let launch = Launch {
        vm: unnamed,
        name: own.name.clone(),
        incarnation: own.incarnation,
        spec: own.spec.clone().into_inner(),
        disks: Vec::new(),
        cdroms: Vec::new(),
        floppy: None,
        kernel: None,
        initrd: None,
        nics: Vec::new(),
        layout: None,
        origins: Default::default(),
        cpu_features: String::new(),
        level: dunlin_model::Level::OLDEST,
        devices: Vec::new(),
        generation_id: None,
        pinning: Vec::new(),
        mode: LaunchMode::Boot,
        paused: false,
    };
    host.sim().start(launch).await.unwrap();
    fake.sees("the guest that is not named", id, unnamed, runs_as(7)).await;

    let discard = |incarnation| assign(unnamed, incarnation, Role::Discard { elsewhere: false });
    fake.tell(id, 2, &[assign(one, 1, running())], &[]).await;
    host.restart(&fake).await;
    fake.tell(id, 3, &[assign(one, 1, running()), discard(6)], &[]).await;
    fake.until("taken in", |state| (state.hosts.get(&id)?.generation == 3).then_some(())).await;
    fake.sees("the guest that is not named", id, unnamed, runs_as(7)).await;
    assert_eq!(host.sim().list().await.unwrap().len(), 2);

    fake.tell(id, 4, &[assign(one, 1, running()), discard(7)], &[]).await;
    fake.sees_gone(id, unnamed).await;
    fake.sees("the other guest", id, one, runs_as(1)).await;
    let left = host.sim().list().await.unwrap();
    assert_eq!(left.iter().map(|guest| guest.vm).collect::<Vec<_>>(), [one]);
}

/// If the hypervisor refuses a start or is not enabled, the reason is reported, once per incarnation. The next incarnation is tried again.
#[tokio::test]
async fn refused_starts() {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    host.start().await;
    let (id, one, two) = (host.id(&fake).await, vm(1), vm(2));
    let mut huge = assign(one, 1, running());
    huge.spec.mem_mib = 4 << 20;
    let mut foreign = assign(two, 1, running());
    foreign.spec.driver = DriverName::Qemu;
    fake.tell(id, 1, &[huge.clone(), foreign], &[]).await;
    for vm in [one, two] {
        let seen = fake.sees("refused", id, vm, has_ended).await;
        let Process::Ended { cause, message, ever_ran } = seen.process else { unreachable!() };
        assert_eq!((cause, ever_ran), (EndCause::Refused, false), "{message}");
        assert!(message.contains(if vm == one { "MiB" } else { "driver qemu is not enabled" }), "{message}");
    }
    host.restart(&fake).await;
    fake.tell(id, 2, &[huge.clone()], &[]).await;
    fake.until("a complete report", |state| (state.hosts.get(&id)?.completes == 2).then_some(())).await;
    fake.sees("still refused", id, one, has_ended).await;
    assert!(host.sim().list().await.unwrap().is_empty());
    fake.tell(id, 3, &[assign(one, 2, running())], &[]).await;
    fake.sees("running", id, one, runs_as(2)).await;
}

/// Acts are done at most once, even if the agent restarts or a set is repeated, and their results are reported again.
#[tokio::test]
async fn acts_happen_once() {
    let (fake, mut host, id, one) = a_running_guest().await;
    let here = [assign(one, 1, running())];
    let reset = order(1, one, Act::Reset);
    fake.tell(id, 2, &here, std::slice::from_ref(&reset)).await;
    assert_eq!(act_ended(&fake, id, 1).await.phase, TaskPhase::Succeeded);
    assert_eq!(host.sim().memory(one).unwrap().boots, 2);
    host.restart(&fake).await;
    fake.until("a complete report", |state| (state.hosts.get(&id)?.completes == 2).then_some(())).await;
    fake.tell(id, 2, &here, std::slice::from_ref(&reset)).await;
    let reboot = order(2, one, Act::Reboot { timeout_s: 30 });
    fake.tell(id, 3, &here, &[reset, reboot]).await;
    assert_eq!(act_ended(&fake, id, 1).await.phase, TaskPhase::Succeeded);
    assert_eq!(act_ended(&fake, id, 2).await.phase, TaskPhase::Succeeded);
    assert_eq!(host.sim().memory(one).unwrap().boots, 3, "the reset was done again");
    // Acts that the set does not name any more are forgotten.
    fake.tell(id, 4, &here, &[]).await;
    let record = host.config.data_dir.join("vms").join(format!("{one}.json"));
    let forgotten = async || std::fs::read_to_string(&record).unwrap().contains("\"acts\":{}").then_some(());
    eventually("the acts are forgotten", forgotten).await;
}

/// If a guest ignores its power button, the shutdown ends when somebody cancels it, or when its time is over.
#[tokio::test]
async fn a_shutdown_waits_for_the_guest() {
    let (fake, host, id, one) = a_running_guest().await;
    let here = [assign(one, 1, running())];
    host.sim().inject(one, Injection::IgnorePowerButton(true)).unwrap();
    let mut cancelled = order(1, one, Act::Shutdown { timeout_s: 600 });
    fake.tell(id, 2, &here, std::slice::from_ref(&cancelled)).await;
    let begun = |state: &mut fake::State| state.hosts.get(&id)?.acts.get(&cancelled.task).map(drop);
    fake.until("the shutdown begun", begun).await;
    cancelled.cancel = true;
    let short = order(2, one, Act::Shutdown { timeout_s: 1 });
    fake.tell(id, 3, &here, &[cancelled, short]).await;
    assert_eq!(act_ended(&fake, id, 1).await.phase, TaskPhase::Cancelled);
    let late = act_ended(&fake, id, 2).await;
    let expected = (TaskPhase::Failed, "the guest did not power off within 1 s");
    assert_eq!((late.phase, late.message.as_str()), expected);

    host.sim().inject(one, Injection::IgnorePowerButton(false)).unwrap();
    fake.tell(id, 4, &here, &[order(3, one, Act::Shutdown { timeout_s: 60 })]).await;
    assert_eq!(act_ended(&fake, id, 3).await.phase, TaskPhase::Succeeded);
    fake.sees("off", id, one, has_ended).await;
}

/// The memory of a saved guest is in a file. The same guest is restored from it, and the file is removed once it runs.
#[tokio::test]
async fn save_and_restore() {
    let (fake, mut host, id, one) = a_running_guest().await;
    let here = [assign(one, 1, running())];
    let content = host.sim().memory(one).unwrap().content;
    fake.tell(id, 2, &here, &[order(1, one, Act::Save)]).await;
    let seen = fake.sees("saved", id, one, |seen| seen.saved.is_some() && has_ended(seen)).await;
    assert!(matches!(seen.process, Process::Ended { cause: EndCause::Told, .. }), "{seen:?}");
    let saved = seen.saved.unwrap();
    assert_eq!(saved.incarnation, Incarnation(1));
    let (file, size_bytes) = (saved.path, saved.size_bytes);
    assert_eq!(std::fs::metadata(&file).unwrap().len(), size_bytes);

    fake.tell(id, 3, &[assign(one, 1, Role::Hold)], &[]).await;
    fake.sees("held", id, one, |seen| has_ended(seen) && seen.saved.is_some()).await;
    host.restart(&fake).await;
    let restore =
        Role::Run { power: Power::Running, restore_from: Some(file.clone()), received: false, wake: false };
    fake.tell(id, 4, &[assign(one, 2, restore)], &[]).await;
    fake.sees("restored", id, one, |seen| runs_as(2)(seen) && seen.saved.is_none()).await;
    assert_eq!(host.sim().memory(one).unwrap().content, content, "it booted instead");
    assert!(!std::path::Path::new(&file).exists());
}

/// Saved memory is removed when it is not wanted any more. What an agent has left that died in the middle of a save is removed with the VM.
#[tokio::test]
async fn unwanted_memory_goes() {
    let (fake, _house, id, one) = a_running_guest().await;
    let here = [assign(one, 1, running())];
    fake.tell(id, 2, &here, &[order(1, one, Act::Save)]).await;
    let seen = fake.sees("saved", id, one, |seen| seen.saved.is_some() && has_ended(seen)).await;
    let file = std::path::PathBuf::from(seen.saved.unwrap().path);

    fake.tell(id, 3, &[Assignment { drop_saved: true, ..assign(one, 1, Role::Hold) }], &[]).await;
    fake.sees("dropped", id, one, |seen| seen.saved.is_none()).await;
    assert!(!file.exists());
    let half = file.with_extension("memory.part");
    for left in [&file, &half] {
        std::fs::write(left, b"half of it").unwrap();
    }
    fake.tell(id, 4, &[assign(one, 1, Role::Discard { elsewhere: false })], &[]).await;
    fake.sees_gone(id, one).await;
    assert!(!file.exists() && !half.exists(), "they would stay for ever");
}

/// A console carries bytes both ways. Its log is read to the end, and followed. If it cannot be opened, the error says why.
#[tokio::test]
async fn consoles() {
    let (fake, _house, id, one) = a_running_guest().await;
    let open = async |tunnel: &str, vm: VmId, mode: v1::ConsoleMode| {
        let (tunnel, vm_uid) = (tunnel.to_owned(), vm.to_string());
        let asked = v1::OpenTunnel { tunnel, vm_uid, mode: mode.into(), ..Default::default() };
        fake.say(id, v1::to_agent::Message::OpenTunnel(asked)).await;
    };
    let reads = async |tunnel: &str, words: &str| {
        let said = |state: &mut fake::State| {
            let (_, data, _) = state.tunnels.get(tunnel)?;
            String::from_utf8_lossy(data).contains(words).then_some(())
        };
        fake.until(words, said).await;
    };
    let closed = async |tunnel: &str| {
        fake.until("closed", |state| state.tunnels.get(tunnel).filter(|(.., closed)| *closed).cloned()).await
    };

    open("follow", one, v1::ConsoleMode::LogFollow).await;
    fake.until("dialled", |state| state.tunnels.get("follow").map(drop)).await;
    open("talk", one, v1::ConsoleMode::Interactive).await;
    fake.until("dialled", |state| state.tunnels.get("talk").map(drop)).await;
    let to_tunnel = fake.with(|state| state.to_tunnels.remove("talk").unwrap());
    let typed = v1::TunnelChunk { data: b"hello there\n".to_vec(), ..Default::default() };
    to_tunnel.send(Ok(typed)).await.unwrap();
    reads("talk", "hello there").await;
    reads("follow", "hello there").await;
    open("log", one, v1::ConsoleMode::Log).await;
    reads("log", "hello there").await;
    fake.with(|state| state.to_tunnels.clear());
    closed("log").await;
    closed("follow").await;
    drop(to_tunnel);
    closed("talk").await;

    // The log stays while the VM is off. When the VM is discarded, the tunnel is closed after everything was sent.
    fake.tell(id, 2, &[assign(one, 1, Role::Hold)], &[]).await;
    fake.sees("off", id, one, has_ended).await;
    open("kept", one, v1::ConsoleMode::LogFollow).await;
    reads("kept", "hello there").await;
    fake.tell(id, 3, &[assign(one, 1, Role::Discard { elsewhere: false })], &[]).await;
    fake.sees_gone(id, one).await;
    closed("kept").await;

    open("nobody", vm(9), v1::ConsoleMode::Interactive).await;
    let (error, ..) = fake.until("refused", |state| state.tunnels.get("nobody").cloned()).await;
    assert_eq!(error, "this VM is not on this host");
}
