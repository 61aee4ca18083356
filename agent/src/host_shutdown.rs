//! Shuts down the guests of this host before its machine goes off.
//!
//! The agent has ended by then: a leader that heard of the ends would have it start the guests again. While no agent is there it
//! concludes nothing. Each guest is noted in the journal before it is asked, so that the next agent takes its end for the host's doing.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_drivers::Hypervisor;
use dunlin_drivers::hypervisor::{Guest, Run};
use dunlin_model::VmId;
use dunlin_model::task::Act;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::config::Config;
use crate::environment::Environment;
use crate::journal::{Journal, Record};
use crate::{Error, open_drivers};

/// Between two presses of a power button: a guest that is booting does not hear the first ones.
const PRESS_EVERY: Duration = Duration::from_secs(2);

/// Shuts down every guest of this host, and powers off those that are still on after `patience`. Refused while an agent runs.
pub fn stop_guests(config: Config, patience: Duration) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let deadline = Instant::now() + patience;
        let lock = crate::identity::lock(&config.data_dir)?;
        let drivers = open_drivers(&config).await?;
        let files = Environment::this_machine().files;
        let (journal, records, _) = Journal::open(config.data_dir.join("vms"), files, lock)?;
        let records: BTreeMap<VmId, Record> = records.into_iter().map(|record| (record.vm, record)).collect();
        let stops = drivers.iter().map(|driver| stop_guests_of(&**driver, &journal, &records, deadline));
        join_all(stops).await;
        Ok(())
    })
}

/// The same for the guests of one driver. Left alone are those that are being saved, received or handed over, and those of VMs whose
/// records cannot be read.
async fn stop_guests_of(
    driver: &dyn Hypervisor,
    journal: &Journal,
    records: &BTreeMap<VmId, Record>,
    deadline: Instant,
) {
    let name = driver.name();
    let guests = match driver.list().await {
        Ok(guests) => guests,
        Err(error) => {
            tracing::error!(driver = %name, %error, "the guests of a driver cannot be seen, and end with their host");
            return;
        }
    };
    let known = guests.into_iter().filter_map(|guest| Some((records.get(&guest.vm)?, guest)));
    let to_stop =
        known.filter(|(record, guest)| is_on(guest) && !is_under_way(record, |act| matches!(act, Act::Save)));
    let noted = join_all(to_stop.map(|(record, guest)| note(driver, journal, record, guest))).await;
    let on: Vec<Guest> = noted.into_iter().flatten().collect();
    tracing::info!(driver = %name, guests = on.len(), "shutting down the guests of this host");
    let left = shut_down(driver, on, deadline).await;
    join_all(left.iter().map(|guest| power_off(driver, guest))).await;
    tracing::info!(driver = %name, powered_off = left.len(), "the guests of this host are off");
}

const fn is_on(guest: &Guest) -> bool {
    matches!(guest.run, Run::Running | Run::Paused)
}

/// Was the agent at such an act when it ended?
fn is_under_way(record: &Record, is_such: impl Fn(&Act) -> bool) -> bool {
    record.acts.values().any(|act| act.ended.is_none() && is_such(&act.act))
}

/// Notes that the host ends this guest, unless a user was shutting it down already. None: that could not be written, and its VM would
/// stay off if the guest were asked now.
async fn note(driver: &dyn Hypervisor, journal: &Journal, record: &Record, guest: Guest) -> Option<Guest> {
    let vm = guest.vm;
    if !is_under_way(record, |act| matches!(act, Act::Shutdown { .. })) {
        let noted = Record { host_shutdown: Some(guest.incarnation), ..record.clone() };
        if let Err(error) = journal.keep(noted).await {
            tracing::error!(%vm, name = %guest.name, %error, "a guest is not shut down, and ends with its host");
            return None;
        }
    }
    if is_under_way(record, |act| matches!(act, Act::Reboot { .. }))
        && let Err(error) = driver.reboot_on_shutdown(vm, false).await
    {
        tracing::warn!(%vm, name = %guest.name, %error, "a guest may start again instead of shutting down");
    }
    Some(guest)
}

/// Presses the power buttons of these guests until none of them runs, or the time is over. Returns those that are still on: one that
/// is paused hears nothing.
async fn shut_down(driver: &dyn Hypervisor, mut on: Vec<Guest>, deadline: Instant) -> Vec<Guest> {
    while on.iter().any(|guest| guest.run == Run::Running) && Instant::now() < deadline {
        let running = on.iter().filter(|guest| guest.run == Run::Running);
        // One that does not answer must not take the time of the others.
        let _ = timeout_at(deadline, join_all(running.map(|guest| press(driver, guest.vm)))).await;
        sleep_until(deadline.min(Instant::now() + PRESS_EVERY)).await;
        match driver.list().await {
            Ok(guests) => {
                let asked = |guest: &Guest| on.iter().any(|one| one.vm == guest.vm);
                on = guests.into_iter().filter(|guest| is_on(guest) && asked(guest)).collect();
            }
            Err(error) => tracing::warn!(driver = %driver.name(), %error, "cannot see which guests are off"),
        }
    }
    on
}

async fn press(driver: &dyn Hypervisor, vm: VmId) {
    if let Err(error) = driver.shutdown(vm).await {
        tracing::debug!(%vm, %error, "could not press a power button; trying again");
    }
}

/// Ends a guest while the storage under its disks is there.
async fn power_off(driver: &dyn Hypervisor, guest: &Guest) {
    let (vm, name) = (guest.vm, &guest.name);
    tracing::warn!(%vm, %name, "a guest did not shut down, and is powered off");
    if let Err(error) = driver.destroy(vm).await {
        tracing::error!(%vm, %name, %error, "a guest could not be powered off, and ends with its host");
    }
}
