//! Starts guests: writes the record, defines the domain, starts its process. Removes guests whose start has failed.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::capabilities::{DriverName, DriverPower};
use dunlin_model::migration::Endpoint;
use dunlin_model::vm::DiskBus;
use dunlin_model::{Name, VmId};

use super::client::Client;
use super::destination::Destination;
use super::foreign::Mark;
use super::link::{Site, domain};
use super::offers::Offers;
use super::record::Record;
use super::wire::Fault;
use super::wire::calls::{
    DomainCreate, DomainCreateWithFlags, DomainDefineXml, DomainDestroy, DomainGetBlockInfo, DomainGetXml,
    DomainIsActive, DomainRestore, DomainRestoreFlags, DomainResume, DomainUndefineFlags,
};
use super::wire::fault::NO_DOMAIN;
use super::{console, container_start, fail, fail_io, failed, foreign, launch, migration, roots};
use crate::DriverError;
use crate::error::DriverErrorKind;
use crate::hypervisor::{DriverResult, Guest, Launch, LaunchMode};

/// Deadline of a whole start. A restore reads all memory from disk.
pub(super) const START_DEADLINE: Duration = Duration::from_secs(900);
/// Flag to start a domain with stopped vCPUs.
const CREATE_PAUSED: u32 = 1;
/// Flags for the state after a restore, whatever it was when the guest was saved.
const RESTORE_RUNNING: u32 = 2;
const RESTORE_PAUSED: u32 = 4;
/// Flags to get the definition with passwords, also of a running domain.
pub(super) const XML_SECURE_INACTIVE: u32 = 1 | XML_INACTIVE;
pub(super) const XML_INACTIVE: u32 = 2;
/// Flags to undefine a domain with everything that belongs to it: managed save, metadata of snapshots and checkpoints, UEFI variables.
const UNDEFINE_ALL: u32 = 1 | 2 | 4 | 16;
/// The same, but the file with the UEFI variables is kept.
const UNDEFINE_BUT_VARIABLES: u32 = 1 | 2 | 8 | 16;

/// See [`crate::Hypervisor::start`].
pub(super) async fn start(site: &Arc<Site>, mut launch: Launch) -> DriverResult<Guest> {
    let vm = launch.vm;
    let _claim = site.guests.claim(vm, "start")?;
    let (client, offers) = site.connected("start").await?;
    let incoming = incoming(site, &launch, &offers)?;
    if let Some(record) = site.guests.record(vm).filter(|record| record.started) {
        site.look(&client, vm, "start").await?;
        if let Some(guest) = stands_for(site, &record, &launch)? {
            return Ok(guest);
        }
    }
    let (xml, is_theirs) = definition(site, &client, &offers, &mut launch).await?;
    let record = Record {
        ever_ran: !launch.paused && incoming.is_none(),
        incoming,
        has_display: launch.spec.vnc.is_some(),
        adopted: is_theirs,
        ..Record::new(vm, launch.name.clone(), launch.incarnation)
    };
    site.guests.place(record).await?;
    if let Err(error) = bring_up(site, (&client, &offers), &launch, xml).await {
        if is_theirs {
            // The domain was off before, so a process that runs now is of this start.
            let _ = client.call(&DomainDestroy { domain: domain(vm) }).await;
        }
        clear(site, &client, vm, "start").await?;
        return Err(error);
    }
    // An event may have told of the process of an attempt that was given up.
    site.guests.note(vm, |seen| seen.pid = None);
    if !launch.paused && !matches!(launch.mode, LaunchMode::Incoming { .. }) {
        site.guests.note(vm, |seen| seen.resumed_at_ms = Some(crate::clock::now_ms()));
    }
    console::serve(site, vm, &offers);
    let disks = launch.disks.iter().map(|disk| (&disk.name, disk.bus, disk.shared || disk.read_only));
    note_disks(site, (&client, &offers), vm, disks).await?;
    site.guests.came_up(vm, "start").await?;
    site.look(&client, vm, "start").await?;
    let gone = || fail("start", DriverErrorKind::Refused, "the guest exited right after starting");
    site.guests.guest(vm).ok_or_else(gone)
}

/// The document of the domain, and whether it is based on the definition of an adopted one. Disks of containers get short paths.
async fn definition(
    site: &Site,
    client: &Client,
    offers: &Offers,
    launch: &mut Launch,
) -> DriverResult<(String, bool)> {
    let vm = launch.vm;
    let log = site.guests.files.log(vm);
    let log = log
        .to_str()
        .ok_or_else(|| fail("start", DriverErrorKind::Refused, "the agent's folder is not UTF-8"))?;
    let mut theirs = theirs(site, client, vm).await?;
    if theirs.is_some() && matches!(launch.mode, LaunchMode::Incoming { .. }) {
        // This definition is left from before the guest has moved away. It arrives with its own, and libvirt would keep
        // the old reason for its end.
        undefine_with(client, vm, "start", UNDEFINE_BUT_VARIABLES).await?;
        theirs = None;
    }
    if offers.is_lxc() && site.config.is_local() {
        for disk in &mut launch.disks {
            disk.path = roots::short(vm, &disk.path).map_err(|e| fail_io("start", &e))?;
        }
    }
    let xml =
        launch::domain_of(launch, offers, log, theirs.as_deref()).inspect_err(|_| drop(roots::remove(vm)))?;
    Ok((xml, theirs.is_some()))
}

