//! The verbs for guests that exist.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::capabilities::DriverName;
use dunlin_model::observed::{EndCause, Sample};
use dunlin_model::{Incarnation, VmId};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::client::{Client, ClientResult};
use super::destination::is_adopted;
use super::foreign::Mark;
use super::link::{Site, domain};
use super::record::{Record, Stage};
use super::wire::calls::{
    ConnectGetAllDomainStats, DomainDestroy, DomainGetInfo, DomainGetXml, DomainPmWakeup, DomainReset,
    DomainResume, DomainSave, DomainSetLifecycleAction, DomainShutdown, DomainSuspend,
};
use super::wire::fault::{INTERNAL_ERROR, NO_DOMAIN, OPERATION_INVALID, SYSTEM_ERROR};
use super::wire::types::{DomainStats, Param};
use super::wire::xdr::List;
use super::{fail, failed, foreign, migration, power_button, start};
use crate::DriverError;
use crate::clock::now_ms;
use crate::error::DriverErrorKind;
use crate::hypervisor::{DriverResult, Guest, Halted, Run};

/// Deadline of a save, which writes all memory to disk.
const SAVE_DEADLINE: Duration = Duration::from_secs(3600);
/// Deadline to destroy a guest. libvirt asks the process to end, waits ten seconds, kills it, and waits again.
const DESTROY_DEADLINE: Duration = Duration::from_secs(60);
/// Pause between two attempts to destroy a guest. Each takes libvirt some seconds.
const DESTROY_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// How long a resumed guest has to run until its disks are believed to work again. A failed write is repeated at once.
const TRIAL: Duration = Duration::from_secs(1);
/// Flags that apply a change to the running domain and to its definition.
pub(super) const AFFECT_LIVE: u32 = 1;
pub(super) const AFFECT_CONFIG: u32 = 2;
/// What happens after a power-off.
const ON_POWEROFF: u32 = 0;
const ACTION_DESTROY: u32 = 0;
const ACTION_RESTART: u32 = 1;
/// The kind of metadata that other programs may add to a domain.
pub(super) const METADATA_ELEMENT: i32 = 2;
/// Wanted statistics of each domain: CPU time, memory, vCPUs.
const STATS: u32 = 2 | 4 | 8;
/// Flag that selects running domains.
const STATS_ACTIVE: u32 = 1;

/// The state of the guest after a verb.
async fn seen(site: &Site, client: &Client, vm: VmId, verb: &'static str) -> DriverResult<Guest> {
    site.look(client, vm, verb).await?;
    let none = || fail(verb, DriverErrorKind::NotFound, format!("there is no guest of VM {vm}"));
    site.guests.guest(vm).ok_or_else(none)
}

pub(super) async fn shutdown(site: &Site, vm: VmId) -> DriverResult<()> {
    let verb = "shutdown";
    site.guests.living(vm, verb)?;
    let (client, offers) = site.connected(verb).await?;
    if offers.is_lxc() {
        return power_button::press(site, &client, vm).await;
    }
    client.call(&DomainShutdown { domain: domain(vm) }).await.map_err(|e| failed(verb, &e))
}

pub(super) async fn reboot_on_shutdown(site: &Site, vm: VmId, reboot: bool) -> DriverResult<()> {
    let verb = "reboot_on_shutdown";
    let record = site.guests.living(vm, verb)?;
    let (client, offers) = site.connected(verb).await?;
    if !offers.reboots {
        return Err(DriverError::unsupported(DriverName::Libvirt, verb));
    }
    let _claim = site.guests.claim(vm, verb)?;
    let action = if reboot { ACTION_RESTART } else { ACTION_DESTROY };
    let call = DomainSetLifecycleAction { domain: domain(vm), kind: ON_POWEROFF, action, flags: AFFECT_LIVE };
    client.call(&call).await.map_err(|e| failed(verb, &e))?;
    if record.reboot_on_shutdown != reboot {
        site.guests.amend(vm, verb, |record| record.reboot_on_shutdown = reboot).await?;
    }
    Ok(())
}

pub(super) async fn reset(site: &Site, vm: VmId) -> DriverResult<()> {
    site.guests.living(vm, "reset")?;
    let client = site.client("reset").await?;
    let reset = DomainReset { domain: domain(vm), flags: 0 };
    client.call(&reset).await.map_err(|e| failed("reset", &e))
}

