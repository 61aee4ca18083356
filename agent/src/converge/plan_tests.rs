use dunlin_model::migration::{Endpoint, MigrationFigures, MigrationLimits};
use dunlin_model::observed::SendProgress;
use dunlin_model::vm::VmSpec;
use uuid::Uuid;

use super::*;
use crate::converge::samples::{self, NOW, VM};
use crate::journal::{Saved, Sending};

const OURS: MigrationId = MigrationId(Uuid::from_u128(2));
const OTHER: MigrationId = MigrationId(Uuid::from_u128(3));

fn assign(role: Role, continues: Option<u64>) -> Assignment {
    Assignment { continues: continues.map(Incarnation), ..samples::assignment(role) }
}

fn run_as(power: Power, received: bool) -> Role {
    Role::Run { power, restore_from: None, received, wake: false }
}

fn receive_for(migration: MigrationId) -> Role {
    Role::Receive { migration, limits: MigrationLimits::default(), disks: Default::default(), tls: false }
}

fn send_to(step: SendStep) -> Role {
    let (endpoint, limits) = (Endpoint::default(), MigrationLimits::default());
    Role::Send { migration: OURS, endpoint, limits, step, power: Power::Running, tls: false }
}

fn guest(incarnation: u64, run: Run, send: Option<Send>) -> Guest {
    let ever_ran = !matches!(run, Run::Incoming | Run::Arrived);
    Guest { incarnation: Incarnation(incarnation), send, ever_ran, ..samples::guest(run) }
}

fn record_of(assignment: &Assignment, receiving: Option<MigrationId>, sending: bool) -> Record {
    let mut record = Record::new(VM, "vm".parse().unwrap());
    record.incarnation = NOW;
    record.assignment = Some(assignment.clone());
    record.started = Some(Started { incarnation: NOW, receiving, up: true });
    record.sending = sending.then_some(Sending { migration: OURS, begun: true, failed: None });
    record
}

/// The columns of the table: every state a guest can be in.
fn guests() -> Vec<Option<Guest>> {
    let progress = SendProgress::default();
    let at = || Some(Send::AtSwitchover(progress));
    let why = || "why".to_owned();
    let died = || Run::Ended(EndCause::Died, why());
    vec![
        None,
        Some(guest(5, Run::Running, None)),
        Some(guest(5, Run::Paused, None)),
        Some(guest(5, Run::Incoming, None)),
        Some(guest(5, Run::Arrived, None)),
        Some(guest(5, Run::Running, Some(Send::Copying(progress)))),
        Some(guest(5, Run::Outgoing, at())),
        Some(guest(5, Run::Outgoing, Some(Send::Sent(MigrationFigures::default())))),
        Some(guest(5, Run::Outgoing, Some(Send::Holding(why())))),
        Some(guest(5, Run::Running, Some(Send::Cancelled(why())))),
        Some(guest(5, died(), None)),
        Some(guest(4, Run::Running, None)),
        Some(guest(4, Run::Outgoing, Some(Send::Holding(why())))),
        Some(guest(4, died(), None)),
        Some(guest(6, Run::Running, None)),
    ]
}

fn word(step: &Step) -> &'static str {
    match step {
        Step::Rest => ".",
        Step::Start(_) => "start",
        Step::Adopt => "adopt",
        Step::Release => "leave",
        Step::MakeTombstone => "tomb",
        Step::Destroy => "kill",
        Step::Forget => "forget",
        Step::Pause => "pause",
        Step::Resume => "go",
        Step::Retry(_) => "retry",
        Step::Continue(_) => "cont",
        Step::MigrateOut(_) => "send",
        Step::Switch => "switch",
        Step::CallOff => "off",
        Step::NoteEnd(_) => "note",
        Step::DropSaved => "unsave",
        Step::ChangeDevice(_) => "change",
        Step::TransferFiles(_) => "files",
        Step::DropAll => "drop",
    }
}

/// Name, role, incarnation that it continues, migration that the guest was started for, whether sending has begun, and the expected steps.
type Row = (&'static str, Option<Role>, Option<u64>, Option<MigrationId>, bool, &'static str);

