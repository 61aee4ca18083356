//! Keeps what the probes have found. Most of it depends on KVM, which may begin to work after the agent has started: udev loads its module
//! late, or a busy host lets the first probe time out.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dunlin_model::capabilities::{Accel, AccelProbe};
use tokio::sync::{OnceCell, watch};

use super::confinement::Support;
use super::fast_path::FastPath;
use super::probe::{self, Hardware};
use super::{Site, kvm};

/// Interval at which a missing device is looked for, and the first pause before one that has failed is probed again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Most further probes of a device that exists. The pause doubles, so the last is after 17 minutes. A broken KVM may hang in each.
const RETRIES_MAX: u32 = 9;

/// All findings of a driver.
#[derive(Debug, Default)]
pub(super) struct Probed {
    kvm: OnceCell<watch::Sender<AccelProbe>>,
    retries: AtomicU32,
    without_kvm: Findings,
    with_kvm: Findings,
}

/// What is probed once for each accelerator.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) hardware: OnceCell<Hardware>,
    pub(super) confinement: OnceCell<Support>,
    pub(super) fast_path: OnceCell<FastPath>,
}

/// Those for the best accelerator that works now.
pub(super) async fn of(site: &Site) -> &Findings {
    if kvm(site).await.usable { &site.probed.with_kvm } else { &site.probed.without_kvm }
}

/// Whether KVM runs a vCPU on this host.
pub(super) async fn kvm(site: &Site) -> AccelProbe {
    last_kvm_probe(site).await.borrow().clone()
}

/// Probes KVM again while it does not work. Returns once the result differs, and never if it stays.
pub(super) async fn until_outdated(site: &Site) {
    let (last, retries) = (last_kvm_probe(site).await, &site.probed.retries);
    while !last.borrow().usable && retries.load(Ordering::Relaxed) < RETRIES_MAX {
        tokio::time::sleep(RETRY_INTERVAL * (1 << retries.load(Ordering::Relaxed))).await;
        if site.config.kvm.exists() {
            retries.fetch_add(1, Ordering::Relaxed);
            let now = probe_kvm(site).await;
            if last.send_replace(now.clone()) != now {
                return;
            }
        }
    }
    std::future::pending::<()>().await;
}

async fn last_kvm_probe(site: &Site) -> &watch::Sender<AccelProbe> {
    site.probed.kvm.get_or_init(async || watch::Sender::new(probe_kvm(site).await)).await
}

async fn probe_kvm(site: &Site) -> AccelProbe {
    let device = site.config.kvm.clone();
    let verdict = tokio::task::spawn_blocking(move || kvm::try_vcpu(&device)).await;
    match verdict.expect("the KVM probe does not panic") {
        Err(evidence) => AccelProbe { accel: Accel::Kvm, usable: false, evidence },
        Ok(evidence) => {
            let boots = probe::boots(site, Accel::Kvm).await;
            AccelProbe { evidence: format!("{evidence}; {}", boots.evidence), ..boots }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Qemu, QemuConfig, program};
    use super::*;

    /// The long part `server` does the same with a KVM that works.
    #[tokio::test]
    async fn a_device_that_appears_later_is_probed() {
        let dir = tempfile::tempdir().unwrap();
        let device = dir.path().join("kvm");
        let site = Qemu::new(QemuConfig { kvm: device.clone(), ..QemuConfig::new(dir.path()) }).site;
        assert!(kvm(&site).await.evidence.contains("there is no"));
        std::os::unix::fs::symlink("/dev/null", device).unwrap();
        until_outdated(&site).await;
        assert!(!kvm(&site).await.evidence.contains("there is no"));
    }

    #[tokio::test]
    async fn real_qemu_hardware_is_probed_again_after_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let (usual, binary) = (QemuConfig::new(dir.path()), dir.path().join("qemu"));
        let installed = program::locate(&usual.binary);
        let site = Qemu::new(QemuConfig { binary: binary.clone(), ..usual }).site;
        assert!(probe::hardware(&site).await.boards.is_empty());
        std::os::unix::fs::symlink(installed, binary).unwrap();
        assert!(probe::hardware(&site).await.boards.contains("none"));
    }
}
