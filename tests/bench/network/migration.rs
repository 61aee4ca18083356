//! Pings that a guest loses in a migration: on an overlay with a security group, at a floating address, and between two QEMUs on one bridge.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use dunlin_tests::fleet::{BOOT_LIMIT, guest_dir};
use dunlin_tests::network::{beside, command_beside};
use dunlin_tests::{Fleet, FleetOptions, eventually};

use super::Background;
use crate::median_and_worst;

const MOVES: usize = 9;
/// Five seconds: several times what a migration takes.
const PINGS: u32 = 500;
/// A hundred pings a second.
const PING_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 3, drivers: "qemu,lxc" })?;
    fleet.import_guest()?;
    fleet.import_container()?;
    fleet.line("security-group create ping --allow icmp")?;
    let client = fleet.start_container("client", "--host host-3 --nic network=default")?;
    fleet.line("host cordon host-3")?;
    let (guest, cmdline) = (guest_dir()?, std::fs::read_to_string(guest_dir()?.join("cmdline"))?);
    let create = "vm create mover --mem-mib 128 --kernel kernel --initrd initrd --nic network=default,groups=ping --start --cmdline";
    fleet.ok(&create.split(' ').chain([cmdline.trim()]).collect::<Vec<_>>())?;
    fleet.wait_address("mover")?;
    let ours =
        (0..MOVES).map(|_| lost(client, "10.78.0.3", || fleet.line("vm migrate mover --wait").map(drop)));
    let ours = ours.collect::<Result<Vec<_>, _>>()?;
    let ((_machine, outside), address) = (fleet.start_neighbour()?, fleet.set_floating_range()?);
    fleet.line("vm set mover --floating auto")?;
    eventually(&address, BOOT_LIMIT, || {
        beside(outside, &format!("ping -c 1 -W 1 {address}")).map_err(|e| e.to_string())
    })?;
    let floating =
        (0..MOVES).map(|_| lost(outside, &address, || fleet.line("vm migrate mover --wait").map(drop)));
    let floating = floating.collect::<Result<Vec<_>, _>>()?;
    fleet.line("vm delete mover --wait")?;

    beside(
        client,
        "ip link add br0 up address 02:00:00:00:00:01 type bridge; ip address add 10.90.0.1/24 dev br0",
    )?;
    let by_hand = ByHand { client, guest, cmdline, socket: fleet.scratch().join("migration") };
    let (mut source, mut theirs) = (by_hand.start(0)?, Vec::new());
    for number in 1..=MOVES {
        let destination = by_hand.start(number)?;
        let monitor = source.0.stdin.as_mut().context("no pipe")?;
        theirs.push(lost(client, "10.90.0.2", || {
            Ok(writeln!(monitor, "migrate unix:{}{number}", by_hand.socket.display())?)
        })?);
        source = destination;
    }
    println!("| {MOVES} migrations, 100 pings a second | lost, median | worst |\n| --- | --- | --- |");
    for (name, (median, worst)) in [
        ("QEMU by hand on a bridge", median_and_worst(theirs)),
        ("overlay, with a group", median_and_worst(ours)),
        ("floating address, from the LAN", median_and_worst(floating)),
    ] {
        println!("| {name} | {median} | {worst} |");
    }
    Ok(())
}

struct ByHand {
    client: u32,
    guest: PathBuf,
    cmdline: String,
    socket: PathBuf,
}

impl ByHand {
    /// The first one boots, and the others wait for it.
    fn start(&self, number: usize) -> anyhow::Result<Background> {
        let (guest, cmdline, socket) =
            (self.guest.display(), self.cmdline.trim(), format!("{}{number}", self.socket.display()));
        let incoming = if number > 0 { format!("-incoming unix:{socket}") } else { String::new() };
        let qemu = Background::start(command_beside(self.client, &format!(
            "ip tuntap add tap{number} mode tap; ip link set tap{number} up master br0
             exec qemu-system-x86_64 -nodefaults -display none -M q35 -m 128 -serial null -monitor stdio {incoming} \
             -kernel {guest}/vmlinux -initrd {guest}/initrd.img -append '{cmdline} tick.ip=10.90.0.2/24' \
             -netdev tap,id=net,ifname=tap{number},script=no,downscript=no -device virtio-net-pci,netdev=net,romfile= >/dev/null"
        )))?;
        let is_ready = if number > 0 {
            format!("test -S {socket}")
        } else {
            "busybox ping -c 1 -W 1 10.90.0.2".to_owned()
        };
        eventually("QEMU", BOOT_LIMIT, || beside(self.client, &is_ready).map_err(|e| e.to_string()))?;
        Ok(qemu)
    }
}

/// The ping of busybox keeps its rate while replies are missing.
fn lost(client: u32, address: &str, migrate: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let (began, interval_s) = (Instant::now(), PING_INTERVAL.as_secs_f64());
    let mut ping = Background::start(command_beside(
        client,
        &format!("exec busybox ping -i {interval_s} -c {PINGS} {address}"),
    ))?;
    let lines = BufReader::new(ping.0.stdout.take().context("no pipe")?).lines().map_while(Result::ok);
    let mut replies = lines.filter(|line| line.contains("bytes from") && !line.contains("DUP"));
    replies.next().context("the guest does not reply")?;
    migrate()?;
    anyhow::ensure!(began.elapsed() < PING_INTERVAL * PINGS, "the migration has outlasted the pings");
    Ok(f64::from(PINGS - 1) - replies.count() as f64)
}