/// For each role and each state of a guest there is one right step. In particular: only `switch` passes the switch-over, a guest that was
/// sent runs again only if it was handed back, and a guest that the set does not name, or that has a higher incarnation, is left alone.
#[test]
fn every_role_and_every_guest() {
    #[rustfmt::skip]
    let rows: [Row; 16] = [
        // role, continues, receiving, sending begun                             none  run   paus  inc  arr  copy  at     sent hold canc  ended  4run  4hold 4end   6run
        ("not named",   None,                                  None, None, false,       ". . . . . . . . . . . . . . ."),
        ("run",         Some(run_as(Power::Running, false)),   None, None, false,       "start . go kill kill off off . . . . kill kill forget ."),
        ("run paused",  Some(run_as(Power::Paused, false)),    None, None, false,       "start pause . kill kill off off . . pause . kill kill forget ."),
        ("adopt",       Some(Role::Adopt { power: Power::Running }), None, None, false, "adopt . go . . off off . . . . cont cont forget ."),
        ("release",     Some(Role::Release),                   None, None, false,       "tomb leave leave leave leave leave leave leave leave leave leave leave leave leave ."),
        ("received",    Some(run_as(Power::Running, true)),    None, Some(OURS), false, "note . go . go off off . . . . kill kill forget ."),
        ("rec. paused", Some(run_as(Power::Paused, true)),     None, Some(OURS), false, "note pause . . pause off off . . pause . kill kill forget ."),
        ("continues",   Some(run_as(Power::Running, false)),   Some(4), None, true,     "note . go kill kill off off go go . . cont cont note ."),
        ("hold",        Some(Role::Hold),                      None, None, false,       "note kill kill kill kill kill kill kill kill kill note kill kill forget ."),
        ("receive",     Some(receive_for(OURS)),               None, Some(OURS), false, "start . . . . . . . . . . kill kill forget ."),
        ("rec. anew",   Some(receive_for(OURS)),               None, Some(OTHER), false,"start . . kill kill . . . . . forget kill kill forget ."),
        ("send copy",   Some(send_to(SendStep::Copy)),         None, None, false,       "note send send . . send send send send send . kill kill forget ."),
        ("copying",     Some(send_to(SendStep::Copy)),         None, None, true,        "note . . . . . . . . . . kill kill forget ."),
        ("send switch", Some(send_to(SendStep::Switch)),       None, None, true,        "note pause . . . . switch . . pause . kill kill forget ."),
        ("send cancel", Some(send_to(SendStep::Cancel)),       None, None, true,        "note . go . . off off . . . . kill kill forget ."),
        ("discard",     Some(Role::Discard { elsewhere: false }),                   None, None, false,       "drop kill kill kill kill kill kill kill kill kill forget kill kill forget ."),
    ];
    for (name, role, continues, receiving, sending, expected) in rows {
        let desired = role.map(|role| assign(role, continues));
        let steps: Vec<_> = guests()
            .iter()
            .map(|guest| {
                let some = assign(Role::Hold, None);
                let mut record = record_of(desired.as_ref().unwrap_or(&some), receiving, sending);
                match guest {
                    // Nothing has been started yet under this incarnation.
                    None => {
                        record.started = continues.map(|old| Started {
                            incarnation: Incarnation(old),
                            receiving,
                            up: true,
                        });
                    }
                    Some(guest)
                        if matches!(guest.run, Run::Incoming | Run::Arrived) && receiving.is_none() =>
                    {
                        record.started = Some(Started { incarnation: NOW, receiving: Some(OTHER), up: true });
                    }
                    Some(_) => {}
                }
                word(&plan(&record, desired.as_ref(), guest.as_ref()))
            })
            .collect();
        assert_eq!(steps.join(" "), expected, "{name}");
    }
}

#[allow(clippy::needless_pass_by_value)] // Roles are made on the spot.
fn check(record: &Record, role: Role, guest: Option<&Guest>, expected: &str) {
    let desired = assign(role.clone(), None);
    let step = plan(record, Some(&desired), guest);
    assert_eq!(word(&step), expected, "{role:?}: {step:?}");
}

/// An incarnation that has ended here, or whose process has vanished, is not started again. An abandoned attempt to receive it prevents
/// neither a fresh start nor another migration.
#[test]
fn once_per_incarnation() {
    let run = || run_as(Power::Running, false);
    let fresh = {
        let mut record = record_of(&assign(run(), None), None, false);
        record.started = None;
        record
    };
    let ended = |receiving, ever_ran| {
        let (incarnation, cause, message) = (NOW, EndCause::Refused, "no".to_owned());
        let ended = Some(Ended { incarnation, cause, message, ever_ran, receiving });
        Record { ended, ..fresh.clone() }
    };
    check(&fresh, run(), None, "start");
    check(&ended(None, false), run(), None, ".");
    check(&ended(Some(OTHER), false), run(), None, "start");
    check(&ended(Some(OURS), false), receive_for(OURS), None, ".");
    check(&ended(Some(OTHER), false), receive_for(OURS), None, "start");
    check(&ended(Some(OURS), false), run_as(Power::Running, true), None, ".");

    let started = |receiving, up| Record {
        started: Some(Started { incarnation: NOW, receiving, up }),
        ..fresh.clone()
    };
    check(&started(None, true), run(), None, "note");
    // As if the agent had died between the driver's call and the journal: the call is repeated.
    check(&started(None, false), run(), None, "start");
    check(&started(Some(OURS), true), receive_for(OURS), None, "note");
    check(&started(Some(OTHER), true), run(), None, "start");
    let gone = guest(5, Run::Ended(EndCause::Died, String::new()), None);
    check(&started(Some(OTHER), true), run(), Some(&Guest { ever_ran: false, ..gone.clone() }), "forget");
    check(&started(Some(OTHER), true), run(), Some(&gone), ".");
}

