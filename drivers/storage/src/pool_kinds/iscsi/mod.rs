//! Storage pools of LUNs: asks an iSCSI target which LUNs it has. Nothing is mounted, marked or removed.

pub mod protocol;

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use dunlin_drivers::hypervisor::{LaunchDisk, NetworkSource};
use dunlin_model::VmId;
use dunlin_model::capabilities::{DriverCapabilities, DriverName, DriverPower, HostPool, Lun};
use dunlin_model::desired::PoolOrder;
use dunlin_model::iscsi::IscsiTarget;
use dunlin_model::vm::{Disk, NetworkDisk};
use tokio::net::TcpStream;
use uuid::Uuid;

use super::directory::removals::Removals;
use super::{HostView, PoolVerbs, away, silent};
use crate::pools::Pools;
use crate::volumes::{SnapshotMethod, Volume, VolumeError, VolumeVerbs};
use protocol::{IscsiError, Login};

/// Interval at which a target is asked. Each time is a login, which many targets write to their log.
const LOOK_INTERVAL: Duration = Duration::from_secs(30);
/// Longest wait for all answers of a target: the kernel would wait for minutes until a connection is there.
const ASK_MAX: Duration = Duration::from_secs(30);
/// Most names of other targets in a message. Whoever has more of them has other ways to list them.
const TARGETS_TOLD_MAX: usize = 8;
/// Redirects that are followed: a target may send a login to another of its addresses, and that one to the next.
const MOVES_MAX: usize = 3;

/// The target of a pool, whose volumes are its LUNs.
#[derive(Clone, Debug)]
pub(super) struct Iscsi(pub(super) IscsiTarget);

#[async_trait]
impl PoolVerbs for Iscsi {
    fn address(&self, _: &PoolOrder) -> String {
        self.0.to_string()
    }

    fn look_interval(&self) -> Duration {
        LOOK_INTERVAL
    }

    async fn look(&self, host: HostView<'_>, order: &PoolOrder) -> HostPool {
        look(host, order, &self.0).await
    }

    /// LUNs are never removed.
    async fn purge(&self, _: &PoolOrder, _: &mut Removals) -> BTreeSet<Uuid> {
        BTreeSet::new()
    }
}

/// The target creates, grows and deletes its LUNs.
#[async_trait]
impl VolumeVerbs for Iscsi {
    fn open(&self, pools: &Pools, _: VmId, disk: &Disk) -> Result<Volume, String> {
        let number = pools.volume(disk).and_then(|volume| volume.lun).ok_or("its volume is not known yet")?;
        let lun = self.0.disk(number).map_err(|e| e.to_string())?;
        Ok(Volume::on_network(disk, NetworkSource { disk: lun, auth: self.0.auth.clone() }))
    }

    /// The hypervisor reports a LUN that is gone. Asking here would cost another login.
    async fn exists(&self, _: &Volume) -> Result<bool, VolumeError> {
        Ok(true)
    }

    async fn size_bytes(&self, _: &Volume) -> Result<Option<u64>, VolumeError> {
        Ok(None)
    }

    fn snapshot(&self, _: &LaunchDisk) -> SnapshotMethod {
        SnapshotMethod::CopyBeforeWrite
    }
}

/// The state of the pool, as this host sees its target.
async fn look(host: HostView<'_>, order: &PoolOrder, target: &IscsiTarget) -> HostPool {
    let Some(id) = host.orders.host else { return away(order, "this host is not known yet".to_owned()) };
    let initiator = format!("iqn.2008-11.org.linux-kvm:{id}");
    let asked = host.environment.within(ASK_MAX, ask(target, &initiator)).await;
    let luns = match asked {
        None => return away(order, silent(target)),
        Some(Err(error @ IscsiError::NoTarget)) => {
            let others = host.environment.within(ASK_MAX, others(target, &initiator)).await;
            return away(order, format!("{target}: {error}{}", others.unwrap_or_default()));
        }
        Some(Err(error)) => return away(order, format!("{target}: {error}")),
        Some(Ok(luns)) => luns,
    };
    let problem = match luns.is_empty() {
        true => format!("{target} has no disk LUNs, or exposes none to this host"),
        false if !host.drivers.borrow().values().any(opens_luns) => {
            let remedy = match dunlin_program::distribution().is_enterprise_linux() {
                true => "the QEMU of Enterprise Linux has no iSCSI client, so use a SAN pool",
                false => "QEMU needs the package qemu-block-extra for that",
            };
            format!("no driver on this host can open LUNs; {remedy}")
        }
        false => String::new(),
    };
    if !problem.is_empty() {
        return away(order, problem);
    }
    let total_mib = luns.iter().map(|lun| lun.size_mib).sum();
    HostPool { prepared_by: Some(id), total_mib, luns, ..away(order, problem) }
}

/// Can the driver open LUNs? One that has not been probed yet is assumed to.
fn opens_luns(driver: &DriverCapabilities) -> bool {
    match driver.name {
        DriverName::Qemu => !driver.away.is_empty() || driver.powers.contains(&DriverPower::Iscsi),
        DriverName::Libvirt | DriverName::Test => true,
        DriverName::Lxc | DriverName::Uml => false,
    }
}

/// The targets that the server shows instead, as the end of a message. Empty: it shows none.
async fn others(target: &IscsiTarget, initiator: &str) -> String {
    let login = Login { initiator, target: "", auth: target.auth.as_ref() };
    let Ok(NetworkDisk::Iscsi { portal, .. }) = target.disk(0) else { return String::new() };
    let Ok(stream) = TcpStream::connect((portal.host.as_str(), portal.port)).await else {
        return String::new();
    };
    let mut names = protocol::targets(stream, &login).await.unwrap_or_default();
    names.truncate(TARGETS_TOLD_MAX);
    if names.is_empty() { String::new() } else { format!("; it shows {}", names.join(", ")) }
}

async fn ask(target: &IscsiTarget, initiator: &str) -> Result<Vec<Lun>, IscsiError> {
    let login = Login { initiator, target: &target.target, auth: target.auth.as_ref() };
    let mut at = target.clone();
    for _ in 0..=MOVES_MAX {
        let Ok(NetworkDisk::Iscsi { portal, .. }) = at.disk(0) else {
            return Err(IscsiError::Protocol("it redirects to an invalid address"));
        };
        let stream = TcpStream::connect((portal.host.as_str(), portal.port)).await?;
        match protocol::luns(stream, &login).await {
            Err(IscsiError::Moved(portal)) => at.portal = portal,
            // No URL can name a LUN with another number.
            answered => return Ok(answered?.into_iter().filter(|lun| at.disk(lun.number).is_ok()).collect()),
        }
    }
    Err(IscsiError::Protocol("it redirects too many times"))
}