/// The definition of a domain that was not written by the cluster, because it was adopted. It must not be replaced.
async fn theirs(site: &Site, client: &Client, vm: VmId) -> DriverResult<Option<String>> {
    let verb = "start";
    if site.guests.record(vm).is_some_and(|record| !record.adopted) {
        return Ok(None);
    }
    let xml = match client.call(&DomainGetXml { domain: domain(vm), flags: XML_SECURE_INACTIVE }).await {
        Ok(xml) => xml,
        Err(error) if error.is(NO_DOMAIN) => return Ok(None),
        Err(error) => return Err(failed(verb, &error)),
    };
    if client.call(&DomainIsActive { domain: domain(vm) }).await.map_err(|e| failed(verb, &e))? != 0 {
        return Err(fail(verb, DriverErrorKind::Busy, "libvirt runs an unmanaged domain with this UUID"));
    }
    Ok(Some(xml))
}

/// The endpoint, if the guest is to arrive by migration.
fn incoming(site: &Site, launch: &Launch, offers: &Offers) -> DriverResult<Option<Endpoint>> {
    let LaunchMode::Incoming { listen, terms } = &launch.mode else { return Ok(None) };
    // Encryption is configured at the daemon, not by the terms of a migration.
    if !offers.powers.contains(&DriverPower::Migrate) || terms.tls.is_some() {
        return Err(DriverError::unsupported(DriverName::Libvirt, "start"));
    }
    let log = site.guests.files.log(launch.vm);
    let destination = Destination::of(launch, offers, listen, &log.to_string_lossy());
    Ok(Some(destination.endpoint(&site.config.peer_at(listen))))
}

/// Records which disks only this host reaches, with their virtual sizes. `disks` has the name and the bus of each,
/// and whether it is read-only or reached by other hosts.
pub(super) async fn note_disks<'a>(
    site: &Arc<Site>,
    (client, offers): (&Client, &Offers),
    vm: VmId,
    disks: impl Iterator<Item = (&'a Name, DiskBus, bool)> + Clone,
) -> DriverResult<()> {
    let names = launch::targets(disks.clone().map(|(name, bus, _)| (name, bus)), offers);
    let (mut local, mut shared) = (Vec::new(), Vec::new());
    for (target, (name, _, is_shared)) in names.iter().zip(disks) {
        if is_shared {
            shared.push(target.to_string());
            continue;
        }
        let ask = DomainGetBlockInfo { domain: domain(vm), path: target.to_string(), flags: 0 };
        // Not every hypervisor knows the size. Then the destination reads it from the file.
        let bytes = client.call(&ask).await.map_or(0, |info| info.capacity);
        local.push((target.to_string(), name.clone(), bytes));
    }
    let noted = |record: &mut Record| (record.local_disks, record.shared_disks) = (local, shared);
    site.guests.amend(vm, "start", noted).await
}

/// The existing guest, if it has the wanted incarnation. `None` if a new one may take its place.
fn stands_for(site: &Site, record: &Record, launch: &Launch) -> DriverResult<Option<Guest>> {
    let words =
        format!("incarnation {} exists, {} was to be started", record.incarnation, launch.incarnation);
    let guest = site.guests.guest(launch.vm);
    let ended = site.guests.record(launch.vm).is_none_or(|record| record.ended.is_some());
    match launch.incarnation.cmp(&record.incarnation) {
        std::cmp::Ordering::Less => Err(fail("start", DriverErrorKind::Refused, words)),
        std::cmp::Ordering::Equal => Ok(guest),
        std::cmp::Ordering::Greater if ended => Ok(None),
        std::cmp::Ordering::Greater => Err(fail("start", DriverErrorKind::Busy, words)),
    }
}

