//! The steps of libvirt's migration protocol, version 3, with one connection to each daemon. When they are taken is
//! decided in [`migration`](super).

use std::time::Duration;

use dunlin_model::VmId;
use dunlin_model::migration::MigrationLimits;
use dunlin_model::observed::SendProgress;
use tokio::time::sleep;

use crate::libvirt::client::{Client, ClientResult, Uri};
use crate::libvirt::destination::{
    Destination, incarnation_of, is_adopted, name_of, renamed, unmigratable_disk,
};
use crate::libvirt::link::{Site, domain};
use crate::libvirt::record::Record;
use crate::libvirt::start::XML_SECURE_INACTIVE;
use crate::libvirt::wire::calls::{
    DomainAbortJob, DomainDefineXml, DomainGetJobStats, DomainGetXml, DomainMigrateBegin,
    DomainMigrateConfirm, DomainMigrateFinish, DomainMigratePerform, DomainMigratePrepare,
    DomainMigrateSetMaxDowntime, number_param, text_param,
};
use crate::libvirt::wire::types::{Cookie, JobParams, Param};
use crate::libvirt::wire::xdr::List;

/// Flags of a migration, as libvirt numbers them.
mod flag {
    pub(super) const LIVE: u32 = 1;
    pub(super) const PAUSED: u32 = 1 << 5;
    pub(super) const NON_SHARED_DISK: u32 = 1 << 6;
    /// The job lasts from Begin to Confirm, and ends when our connection is closed.
    pub(super) const CHANGE_PROTECTION: u32 = 1 << 8;
    /// Skips libvirt's check of the disks: the driver knows which of them are shared, and how they are cached.
    pub(super) const UNSAFE: u32 = 1 << 9;
}

/// Flags to get a domain document with passwords, and without parts that are only valid on this host.
const XML_SECURE_MIGRATABLE: u32 = 1 | XML_MIGRATABLE;
const XML_MIGRATABLE: u32 = 8;
/// How often the progress of the copy is checked.
pub(super) const PROGRESS_EVERY: Duration = Duration::from_millis(250);
/// Deadline to start a QEMU that waits for the guest. It takes a second, or four if the daemon sees this QEMU for the first time.
const PREPARE_DEADLINE: Duration = Duration::from_secs(60);
/// Deadline to complete a migration or to cancel it.
const FINISH_DEADLINE: Duration = Duration::from_secs(60);

/// A guest and its destination.
pub(super) struct Plan {
    pub(super) vm: VmId,
    /// The URI of the destination's daemon.
    pub(super) uri: Uri,
    pub(super) destination: Destination,
    pub(super) limits: MigrationLimits,
    pub(super) record: Record,
}

/// The connections to both daemons, and the state that they have exchanged.
#[derive(Clone, Debug)]
pub(super) struct Daemons {
    source: Client,
    destination: Client,
    params: JobParams,
    pub(super) cookie: Cookie,
    flags: u32,
}

/// Copies the guest until it is stopped here, with everything on the destination.
pub(super) async fn copy(site: &Site, plan: &Plan) -> Result<Daemons, String> {
    let login = site.config.login.as_ref();
    let (source, _) = Client::open(&site.config.uri, login).await.map_err(|e| e.to_string())?;
    let (destination, _) = Client::open(&plan.uri, login).await.map_err(|e| e.to_string())?;
    let name = expected_name(&destination, plan).await?;
    // Not every hypervisor supports this.
    let downtime =
        DomainMigrateSetMaxDowntime { domain: domain(plan.vm), ms: plan.limits.downtime_ms, flags: 0 };
    let _ = source.call(&downtime).await;
    let ask = DomainGetXml { domain: domain(plan.vm), flags: XML_SECURE_MIGRATABLE };
    let here = source.call(&ask).await.map_err(|e| e.to_string())?;
    if let Some(disk) = unmigratable_disk(&here, &plan.record.shared_disks) {
        return Err(format!("its disk {disk} is only on this host and cannot be migrated"));
    }
    let there = plan.destination.domain_xml(&here)?;
    if plan.record.adopted || is_adopted(&here) {
        define_adopted(&source, &destination, plan, &name).await?;
    }
    let daemons = prepare(plan, (source, destination), &name, &there).await?;
    match daemons.perform(site, plan).await {
        Ok(cookie) => Ok(Daemons { cookie, ..daemons }),
        Err(why) => {
            daemons.cancel(site, plan.vm, Cookie::default()).await;
            Err(why)
        }
    }
}

/// The name under which the destination expects the guest, which is that of its VM.
async fn expected_name(destination: &Client, plan: &Plan) -> Result<String, String> {
    // A destination that does not expect the guest any more has no definition of it, or one of another incarnation.
    let ask = DomainGetXml { domain: domain(plan.vm), flags: 0 };
    let defined = destination.call(&ask).await.unwrap_or_default();
    if incarnation_of(&defined) != Some(plan.destination.incarnation) {
        return Err("the destination does not expect this VM".to_owned());
    }
    Ok(name_of(&defined).unwrap_or_else(|| plan.record.name.to_string()))
}

/// Defines an adopted guest on the destination, by its own definition. This may have settings that the destination cannot know.
async fn define_adopted(
    source: &Client,
    destination: &Client,
    plan: &Plan,
    name: &str,
) -> Result<(), String> {
    let ask = DomainGetXml { domain: domain(plan.vm), flags: XML_SECURE_INACTIVE | XML_MIGRATABLE };
    let defined = plan.destination.domain_xml(&source.call(&ask).await.map_err(|e| e.to_string())?)?;
    let define = DomainDefineXml { xml: renamed(&defined, name), flags: 0 };
    destination.call(&define).await.map(drop).map_err(|e| e.to_string())
}

