//! Tests that each problem is found by its check.

use dunlin_model::capabilities::{Accel, AccelProbe, DriverCapabilities, HostCapabilities};
use dunlin_model::host::HostStatus;

use super::hosts::{equipment, session};
use super::*;

fn well(id: u64) -> Member {
    let report = ControllerReport {
        version: "1".into(),
        level: Level::OLDEST,
        leads: id == 1,
        leader: Some(ControllerId(1)),
        free_bytes: 1 << 40,
        sync_p99_us: Some(2_000),
        syncs: 512,
        certificate: Some(Timestamp(8 * 24 * 3_600_000)),
        ..ControllerReport::default()
    };
    Member {
        id: ControllerId(id),
        votes: true,
        raft_endpoint: format!("10.0.0.{id}:7401"),
        report: Some(report),
        has_other_authority: false,
    }
}

fn found(members: &[Member], check: &str) -> (Grade, String, String) {
    let all = judge(&State::default(), members, Timestamp(0), None);
    let worst = all.iter().find(|finding| finding.check == check).expect("every check is reported");
    assert!(worst.grade == Grade::Fine || !worst.advice.is_empty(), "{worst:?}");
    (worst.grade, worst.about.clone(), worst.found.clone())
}

#[test]
fn a_controller_that_only_answers_calls_is_found() {
    let mut members: Vec<_> = (1..=5).map(well).collect();
    members[..2].iter_mut().for_each(|one| one.report.as_mut().unwrap().applied = 1);
    members[3].report = None;
    let mut all = Vec::new();
    controllers::cut_off((2..=4).map(ControllerId), &members, &mut all);
    assert_eq!(all.iter().map(|finding| &finding.about).collect::<Vec<_>>(), ["controller 3"]);
}

/// A healthy cluster has only fine findings. Each problem is found by its check, with the right grade, at the controller that has it, and
/// with advice.
#[test]
fn each_trouble_is_found() {
    let well: Vec<_> = (1..=3).map(well).collect();
    assert!(
        judge(&State::default(), &well, Timestamp(0), None)
            .iter()
            .all(|finding| finding.grade == Grade::Fine)
    );
    assert_eq!(found(&well, "backup").0, Grade::Fine);
    let check = |change: &dyn Fn(&mut ControllerReport), name: &str, grade: Grade| {
        let mut sick = well.clone();
        change(sick[1].report.as_mut().expect("it answers"));
        let (is, about, what) = found(&sick, name);
        assert_eq!(is, grade, "{name} of {about}: {what}");
        assert!(about == "controller 2" || about == "cluster", "{about}");
    };
    check(&|report| report.ahead_ms = -1_500, "clock", Grade::Warning);
    check(&|report| report.ahead_ms = 900_000, "clock", Grade::Error);
    check(&|report| report.sync_p99_us = Some(80_000), "disk", Grade::Warning);
    check(&|report| report.sync_p99_us = Some(800_000), "disk", Grade::Error);
    check(&|report| (report.sync_p99_us, report.syncs) = (Some(800_000), 12), "disk", Grade::Warning);
    check(&|report| report.disk_hangs_ms = 1_000, "disk", Grade::Error);
    check(&|report| report.lost_store = true, "disk", Grade::Error);
    check(&|report| report.overloaded_ms = 3_000, "sizing", Grade::Fine);
    check(&|report| report.overloaded_ms = 60_000, "sizing", Grade::Warning);
    check(
        &|report| (report.resident_bytes, report.machine_memory_bytes) = (3 << 30, 8 << 30),
        "sizing",
        Grade::Fine,
    );
    check(
        &|report| (report.resident_bytes, report.machine_memory_bytes) = (3 << 30, 4 << 30),
        "sizing",
        Grade::Warning,
    );
    check(&|report| report.audit_trouble = "its disk is full".into(), "disk", Grade::Error);
    check(&|report| report.free_bytes = 500 << 20, "space", Grade::Warning);
    check(&|report| report.free_bytes = 1 << 20, "space", Grade::Error);
    check(&|report| report.certificate = Some(Timestamp(3_600_000)), "certificate", Grade::Warning);
    check(&|report| report.certificate = Some(Timestamp(0)), "certificate", Grade::Error);
    check(&|report| report.version = "2".into(), "version", Grade::Warning);
    check(&|report| report.leads = true, "quorum", Grade::Error);
    let mut ahead = well.clone();
    ahead[0].report.as_mut().expect("it answers").applied = 5_000;
    assert_eq!(found(&ahead, "quorum").1, "controller 2", "the others are behind");
    let mut raised = well.clone();
    raised.iter_mut().filter_map(|one| one.report.as_mut()).for_each(|report| report.level = Level(2));
    assert_eq!(found(&raised, "version").0, Grade::Warning);
    assert_eq!(found(&well[..2], "quorum").0, Grade::Warning);
    let mut one_lost = well.clone();
    one_lost[2].report = None;
    assert_eq!(found(&one_lost, "quorum").0, Grade::Warning);
    one_lost[1].report = None;
    let (grade, _, what) = found(&one_lost, "quorum");
    assert!(grade == Grade::Error && what.starts_with("1 of 3 voters"), "{what}");
}