async fn bring_up(
    site: &Site,
    (client, offers): (&Client, &Offers),
    launch: &Launch,
    xml: String,
) -> DriverResult<()> {
    let verb = "start";
    let vm = launch.vm;
    let say = |error: &super::ClientError| failed(verb, error);
    let active = client.call(&DomainIsActive { domain: domain(vm) }).await;
    if active.is_ok_and(|active| active != 0) {
        return Err(fail(verb, DriverErrorKind::Busy, "libvirt runs an unmanaged domain with this UUID"));
    }
    client.call(&DomainDefineXml { xml: xml.clone(), flags: 0 }).await.map_err(|e| say(&e))?;
    if site.guests.record(vm).is_some_and(|record| record.adopted) {
        foreign::mark(client, vm, Some(Mark { incarnation: launch.incarnation, adopted: true })).await?;
    }
    match &launch.mode {
        LaunchMode::Restore(file) => {
            if !offers.powers.contains(&DriverPower::Save) {
                return Err(DriverError::unsupported(DriverName::Libvirt, verb));
            }
            // libvirt's own message about a missing file would be about the machine of the daemon.
            std::fs::metadata(file)
                .map_err(|e| fail(verb, DriverErrorKind::Refused, format!("{}: {e}", file.display())))?;
            restore(client, launch, file.to_string_lossy().into_owned()).await
        }
        // Defining it is enough. The source's agent has the daemon start it.
        LaunchMode::Incoming { .. } => Ok(()),
        LaunchMode::Boot if launch.paused => {
            let create = DomainCreateWithFlags { domain: domain(vm), flags: CREATE_PAUSED };
            match client.call_long(&create, START_DEADLINE).await {
                // The guest must not run at all, so it cannot be started and then paused.
                Err(error) if error.fault().is_some_and(Fault::is_about_flags) => Err(fail(
                    verb,
                    DriverErrorKind::Unsupported,
                    "this hypervisor cannot start a guest paused",
                )),
                done => done.map(drop).map_err(|e| say(&e)),
            }
        }
        LaunchMode::Boot if offers.is_lxc() => container_start::create(client, vm).await.map_err(|e| say(&e)),
        LaunchMode::Boot => {
            client.call_long(&DomainCreate { domain: domain(vm) }, START_DEADLINE).await.map_err(|e| say(&e))
        }
    }
}

async fn restore(client: &Client, launch: &Launch, from: String) -> DriverResult<()> {
    let say = |error: &super::ClientError| failed("start", error);
    let flags = if launch.paused { RESTORE_PAUSED } else { RESTORE_RUNNING };
    let restore = DomainRestoreFlags { from: from.clone(), xml: None, flags };
    match client.call_long(&restore, START_DEADLINE).await {
        Err(error) if error.fault().is_some_and(Fault::is_about_flags) => {}
        done => return done.map_err(|e| say(&e)),
    }
    // This driver of libvirt has no such flags, and restores the state at the time of the save. The guest could run although it should not.
    if launch.paused {
        return Err(DriverError::unsupported(DriverName::Libvirt, "start"));
    }
    client.call_long(&DomainRestore { from }, START_DEADLINE).await.map_err(|e| say(&e))?;
    match client.call(&DomainResume { domain: domain(launch.vm) }).await {
        Err(error) if error.fault().is_none() => Err(say(&error)),
        // An error means that it runs already.
        _ => Ok(()),
    }
}

/// Removes a guest whose start has failed, and everything that was made for it except its log.
pub(super) async fn clear(site: &Site, client: &Client, vm: VmId, verb: &'static str) -> DriverResult<()> {
    if site.guests.record(vm).is_some_and(|record| record.adopted) {
        // The domain was adopted, so its definition is kept.
        return site.guests.remove(vm, verb);
    }
    // An error means that it does not run, or is not even defined.
    let _ = client.call(&DomainDestroy { domain: domain(vm) }).await;
    undefine(client, vm, verb).await?;
    site.guests.remove(vm, verb)
}

/// Removes the definition of a domain. Succeeds if there is none.
pub(super) async fn undefine(client: &Client, vm: VmId, verb: &'static str) -> DriverResult<()> {
    undefine_with(client, vm, verb, UNDEFINE_ALL).await
}

async fn undefine_with(client: &Client, vm: VmId, verb: &'static str, all: u32) -> DriverResult<()> {
    for flags in [all, 0] {
        match client.call(&DomainUndefineFlags { domain: domain(vm), flags }).await {
            Ok(()) => break,
            Err(error) if error.is(NO_DOMAIN) => break,
            // Not every driver of libvirt knows all flags.
            Err(error) if error.fault().is_some() && flags != 0 => {}
            Err(error) => return Err(failed(verb, &error)),
        }
    }
    roots::remove(vm).map_err(|e| fail_io(verb, &e))
}

/// Removes guests whose start an earlier agent did not complete. Those that libvirt did start are taken over.
pub(super) async fn sweep(site: &Arc<Site>, client: &Client) -> DriverResult<()> {
    for vm in site.guests.all() {
        let unfinished = site.guests.record(vm).is_some_and(|record| !record.started);
        // Skipped if a verb is working on the guest.
        let Ok(_claim) = site.guests.claim(vm, "list") else { continue };
        migration::take_over(site, client, vm).await?;
        if !unfinished || site.guests.record(vm).is_none_or(|record| record.started) {
            continue;
        }
        let active = client.call(&DomainIsActive { domain: domain(vm) }).await;
        if active.is_ok_and(|active| active != 0) {
            site.guests.came_up(vm, "list").await?;
        } else {
            clear(site, client, vm, "list").await?;
        }
    }
    site.guests.files.prepare().map_err(|e| fail_io("list", &e))
}