pub(super) async fn destroy(site: &Site, vm: VmId) -> DriverResult<()> {
    let verb = "destroy";
    let Some(record) = site.guests.record(vm).filter(|record| record.ended.is_none()) else { return Ok(()) };
    let client = site.client(verb).await?;
    if !record.started {
        let _claim = site.guests.claim(vm, verb)?;
        return start::clear(site, &client, vm, verb).await;
    }
    // The guest is not reserved, so that this also ends one on which another verb hangs.
    let halted = site.guests.seen(vm).and_then(|seen| seen.halted);
    let crashed = halted.is_some_and(|halted| halted.halt.cause.is_crash());
    let cause = if crashed { EndCause::Died } else { EndCause::Told };
    site.guests.amend(vm, verb, |record| record.ending = record.ending.or(Some(cause))).await?;
    migration::end_sent(site, vm).await;
    match kill(&client, vm).await {
        Err(error) if !error.is(NO_DOMAIN) && !error.is(OPERATION_INVALID) => {
            return Err(failed(verb, &error));
        }
        _ => {}
    }
    site.migrations.drop_of(vm);
    if record.incoming.is_some() {
        // Without its definition, the source sees that the guest is no longer expected.
        start::undefine(&client, vm, verb).await?;
    }
    match seen(site, &client, vm, verb).await?.run {
        Run::Ended(..) => Ok(()),
        run => {
            Err(fail(verb, DriverErrorKind::Transient, format!("libvirt says it is gone, but it is {run:?}")))
        }
    }
}

/// Destroys a domain. A process that waits for its disk only ends when that answers. libvirt gives up after some
/// seconds, so it is asked again.
async fn kill(client: &Client, vm: VmId) -> ClientResult<()> {
    let end = Instant::now() + DESTROY_DEADLINE;
    loop {
        let told = client.call_at_once(&DomainDestroy { domain: domain(vm) }, DESTROY_DEADLINE).await;
        match told {
            Err(error) if error.is(INTERNAL_ERROR) || error.is(SYSTEM_ERROR) => {
                if Instant::now() + DESTROY_AGAIN_AFTER > end {
                    return Err(error);
                }
            }
            told => return told,
        }
        sleep(DESTROY_AGAIN_AFTER).await;
    }
}

pub(super) async fn forget(site: &Site, vm: VmId) -> DriverResult<()> {
    let verb = "forget";
    let _claim = site.guests.claim(vm, verb)?;
    let Some(record) = site.guests.record(vm) else { return Ok(()) };
    if record.ended.is_none() {
        return Err(fail(verb, DriverErrorKind::Refused, "its process still exists"));
    }
    // The definition of an adopted domain is kept, unless the guest lives on elsewhere.
    let sent = record.outgoing.as_ref().is_some_and(|outgoing| matches!(outgoing.stage, Stage::Sent(_)));
    let client = site.client(verb).await?;
    // Nor is it kept if the guest was expected here and never arrived.
    let waited = record.incoming.is_some();
    if !sent && !waited && (record.adopted || came_adopted(&client, vm).await) {
        foreign::mark(&client, vm, None).await?;
    } else {
        start::undefine(&client, vm, verb).await?;
    }
    site.guests.remove(vm, verb)
}

/// Whether the guest has come from a host on which it was adopted, with its definition.
async fn came_adopted(client: &Client, vm: VmId) -> bool {
    let ask = DomainGetXml { domain: domain(vm), flags: start::XML_SECURE_INACTIVE };
    client.call(&ask).await.is_ok_and(|xml| is_adopted(&xml))
}

pub(super) async fn pause(site: &Arc<Site>, vm: VmId) -> DriverResult<Guest> {
    let verb = "pause";
    site.guests.living(vm, verb)?;
    let _claim = site.guests.claim(vm, verb)?;
    let client = site.client(verb).await?;
    migration::hand_back(site, vm, verb).await?;
    let guest = seen(site, &client, vm, verb).await?;
    match guest.run {
        Run::Running => {}
        Run::Arrived => {
            site.guests.amend(vm, verb, |record| record.incoming = None).await?;
            return standing(seen(site, &client, vm, verb).await?, verb);
        }
        _ => return standing(guest, verb),
    }
    client.call(&DomainSuspend { domain: domain(vm) }).await.map_err(|e| failed(verb, &e))?;
    standing(seen(site, &client, vm, verb).await?, verb)
}

