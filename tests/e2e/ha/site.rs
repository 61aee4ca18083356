//! Two hosts with a shared directory and one highly available guest, and the faults that can happen to them.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::process::Process;
use dunlin_tests::{Fleet, FleetOptions, Ring, eventually, pool};
use rustix::process::Signal;

pub(super) const VM: &str = "web";
/// Limit for a restart. It is well above every forecast here.
const RESTART_LIMIT: Duration = Duration::from_secs(120);
const TICKS_PER_S: u64 = 10;

pub(super) struct Site {
    pub(super) fleet: Fleet,
    pub(super) folder: PathBuf,
    disk: PathBuf,
}

impl Site {
    pub(super) fn start(lease: &str) -> anyhow::Result<Self> {
        Self::with_controllers(1, lease)
    }

    pub(super) fn with_controllers(controllers: u8, lease: &str) -> anyhow::Result<Self> {
        let fleet = Fleet::start(FleetOptions { controllers, hosts: 2, drivers: "qemu" })?;
        fleet.ok(&["cluster", "set", "--ha-lease", lease])?;
        fleet.import_guest()?;
        let folder = pool::share(&fleet, "nas", 2)?;
        fleet.ok(&["pool", "set", "nas", "--trust-locks", "on"])?;
        let vm = fleet.create_ticking(VM, "image=disk,format=raw,pool=nas", &["--ha"])?;
        let find = Command::new("find")
            .arg(&folder)
            .args(["-name", "*.raw", "-path"])
            .arg(format!("*{}*", vm.metadata.uid))
            .output()?;
        let disk = PathBuf::from(String::from_utf8(find.stdout)?.trim());
        fleet.ticks_beyond(&disk, None, BOOT_LIMIT)?;
        let site = Self { fleet, folder, disk };
        site.forecast_s()?;
        Ok(site)
    }

    /// The host of the VM.
    pub(super) fn host(&self) -> anyhow::Result<String> {
        Ok(self.fleet.vm(VM)?.status.host_name.context("the VM has no host")?.to_string())
    }

    /// Waits until the VM is protected.
    pub(super) fn forecast_s(&self) -> anyhow::Result<u64> {
        eventually("a forecast", RESTART_LIMIT, || {
            let forecast = self.fleet.json(&["ha", "forecast"]).map_err(|e| e.to_string())?;
            forecast["vms"][0]["bound_s"].as_u64().ok_or(forecast.to_string())
        })
    }

    pub(super) fn guests(&self) -> Vec<Process> {
        self.fleet.processes(&["qemu-system", "-kernel"])
    }

    /// The agent and the lease daemon of the host that has the VM, and the guest.
    pub(super) fn processes(&self, host: &str) -> anyhow::Result<Vec<Process>> {
        Ok([vec![self.fleet.agent(host)?, self.fleet.lease_daemon(host)?], self.guests()].concat())
    }

    pub(super) fn cut_power(&self, host: &str) -> anyhow::Result<()> {
        self.hang(host)?.iter().try_for_each(Process::kill)
    }

    /// Stops all processes of a host. The guest keeps its locks.
    pub(super) fn hang(&self, host: &str) -> anyhow::Result<Vec<Process>> {
        let all = self.processes(host)?;
        all.iter().try_for_each(|process| process.signal(Signal::STOP))?;
        Ok(all)
    }

    /// Waits until the guest has written for so long, calls `heal`, and checks that it is still the same guest.
    pub(super) fn runs_on_for(
        &self,
        seconds: u64,
        heal: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (guests, ring) = (self.guests(), Ring::read(&self.disk)?);
        let limit = BOOT_LIMIT + Duration::from_secs(2 * seconds);
        let later =
            self.fleet.ticks_beyond(&self.disk, Some(ring.last_seq + seconds * TICKS_PER_S), limit)?;
        heal()?;
        self.fleet.wait_phase(VM, VmPhase::Running, RESTART_LIMIT)?;
        self.forecast_s()?;
        let after =
            self.fleet.ticks_beyond(&self.disk, Some(later.last_seq + 2 * TICKS_PER_S), BOOT_LIMIT)?;
        ensure!(
            (guests.len(), self.guests(), after.boots) == (1, guests, ring.boots),
            "the guest was restarted"
        );
        Ok(())
    }

    /// Causes a fault on the host of the VM, and checks that the VM goes on elsewhere. Returns the time from the fault until it ran, ms,
    /// and the forecast.
    pub(super) fn restarts_after(
        &self,
        fault: impl FnOnce(&str) -> anyhow::Result<()>,
    ) -> anyhow::Result<(u64, u64)> {
        let (promised_s, host, before) = (self.forecast_s()?, self.host()?, Ring::read(&self.disk)?);
        let began = SystemTime::now();
        fault(&host)?;
        let vm = self.await_other_host(&host)?;
        let took_ms = u64::try_from(began.elapsed()?.as_millis())?;
        let outage = vm.status.outage.context("the VM has no record of its outage")?;
        ensure!(outage.host.as_str() == host, "{outage:?}");
        // A ring with a missing or repeated tick cannot be read, so this also shows that there was one writer.
        eventually("the guest writes on", BOOT_LIMIT, || {
            let ring = Ring::read(&self.disk).map_err(|e| e.to_string())?;
            (ring.boots == before.boots + 1 && ring.last_seq > before.last_seq)
                .then_some(())
                .ok_or(format!("{ring:?}"))
        })?;
        ensure!(self.fleet.ok(&["event", "list"])?.contains("VmRecovered"));
        Ok((took_ms, promised_s * 1000))
    }

    pub(super) fn await_other_host(&self, host: &str) -> anyhow::Result<Vm> {
        eventually("the VM runs on the other host", RESTART_LIMIT, || {
            let vm = self.fleet.vm(VM).map_err(|e| e.to_string())?;
            let has_moved = vm.status.host_name.as_ref().is_some_and(|name| name.as_str() != host);
            if has_moved && vm.status.phase == VmPhase::Running {
                Ok(vm)
            } else {
                Err(format!("{:?}", vm.status))
            }
        })
    }

    /// Starts what is missing, and waits until both hosts are up and the VM has one guest and a forecast.
    pub(super) fn rejoin(&self) -> anyhow::Result<()> {
        self.fleet.up()?;
        self.forecast_s()?;
        eventually("one guest", RESTART_LIMIT, || {
            let guests = self.guests();
            if guests.len() == 1 { Ok(()) } else { Err(format!("{guests:?}")) }
        })
    }

    /// Sets the only network link of a host `up` or `down`.
    pub(super) fn set_link(&self, host: &str, state: &str) -> anyhow::Result<()> {
        enter(&self.fleet.agent(host)?, "--net", &["ip", "link", "set", "eth0", state])
    }
}

/// Runs a command in a namespace of a process of the test cluster.
pub(super) fn enter(process: &Process, namespace: &str, command: &[&str]) -> anyhow::Result<()> {
    let file = if namespace == "--net" { "net" } else { "mnt" };
    let of = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/{file}"));
    let pid = process.pid.to_string();
    ensure!(of(&pid)? != of("self")?, "the process has no namespace of its own");
    let status = Command::new("nsenter").args(["--target", &pid, namespace]).args(command).status()?;
    ensure!(status.success(), "{command:?}: {status}");
    Ok(())
}
