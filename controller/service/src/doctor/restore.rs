//! Whether the cluster could be restored. After a restore: the hosts that have not reported yet, and the guests that wait for their adoption.

use std::collections::BTreeSet;

use dunlin_model::host::{Host, HostPhase};
use dunlin_model::{Kind, Level, VolumeId};
use dunlin_state::State;

use super::{Finding, Grade, Member, say};

/// Most guests that get a finding each: a day without a backup may leave hundreds.
const FINDINGS_MAX: usize = 20;

pub(super) fn own_backups(state: &State, found: &mut Vec<Finding>) {
    let Some(cluster) = state.cluster().filter(|_| state.level() >= Level::CLUSTER_BACKUPS) else { return };
    let (what, advice) = match (&cluster.spec.backups.pool, cluster.status.backup_error.as_str()) {
        (None, _) if state.objects_of(Kind::Vm).next().is_some() => (
            "does not back itself up".to_owned(),
            "run `dunlin cluster set --backup-pool POOL`; if a script runs `dunlin backup`, acknowledge this warning",
        ),
        (None, _) | (_, "") => return,
        (Some(pool), error) => (
            format!("could not be backed up to pool {pool}: {error}"),
            "repair the pool, or choose another one with `dunlin cluster set --backup-pool POOL`",
        ),
    };
    say(found, Grade::Warning, "backup", "cluster", what, advice);
}

/// A backup has no image data. While a controller is away, it may have them.
pub(super) fn images(members: &[Member], found: &mut Vec<Finding>) {
    let reports: Option<Vec<_>> = members.iter().map(|member| member.report.as_ref()).collect();
    for name in reports.iter().flatten().flat_map(|report| &report.lost_images) {
        let advice = format!("upload its file again with `dunlin image import {name} FILE`");
        say(
            found,
            Grade::Warning,
            "restore",
            &format!("image {name}"),
            "no controller has its data".to_owned(),
            &advice,
        );
    }
}

pub(super) fn restore(state: &State, found: &mut Vec<Finding>) {
    state.hosts().filter(|host| host.status.unheard).for_each(|host| unheard(host, found));
    transferred_volumes(state, found);
    let mut guests =
        state.hosts().flat_map(|host| host.status.strangers.iter().map(move |guest| (host, guest)));
    for (host, guest) in guests.by_ref().take(FINDINGS_MAX) {
        let (name, how) = match state.vm(guest.vm) {
            Some(vm) => (&vm.metadata.name, "is newer than the restored backup has it"),
            None => (&guest.name, "is missing from the restored backup"),
        };
        let what = format!("its guest on host {} {how}, and takes no orders", host.metadata.name);
        let what =
            guest.project.iter().fold(what, |what, project| format!("{what}; it is of project {project}"));
        let adopt = format!(
            "take it over as it is with `dunlin vm adopt {}`, or all with `dunlin vm adopt --all`",
            guest.vm
        );
        let host_back = (host.status.phase != HostPhase::Up).then(|| "bring its host back".to_owned());
        let advice: Vec<_> =
            host_back.iter().chain(&guest.lacks).chain([&adopt]).map(String::as_str).collect();
        say(found, Grade::Warning, "restore", &format!("vm {name}"), what, &advice.join("; then "));
    }
    let more = guests.count();
    if more > 0 {
        let what = format!("{more} more are newer than the restored backup");
        say(found, Grade::Warning, "restore", "vms", what, "`dunlin vm list --unmanaged` lists them all");
    }
}

fn transferred_volumes(state: &State, found: &mut Vec<Finding>) {
    let reported = state.hosts().flat_map(|host| host.status.capabilities.transferred_volumes.keys());
    let volumes =
        reported.collect::<BTreeSet<_>>().into_iter().filter_map(|uid| state.volume(VolumeId(*uid)));
    let moved = volumes.filter_map(|volume| Some((volume, state.recorded_project(volume)?)));
    for (volume, project) in moved.take(FINDINGS_MAX) {
        let name = &volume.metadata.name;
        let what = format!("has moved to project {project} since the restored backup, and cannot be used");
        // A volume cannot leave its VM's project alone.
        let (noun, owner) = volume.status.vms.first().map_or(("volume", name), |vm| ("vm", vm));
        let advice = format!("repeat that with `dunlin {noun} transfer {owner} --to {project}`");
        say(found, Grade::Warning, "restore", &format!("volume {name}"), what, &advice);
    }
}

fn unheard(host: &Host, found: &mut Vec<Finding>) {
    let name = &host.metadata.name;
    let what =
        "has not reported its guests since the restore, so VMs that may run there do not start elsewhere";
    let advice = format!("bring it back; if it is off, run `dunlin host confirm-off {name}`");
    say(found, Grade::Warning, "restore", &format!("host {name}"), what.to_owned(), &advice);
}
