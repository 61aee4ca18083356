//! The hosts: each has a real agent with a simulated hypervisor, disk and clock.

use std::path::PathBuf;
use std::sync::Arc;

use dunlin_agent::Error;
use dunlin_agent::environment::Environment;
use dunlin_agent::simulation::Agent;
use dunlin_model::HostId;
use dunlin_model::capabilities::{
    Accel, AccelProbe, DriverCapabilities, DriverName, DriverPower, HostCapabilities,
};
use tokio::task::JoinHandle;

use crate::World;
use crate::copies::Image;
use crate::disk::Disk;
use crate::hypervisor::Driver;
use crate::sessions::{Dialling, Line};
use crate::time::Skewed;

pub(crate) struct Host {
    pub(crate) id: HostId,
    pub(crate) agent: Option<Agent>,
    /// An agent that is starting, and whether it has to be killed after that.
    opening: Option<(JoinHandle<Result<Agent, Error>>, bool)>,
    pub(crate) line: Option<Line>,
    pub(crate) dialling: Option<Dialling>,
    pub(crate) disk: Arc<Disk>,
    pub(crate) data_dir: PathBuf,
    pub(crate) clock: Skewed,
    /// Number of disks that the host has had.
    pub(crate) disks: u32,
    pub(crate) address: String,
    /// A snapshot of its machine.
    pub(crate) image: Option<Image>,
    pub(crate) was_rolled_back: bool,
}

impl Host {
    pub(crate) fn new(id: HostId, disk: Arc<Disk>, data_dir: PathBuf, clock: Skewed) -> Self {
        let (agent, opening, line, dialling) = (None, None, None, None);
        let (address, image, was_rolled_back) = ("original".to_owned(), None, false);
        Self {
            id,
            agent,
            opening,
            line,
            dialling,
            disk,
            data_dir,
            clock,
            disks: 1,
            address,
            image,
            was_rolled_back,
        }
    }

    pub(crate) const fn is_booting(&self) -> bool {
        self.opening.is_some()
    }
}

impl World {
    /// Starts the agent.
    pub(crate) fn boot(&mut self, host: usize) {
        let one = &self.hosts[host];
        if one.agent.is_some() || one.opening.is_some() {
            return;
        }
        self.check_identity(host);
        let driver = Driver { host: one.id, plane: Arc::clone(&self.plane), data_dir: one.data_dir.clone() };
        let timer = Arc::new(self.plane.time.clone());
        let environment = Environment { clock: one.clock.clock(), timer, files: Arc::clone(&one.disk) as _ };
        let opening = Agent::open(one.id, one.data_dir.clone(), Arc::new(driver), environment);
        self.hosts[host].opening = Some((tokio::spawn(opening), false));
    }

    /// Takes over agents that have started.
    pub(crate) async fn booted(&mut self) {
        for host in 0..self.hosts.len() {
            if !self.hosts[host].opening.as_ref().is_some_and(|(opening, _)| opening.is_finished()) {
                continue;
            }
            let Some((opening, doomed)) = self.hosts[host].opening.take() else { continue };
            match opening.await.expect("it does not panic") {
                Ok(agent) if doomed => agent.kill().await,
                Ok(agent) => {
                    self.note(|| format!("the agent of host {host} is up"));
                    self.hosts[host].agent = Some(agent);
                }
                Err(Error::Journal(error)) if self.hosts[host].disk.is_dead() => {
                    self.note(|| format!("the agent of host {host} stops: {error}"));
                }
                Err(error) => self.fail(&format!("the agent of host {host} does not start: {error}")),
            }
        }
    }

    pub(crate) async fn kill_agent(&mut self, host: usize) {
        self.hang_up(host);
        if let Some((_, doomed)) = &mut self.hosts[host].opening {
            *doomed = true;
        }
        if let Some(agent) = self.hosts[host].agent.take() {
            agent.kill().await;
        }
    }

    pub(crate) async fn lose_power(&mut self, host: usize) {
        self.note(|| format!("host {host} loses its power"));
        self.kill_agent(host).await;
        self.hosts[host].disk.lose_power();
        self.plane.lose_power(self.hosts[host].id);
    }

    /// The host returns with an empty disk and has lost all data.
    pub(crate) async fn lose_disk(&mut self, host: usize) {
        if self.hosts[host].opening.is_some() {
            return;
        }
        self.note(|| format!("host {host} loses its disk"));
        self.kill_agent(host).await;
        self.plane.lose_power(self.hosts[host].id);
        self.plane.forget_all(self.hosts[host].id);
        self.hosts[host].disk.wipe();
        self.hosts[host].disks += 1;
        self.hosts[host].image = None;
        std::fs::remove_dir_all(&self.hosts[host].data_dir).expect("it was made here");
        std::fs::create_dir_all(&self.hosts[host].data_dir).expect("it was there before");
    }
}

pub(crate) fn capabilities() -> HostCapabilities {
    let powers = [
        DriverPower::Pause,
        DriverPower::Shutdown,
        DriverPower::Reset,
        DriverPower::Save,
        DriverPower::Migrate,
        DriverPower::MigrateStorage,
        DriverPower::Snapshot,
    ];
    let probe = AccelProbe { accel: Accel::Simulated, usable: true, evidence: String::new() };
    let driver = DriverCapabilities {
        name: DriverName::Test,
        accels: vec![probe],
        powers: powers.into_iter().collect(),
        ..DriverCapabilities::default()
    };
    HostCapabilities { cpus: 8, mem_mib: 4_096, drivers: vec![driver], ..HostCapabilities::default() }
}
