//! Waits for a guest that boots: for its SSH server, and then for its keys. A VM that is not going to run fails at once.

use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::{ErrorCode, Fault};

use super::key_probe::KeyProbe;
use super::no_address;
use super::route::{self, Route, Tunnel};
use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;
use crate::verbs::shared::vms::fetch;

/// Pause between attempts to connect.
const CONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between probes of the key. OpenSSH blocks an address that fails to log in more often.
const KEY_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Longest wait for the key once the server responds. It is short because the user data may keep the key from ever being installed.
const KEY_WAIT_MAX: Duration = Duration::from_secs(120);
/// For so long after its start a guest may still be booting although its server responds at once.
const EARLY_SERVER_WINDOW: Duration = Duration::from_secs(60);

pub(super) struct BootWait<'a> {
    session: &'a Session,
    name: &'a str,
    limit: Duration,
    started: Instant,
    has_waited: bool,
}

/// Why an attempt to connect has failed.
enum Miss {
    /// A later attempt may succeed.
    Booting(Fault),
    Fatal(Failure),
}

impl From<Failure> for Miss {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Fleet(fault) if fault.code == ErrorCode::WrongState || fault.code.retryable() => {
                Self::Booting(fault)
            }
            other => Self::Fatal(other),
        }
    }
}

impl<'a> BootWait<'a> {
    pub(super) fn new(session: &'a Session, name: &'a str, limit: Duration) -> Self {
        Self { session, name, limit, started: Instant::now(), has_waited: false }
    }

    pub(super) fn time_left(&self) -> Duration {
        self.limit.saturating_sub(self.started.elapsed())
    }

    /// Waits for the server of a guest on an overlay.
    pub(super) async fn tunnel(&mut self) -> Result<Tunnel, Failure> {
        let (session, name) = (self.session, self.name);
        Ok(self.retry(async |_| Ok(Tunnel::open(session, name).await?)).await?.1)
    }

    /// Waits until ssh with these `arguments` can log in.
    pub(super) async fn login(
        &mut self,
        user: Option<&str>,
        arguments: &[String],
    ) -> Result<(Vm, Route), Failure> {
        let (vm, mut route) = self.server(arguments).await?;
        let is_booting = self.has_waited || time_in_phase(&vm) < EARLY_SERVER_WINDOW;
        if !is_booting || self.limit.is_zero() || matches!(route, Route::Direct(_, None)) {
            return Ok((vm, route));
        }
        let Some(probe) = KeyProbe::of(&vm, user).await? else { return Ok((vm, route)) };
        let (started, limit) = (Instant::now(), self.time_left().min(KEY_WAIT_MAX));
        let mut is_announced = false;
        while probe.is_refused(route, self.session.format).await? && started.elapsed() < limit {
            if !std::mem::replace(&mut is_announced, true) {
                let (seconds, user) = (limit.as_secs(), &probe.user);
                output::remark(&format!(
                    "waiting up to {seconds} s for cloud-init to install the SSH key of user {user}"
                ));
            }
            tokio::time::sleep(KEY_PROBE_INTERVAL).await;
            route = self.server(arguments).await?.1;
        }
        self.server(arguments).await
    }

    async fn server(&mut self, arguments: &[String]) -> Result<(Vm, Route), Failure> {
        let (session, name, limit) = (self.session, self.name, self.limit);
        let connect = async |vm: &Vm| match Tunnel::open(session, name).await {
            Err(failure) if failure.code() == Some(ErrorCode::Unsupported) => {
                direct(vm, arguments, limit).await
            }
            tunnel => Ok(Route::Tunnel(Box::new(tunnel?))),
        };
        let (vm, route) = self.retry(connect).await?;
        if matches!(&route, Route::Tunnel(tunnel) if tunnel.is_silent()) {
            self.announce("it has not sent a banner yet");
        }
        Ok((vm, route))
    }

    async fn retry<T>(&mut self, connect: impl AsyncFn(&Vm) -> Result<T, Miss>) -> Result<(Vm, T), Failure> {
        loop {
            let vm = fetch(self.session, self.name).await?;
            refuse_if_down(&vm)?;
            let fault = match connect(&vm).await {
                Ok(connected) => return Ok((vm, connected)),
                Err(Miss::Fatal(failure)) => return Err(failure),
                Err(Miss::Booting(fault)) => fault,
            };
            if self.time_left().is_zero() {
                let (name, seconds) = (self.name, self.limit.as_secs());
                let message = format!(
                    "the SSH server of VM {name} did not respond within {seconds} s: {}; `dunlin vm logs {name}` shows its boot output",
                    fault.message
                );
                return Err(Fault::new(fault.code, message).into());
            }
            self.announce(&fault.message);
            tokio::time::sleep(CONNECT_INTERVAL).await;
        }
    }

    fn announce(&mut self, reason: &str) {
        if !std::mem::replace(&mut self.has_waited, true) {
            let (name, seconds) = (self.name, self.limit.as_secs());
            output::remark(&format!(
                "waiting up to {seconds} s for the SSH server of VM {name}, which may be booting: {reason}"
            ));
        }
    }
}

/// The route to a guest that is on no overlay. Its server is only probed in the first `boot_time` after its start: later, silence more
/// likely means that this machine has no route to it, which ssh reports.
async fn direct(vm: &Vm, arguments: &[String], boot_time: Duration) -> Result<Route, Miss> {
    let is_booting = time_in_phase(vm) < boot_time;
    let Some(&address) = vm.status.addresses().first() else {
        let will_report = is_booting && vm.spec.guest_agent.is_some() && !vm.spec.nics.is_empty();
        return Err(if will_report { no_address(vm).into() } else { Miss::Fatal(no_address(vm)) });
    };
    let port =
        if is_booting { route::direct_port(vm.metadata.name.as_str(), arguments).await? } else { None };
    if let Some(port) = port {
        route::probe_server(SocketAddr::new(address, port)).await?;
    }
    Ok(Route::Direct(address, port))
}

fn refuse_if_down(vm: &Vm) -> Result<(), Fault> {
    let (name, phase) = (&vm.metadata.name, vm.status.phase);
    let remedy = match (phase, vm.spec.power) {
        (VmPhase::Deleting, _) => String::new(),
        (VmPhase::Failed, _) => format!(": `dunlin vm show {name}` says why"),
        (VmPhase::Running, _) | (_, Power::Running) => return Ok(()),
        (_, Power::Paused) => format!(": resume it with `dunlin vm resume {name}`"),
        (_, Power::Stopped) => format!(": start it with `dunlin vm start {name}`"),
    };
    Err(Fault::new(ErrorCode::WrongState, format!("VM {name} is {phase}{remedy}")))
}

fn time_in_phase(vm: &Vm) -> Duration {
    let since = UNIX_EPOCH + Duration::from_millis(vm.status.since.0);
    SystemTime::now().duration_since(since).unwrap_or_default()
}
