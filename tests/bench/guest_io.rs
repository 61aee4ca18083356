//! Network and disk of a guest with our defaults, compared with libvirt tuned by hand, and with the program in `DUNLIN_OLD_PROGRAM`.
//!
//! Each side has a network namespace with the same bridge and addresses. Commands reach the guests over it and not by their consoles,
//! so that no manager works during a measurement.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::Context as _;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::libvirtd::Libvirtd;
use dunlin_tests::network::{beside, command_beside};
use dunlin_tests::{Background, Fleet, FleetOptions, eventually};

use crate::median_and_worst;
use crate::workload::{self, Guest, VM, shell};

/// A multiple of three, so that each side is first equally often.
const ROUNDS: usize = 9;
const DISK_MIB: u64 = 256;
const BRIDGE: &str =
    "ip link add br0 up address 02:00:00:00:00:01 type bridge; ip address add 10.90.0.1/24 dev br0";
/// The heading, the arguments of the workload, and how much of what it counts makes one unit.
const LOADS: [(&str, &str, f64); 5] = [
    ("TCP from the guest, Mbit/s", "send 10.90.0.1", 125e3),
    ("TCP to the guest, Mbit/s", "receive 10.90.0.1", 125e3),
    ("64-byte frames, round trips a second", "echo 10.90.0.1", 1.0),
    ("4 KiB random reads a second", "read /dev/vda", 1.0),
    ("4 KiB random writes a second", "write /dev/vda", 1.0),
];

pub(crate) fn run() -> anyhow::Result<()> {
    let (fleet, guest) = ours()?;
    let libvirtd = theirs(&fleet, &guest)?;
    let mut sides = vec![("dunlin", fleet.agent("host-1")?.pid), ("libvirt", libvirtd.daemon()?.pid)];
    let mut old = std::env::var_os("DUNLIN_OLD_PROGRAM").map(|_| Old::start(&fleet)).transpose()?;
    if let Some(old) = &mut old {
        sides.push(("old release", old.host()?));
    }
    let _servers = sides
        .iter()
        .map(|(name, host)| serve(&fleet, *host).context(*name))
        .collect::<Result<Vec<_>, _>>()?;
    let others: Vec<_> = sides[1..].iter().map(|(name, _)| format!("{name} | dunlin / {name}")).collect();
    println!(
        "| median of {ROUNDS} | dunlin | {} |\n|{}",
        others.join(" | "),
        " --- |".repeat(2 * sides.len())
    );
    for (heading, load, unit) in LOADS {
        let mut samples = vec![Vec::new(); sides.len()];
        for at in (0..ROUNDS).flat_map(|round| round..round + sides.len()).map(|turn| turn % sides.len()) {
            let (name, host) = sides[at];
            // A side that uses the host's page cache must not write it back in the turn of the next.
            let rate = ask(host, &format!("/workload {load}; sync /dev/vda"));
            samples[at].push(rate.with_context(|| format!("{name}: {load}"))? / unit);
        }
        let medians: Vec<_> = samples.into_iter().map(|values| median_and_worst(values).0).collect();
        let others: Vec<_> =
            medians[1..].iter().map(|other| format!("{other:.0} | {:.2}", medians[0] / other)).collect();
        println!("| {heading} | {:.0} | {} |", medians[0], others.join(" | "));
    }
    println!("\nThe goal for dunlin / libvirt is at least 1.0.");
    Ok(())
}

/// Starts the other end of the network loads in the namespace of the process `host`, and waits for the guest.
fn serve(fleet: &Fleet, host: i32) -> anyhow::Result<Background> {
    let script = format!("exec {} serve 10.90.0.1", workload::program(fleet).display());
    let server = Background::start(&mut command_beside(host, &script))?;
    eventually("the guest", BOOT_LIMIT, || {
        ask(host, "/workload echo 10.90.0.1").map_err(|e| format!("{e:#}"))
    })?;
    Ok(server)
}

/// Runs a script in the guest, and returns the number that it prints.
fn ask(host: i32, script: &str) -> anyhow::Result<f64> {
    let limit_s = BOOT_LIMIT.as_secs();
    let answer =
        beside(host, &format!("echo 'exec 2>&1; {script}' | timeout {limit_s} busybox nc 10.90.0.2 23"))?;
    answer.trim().parse().context(answer)
}

