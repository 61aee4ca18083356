//! Time of `host drain --wait` with one full guest of 2 GiB, compared with QEMU by hand with multifd and TLS between the same hosts.
//!
//! Neither side sets TLS priorities, so both get the same cipher.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::network::command_beside;
use dunlin_tests::{Background, Fleet, FleetOptions, eventually};
use serde_json::{Value, json};

use crate::median_and_worst;
use crate::network::address_of;
use crate::workload::{Guest, VM, shell};

const ROUNDS: usize = 5;
const MEM_MIB: u64 = 2048;
/// Nearly all that the guest's kernel leaves.
const FILLED_MIB: u64 = 1800;
/// Many times what a migration takes.
const MOVE_LIMIT: Duration = Duration::from_secs(120);
const HOSTS: [&str; 2] = ["host-1", "host-2"];

/// Of one migration: wall ms, QEMU's total ms, downtime ms and MiB sent.
type Sample = [f64; 4];

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 2, drivers: "qemu" })?;
    fleet.line("host cordon host-2")?;
    let guest =
        Guest::start(&fleet, &format!("--mem-mib {MEM_MIB}"), &format!("/workload fill {FILLED_MIB}"))?;
    create_certificate(&fleet)?;
    let mut qemu = Qemu::launch(&fleet, &guest, fleet.agent(HOSTS[0])?.pid, "")?;
    fleet.wait_output(VM, "filled")?;
    qemu.process.wait_for("filled", BOOT_LIMIT)?;
    let (mut ours, mut theirs, mut channels) = (Vec::new(), Vec::new(), 0);
    for round in 0..ROUNDS {
        let (from, to) = (HOSTS[round % 2], HOSTS[1 - round % 2]);
        fleet.ok(&["host", "uncordon", to])?;
        let sample;
        (sample, channels) = drain(&fleet, from)?;
        ours.push(sample);
        theirs.push(by_hand(&fleet, &guest, &mut qemu, to, channels)?);
    }
    let medians = |samples: Vec<Sample>| {
        [0, 1, 2, 3].map(|at| median_and_worst(samples.iter().map(|sample| sample[at]).collect()).0)
    };
    println!("{}, {channels} channels, TLS\n", guest.accel);
    println!("| median of {ROUNDS} | drain | QEMU by hand | ratio |\n| --- | --- | --- | --- |");
    let headings = ["wall ms", "QEMU's total ms", "downtime ms", "MiB sent"];
    for ((heading, ours), theirs) in headings.iter().zip(medians(ours)).zip(medians(theirs)) {
        println!("| {heading} | {ours:.0} | {theirs:.0} | {:.2} |", ours / theirs);
    }
    println!("\nThe goal for the ratio of wall times is at most 1.1.");
    Ok(())
}

/// Also returns the number of channels that the cluster has chosen.
fn drain(fleet: &Fleet, host: &str) -> anyhow::Result<(Sample, u32)> {
    let began = Instant::now();
    fleet.ok(&["host", "drain", host, "--wait"])?;
    let wall = began.elapsed().as_secs_f64() * 1e3;
    let last = fleet.migrations()?.pop().context("no migration")?;
    let figures = last.status.figures.context("no figures")?;
    let sent_mib = figures.transferred_bytes >> 20;
    ensure!(last.status.tls, "the drain was not encrypted");
    ensure!(sent_mib >= FILLED_MIB, "the drain has sent only {sent_mib} MiB");
    Ok((
        [wall, figures.total_ms as f64, figures.downtime_ms as f64, sent_mib as f64],
        last.spec.limits.streams,
    ))
}

