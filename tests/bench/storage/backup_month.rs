//! What a month of daily backups costs a controller, beside the same VMs with one backup each and with none.
//!
//! One VM and its backup are made in a real cluster. Their copies are loaded as a snapshot of the state, in this process.

use std::io::{BufWriter, Seek as _, Write};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dunlin_client::ConnectOptions;
use dunlin_model::backup::BackupPhase;
use dunlin_model::{BackupId, Kind, Object, Timestamp, VmId};
use dunlin_reconcile::{Memory, Observed};
use dunlin_state::{Command, State, snapshot};
use dunlin_tests::process::Process;
use dunlin_tests::{Fleet, FleetOptions, eventually, pool};
use uuid::Uuid;

const VMS: usize = 50_000;
const DAY_MS: u64 = 86_400_000;
/// Longer than the time between two searches for due backups.
const NEXT_SEARCH_MS: u64 = 600_000;
/// Limit for the first backup.
const LIMIT: Duration = Duration::from_secs(60);

pub(crate) fn run() -> anyhow::Result<()> {
    let (samples, own) = (samples()?, Process { pid: i32::try_from(std::process::id())?, words: Vec::new() });
    println!(
        "| backups of each of {VMS} VMs | memory, MiB | snapshot, MiB | reading it, s | writing it, s | search, ms |"
    );
    println!("{}|", "| --- ".repeat(6));
    // Freed memory would be used again, and not be counted.
    let mut kept = Vec::new();
    for days in [0, 1, 30] {
        let mut file = tempfile::tempfile()?;
        write_snapshot(&samples, days, &mut BufWriter::new(&file))?;
        let file_mib = file.stream_position()? >> 20;
        file.rewind()?;
        let (before_kib, began) = (own.rss_kib()?, Instant::now());
        let state = dunlin_raft::fleet::read_snapshot(&mut file)?;
        let (read_s, memory_mib) =
            (began.elapsed().as_secs_f64(), own.rss_kib()?.saturating_sub(before_kib) >> 10);
        let began = Instant::now();
        snapshot::encode(&state, &mut BufWriter::new(tempfile::tempfile()?))?;
        let write_s = began.elapsed().as_secs_f64();
        let search = if days == 0 { String::new() } else { search_ms(&state)?.to_string() };
        println!("| {days} | {memory_mib} | {file_mib} | {read_s:.1} | {write_s:.1} | {search} |");
        kept.push(state);
    }
    Ok(())
}

/// A round of the reconcilers that searches for due backups, and finds none.
fn search_ms(state: &State) -> anyhow::Result<u128> {
    let (mut memory, now_ms) = (Memory::default(), std::time::UNIX_EPOCH.elapsed()?.as_millis() as u64);
    memory.tend(state, &Observed::default(), Timestamp(now_ms));
    let began = Instant::now();
    let commands = memory.tend(state, &Observed::default(), Timestamp(now_ms + NEXT_SEARCH_MS));
    ensure!(!commands.iter().any(|command| matches!(command, Command::Write { .. })), "a backup was due");
    Ok(began.elapsed().as_millis())
}

/// The cluster, a pool, a running VM and its scheduled backup.
fn samples() -> anyhow::Result<Vec<Object>> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let (folder, hour) =
        (tempfile::tempdir()?, (std::time::UNIX_EPOCH.elapsed()?.as_secs() / 3_600 + 12) % 24);
    pool::create(&fleet, "nas", folder.path())?;
    fleet.line("network create blue --subnet 10.90.0.0/16")?;
    fleet.line("security-group create web")?;
    fleet.line("vm create g --driver test --mem-mib 64 --disk pool=nas,size=8 --nic network=blue,groups=web --start --wait")?;
    fleet.line(&format!("pool set nas --backup-every 24 --backup-at {hour:02}:00 --keep daily=30"))?;
    let runtime = tokio::runtime::Runtime::new()?;
    let options =
        ConnectOptions { contexts: fleet.scratch().join("contexts.yaml"), ..ConnectOptions::default() };
    let client = runtime.block_on(async { options.connect() })?.fleet;
    let first = |kind| runtime.block_on(client.list(kind, false))?.objects.pop().context("there is none");
    eventually("the backup is ready", LIMIT, || match first(Kind::Backup) {
        Ok(Object::Backup(backup)) if backup.status.phase == BackupPhase::Ready => Ok(()),
        other => Err(format!("{other:?}")),
    })?;
    let pool = runtime.block_on(client.get(Kind::Pool, "nas"))?;
    Ok(vec![first(Kind::Cluster)?, pool, first(Kind::Vm)?, first(Kind::Backup)?])
}

fn write_snapshot(samples: &[Object], days: u64, to: &mut impl Write) -> anyhow::Result<()> {
    let [cluster, pool, Object::Vm(vm), Object::Backup(backup)] = samples else {
        anyhow::bail!("samples are missing")
    };
    writeln!(
        to,
        r#"{{"head":{{"version":{},"index":1,"time":"{}","revision":1}}}}"#,
        snapshot::VERSION,
        vm.metadata.created
    )?;
    let mut lines = 1;
    let mut put = |object: &Object| {
        lines += 1;
        anyhow::Ok(writeln!(to, r#"{{"object":{}}}"#, serde_json::to_string(object)?)?)
    };
    [cluster, pool].into_iter().try_for_each(&mut put)?;
    for number in 0..VMS {
        let (mut vm, uid) = (vm.clone(), VmId(Uuid::new_v4()));
        (vm.metadata.uid, vm.metadata.name) = (uid, format!("g{number}").parse()?);
        put(&vm.clone().into())?;
        for day in 0..days {
            let (mut copy, at) = (backup.clone(), Timestamp(backup.metadata.created.0 - day * DAY_MS));
            (copy.metadata.uid, copy.metadata.created) = (BackupId(Uuid::new_v4()), at);
            copy.metadata.name = format!("g{number}-202601{day:02}-0130-1a2b3c4d").parse()?;
            (copy.spec.vm_name, copy.status.vm, copy.status.taken) =
                (vm.metadata.name.clone(), Some(uid), Some(at));
            // Only the first backup of a VM reads its disks whole.
            copy.status.read_whole.clear();
            put(&copy.into())?;
        }
    }
    writeln!(to, r#"{{"end":{{"lines":{lines}}}}}"#)?;
    Ok(to.flush()?)
}
