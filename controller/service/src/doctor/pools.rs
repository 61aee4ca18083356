//! Checks the storage pools: whether hosts have them where VMs need them, their free space, and their backups.

use std::collections::BTreeSet;

use dunlin_model::backup::BackupPhase;
use dunlin_model::capabilities::HostPool;
use dunlin_model::host::HostPhase;
use dunlin_model::pool::{Pool, REMOVAL_FAILS};
use dunlin_model::pool_kind::PoolKind;
use dunlin_model::{Level, Name, Timestamp};
use dunlin_state::State;

use super::{Finding, Grade, say};

pub(super) fn pools(state: &State, found: &mut Vec<Finding>) {
    // The storage of a host is checked with the host.
    for pool in state.pools().filter(|pool| !pool.spec.local) {
        // During maintenance, hosts leave the pool alone on purpose.
        if !pool.spec.maintenance {
            look(state, pool, found);
        }
        report_warnings(state, pool, found);
        report_stuck_lock(state, pool, found);
        report_leftovers(state, pool, found);
        if !pool.spec.follow {
            look_at_room(state, pool, found);
        }
        look_at_schedules(state, pool, found);
        look_at_backups(state, pool, found);
        check_libguestfs(state, pool, found);
        check_encryption(pool, found);
    }
}

/// Reports a pool that no host has, and each host that has lost it while its VMs need it. Other hosts need not have it.
fn look(state: &State, pool: &Pool, found: &mut Vec<Finding>) {
    let (name, hosts) = (&pool.metadata.name, state.hosts_of_pool(pool));
    let about = format!("pool {name}");
    if !hosts.values().any(HostPool::is_ready) {
        let problem = hosts.iter().find(|(_, seen)| !seen.problem.is_empty());
        let why = problem.map_or_else(
            || "none has checked it yet or prepared its directory".to_owned(),
            |(host, seen)| format!("host {host}: {}", seen.problem),
        );
        let advice = match pool.spec.kind() {
            PoolKind::Directory => {
                "mount the directory on the hosts; `dunlin pool list -o wide` shows what each of them sees"
            }
            _ => "`dunlin pool list -o wide` shows why each host cannot use it",
        };
        return say(found, Grade::Error, "pool", &about, format!("no host has it: {why}"), advice);
    }
    for (host, seen) in hosts.iter().filter(|(_, seen)| !seen.is_ready()) {
        let host_id = state.host_named(host).map(|host| host.metadata.uid);
        let vms = host_id.into_iter().flat_map(|host| state.host_vms(host));
        let count = vms.filter(|vm| vm.spec.pools().contains(name)).count();
        if count > 0 {
            let what = format!("host {host} has lost it, with {count} VMs: {}", seen.problem);
            // Not to reset the VMs: they would lose what they were about to write.
            let advice = "restore access to the storage there: its VMs then resume automatically";
            say(found, Grade::Error, "pool", &about, what, advice);
        }
    }
}

/// Reports each warning of the storage once. Hosts that are down may have outdated ones.
fn report_warnings(state: &State, pool: &Pool, found: &mut Vec<Finding>) {
    let is_up = |host: &Name| state.host_named(host).is_some_and(|host| host.status.phase == HostPhase::Up);
    let reports = state.hosts_of_pool(pool).into_iter().filter(|(host, _)| is_up(host));
    let advice = match pool.spec.kind() {
        PoolKind::Ceph(_) => "`ceph health detail` on a Ceph machine shows more",
        PoolKind::San(_) => "check `multipath -ll` on the hosts that report it in `dunlin pool show`",
        _ => "`dunlin pool show` lists the hosts that report it",
    };
    for warning in reports.flat_map(|(_, seen)| seen.warnings).collect::<BTreeSet<_>>() {
        let grade = if warning.contains("HEALTH_ERR") { Grade::Error } else { Grade::Warning };
        let advice = match warning.starts_with(REMOVAL_FAILS) {
            true => "remove the cause: a host tries again every few seconds",
            false => advice,
        };
        say(found, grade, "pool", &format!("pool {}", pool.metadata.name), warning, advice);
    }
}

/// Reports a host that went down while it was changing the metadata of a pool on a SAN.
fn report_stuck_lock(state: &State, pool: &Pool, found: &mut Vec<Finding>) {
    let holder = pool.status.lock.and_then(|holder| state.host(holder.host));
    let Some(host) = holder.filter(|host| host.status.phase != HostPhase::Up) else { return };
    let what = format!(
        "host {} is down and holds its lock: disks cannot be created, grown or deleted",
        host.metadata.name
    );
    let advice = "bring the host back, or power it off and run `dunlin host confirm-off`";
    say(found, Grade::Error, "pool", &format!("pool {}", pool.metadata.name), what, advice);
}

/// Reports a pool that is nearly full, for as long as its events say so.
fn look_at_room(state: &State, pool: &Pool, found: &mut Vec<Finding>) {
    if let Some(since) = pool.status.nearly_full {
        let what = format!("has been nearly full since {since}: {}", state.room_of_pool(pool));
        let advice = match pool.spec.kind() {
            PoolKind::San(_) => {
                "new disks and snapshots are refused when it is full: grow its LUN, or delete or move disks"
            }
            PoolKind::Ceph(_) => {
                "VMs halt when it is full, and nothing can move out then: delete VMs, volumes or snapshots there, or enlarge it"
            }
            _ => {
                "VMs halt when it is full: delete volumes or snapshots there, delete backups and run `dunlin pool reclaim`, enlarge it, or move disks to another pool (`dunlin pool drain`)"
            }
        };
        say(found, Grade::Warning, "space", &format!("pool {}", pool.metadata.name), what, advice);
    }
}