/// Hold closes the incarnation, whatever has happened in it: a later order to run it has no effect.
#[test]
fn hold_closes_the_incarnation() {
    let desired = assign(Role::Hold, None);
    let killed = guest(5, Run::Ended(EndCause::Told, String::new()), None);
    for (up, guest, cause, ever_ran) in [
        (false, None, EndCause::Told, false),
        (true, None, EndCause::Died, false),
        (true, Some(&killed), EndCause::Told, true),
    ] {
        let mut record = record_of(&desired, None, false);
        record.started = Some(Started { incarnation: NOW, receiving: None, up });
        let Step::NoteEnd(ended) = plan(&record, Some(&desired), guest) else { panic!("{up}") };
        assert_eq!((ended.incarnation, ended.cause, ended.ever_ran), (NOW, cause, ever_ran));
        record.ended = Some(ended);
        check(&record, Role::Hold, guest, if guest.is_some() { "forget" } else { "." });
        check(&record, run_as(Power::Running, false), guest, ".");
        check(&record, run_as(Power::Running, false), None, ".");
    }
}

/// If the process of incarnation N dies before it could continue as N + 2, that is reported once as the end of N + 2, and then forgotten.
#[test]
fn hand_back_to_a_dead_process() {
    let desired = assign(run_as(Power::Running, false), Some(4));
    let mut record = record_of(&desired, None, true);
    record.started = Some(Started { incarnation: Incarnation(4), receiving: None, up: true });
    let dead = guest(4, Run::Ended(EndCause::Died, "killed".to_owned()), None);
    let Step::NoteEnd(ended) = plan(&record, Some(&desired), Some(&dead)) else { panic!() };
    assert_eq!((ended.incarnation, ended.ever_ran, ended.message.as_str()), (NOW, true, "killed"));
    record.ended = Some(ended);
    assert_eq!(plan(&record, Some(&desired), Some(&dead)), Step::Forget);
    assert_eq!(plan(&record, Some(&desired), None), Step::Rest);
}

/// Old incarnations are refused, whatever their role. Only Discard also removes a process that was prepared under a higher incarnation and
/// never ran.
#[test]
fn fences() {
    let mut record = record_of(&assign(Role::Hold, None), None, false);
    record.incarnation = Incarnation(6);
    for role in [run_as(Power::Running, false), Role::Hold, receive_for(OURS), send_to(SendStep::Copy)] {
        assert!(is_stale(&record, &assign(role, None), None));
    }
    assert!(!is_stale(&record, &assign(Role::Discard { elsewhere: false }, None), None));
    let waiting = guest(6, Run::Incoming, None);
    check(&record, Role::Discard { elsewhere: false }, Some(&waiting), "kill");
    check(&record, Role::Discard { elsewhere: false }, Some(&guest(6, Run::Paused, None)), ".");
    record.make_tombstone();
    check(&record, Role::Discard { elsewhere: false }, None, ".");
}

