//! An agent whose journal is damaged.

use dunlin_drivers::hypervisor::Run;

use super::*;

/// A damaged record holds up no other VM. Its own VM is left alone until the record is removed: it is neither ended nor started, whatever
/// the leader wants.
#[tokio::test]
async fn a_damaged_record_holds_up_nobody() {
    let (fake, mut host, id, one) = a_running_guest().await;
    let other = vm(2);
    fake.tell(id, 2, &[assign(one, 1, running()), assign(other, 1, running())], &[]).await;
    fake.sees("its neighbour running", id, other, runs_as(1)).await;

    let record = host.config.data_dir.join("vms").join(format!("{one}.json"));
    host.kill().await;
    std::fs::write(&record, "{}").unwrap();
    fake.lost(id);
    host.start().await;
    let file = record.display().to_string();
    let names_it = |state: &mut fake::State| {
        let capabilities = state.hellos.last()?.capabilities.as_ref()?;
        let has_kind = capabilities.problems == [i32::from(dunlin_proto::v1::HostProblem::JournalDamaged)];
        (has_kind && capabilities.trouble.contains(&file)).then_some(())
    };
    fake.until("the host in trouble", names_it).await;
    let unknown =
        |seen: &ObservedVm| matches!(&seen.process, Process::Unknown { why } if why.contains(&file));
    fake.sees("nothing known of it", id, one, unknown).await;

    // The other VM still follows its orders, and is reported.
    fake.tell(id, 3, &[assign(one, 2, running()), assign(other, 1, paused())], &[]).await;
    fake.sees("its neighbour paused", id, other, |seen| seen.process == Process::Paused).await;
    fake.tell(id, 4, &[assign(one, 2, Role::Discard { elsewhere: false }), assign(other, 1, running())], &[])
        .await;
    fake.sees("its neighbour running", id, other, runs_as(1)).await;
    fake.sees("still nothing known", id, one, unknown).await;
    let guests = host.sim().list().await.unwrap();
    let guest = guests.iter().find(|guest| guest.vm == one).expect("it was left alone");
    assert_eq!((guest.incarnation, &guest.run), (Incarnation(1), &Run::Running));

    host.kill().await;
    std::fs::remove_file(&record).unwrap();
    fake.lost(id);
    host.start().await;
    fake.tell(id, 5, &[assign(one, 2, running()), assign(other, 1, running())], &[]).await;
    fake.sees("it begun anew", id, one, runs_as(2)).await;
}