fn report_leftovers(state: &State, pool: &Pool, found: &mut Vec<Finding>) {
    let (name, count @ 1..) = (&pool.metadata.name, state.leftovers(pool).len()) else { return };
    let what = format!("it has data of {count} VMs or volumes that the cluster does not know");
    let advice = format!(
        "`dunlin pool recover {name}` brings them back; `dunlin pool leftovers {name}` lists them, and can remove them"
    );
    say(found, Grade::Warning, "pool", &format!("pool {name}"), what, &advice);
}

/// Reports backups that leave the cluster's own storage unencrypted.
fn check_encryption(pool: &Pool, found: &mut Vec<Finding>) {
    if let (Some(bucket), None, false) = (pool.spec.s3.as_deref(), &pool.spec.backup_key, pool.spec.follow) {
        let what = format!("its backups are not encrypted: whoever can read {bucket} has the guests' data");
        let advice = "run `dunlin pool set --encrypt` while it has no backups, or create another pool";
        say(found, Grade::Warning, "backup", &format!("pool {}", pool.metadata.name), what, advice);
    }
}

/// Reports schedules that have skipped VMs, or select none.
fn look_at_schedules(state: &State, pool: &Pool, found: &mut Vec<Finding>) {
    let about = format!("pool {}", pool.metadata.name);
    for (name, plan) in pool.spec.plans() {
        if state.selects_no_vm(plan) {
            let what = format!("schedule {name} backs up nothing: no VM matches {}", plan.vms);
            let advice = "label the VMs, or correct the selector with `dunlin pool set --backup-vms`";
            say(found, Grade::Warning, "backup", &about, what, advice);
        }
        let Some(skipped) = pool.status.schedules.get(&name).map(|status| &status.skipped) else { continue };
        let Some((vm, why)) = skipped.first_key_value() else { continue };
        let what = match skipped.len() {
            1 => format!("schedule {name} has skipped the backup of VM {vm}: {why}"),
            count => format!("schedule {name} has skipped the backups of {count} VMs; VM {vm}: {why}"),
        };
        let advice = match state.hosts_of_pool(pool).values().any(HostPool::is_full) {
            true => "delete backups and run `dunlin pool reclaim`, or enlarge the pool",
            false => {
                "`dunlin pool show` names the VMs; fix the cause, or exclude them with `dunlin pool set --backup-vms`"
            }
        };
        say(found, Grade::Warning, "backup", &about, what, advice);
    }
}

/// Reports VMs whose scheduled backup is overdue, and backups that are damaged.
fn look_at_backups(state: &State, pool: &Pool, found: &mut Vec<Finding>) {
    let name = &pool.metadata.name;
    let about = format!("pool {name}");
    if let Some((vm, why)) = pool.status.overdue.first_key_value() {
        let what = match pool.status.overdue.len() {
            1 => format!("the backup of VM {vm} is overdue: {why}"),
            count => format!("the backups of {count} VMs are overdue; VM {vm}: {why}"),
        };
        let advice = "`dunlin pool show` names the VMs; `dunlin vm backup` makes a backup now";
        say(found, Grade::Warning, "backup", &about, what, advice);
    }
    let is_damaged = |phase| phase == BackupPhase::Damaged;
    let ours = state.backups().filter(|backup| backup.spec.pool == *name);
    let damaged = ours.filter(|backup| is_damaged(backup.status.phase)).count();
    if damaged > 0 {
        let what = format!("{damaged} backups are damaged");
        let advice = match pool.spec.follow {
            true => "verify the pool in the cluster that owns it",
            false => {
                "back their VMs up again and run `dunlin pool verify`: a new backup can repair old ones; delete any that remain damaged"
            }
        };
        say(found, Grade::Warning, "backup", &about, what, advice);
    } else if let Some(met) = damage_met(state, pool) {
        let what = format!(
            "a host found missing or damaged backup data at {met}, and the remaining data has not been verified since"
        );
        say(found, Grade::Warning, "backup", &about, what, "run `dunlin pool verify`, and check the storage");
    }
}

/// Notes a pool with backups from which no host can read single files. That is no warning, because the package is optional.
fn check_libguestfs(state: &State, pool: &Pool, found: &mut Vec<Finding>) {
    let (name, seen) = (&pool.metadata.name, state.hosts_of_pool(pool));
    let mut hosts =
        seen.iter().filter(|(_, seen)| seen.is_ready()).filter_map(|(host, _)| state.host_named(host));
    if state.level() >= Level::BACKUP_FILES
        && !hosts.any(|host| host.status.capabilities.libguestfs)
        && state.backups().any(|backup| backup.spec.pool == *name)
    {
        let what = "none of its hosts has libguestfs, so only whole disks can be restored from its backups"
            .to_owned();
        let advice = "to restore single files, install the package guestfish on one of them";
        say(found, Grade::Fine, "libguestfs", &format!("pool {name}"), what, advice);
    }
}

/// When a host last met damage in the pool, if no verification has followed. Their reports lag some seconds behind one.
fn damage_met(state: &State, pool: &Pool) -> Option<Timestamp> {
    let hosts = state.hosts_of_pool(pool);
    let is_up = |host: &Name| state.host_named(host).is_some_and(|host| host.status.phase == HostPhase::Up);
    let met = hosts.iter().filter(|(host, _)| is_up(host)).filter_map(|(_, seen)| seen.damage_met).max();
    met.filter(|_| met > pool.status.verified)
}
