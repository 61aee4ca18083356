//! virsh against a controller and against libvirtd, in turns, both on local sockets. A time is that of the whole command.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::ensure;
use dunlin_drivers::libvirt::wire::calls::ConnectOpen;
use dunlin_drivers::libvirt::wire::frame::{HEAD_BYTES, PROGRAM_REMOTE, VERSION};
use dunlin_drivers::libvirt::wire::{Call as _, Frame, Head, Kind, Status, xdr};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::libvirtd::Libvirtd;
use dunlin_tests::{Fleet, FleetOptions, Ring};

use crate::median_and_worst;
use crate::sides::{Ours, Side, Theirs, Verb};

const READS: [&str; 4] = ["list --all", "dominfo vm-1", "dumpxml vm-1", "domstats"];
const ROUNDS: usize = 11;
const FEW: usize = 20;
const MANY: usize = 10_000;
const CONNECTIONS: u64 = 1_000;

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 2, drivers: "qemu" })?;
    let hosts = Libvirtd::pair_with_tls()?;
    let socket = fleet.dir().join(format!("controller-{}/data/libvirt-sock", fleet.leader()?));
    let uri = format!("qemu+unix:///system?socket={}", socket.display());
    let idle_kib = idle_kib(&fleet, &socket)?;
    println!("| median of {ROUNDS} | Dunlin ms | libvirtd ms | ratio |\n| --- | --- | --- | --- |");
    actions(&fleet, &hosts, &uri)?;
    let uris = [uri, hosts[0].uri()];
    for uri in &uris {
        define(&fleet, uri, "qemu", 0..FEW)?;
        virsh(uri, "start vm-1 --paused")?;
    }
    reads(&uris, FEW)?;

    // The test driver forgets its domains with its last connection.
    let uris = [uris[0].clone(), hosts[0].uri().replace("qemu+unix:///system", "test+unix:///default")];
    let _held = open(&hosts[0].socket(), "test:///default")?;
    define(&fleet, &uris[0], "qemu", FEW..MANY)?;
    define(&fleet, &uris[1], "test", 1..MANY)?;
    reads(&uris, MANY)?;
    println!("\n{CONNECTIONS} idle connections: {idle_kib} KiB each");
    Ok(())
}

fn virsh(uri: &str, commands: &str) -> anyhow::Result<()> {
    let status = Command::new("virsh").args(["--connect", uri, commands]).stdout(Stdio::null()).status()?;
    ensure!(status.success(), "virsh {commands}: {status}");
    Ok(())
}

fn timed_ms(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let began = Instant::now();
    work().map(|()| began.elapsed().as_secs_f64() * 1e3)
}

fn row(what: &str, times: [Vec<f64>; 2]) {
    let [ours, theirs] = times.map(|times| median_and_worst(times).0);
    println!("| {what} | {ours:.1} | {theirs:.1} | {:.2} |", ours / theirs);
}

fn define(fleet: &Fleet, uri: &str, kind: &str, numbers: std::ops::Range<usize>) -> anyhow::Result<()> {
    /// Commands in one argument, which may have 128 KiB.
    const BATCH: usize = 1_000;
    let mut commands = Vec::new();
    for number in numbers {
        let file = fleet.scratch().join(format!("{number}.xml"));
        std::fs::write(
            &file,
            format!(
                "<domain type='{kind}'><name>vm-{number}</name><memory>65536</memory><os><type>hvm</type></os></domain>"
            ),
        )?;
        commands.push(format!("define {}", file.display()));
    }
    commands.chunks(BATCH).try_for_each(|batch| virsh(uri, &batch.join(";")))
}

fn reads(uris: &[String; 2], domains: usize) -> anyhow::Result<()> {
    for command in READS {
        // The test driver has no other group of statistics.
        let command = if domains == MANY && command == "domstats" { "domstats --state" } else { command };
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            for (uri, times) in uris.iter().zip(&mut times) {
                times.push(timed_ms(|| virsh(uri, command))?);
            }
        }
        row(&format!("`{command}`, {domains} domains"), times);
    }
    Ok(())
}

fn actions(fleet: &Fleet, hosts: &[Libvirtd; 2], uri: &str) -> anyhow::Result<()> {
    const ACTIONS: [(Verb, &str); 3] = [
        (Verb::Start, "start web"),
        (Verb::Migrate, "migrate --live --p2p web qemu://any"),
        (Verb::Stop, "destroy web"),
    ];
    fleet.import_guest()?;
    let (ours, mut theirs) = (Ours::new(fleet, "web", 128)?, Theirs::new(hosts, fleet, "web", 128, "")?);
    let disks = [ours.disk(), theirs.disk()].map(PathBuf::from);
    let mut times = ACTIONS.map(|_| [Vec::new(), Vec::new()]);
    for side in (0..2 * ROUNDS).map(|turn| turn % 2) {
        for ((verb, command), times) in ACTIONS.iter().zip(&mut times) {
            times[side].push(timed_ms(|| if side == 0 { virsh(uri, command) } else { theirs.tell(*verb) })?);
            if *verb != Verb::Stop {
                fleet.ticks_beyond(
                    &disks[side],
                    Ring::read(&disks[side]).ok().map(|ring| ring.last_seq),
                    BOOT_LIMIT,
                )?;
            }
        }
    }
    ACTIONS.iter().zip(times).for_each(|((_, command), times)| row(&format!("`{command}`"), times));
    theirs.virsh(&["undefine", "web"])?;
    virsh(uri, "undefine web")
}

fn open(socket: &std::path::Path, uri: &str) -> anyhow::Result<UnixStream> {
    let head = Head {
        program: PROGRAM_REMOTE,
        version: VERSION,
        procedure: ConnectOpen::ENTRY.number,
        kind: Kind::Call,
        serial: 1,
        status: Status::Ok,
    };
    let body = xdr::encode(&ConnectOpen { name: Some(uri.to_owned()), flags: 0 })?;
    let (mut stream, mut reply) = (UnixStream::connect(socket)?, [0; HEAD_BYTES]);
    stream.write_all(&Frame { head, body }.encode()?)?;
    stream.read_exact(&mut reply)?;
    ensure!(Frame::decode(&reply)?.is_some(), "{uri} was refused");
    Ok(stream)
}

fn idle_kib(fleet: &Fleet, socket: &std::path::Path) -> anyhow::Result<u64> {
    let controller = fleet.controller(fleet.leader()?)?;
    let before = controller.rss_kib()?;
    let _held =
        (0..CONNECTIONS).map(|_| open(socket, "qemu:///system")).collect::<anyhow::Result<Vec<_>>>()?;
    Ok(controller.rss_kib()?.saturating_sub(before) / CONNECTIONS)
}