/// A halted guest is not simply resumed: after a disk error it is retried again and again; one that sleeps waits for the order to wake it;
/// after an internal error it counts as dead if its policy would restart it; after a crash it is kept for inspection.
#[test]
fn halted_guests() {
    use dunlin_drivers::hypervisor::Halted;
    use dunlin_model::vm::{Halt, HaltCause, RestartPolicy};
    let run = |wake| Role::Run { power: Power::Running, restore_from: None, received: false, wake };
    let adopt = Role::Adopt { power: Power::Running };
    let word_of = |cause, restart, role: &Role| {
        let halt = Halt { cause, message: String::new() };
        let halted = Some(Halted { halt, tries: 0, at_ms: 0 });
        let mut desired = assign(role.clone(), None);
        desired.spec.restart = restart;
        let record = record_of(&desired, None, false);
        word(&plan(&record, Some(&desired), Some(&Guest { halted, ..guest(5, Run::Paused, None) })))
    };
    for (cause, on_crash, never, woken, adopted) in [
        (HaltCause::NoSpace, "retry", "retry", "retry", "retry"),
        (HaltCause::IoError, "retry", "retry", "retry", "retry"),
        (HaltCause::LocksLost, "retry", "retry", "retry", "retry"),
        (HaltCause::InternalError, "kill", ".", "kill", "."),
        (HaltCause::Crashed, ".", ".", ".", "."),
        (HaltCause::Suspended, ".", ".", "go", "."),
    ] {
        assert_eq!(word_of(cause, RestartPolicy::OnCrash, &run(false)), on_crash, "{cause}");
        assert_eq!(word_of(cause, RestartPolicy::Never, &run(false)), never, "{cause}");
        assert_eq!(word_of(cause, RestartPolicy::OnCrash, &run(true)), woken, "{cause}");
        assert_eq!(word_of(cause, RestartPolicy::OnCrash, &adopt), adopted, "{cause}");
        assert_eq!(word_of(cause, RestartPolicy::OnCrash, &run_as(Power::Paused, false)), ".", "{cause}");
    }
}

/// Saved memory is removed before the guest that was restored from it runs, and when the leader wants it dropped.
#[test]
fn saved_memory_is_kept_until_it_is_used() {
    let mut record = record_of(&assign(Role::Hold, None), None, false);
    let saved = |incarnation| {
        Some(Saved {
            file: "/saved".into(),
            size_bytes: 1,
            incarnation: Incarnation(incarnation),
            built: None,
        })
    };
    let running = guest(5, Run::Running, None);
    record.saved = saved(4);
    check(&record, run_as(Power::Running, false), Some(&guest(5, Run::Paused, None)), "unsave");
    check(&record, run_as(Power::Running, false), Some(&running), "unsave");
    let restore = Role::Run {
        power: Power::Running,
        restore_from: Some("/saved".into()),
        received: false,
        wake: false,
    };
    record.ran = Some(NOW);
    let Step::NoteEnd(lost) = plan(&record, Some(&assign(restore, None)), None) else { panic!("it is gone") };
    assert!(!lost.ever_ran, "it may go on from there again");
    record.saved = saved(5);
    check(&record, run_as(Power::Running, false), Some(&running), ".");
    check(&record, Role::Hold, None, "note");
    let unwanted = Assignment { drop_saved: true, ..assign(Role::Hold, None) };
    assert_eq!(plan(&record, Some(&unwanted), None), Step::DropSaved);
}

/// A changed spec is reported as pending even before it is in the journal: the report confirms that it was received.
#[test]
fn what_was_told_is_pending_at_once() {
    let before = assign(run_as(Power::Running, false), None);
    let mut record = record_of(&before, None, false);
    record.built = Some(dunlin_model::vm::Built::of(&before.spec));
    let running = guest(5, Run::Running, None);
    let built = |record: &Record, desired: &Assignment| {
        let seen = crate::vm_table::observe::observe(record, Some(desired), Some(&running), None, None);
        seen.and_then(|seen| seen.built).map(|built| built.note.clone())
    };
    assert_eq!(built(&record, &before), None, "it is as its spec says");
    let mut after = before.clone();
    after.spec.cpus = 2;
    record.stuck = [("disks[vdb]".to_owned(), "of the spec before".to_owned())].into();
    assert_eq!(built(&record, &after).as_deref(), Some("cpus: takes effect at the next start"));
    let user = dunlin_model::vm::NicNetwork::User;
    after.spec.cpus = 1;
    after.spec.nics.push(dunlin_model::vm::Nic { network: user, ..Default::default() });
    assert_eq!(built(&record, &after).as_deref(), Some(""), "it is about to be given a NIC");
}

/// A disk or drive that has changed under its name is changed in place. A different disk under that name waits for the next start.
#[test]
fn devices_are_changed_in_place() {
    use dunlin_model::vm::{Built, Cdrom, Disk, DiskFormat, DiskSource, FileRef};
    let name = |text: &str| -> dunlin_model::Name { text.parse().unwrap() };
    let disk = |mib| Disk::new(name("vda"), DiskSource::EmptyMib(mib));
    let drive =
        |path: &str| Cdrom { name: name("cd0"), medium: Some(FileRef::Path(path.into())), boot_order: None };
    let mut spec = VmSpec { disks: vec![disk(8)], cdroms: vec![drive("/a")], ..VmSpec::new(64) };
    let built = Built::of(&spec);
    let next = |spec: &VmSpec, stuck: &[&str]| {
        let stuck = stuck.iter().map(|field| ((*field).to_owned(), String::new())).collect();
        device_change::all(&built, spec, &stuck).into_iter().next()
    };
    assert_eq!(next(&spec, &[]), None);
    (spec.disks[0], spec.cdroms[0]) = (disk(9), drive("/b"));
    assert_eq!(next(&spec, &[]), Some(Change::GrowDisk(name("vda"))));
    assert_eq!(next(&spec, &["disks[vda]"]), Some(Change::SwapMedium(name("cd0"))));
    let mut limited = VmSpec { disks: vec![disk(8)], cdroms: vec![drive("/a")], ..VmSpec::new(64) };
    limited.disks[0].limits.iops = 9;
    assert_eq!(next(&limited, &[]), Some(Change::LimitDisk(name("vda"))));
    (spec.disks[0].format, spec.cdroms) = (DiskFormat::Raw, Vec::new());
    assert_eq!(next(&spec, &[]), None, "another disk, and a drive less, wait for the next start");
}

