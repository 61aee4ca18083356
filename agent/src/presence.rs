//! Watches the drivers: whether each can be asked, and what it reports of its guests. Each driver has tasks of its own, so that one that is
//! down or hangs holds up no other.
//!
//! ```text
//!            list of its guests, in time         probe
//!   Away --------------------------------> Here -------> reported
//!    ^  <---- no list: again after a while  |
//!    +------------ its daemon goes away ----+   its guests are Unknown until they were listed again
//! ```

use std::sync::Arc;
use std::time::Duration;

use dunlin_drivers::Hypervisor;
use dunlin_drivers::hypervisor::{Guest, Presence};
use dunlin_model::VmId;
use dunlin_model::capabilities::{DriverCapabilities, DriverName};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;

use crate::environment::Environment;
use crate::host::{Host, TRYING, untried};

/// How long a driver may take to list its guests. The slowest takes over hundreds of processes in seconds; one that takes
/// longer is asked again, and meanwhile it is away.
const LIST_MAX: Duration = Duration::from_secs(60);

/// Pause before a driver is tried again that could not list its guests.
const AGAIN_AFTER: Duration = Duration::from_secs(5);

/// First pause before a driver that could run no guest is probed again. It doubles.
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// Longest pause. Until the hypervisor is repaired and probed, its running guests can be neither shut down nor migrated.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// How long the agent waits for its drivers to be probed before its first report. A probe really runs a vCPU, which takes seconds; drivers
/// that take longer are reported later.
const SETTLE_MAX: Duration = Duration::from_secs(5);

/// How long a driver may take to connect for the first time before it is away. Well below [`SETTLE_MAX`], so that the first report of this
/// host says why.
const CONNECT_MAX: Duration = Duration::from_secs(3);

/// Interval at which the serial logs of guests are cut to size. A guest that writes without a pause adds a few MiB/s.
const TRIM_INTERVAL: Duration = Duration::from_secs(2);

/// Starts the tasks that take over the guests of every driver and listen to it, for as long as the agent runs. A driver that is away is
/// tried until it is there.
pub(crate) fn watch_drivers(host: &Arc<Host>) {
    for driver in host.drivers.values() {
        // It listens before the guests are listed, so that what happens in between is not missed.
        host.spawn(listen(Arc::clone(host), Arc::clone(driver), driver.notices()));
        host.spawn(trim(Arc::clone(driver), host.environment.clone()));
        host.spawn(tend(Arc::clone(host), Arc::clone(driver)));
    }
}

/// Takes over the guests of one driver, probes it, and does so again whenever it was away.
async fn tend(host: Arc<Host>, driver: Arc<dyn Hypervisor>) {
    let name = driver.name();
    let mut presence = driver.presence();
    let mut first = true;
    loop {
        let now = presence.borrow_and_update().clone();
        if let Presence::Away(why) = now {
            // It may be about to connect for the first time.
            if !std::mem::take(&mut first)
                || host.environment.within(CONNECT_MAX, changed(&mut presence)).await.is_none()
            {
                host.gone_away(name, why);
                changed(&mut presence).await;
            }
            continue;
        }
        if let Err(why) = take_over(&host, &driver).await {
            host.gone_away(name, why);
            host.environment.within(AGAIN_AFTER, changed(&mut presence)).await;
            continue;
        }
        let keep_probing = async {
            loop {
                probe(&host, &*driver).await;
                driver.until_probe_is_outdated().await;
            }
        };
        tokio::select! {
            biased;
            () = keep_probing => {}
            () = changed(&mut presence) => {}
        }
    }
}

/// Probes again while no accelerator works, because a probe can time out on a host that is busy, or fail in the middle of an update.
async fn probe(host: &Host, driver: &dyn Hypervisor) {
    let mut pause = PROBE_INTERVAL_MIN;
    loop {
        let probed = driver.probe().await;
        let is_usable = probed.accels.iter().any(|accel| accel.usable);
        host.probed(probed);
        if is_usable {
            return;
        }
        host.environment.timer.sleep(pause).await;
        pause = (2 * pause).min(PROBE_INTERVAL_MAX);
    }
}

/// Waits until the driver's presence changes. That of a driver without a daemon never does, and has no sender.
async fn changed(presence: &mut watch::Receiver<Presence>) {
    if presence.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

async fn take_over(host: &Arc<Host>, driver: &Arc<dyn Hypervisor>) -> Result<(), String> {
    let before = host.vms.all_news();
    let guests = match host.environment.within(LIST_MAX, driver.list()).await {
        Some(Ok(guests)) => guests,
        Some(Err(error)) => return Err(error.to_string()),
        None => return Err(format!("the driver did not list its guests within {} s", LIST_MAX.as_secs())),
    };
    host.vms.hear_all(driver.name(), guests, &before);
    for vm in host.vms.driver_returned(driver.name()) {
        host.wake(vm);
    }
    Ok(())
}

impl Host {
    /// Waits until every driver was probed or is known to be away, but no longer than [`SETTLE_MAX`].
    pub(crate) async fn settled(&self) {
        let mut probes = self.probes.subscribe();
        let all = probes.wait_for(|probes| probes.values().all(|probed| probed.away != TRYING));
        if self.environment.within(SETTLE_MAX, all).await.is_none() {
            tracing::warn!("the test of a driver takes long");
        }
    }

    fn gone_away(&self, driver: DriverName, why: String) {
        tracing::warn!(%driver, %why, "a driver is away");
        self.vms.driver_away(driver, &why);
        self.probes.send_modify(|probes| {
            probes.entry(driver).or_insert_with(|| untried(driver)).away = why;
        });
    }

    fn probed(&self, probed: DriverCapabilities) {
        if self.probes.borrow().get(&probed.name) == Some(&probed) {
            return;
        }
        tracing::info!(driver = %probed.name, version = probed.version, away = probed.away, "a driver was tested");
        self.probes.send_modify(|probes| drop(probes.insert(probed.name, probed)));
    }
}

/// Keeps the serial logs of guests within bounds, for as long as the agent runs.
async fn trim(driver: Arc<dyn Hypervisor>, environment: Environment) {
    let mut trouble = String::new();
    loop {
        match driver.trim_logs().await {
            Ok(()) => trouble.clear(),
            Err(error) => {
                let words = error.to_string();
                if words != trouble {
                    tracing::warn!(driver = %driver.name(), %error, "the serial logs of guests could not be trimmed");
                    trouble = words;
                }
            }
        }
        environment.timer.sleep(TRIM_INTERVAL).await;
    }
}

async fn listen(
    host: Arc<Host>,
    driver: Arc<dyn Hypervisor>,
    mut notices: tokio::sync::broadcast::Receiver<dunlin_drivers::Notice>,
) {
    loop {
        match notices.recv().await {
            Ok(notice) => {
                let vm = notice.guest.vm;
                host.vms.hear(driver.name(), vm, Some(notice.guest));
                host.wake(vm);
            }
            Err(RecvError::Lagged(_)) => {
                let before = host.vms.all_news();
                match driver.list().await {
                    Ok(guests) => {
                        let vms: Vec<VmId> = guests.iter().map(|guest: &Guest| guest.vm).collect();
                        host.vms.hear_all(driver.name(), guests, &before);
                        vms.into_iter().for_each(|vm| host.wake(vm));
                    }
                    Err(error) => {
                        tracing::error!(%error, "missed notices of a driver, and could not list its guests");
                    }
                }
            }
            Err(RecvError::Closed) => return,
        }
    }
}