fn ours() -> anyhow::Result<(Fleet, Guest)> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.on_host("host-1", BRIDGE)?;
    fleet.line("network create lan --bridge br0")?;
    // The disk is written first, because reads of unallocated clusters never reach the host's storage.
    let script = format!(
        "set -e; ip link set eth0 up; ip address add 10.90.0.2/24 dev eth0; head -c 1048576 /dev/urandom >/data
         cat $(yes /data | head -n {DISK_MIB}) | dd of=/dev/vda bs=1M iflag=fullblock oflag=direct conv=fsync
         nc -ll -p 23 -e /bin/sh"
    );
    let guest =
        Guest::start(&fleet, &format!("--mem-mib 512 --disk empty={DISK_MIB} --nic network=lan"), &script)?;
    Ok((fleet, guest))
}

fn theirs(fleet: &Fleet, guest: &Guest) -> anyhow::Result<Libvirtd> {
    let libvirtd = Libvirtd::start("tuned")?;
    beside(libvirtd.daemon()?.pid, BRIDGE)?;
    shell(fleet.scratch(), &format!("qemu-img create -f qcow2 tuned.qcow2 {DISK_MIB}M"))?;
    let (Guest { kernel, initrd, cmdline, machine, accel, cpu }, scratch) =
        (guest, fleet.scratch().display());
    let has_vhost = guest.has_kvm() && File::options().write(true).open("/dev/vhost-net").is_ok();
    let backend = if has_vhost { "vhost" } else { "qemu" };
    let kind = if guest.has_kvm() { "kvm" } else { "qemu" };
    let board = machine.split(',').next().context("no board")?;
    // QEMU takes the last `-cpu`, which spares translating ours into XML.
    let document = format!(
        "<domain type='{kind}' xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'><name>{VM}</name>\
         <memory unit='MiB'>512</memory><vcpu>2</vcpu><iothreads>1</iothreads><features><acpi/></features>\
         <cpu check='none'><topology sockets='1' cores='2' threads='1'/></cpu>\
         <os><type arch='x86_64' machine='{board}'>hvm</type><kernel>{kernel}</kernel><initrd>{initrd}</initrd>\
         <cmdline>{cmdline}</cmdline></os><devices>\
         <disk type='file'><driver name='qemu' type='qcow2' cache='none' io='io_uring' iothread='1' queues='2'/>\
         <source file='{scratch}/tuned.qcow2'/><target dev='vda' bus='virtio'/></disk>\
         <interface type='bridge'><source bridge='br0'/><model type='virtio'/><driver name='{backend}' queues='2'/>\
         <rom enabled='no'/></interface><serial type='file'><source path='{scratch}/tuned.log'/></serial>\
         <controller type='usb' model='none'/><memballoon model='none'/></devices>\
         <qemu:commandline><qemu:arg value='-cpu'/><qemu:arg value='{cpu}'/></qemu:commandline></domain>"
    );
    let file = format!("{scratch}/tuned.xml");
    std::fs::write(&file, document)?;
    libvirtd.virsh(&["create", &file])?;
    println!("{board}, {accel}, {cpu}; libvirt's network backend: {backend}\n");
    Ok(libvirtd)
}

/// Release 0.4 has no `up --isolated`. A wrapper leaves it out, and a namespace without links isolates the cluster instead.
const OLD_SCRIPT: &str = r#"
    echo '#!/bin/sh
        for word; do shift; [ "$word" = --isolated ] || set -- "$@" "$word"; done
        exec "$DUNLIN_OLD_PROGRAM" "$@"' >"$DUNLIN_PROGRAM"
    chmod +x "$DUNLIN_PROGRAM"
    mount -t tmpfs netns /run/netns
    ip link set lo up
    exec "$0" hold-guest
"#;

/// The side of another `dunlin` program. It is in another process, because all clusters of a process have the same program.
struct Old(Child);

impl Old {
    fn start(fleet: &Fleet) -> anyhow::Result<Self> {
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "sh", "-ec", OLD_SCRIPT]).arg(std::env::current_exe()?);
        command.env("DUNLIN_PROGRAM", fleet.scratch().join("old-dunlin"));
        Ok(Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?))
    }

    fn host(&mut self) -> anyhow::Result<i32> {
        let mut lines = BufReader::new(self.0.stdout.as_mut().context("no pipe")?).lines();
        Ok(lines.next().context("the old release has not started")??.parse()?)
    }
}

impl Drop for Old {
    fn drop(&mut self) {
        // Waiting closes its input. If it were killed, it would leave its cluster behind.
        drop(self.0.wait());
    }
}

/// The process of [`Old`]: prints the pid of its agent, and keeps the guest until its input ends.
pub(crate) fn hold() -> anyhow::Result<()> {
    let (fleet, _) = ours()?;
    println!("{}", fleet.agent("host-1")?.pid);
    std::io::read_to_string(std::io::stdin())?;
    Ok(())
}