/// The machine is named whose clock differs from most others, whichever controller was asked, and by how much.
#[test]
fn the_clock_that_is_off_is_named() {
    const DAY_MS: i64 = 24 * 3_600_000;
    let check = |ahead: &[i64], asker: Option<i64>, expect: &[(&str, &str)]| {
        let clocks = (1..).zip(ahead).map(|(id, ahead_ms)| {
            let mut one = well(id);
            one.report.as_mut().expect("it answers").ahead_ms = *ahead_ms;
            one
        });
        let all = judge(&State::default(), &clocks.collect::<Vec<_>>(), Timestamp(0), asker);
        let found = all.iter().filter(|one| one.check == "clock" && one.grade != Grade::Fine);
        let found: Vec<_> = found.map(|one| (one.about.as_str(), one.found.as_str())).collect();
        assert_eq!(found, expect, "{ahead:?} {asker:?}");
    };
    // The first one was asked, and is itself the one that is off.
    let days = [("controller 1", "its clock is 20 days 1 h ahead")];
    let off = -20 * DAY_MS - 3_600_000;
    check(&[0, off, off - 3], None, &days);
    check(&[0], None, &[]);
    check(&[0], Some(7_200_000), &[("the machine that runs this command", "its clock is 2 h 0 min ahead")]);
    check(&[0, 900_000], Some(899_000), &[("controller 1", "its clock is 14 min behind")]);
    check(&[0, -1_500, 2], None, &[("controller 2", "its clock is 1.500 s behind")]);
}

/// Problems of agents and their hosts are found too, and a healthy host is not named.
#[test]
fn each_trouble_of_a_host_is_found() {
    let accel = AccelProbe { accel: Accel::Tcg, usable: true, evidence: "no /dev/kvm".into() };
    let driver = DriverCapabilities { accels: vec![accel], ..DriverCapabilities::default() };
    let capabilities =
        HostCapabilities { disk_free_mib: 50_000, drivers: vec![driver], ..HostCapabilities::default() };
    let agent_version = env!("CARGO_PKG_VERSION").to_owned();
    let well = HostStatus { capabilities: capabilities.into(), agent_version, ..HostStatus::default() };
    let report = HostReport {
        host: HostId(uuid::Uuid::nil()),
        level: Level::NEWEST,
        ahead_ms: Some(3),
        silent_ms: 1_900,
        mem_used_mib: 0,
    };
    let check = |change: &dyn Fn(&mut HostStatus, &mut HostReport), finds: Option<(&str, &str)>| {
        let (mut status, mut report, mut found) = (well.clone(), report.clone(), Vec::new());
        change(&mut status, &mut report);
        session("host h1", Some(&report), &mut found);
        equipment("host h1", &status, &mut found);
        super::hosts::memory("host h1", &status, &report, &mut found);
        match finds {
            None => assert_eq!(found, []),
            Some((check, words)) => {
                assert_eq!(found.len(), 1, "{found:?}");
                assert!(found[0].check == check && found[0].found.contains(words), "{found:?}");
                assert!(found[0].grade == Grade::Warning && !found[0].advice.is_empty(), "{found:?}");
            }
        }
    };
    check(&|_, _| {}, None);
    check(&|_, report| report.silent_ms = 7_000, Some(("host", "7 s ago")));
    let fill = |status: &mut HostStatus, report: &mut HostReport, promised_mib| {
        (status.capabilities.mem_mib, status.reserved.mem_mib, report.mem_used_mib) =
            (1_000, promised_mib, 970);
    };
    check(&|status, report| fill(status, report, 1_000), None);
    check(&|status, report| fill(status, report, 1_500), Some(("host", "short of memory")));
    check(&|status, _| status.agent_version = "0".into(), Some(("version", "release 0")));
    check(&|status, _| status.capabilities.disk_free_mib = 900, Some(("space", "900 MiB")));
    let driver = |status: &mut HostStatus, away: &str, usable| {
        status.capabilities.drivers[0].away = away.into();
        status.capabilities.drivers[0].accels[0].usable = usable;
    };
    check(&|status, _| driver(status, "it hangs", true), Some(("driver", "is unavailable: it hangs")));
    check(&|status, _| driver(status, "", false), Some(("driver", "cannot run VMs: no /dev/kvm")));
    let slow = |status: &mut HostStatus, accel| {
        status.capabilities.drivers[0].accels[0].accel = accel;
        status.capabilities.drivers[0].fallbacks = vec!["no vhost-net".into()];
    };
    check(&|status, _| slow(status, Accel::Kvm), Some(("driver", "could be: no vhost-net")));
    check(&|status, _| slow(status, Accel::Tcg), None);
    let unconfined = |status: &mut HostStatus| status.capabilities.drivers[0].unconfined = "not root".into();
    check(&|status, _| unconfined(status), Some(("driver", "not fully confined: not root")));
    let mut found = Vec::new();
    let full =
        HostCapabilities { trouble: "its disk is full".into(), ..well.capabilities.clone().into_inner() };
    equipment("host h1", &HostStatus { capabilities: full.into(), ..well }, &mut found);
    assert!(
        found.len() == 1 && found[0].grade == Grade::Error && found[0].found == "its disk is full",
        "{found:?}"
    );
    let mut found = Vec::new();
    session("host h1", None, &mut found);
    assert_eq!(found.len(), 1, "it has not come to this leader");
}

#[test]
fn an_address_that_the_membership_lacks_is_named() {
    let mut moved = well(1);
    moved.report.as_mut().unwrap().raft_endpoint = "10.0.1.1:7401".into();
    let finding = format!("{:?}", found(&[moved], "quorum"));
    assert!(finding.contains("10.0.1.1:7401") && finding.contains("10.0.0.1:7401"), "{finding}");
}