/// The ports of q35 take only virtio NICs.
#[test]
fn a_nic_that_cannot_be_replaced_stays_with_those_behind_it() {
    use dunlin_model::vm::NicModel::{E1000, Virtio};
    use dunlin_model::vm::{Built, Nic, NicModel};
    let spec = |models: &[NicModel]| VmSpec {
        nics: models.iter().map(|model| Nic { model: *model, ..Nic::default() }).collect(),
        ..VmSpec::new(64)
    };
    let changes = |has, wants| device_change::all(&Built::of(&spec(has)), &spec(wants), &Default::default());
    assert_eq!(changes(&[E1000], &[]), []);
    assert_eq!(changes(&[E1000, Virtio], &[Virtio, Virtio]), []);
    assert_eq!(changes(&[Virtio], &[E1000]), []);
    assert_eq!(changes(&[E1000, Virtio], &[E1000]), [Change::UnplugNic(1)]);
}

/// A disk that leaves the spec while it is being plugged in is unplugged again, and reported as the guest's until then.
#[test]
fn a_disk_taken_back_while_it_is_plugged_in() {
    use dunlin_model::vm::{Built, Disk, DiskSource};
    let without = assign(run_as(Power::Running, false), None);
    let name: dunlin_model::Name = "vdb".parse().unwrap();
    let disk = Disk::new(name.clone(), DiskSource::Volume("data".parse().unwrap()));
    let mut with = without.clone();
    with.spec.disks.push(disk.clone());
    let mut record = record_of(&with, None, false);
    record.built = Some(Built::of(&without.spec));
    record.plugging.insert(name.clone(), disk.clone());
    let running = guest(5, Run::Running, None);
    let check = |desired: &Assignment, change: Change, has: &[Disk]| {
        assert_eq!(plan(&record, Some(desired), Some(&running)), Step::ChangeDevice(change));
        let seen = crate::vm_table::observe::observe(&record, Some(desired), Some(&running), None, None);
        assert_eq!(seen.unwrap().built.unwrap().disks, has);
    };
    check(&with, Change::PlugDisk(name.clone()), &[]);
    check(&without, Change::UnplugDisk(name), &[disk]);
}

/// A stopped VM is reported to have disks even if all of them are in pools, so that a restored controller that does not know it keeps them.
#[test]
fn disks_in_pools_are_reported() {
    let hold = assign(Role::Hold, None);
    let mut record = record_of(&hold, None, false);
    let has_volumes = |record: &Record| {
        crate::vm_table::observe::observe(record, Some(&hold), None, None, None).unwrap().has_volumes
    };
    assert!(!has_volumes(&record));
    record.pooled.insert("/srv/vms/volumes/1/vda.qcow2".into());
    assert!(has_volumes(&record));
}

#[test]
fn a_guest_that_was_sent_away_before_a_restore_is_destroyed() {
    const RESTORED: u64 = 1_000_000_000_000;
    let step = |role, generation, guest: &Guest| {
        let desired = assign(role, None);
        let record = Record { generation: Revision(generation), ..record_of(&desired, None, true) };
        plan(&record, Some(&desired), Some(guest))
    };
    let sent = guest(5, Run::Outgoing, Some(Send::Sent(MigrationFigures::default())));
    let waiting = guest(5, Run::Outgoing, Some(Send::AtSwitchover(SendProgress::default())));
    let run = || run_as(Power::Running, false);
    assert_eq!([step(run(), RESTORED, &sent), step(run(), 100, &sent)], [Step::Destroy, Step::Rest]);
    assert_eq!(step(run(), RESTORED, &waiting), Step::CallOff);
    assert_eq!(step(send_to(SendStep::Switch), RESTORED, &sent), Step::Rest);
}