/// Checks that a guest is not running, and has neither ended nor is still arriving.
fn standing(guest: Guest, verb: &'static str) -> DriverResult<Guest> {
    match &guest.run {
        Run::Ended(_, words) => {
            Err(fail(verb, DriverErrorKind::NotFound, format!("the guest has ended: {words}")))
        }
        Run::Incoming => Err(fail(verb, DriverErrorKind::Refused, "its memory has not arrived yet")),
        _ => Ok(guest),
    }
}

pub(super) async fn resume(site: &Arc<Site>, vm: VmId) -> DriverResult<Guest> {
    let verb = "resume";
    let record = site.guests.living(vm, verb)?;
    let _claim = site.guests.claim(vm, verb)?;
    let client = site.client(verb).await?;
    migration::hand_back(site, vm, verb).await?;
    let guest = seen(site, &client, vm, verb).await?;
    if !matches!(guest.run, Run::Paused | Run::Arrived) {
        return standing(guest, verb);
    }
    if !record.ever_ran || record.incoming.is_some() {
        let runs = |record: &mut Record| (record.ever_ran, record.incoming) = (true, None);
        site.guests.amend(vm, verb, runs).await?;
    }
    match &guest.halted {
        Some(halted) if halted.halt.cause.is_crash() => {
            let words = format!("{}: {}", halted.halt.message, halted.halt.cause.advice());
            return Err(fail(verb, DriverErrorKind::Refused, words));
        }
        Some(halted) if halted.halt.cause.is_of_disks() => return try_on(site, &client, vm, halted).await,
        Some(_) => {
            let wake = DomainPmWakeup { domain: domain(vm), flags: 0 };
            client.call(&wake).await.map_err(|e| failed(verb, &e))?;
        }
        None => {
            client.call(&DomainResume { domain: domain(vm) }).await.map_err(|e| failed(verb, &e))?;
        }
    }
    site.guests.note(vm, |seen| seen.resumed_at_ms = Some(now_ms()));
    standing(seen(site, &client, vm, verb).await?, verb)
}

/// Resumes a guest that a disk had halted, and waits whether it stops again at once. Until that is known, nothing is published.
async fn try_on(site: &Site, client: &Client, vm: VmId, before: &Halted) -> DriverResult<Guest> {
    let verb = "resume";
    site.guests.note(vm, |seen| seen.on_trial = true);
    let resumed = client.call(&DomainResume { domain: domain(vm) }).await;
    if resumed.is_ok() {
        sleep(TRIAL).await;
    }
    site.guests.note(vm, |seen| (seen.on_trial, seen.halted) = (false, None));
    site.look(client, vm, verb).await?;
    site.guests.note(vm, |seen| match seen.halted.take() {
        Some(again) => seen.halted = Some(Halted::again(before, again.halt, now_ms())),
        None => seen.resumed_at_ms = Some(now_ms()),
    });
    site.guests.tell(vm);
    resumed.map_err(|e| failed(verb, &e))?;
    standing(seen(site, client, vm, verb).await?, verb)
}

pub(super) async fn adopt_incarnation(site: &Site, vm: VmId, incarnation: Incarnation) -> DriverResult<()> {
    let verb = "adopt_incarnation";
    if !site.guests.may_adopt(vm, incarnation)? {
        return Ok(());
    }
    let _claim = site.guests.claim(vm, verb)?;
    site.guests.amend(vm, verb, |record| record.incarnation = incarnation).await?;
    migration::end_job(site, vm);
    // The record counts. The mark in the metadata is for administrators, and for the next host of the guest.
    let Ok(client) = site.client(verb).await else { return Ok(()) };
    let adopted = site.guests.record(vm).is_some_and(|record| record.adopted);
    let adopted = adopted || came_adopted(&client, vm).await;
    let mark = Mark { incarnation, adopted };
    if let Err(error) = foreign::mark(&client, vm, Some(mark)).await {
        tracing::debug!(%vm, %error, "the incarnation is not in the domain's metadata");
    }
    Ok(())
}

/// Whether the guest was saved to this file.
fn is_saved(record: &Record, file: &PathBuf) -> bool {
    record.saved.as_ref() == Some(file) && matches!(record.ended, Some((EndCause::Told, _)))
}

