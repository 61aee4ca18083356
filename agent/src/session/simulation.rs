//! An agent for the simulation in `tests/sim`: without its process, and with simulated drivers, clock and disk.
//!
//! The table of VMs, the plan, the workers, the journal and the messages are real. There is no network, and nothing that looks at the
//! machine: capabilities, samples, certificates.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use dunlin_drivers::Hypervisor;
use dunlin_model::observed::UnmanagedVm;
use dunlin_model::{HostId, Incarnation, Labels, VmId};
use dunlin_pki::{Keyring, Ring, Trust};
use dunlin_proto::v1;
use dunlin_storage::durable;

use super::live::{REPORT_VMS_MAX, report, take_in};
use crate::controllers::Controllers;
use crate::environment::Environment;
use crate::host::Host;
use crate::presence;
use crate::vm_table::Sent;
use crate::{Config, Error};

/// A simulated agent.
#[derive(Debug)]
pub struct Agent {
    host: Arc<Host>,
    id: HostId,
    sent: Sent,
    /// A session has begun, and its first report was not sent yet.
    new: bool,
}

impl Agent {
    /// Starts like a process: reads the journal and takes over the driver's guests. From then on all blocking work on this thread is done
    /// in place, so that a seed always gives the same run.
    pub async fn open(
        id: HostId,
        data_dir: PathBuf,
        driver: Arc<dyn Hypervisor>,
        environment: Environment,
    ) -> Result<Self, Error> {
        durable::stay_on_thread();
        let lock = crate::identity::lock(&data_dir)?;
        let ring = Ring { shown: None, trust: Trust::Roots(Vec::new()), beside: Vec::new() };
        let keyring =
            Keyring::new(ring, environment.clock.clone()).expect("a keyring without certificates is valid");
        let controllers = Arc::new(Controllers::new([], keyring.dialer()));
        let host = Host::open(config(id, data_dir), vec![driver], controllers, lock, environment)?;
        presence::watch_drivers(&host);
        host.settled().await;
        Ok(Self { host, id, sent: Sent::default(), new: true })
    }

    /// Begins a session: the next report is a complete one.
    pub fn greet(&mut self) {
        self.new = true;
    }

    /// Takes in a desired set from the leader.
    pub fn take_in(&self, set: v1::DesiredSet) {
        take_in(&self.host, self.id, super::live::Assigned::default().read(set, &[]));
    }

    /// The next report, if there is anything to report.
    pub fn report(&mut self) -> Option<v1::Report> {
        if std::mem::take(&mut self.new) {
            return Some(report(self.host.vms.everything(&mut self.sent), true));
        }
        let changes = self.host.vms.changes(&mut self.sent, REPORT_VMS_MAX);
        (!changes.is_empty()).then(|| report(changes, false))
    }

    /// The guests that it would report as unmanaged.
    #[must_use]
    pub fn unmanaged(&self) -> Vec<UnmanagedVm> {
        crate::unmanaged::forgotten(&self.host)
    }

    /// The highest incarnation of each VM that the host was told, as far as that is durable.
    #[must_use]
    pub fn incarnations(&self) -> BTreeMap<VmId, Incarnation> {
        self.host.vms.incarnations()
    }

    /// Ends like a killed process: each task stops wherever it is.
    pub async fn kill(self) {
        self.host.stop.cancel();
        self.host.tasks.close();
        self.host.tasks.wait().await;
    }
}

fn config(id: HostId, data_dir: PathBuf) -> Config {
    Config {
        data_dir,
        controllers: Vec::new(),
        token: None,
        name: "played".parse().expect("it is a name"),
        labels: Labels::new(),
        // By this the simulated hypervisor knows the host. There is no network.
        address: id.to_string(),
        qemu: false,
        libvirt: None,
        libvirt_peer: None,
        qemu_program: None,
        maintenance_program: None,
        lxc: false,
        uml: false,
        test: None,
        image_cache_mib: 0,
        metrics_listen: None,
        level: dunlin_model::Level::NEWEST,
        migration_address: None,
        manages_networks: false,
        networks: BTreeMap::new(),
    }
}