/// The parameters and flags that both daemons get in each step.
fn parameters(plan: &Plan, name: &str) -> (Vec<Param>, u32) {
    let local = plan.record.local_disks.iter();
    let mut params: Vec<Param> =
        local.map(|(target, ..)| text_param("migrate_disks", target.as_str())).collect();
    let mut flags = flag::LIVE | flag::PAUSED | flag::CHANGE_PROTECTION | flag::UNSAFE;
    if !params.is_empty() {
        flags |= flag::NON_SHARED_DISK;
    }
    params.push(text_param("destination_name", name));
    params.push(text_param("listen_address", plan.destination.address.as_str()));
    if plan.limits.bandwidth_mib_s > 0 {
        params.push(number_param("bandwidth", plan.limits.bandwidth_mib_s));
    }
    (params, flags)
}

/// Begins the migration on the source's daemon, and has the destination's start a QEMU that waits for the guest.
async fn prepare(
    plan: &Plan,
    (source, destination): (Client, Client),
    name: &str,
    xml: &str,
) -> Result<Daemons, String> {
    let (common, flags) = parameters(plan, name);
    let with = |more: &[(&str, &str)]| -> JobParams {
        let more = more.iter().map(|(field, text)| text_param(field, *text));
        List(common.iter().cloned().chain(more).collect())
    };
    let begin =
        DomainMigrateBegin { domain: domain(plan.vm), params: with(&[("destination_xml", xml)]), flags };
    let begun = source.call(&begin).await.map_err(|e| e.to_string())?;
    let address = tcp(&plan.destination.address);
    let params = with(&[("destination_xml", &begun.xml), ("migrate_uri", &address)]);
    let prepare = DomainMigratePrepare { params, cookie: begun.cookie, flags };
    let prepared = destination.call_long(&prepare, PREPARE_DEADLINE).await.map_err(|e| e.to_string())?;
    let uri = prepared.uri.unwrap_or(address);
    let params = with(&[("destination_xml", &begun.xml), ("migrate_uri", &uri)]);
    Ok(Daemons { source, destination, params, cookie: prepared.cookie, flags })
}

fn tcp(address: &str) -> String {
    if address.contains(':') { format!("tcp://[{address}]") } else { format!("tcp://{address}") }
}

impl Daemons {
    /// Copies the guest, and publishes the progress.
    async fn perform(&self, site: &Site, plan: &Plan) -> Result<Cookie, String> {
        let perform = DomainMigratePerform {
            domain: domain(plan.vm),
            destination: None,
            params: self.params.clone(),
            cookie: self.cookie.clone(),
            flags: self.flags,
        };
        let limit = Duration::from_secs(plan.limits.longest_s());
        let performed = self.source.call_long(&perform, limit);
        tokio::pin!(performed);
        loop {
            tokio::select! {
                done = &mut performed => return done.map_err(|error| error.to_string()),
                () = sleep(PROGRESS_EVERY) => {
                    let stats = DomainGetJobStats { domain: domain(plan.vm), flags: 0 };
                    if let Ok(stats) = self.source.call(&stats).await {
                        site.guests.note(plan.vm, |seen| seen.progress = progress(&stats.params.0));
                        site.guests.tell(plan.vm);
                    }
                }
            }
        }
    }

    /// Tells the destination's daemon how the copy has ended: the guest may run there, or the waiting QEMU ends.
    pub(super) async fn finish(&self, cookie: Cookie, cancelled: bool) -> ClientResult<()> {
        let finish = DomainMigrateFinish {
            params: self.params.clone(),
            cookie,
            flags: self.flags,
            cancelled: i32::from(cancelled),
        };
        self.destination.call_long(&finish, FINISH_DEADLINE).await.map(drop)
    }

    /// Tells the source's daemon how the migration has ended: the process ends, or the guest continues here.
    pub(super) async fn confirm(&self, vm: VmId, cancelled: bool) -> ClientResult<()> {
        let confirm = DomainMigrateConfirm {
            domain: domain(vm),
            params: self.params.clone(),
            cookie: Cookie::default(),
            flags: self.flags,
            cancelled: i32::from(cancelled),
        };
        self.source.call_long(&confirm, FINISH_DEADLINE).await
    }

    /// Cancels the migration on both hosts: the waiting QEMU ends, and the guest continues here as before. `cookie` is
    /// that of Perform, or empty if Perform has not ended.
    pub(super) async fn cancel(&self, site: &Site, vm: VmId, cookie: Cookie) {
        // After a deadline the job may still run, and would lock the domain for ever.
        let _ = self.source.call(&DomainAbortJob { domain: domain(vm) }).await;
        // The other daemon may be gone with the guest. Without Finish the guest never runs there.
        if let Err(error) = self.finish(cookie, true).await {
            tracing::debug!(%vm, %error, "could not cancel the migration on the destination");
        }
        if let Err(error) = self.confirm(vm, true).await {
            tracing::warn!(%vm, %error, uri = %site.config.uri_text, "could not cancel the migration on the source");
        }
    }
}

fn progress(params: &[Param]) -> SendProgress {
    let number = |field: &str| {
        let found = params.iter().find(|param| param.field == field);
        found.and_then(|param| param.value.number()).unwrap_or_default()
    };
    SendProgress {
        remaining_bytes: number("memory_remaining"),
        total_bytes: number("memory_total"),
        transferred_bytes: number("memory_processed"),
        disk_bytes: number("disk_processed"),
        disk_total_bytes: number("disk_total"),
        dirty_mib_s: number("memory_dirty_rate").saturating_mul(number("memory_page_size")) >> 20,
        passes: number("memory_iteration"),
        sent_mib_s: number("memory_bps") >> 20,
        throttle_percent: number("auto_converge_throttle"),
    }
}