pub(super) async fn save(site: &Site, vm: VmId, file: PathBuf) -> DriverResult<u64> {
    let verb = "save";
    let _claim = site.guests.claim(vm, verb)?;
    if site.guests.record(vm).is_some_and(|record| is_saved(&record, &file)) {
        return durable(file).await;
    }
    site.guests.living(vm, verb)?;
    let client = site.client(verb).await?;
    let to = file.to_str().map(str::to_owned);
    let to = to.ok_or_else(|| fail(verb, DriverErrorKind::Refused, "libvirt needs a path in UTF-8"))?;
    let begun = |record: &mut Record| {
        (record.saved, record.ending) = (Some(file.clone()), Some(EndCause::Told));
    };
    site.guests.amend(vm, verb, begun).await?;
    if let Err(error) = client.call_long(&DomainSave { domain: domain(vm), to }, SAVE_DEADLINE).await {
        // libvirt is asked whether the guest still exists.
        site.guests.amend(vm, verb, |record| (record.saved, record.ending) = (None, None)).await?;
        site.look(&client, vm, verb).await?;
        let _ = std::fs::remove_file(&file);
        return Err(failed(verb, &error));
    }
    site.look(&client, vm, verb).await?;
    durable(file).await
}

/// Makes a file durable and returns its length, bytes.
async fn durable(file: PathBuf) -> DriverResult<u64> {
    let synced = tokio::task::spawn_blocking(move || {
        let open = std::fs::File::open(&file)?;
        open.sync_all()?;
        if let Some(folder) = file.parent() {
            std::fs::File::open(folder)?.sync_all()?;
        }
        Ok(open.metadata()?.len())
    });
    let synced: std::io::Result<u64> = synced.await.expect("reading a file's length does not panic");
    synced.map_err(|e| {
        fail("save", DriverErrorKind::Refused, format!("cannot read the file that libvirt saved: {e}"))
    })
}

pub(super) async fn sample(site: &Site) -> DriverResult<Vec<Sample>> {
    let verb = "sample";
    let (client, offers) = site.connected(verb).await?;
    let running = |guest: &Guest| !matches!(guest.run, Run::Ended(..));
    let living = || site.guests.list().into_iter().filter(running).map(|guest| guest.vm);
    if !offers.stats {
        return one_by_one(&client, living().collect()).await;
    }
    let ask = ConnectGetAllDomainStats { domains: List(Vec::new()), stats: STATS, flags: STATS_ACTIVE };
    let List(all) = client.call(&ask).await.map_err(|e| failed(verb, &e))?;
    let ours = |stats: &DomainStats| {
        let vm = VmId(Uuid::from_bytes(stats.domain.uuid));
        site.guests.record(vm).filter(|record| record.started && record.ended.is_none())?;
        Some(measured(vm, &stats.params.0))
    };
    let mut samples: Vec<Sample> = all.iter().filter_map(ours).collect();
    // Not every hypervisor includes the memory.
    samples.retain(|sample| sample.rss_mib > 0);
    let told: BTreeSet<VmId> = samples.iter().map(|sample| sample.vm).collect();
    samples.extend(one_by_one(&client, living().filter(|vm| !told.contains(vm)).collect()).await?);
    Ok(samples)
}

fn measured(vm: VmId, params: &[Param]) -> Sample {
    let number =
        |field: &str| params.iter().find(|param| param.field == field).and_then(|param| param.value.number());
    let is_delay = |field: &str| field.starts_with("vcpu.") && field.ends_with(".delay");
    let delays =
        params.iter().filter(|param| is_delay(&param.field)).filter_map(|param| param.value.number());
    let memory_kib = number("balloon.rss").or_else(|| number("balloon.current")).unwrap_or_default();
    Sample {
        vm,
        cpu_ms: number("cpu.time").unwrap_or_default() / 1_000_000,
        wait_ms: delays.fold(0, u64::saturating_add) / 1_000_000,
        rss_mib: memory_kib.div_ceil(1024),
        dirty_mib_s: None,
        stalls: Default::default(),
    }
}

async fn one_by_one(client: &Client, vms: Vec<VmId>) -> DriverResult<Vec<Sample>> {
    let mut samples = Vec::new();
    for vm in vms {
        match client.call(&DomainGetInfo { domain: domain(vm) }).await {
            Ok(info) => samples.push(Sample {
                vm,
                cpu_ms: info.cpu_time_ns / 1_000_000,
                wait_ms: 0,
                rss_mib: info.memory_kib.div_ceil(1024),
                dirty_mib_s: None,
                stalls: Default::default(),
            }),
            Err(error) if error.fault().is_some() => {}
            Err(error) => return Err(failed("sample", &error)),
        }
    }
    Ok(samples)
}
