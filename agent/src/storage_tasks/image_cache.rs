//! Decides which images on this host are no longer needed, and removes them.
//!
//! An image is only a source: disks are copies of it (`volumes`), and a kernel is read when a guest starts. So an image
//! is needed while a VM that is assigned to this host names it, and afterwards only to spare a download. It is removed
//! - when the cluster has deleted it: at the next check,
//! - when the images take more than their budget, or the disk is nearly full: the longest unused first.
//!
//! An image that is needed is never removed, and none at all before the first desired set has come.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dunlin_storage::disks::disk_room::DiskRoom;
use dunlin_storage::images::Cached;
use tokio::time::{MissedTickBehavior, interval};

use crate::cluster_images;
use crate::host::Host;

/// Interval at which the folder is checked. Images come and go in hours.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// Interval at which it is checked whether the first desired set has come.
const TOLD_EVERY: Duration = Duration::from_secs(1);

/// What decides which images are removed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules<'a> {
    /// Hashes of the images that VMs assigned to this host need.
    pub(crate) needed: &'a BTreeSet<String>,
    /// Hashes of all images of the cluster. None: no controller could be asked.
    pub(crate) fleet: Option<&'a BTreeSet<String>>,
    /// Most that all images together may take, bytes.
    pub(crate) budget_bytes: u64,
    /// Bytes that should become free on the disk.
    pub(crate) short_bytes: u64,
}

/// The images to remove, the longest unused first.
pub(crate) fn doomed(mut cached: Vec<Cached>, rules: Rules<'_>) -> Vec<Cached> {
    let total: u64 = cached.iter().map(|image| image.size_bytes).sum();
    let mut excess = total.saturating_sub(rules.budget_bytes).max(rules.short_bytes);
    cached.sort_by(|a, b| (a.used, &a.sha256).cmp(&(b.used, &b.sha256)));
    cached.retain(|image| !rules.needed.contains(&image.sha256));
    let deleted = |image: &Cached| rules.fleet.is_some_and(|fleet| !fleet.contains(&image.sha256));
    let (mut doomed, kept): (Vec<_>, Vec<_>) = cached.into_iter().partition(deleted);
    for image in &doomed {
        excess = excess.saturating_sub(image.size_bytes);
    }
    for image in kept {
        if excess == 0 {
            break;
        }
        excess = excess.saturating_sub(image.size_bytes);
        doomed.push(image);
    }
    doomed
}

/// Checks the folder from time to time, and whenever a download found the disk full. Ends with the agent.
pub(crate) async fn run(host: Arc<Host>) {
    let mut looks = interval(LOOK_EVERY);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The first check is due as soon as the first desired set has come.
    while host.vms.needed_images().is_none() {
        tokio::time::sleep(TOLD_EVERY).await;
    }
    loop {
        let asking = tokio::select! {
            _ = looks.tick() => None,
            asking = host.images.next_room_request() => asking,
        };
        let freed = look(&host, asking.is_some()).await;
        if let Some(asking) = asking {
            // The download that asked may have been given up meanwhile.
            let _ = asking.send(freed);
        }
    }
}

/// Checks the folder once. If the disk is full, everything is removed that is not needed. Returns how many bytes were freed.
async fn look(host: &Host, is_full: bool) -> u64 {
    let Some(needed) = host.vms.needed_images() else { return 0 };
    let cached = match host.images.cached() {
        Ok(cached) if cached.iter().any(|image| !needed.contains(&image.sha256)) => cached,
        Ok(_) => return 0,
        Err(error) => {
            tracing::warn!(%error, "the image cache could not be read");
            return 0;
        }
    };
    let fleet = cluster_images::hashes(&host.controllers).await;
    let rules = Rules {
        needed: &needed,
        fleet: fleet.as_ref(),
        budget_bytes: if is_full { 0 } else { host.config.image_cache_mib << 20 },
        short_bytes: DiskRoom::of(&host.config.data_dir).map_or(0, DiskRoom::short_bytes),
    };
    let mut freed = 0;
    for image in doomed(cached, rules) {
        // The assignments may have changed while the controllers were asked.
        if host.vms.needed_images().is_some_and(|now| now.contains(&image.sha256)) {
            continue;
        }
        match host.images.forget(&image.sha256).await {
            Ok(true) => {
                freed += image.size_bytes;
                tracing::info!(sha256 = image.sha256, size_bytes = image.size_bytes, "removed an image");
            }
            Ok(false) => {}
            Err(error) => tracing::warn!(sha256 = image.sha256, %error, "an image could not be removed"),
        }
    }
    freed
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    /// Images that the cluster has deleted are removed, then the longest unused ones until the budget holds. Needed ones stay, whatever
    /// they take. If no controller could be asked, none counts as deleted.
    #[test]
    fn only_the_unneeded_goes_oldest_first() {
        let image = |name: &str, size_bytes, age_s: u64| Cached {
            sha256: name.to_owned(),
            size_bytes,
            used: SystemTime::UNIX_EPOCH + Duration::from_secs(1000 - age_s),
        };
        let all = || {
            vec![image("needed", 50, 900), image("old", 20, 500), image("new", 30, 1), image("gone", 5, 0)]
        };
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        let (needed, fleet) = (set(&["needed"]), set(&["old", "new"]));
        let check = |fleet, budget_bytes, short_bytes, expect: &[&str]| {
            let rules = Rules { needed: &needed, fleet, budget_bytes, short_bytes };
            let names: Vec<_> = doomed(all(), rules).into_iter().map(|image| image.sha256).collect();
            assert_eq!(names, expect, "budget {budget_bytes}, short {short_bytes}");
        };
        check(Some(&fleet), 1000, 0, &["gone"]);
        check(None, 1000, 0, &[]);
        check(Some(&fleet), 100, 0, &["gone"]);
        check(Some(&fleet), 99, 0, &["gone", "old"]);
        check(None, 104, 0, &["old"]);
        check(Some(&fleet), 0, 0, &["gone", "old", "new"]);
        check(Some(&fleet), 1000, 6, &["gone", "old"]);
    }
}