/// Replaces `qemu` by one on `host`. The wall time is from its launch until the guest runs there and the source has exited.
fn by_hand(
    fleet: &Fleet,
    guest: &Guest,
    qemu: &mut Qemu,
    host: &str,
    channels: u32,
) -> anyhow::Result<Sample> {
    let (agent, uri) =
        (fleet.agent(host)?.pid, json!({"uri": format!("tcp:{}:4444", address_of(fleet, host)?)}));
    let began = Instant::now();
    let mut source = std::mem::replace(qemu, Qemu::launch(fleet, guest, agent, "-incoming defer")?);
    for (end, credentials) in [(&mut source, "client"), (&mut *qemu, "server")] {
        end.run(
            "migrate-set-capabilities",
            &json!({"capabilities": [{"capability": "multifd", "state": true}]}),
        )?;
        // A downtime limit of 0 makes a single pass, as in a drain: with more, QEMU before 9.0 corrupts emulated guests.
        let parameters = json!({
            "multifd-channels": channels, "tls-creds": credentials, "tls-hostname": "host", "max-bandwidth": 0,
            "downtime-limit": if guest.has_kvm() { 300 } else { 0 },
        });
        end.run("migrate-set-parameters", &parameters)?;
    }
    qemu.run("migrate-incoming", &uri)?;
    source.run("migrate", &uri)?;
    // As Dunlin counts it. QEMU's own figure ends when the source has sent everything.
    let stopped = source.event_ms("STOP")?;
    let downtime = qemu.event_ms("RESUME")? - stopped;
    let report = eventually("the source completes", MOVE_LIMIT, || {
        let report = source.run("query-migrate", &json!({})).map_err(|e| e.to_string())?;
        if report["status"] == "completed" { Ok(report) } else { Err(report.to_string()) }
    })?;
    drop(source);
    let wall = began.elapsed().as_secs_f64() * 1e3;
    let figure = |path: &'static str| report.pointer(path).and_then(Value::as_f64).context(path);
    Ok([wall, figure("/total-time")?, downtime, figure("/ram/transferred")? / f64::from(1 << 20)])
}

/// One certificate for both ends. Without Diffie-Hellman parameters each QEMU would take seconds to generate them.
fn create_certificate(fleet: &Fleet) -> anyhow::Result<()> {
    shell(
        fleet.scratch(),
        "new='openssl req -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256'
         $new -subj /CN=ca -keyout ca-key.pem -out ca-cert.pem
         $new -subj /CN=host -keyout server-key.pem -out server-cert.pem -CA ca-cert.pem -CAkey ca-key.pem \
             -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:host
         cp server-key.pem client-key.pem; cp server-cert.pem client-cert.pem
         openssl genpkey -genparam -algorithm DH -pkeyopt group:ffdhe2048 -out dh-params.pem",
    )
}

/// A QEMU by hand. Its output is the guest's console.
struct Qemu {
    process: Background,
    qmp: BufReader<UnixStream>,
}

impl Qemu {
    /// Starts it in the network namespace of `agent`.
    fn launch(fleet: &Fleet, guest: &Guest, agent: i32, options: &str) -> anyhow::Result<Self> {
        let (Guest { kernel, initrd, cmdline, machine, accel, cpu }, scratch) =
            (guest, fleet.scratch().display());
        let socket = format!("{scratch}/{agent}.qmp");
        let script = format!(
            "exec qemu-system-x86_64 -nodefaults -display none -machine {machine} -accel {accel} -cpu {cpu} -smp 2 -m {MEM_MIB} \
             -kernel {kernel} -initrd {initrd} -append '{cmdline}' -serial stdio -qmp unix:{socket},server=on,wait=off {options} \
             -object tls-creds-x509,id=server,endpoint=server,dir={scratch} -object tls-creds-x509,id=client,endpoint=client,dir={scratch}"
        );
        let process = Background::start(&mut command_beside(agent, &script))?;
        let stream =
            eventually(&script, BOOT_LIMIT, || UnixStream::connect(&socket).map_err(|e| e.to_string()))?;
        stream.set_read_timeout(Some(MOVE_LIMIT))?;
        let mut qemu = Self { process, qmp: BufReader::new(stream) };
        qemu.read_until(|message| message["QMP"].is_object())?;
        qemu.run("qmp_capabilities", &json!({}))?;
        Ok(qemu)
    }

    fn run(&mut self, command: &'static str, arguments: &Value) -> anyhow::Result<Value> {
        self.qmp
            .get_mut()
            .write_all(json!({"execute": command, "arguments": arguments}).to_string().as_bytes())?;
        Ok(self.read_until(|message| message["return"].is_object()).context(command)?["return"].take())
    }

    /// Waits for an event, and returns its time.
    fn event_ms(&mut self, name: &'static str) -> anyhow::Result<f64> {
        let event = self.read_until(|message| message["event"] == name).context(name)?;
        let part = |unit: &'static str| event["timestamp"][unit].as_f64().context(unit);
        Ok(part("seconds")? * 1e3 + part("microseconds")? / 1e3)
    }

    fn read_until(&mut self, is_wanted: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        for line in (&mut self.qmp).lines() {
            let message: Value = serde_json::from_str(&line?)?;
            ensure!(message["error"].is_null(), "{message}");
            if is_wanted(&message) {
                return Ok(message);
            }
        }
        anyhow::bail!("QEMU went away")
    }
}
