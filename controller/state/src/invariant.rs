//! Rules that hold in every state. Tests and simulation check them after every command.

use dunlin_model::backup::BackupPhase;
use dunlin_model::host::Host;
use dunlin_model::migration::{Migration, MigrationPhase};
use dunlin_model::snapshot::{Snapshot, SnapshotPhase};
use dunlin_model::vm::{Disk, HOST_DOWN, Power, Vm, VmPhase};
use dunlin_model::volume::Volume;
use dunlin_model::{Identity, Incarnation, Kind, Object, TaskId};

use crate::addresses::ByMac;
use crate::claims::{self, Claim, Claims};
use crate::draft::is_active;
use crate::lookup::{self, Lookups};
use crate::names::own_names::{self, OwnNames};
use crate::reserve::{hosts_of, recount};
use crate::rules::LabelIndex;
use crate::state::Listed;
use crate::{State, addresses};

/// Checks all rules. The error names the object and what is wrong with it.
pub fn check(state: &State) -> Result<(), String> {
    names(state)?;
    indexes(state)?;
    check_claims(state)?;
    check_trust(state)?;
    state.hosts().try_for_each(|host| check_host(state, host))?;
    state.vms().try_for_each(|vm| {
        check_vm(state, vm)
            .map_err(|broken| format!("VM {} ({}): {broken}", vm.metadata.name, vm.status.phase))
    })?;
    state.migrations().try_for_each(|m| {
        check_migration(state, m)
            .map_err(|broken| format!("migration {} ({}): {broken}", m.metadata.name, m.status.phase))
    })?;
    state.snapshots().try_for_each(|snapshot| {
        check_snapshot(state, snapshot).map_err(|broken| {
            format!("snapshot {} ({}): {broken}", snapshot.metadata.name, snapshot.status.phase)
        })
    })?;
    state.volumes().try_for_each(|volume| {
        check_volume(state, volume).map_err(|broken| format!("volume {}: {broken}", volume.metadata.name))
    })?;
    state.backups().try_for_each(|backup| {
        let task = state.task(TaskId(backup.metadata.uid.0));
        let is_made = task.is_some_and(|task| !task.status.phase.is_terminal());
        let sound = backup.status.phase != BackupPhase::Creating || is_made;
        ensure(sound, || format!("backup {}: no task makes it", backup.metadata.name))
    })?;
    state.owners.iter().try_for_each(|(key, own)| {
        let sound = state.objects.contains_key(key)
            && !own.is_empty()
            && own.values().all(|fields| !fields.is_empty());
        ensure(sound, || {
            format!("{} {} has owners of fields, but does not exist, or they own nothing", key.0, key.1)
        })
    })?;
    state.tasks().try_for_each(|task| {
        let ordered = state.order_of(task.metadata.uid).is_some();
        let over = task.status.phase.is_terminal();
        ensure(!(ordered && over), || format!("task {} is over and still ordered", task.metadata.name))
    })
}

fn ensure(holds: bool, broken: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(broken()) }
}

/// There are as many names as objects, and each leads to an object of that name. So every object is found by its name.
fn names(state: &State) -> Result<(), String> {
    ensure(state.names.len() == state.objects.len(), || "names and objects differ in number".to_owned())?;
    state.names.iter().try_for_each(|((kind, Listed(name)), uid)| {
        let is_its = state.objects.get(&(*kind, *uid)).is_some_and(|object| object.name() == name);
        ensure(is_its, || format!("{kind} {name} is not found by its name"))
    })
}

/// No two VMs hold the same address or published port, and what they hold exists.
fn check_claims(state: &State) -> Result<(), String> {
    let mut all = Claims::default();
    state.objects_of(Kind::Vm).for_each(|vm| claims::follow(&mut all, None, Some(vm)));
    ensure(all == state.claims, || "the index of claims is wrong".to_owned())?;
    all.iter().try_for_each(|(claim, _)| {
        let is_sound = match claim {
            Claim::Group(name) => state.security_group_named(name).is_some(),
            Claim::Mac(network, _) if state.network_named(network).is_none() => false,
            _ => state.holders(claim).count() == 1,
        };
        ensure(is_sound, || format!("{claim:?} is held twice, or does not exist"))
    })
}

fn indexes(state: &State) -> Result<(), String> {
    let (mut by_host, mut moves, mut active, mut kept) =
        (imbl::OrdSet::new(), imbl::OrdSet::new(), imbl::OrdSet::new(), imbl::OrdSet::new());
    let (mut labels, mut macs, mut own_names) =
        (LabelIndex::default(), ByMac::default(), OwnNames::default());
    for (key, object) in state.objects.iter() {
        labels.follow(None, Some(object));
        addresses::follow(&mut macs, None, Some(object));
        own_names::follow(&mut own_names, None, Some(object));
        ensure(object.revision() <= state.revision(), || {
            format!("{} has a later revision than the state", object.name())
        })?;
        for host in hosts_of(object) {
            match &**object {
                Object::Vm(vm) => drop(by_host.insert((host, vm.metadata.uid))),
                Object::Migration(m) => drop(moves.insert((host, m.metadata.uid))),
                _ => {}
            }
        }
        if let Object::Snapshot(snapshot) = &**object {
            kept.insert((snapshot.spec.vm, snapshot.metadata.uid));
        }
        if is_active(object) {
            active.insert(*key);
        }
    }
    ensure(labels == state.labels, || "the index of VMs by label is wrong".to_owned())?;
    ensure(macs == state.macs, || "the index of VMs by hardware address is wrong".to_owned())?;
    ensure(by_host == *state.by_host, || "the index of VMs by host is wrong".to_owned())?;
    ensure(moves == *state.moves, || "the index of migrations by host is wrong".to_owned())?;
    ensure(kept == *state.kept, || "the index of snapshots by VM is wrong".to_owned())?;
    ensure(own_names == state.own_names, || "the index of objects by their own names is wrong".to_owned())?;
    ensure(active == *state.active, || "the index of active objects is wrong".to_owned())?;
    let usage = crate::usage::recount(state);
    ensure(usage == *state.usage, || "what projects use is miscounted".to_owned())?;
    let promised = crate::usage::pools::recount(&usage);
    ensure(promised == *state.promised, || "what is promised of pools is miscounted".to_owned())?;
    ensure(crate::usage::copies::Copies::of(state) == state.copies, || {
        "backups and snapshots are miscounted".to_owned()
    })?;
    check_rights(state)?;
    check_aliases(state)?;
    let mut anew = State { lookups: Lookups::default(), ..state.clone() };
    state.objects.values().for_each(|object| lookup::follow(&mut anew, None, Some(object)));
    ensure(anew.lookups == state.lookups, || "the index for lookups is wrong".to_owned())
}

/// Roles, users and projects that bindings and API tokens name exist, and no hash is left of a removed password or token.
fn check_rights(state: &State) -> Result<(), String> {
    for binding in state.bindings() {
        let (name, spec) = (&binding.metadata.name, &binding.spec);
        ensure(state.role_named(&spec.role).is_some(), || format!("binding {name} names no role"))?;
        let lost = spec.users.iter().find(|user| state.user_named(user).is_none());
        ensure(lost.is_none(), || format!("binding {name} names {lost:?}, who does not exist"))?;
        let project = spec.project.as_ref();
        ensure(project.is_none_or(|project| state.project_named(project).is_some()), || {
            format!("binding {name} names no project")
        })?;
    }
    for token in state.api_tokens() {
        let name = &token.metadata.name;
        ensure(state.user_named(&token.spec.user).is_some(), || format!("token {name} has no user"))?;
        let hashes = state.bearers.values().filter(|uid| **uid == token.metadata.uid).count();
        ensure(hashes == 1, || format!("token {name} has {hashes} hashes"))?;
    }
    let tokens = state.api_tokens().count();
    ensure(state.bearers.len() == tokens, || "a token's hash is left behind".to_owned())?;
    let enrolled =
        state.users().filter(|user| user.status.two_factor.is_some()).map(|user| &user.metadata.uid);
    ensure(enrolled.eq(state.second_factors.keys()), || "users and second factors do not match".to_owned())?;
    let mut invited = state.login_links.values().filter_map(|link| link.user);
    ensure(invited.all(|user| state.user(user).is_some()), || "a login link is left behind".to_owned())?;
    for user in state.passwords.keys() {
        let known = state.user(*user).is_some_and(|user| user.status.password_set.is_some());
        ensure(known, || format!("the password of {user} is left behind"))?;
    }
    Ok(())
}

fn check_host(state: &State, host: &Host) -> Result<(), String> {
    let name = &host.metadata.name;
    let (is, sum) = (host.status.reserved, recount(state, host.metadata.uid));
    ensure(is == sum, || format!("host {name} has {is:?} reserved, its claims sum up to {sum:?}"))?;
    let holder = state.trust.holders.get(&Identity::Host(host.metadata.uid));
    ensure(holder.is_some_and(|holder| !holder.issued.is_empty()), || {
        format!("host {name} never had a certificate")
    })
}

fn check_trust(state: &State) -> Result<(), String> {
    let trust = &state.trust;
    ensure(trust.authorities.len() <= 2, || "more than two authorities are trusted".to_owned())?;
    let mut serials = std::collections::BTreeSet::new();
    for (identity, holder) in &trust.holders {
        for issued in &holder.issued {
            ensure(serials.insert(issued.serial), || format!("{identity} shares a serial number"))?;
            ensure(issued.serial <= trust.counters.serial, || {
                format!("{identity} has a serial number that was never given out")
            })?;
        }
    }
    Ok(())
}

fn check_vm(state: &State, vm: &Vm) -> Result<(), String> {
    let status = &vm.status;
    let is_kept = |name| status.kept_disks.contains_key(name) || status.kept_in_pools.contains_key(name);
    let twice = vm.spec.disks.iter().find(|disk| is_kept(&disk.name));
    ensure(twice.is_none(), || "a disk of its spec is a kept disk too".to_owned())?;
    let lost = vm.spec.disks.iter().filter_map(Disk::volume).find(|name| state.volume_named(name).is_none());
    ensure(lost.is_none(), || format!("its volume {lost:?} is gone"))?;
    let fence = state.fence(vm.metadata.uid);
    ensure(status.incarnation <= fence.highest, || "its incarnation was never given out".to_owned())?;
    let is_guarded =
        status.host.and_then(|host| state.host(host)).is_some_and(|host| host.status.lease.daemon.is_some());
    ensure(status.lease.is_none() || is_guarded, || {
        "it has a lease, and no host with a lease daemon".to_owned()
    })?;
    if status.phase.holds_reservation() {
        let host = status.host.and_then(|host| state.host(host));
        ensure(host.is_some(), || "it should have a host that exists".to_owned())?;
    } else if status.phase != VmPhase::Deleting {
        ensure(status.host.is_none(), || "it should have no host".to_owned())?;
    }
    if matches!(status.phase, VmPhase::Running | VmPhase::Paused) {
        ensure(status.saved.is_none(), || "it runs and is saved".to_owned())?;
    }
    check_firmware(vm)?;
    if status.halted.is_some() {
        ensure(status.phase == VmPhase::Paused, || "it is halted and not paused".to_owned())?;
    }
    if status.phase == VmPhase::Saved {
        ensure(status.saved.is_some(), || "it is Saved without saved memory".to_owned())?;
    }
    if matches!(status.phase, VmPhase::Stopped | VmPhase::Saved) {
        ensure(vm.spec.power == Power::Stopped, || "it should be Pending".to_owned())?;
    }
    let says_down = status.reason == HOST_DOWN && !crate::reason::has_schedulers_reason(state, vm);
    ensure(says_down == crate::reason::down(state, vm).is_some(), || {
        "its reason does not say whether its host is down".to_owned()
    })?;
    if let Some(id) = status.migration {
        let migration = state.migration(id).ok_or("its migration does not exist")?;
        ensure(migration.spec.vm == vm.metadata.uid, || "its migration is another VM's".to_owned())?;
        ensure(!migration.status.phase.is_terminal(), || "its migration is over".to_owned())?;
    }
    if let Some(task) = status.task {
        ensure(state.order_of(task).is_some(), || "its task is over".to_owned())?;
    }
    if let Some(name) = &status.snapshot {
        let from = state.snapshot_named(name).filter(|from| from.status.phase == SnapshotPhase::Ready);
        ensure(from.is_some_and(|from| from.spec.vm == vm.metadata.uid), || {
            "the snapshot that its disks are based on does not exist".to_owned()
        })?;
    }
    Ok(())
}

/// Copies of UEFI variables and TPM data in storage pools are the newest, and are in pools that the VM needs.
fn check_firmware(vm: &Vm) -> Result<(), String> {
    let copied = &vm.status.firmware_in;
    ensure(copied.is_empty() == vm.status.firmware_incarnation.is_none(), || {
        "it is unknown which incarnation has left the UEFI variables in its storage pools".to_owned()
    })?;
    if copied.is_empty() || vm.status.phase == VmPhase::Deleting {
        return Ok(());
    }
    let runs = matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused);
    ensure(!runs, || "it runs, and may have other UEFI variables than its storage pools".to_owned())?;
    let pools = vm.spec.pools();
    let is_at_hand = vm.spec.has_local_firmware() && copied.iter().all(|pool| pools.contains(pool));
    ensure(is_at_hand, || "its UEFI variables are in a storage pool that it does not need".to_owned())
}

fn check_snapshot(state: &State, snapshot: &Snapshot) -> Result<(), String> {
    let status = &snapshot.status;
    ensure(state.vm(snapshot.spec.vm).is_some(), || "its VM is gone".to_owned())?;
    let same = state.snapshots_of(snapshot.spec.vm).filter(|other| other.called() == snapshot.called());
    ensure(same.count() == 1, || "its VM has another one of that name".to_owned())?;
    ensure(status.vm_spec.is_some(), || "it has no spec of its VM".to_owned())?;
    ensure(status.task.is_none_or(|task| state.order_of(task).is_some()), || "its task is over".to_owned())?;
    let made = status.phase != SnapshotPhase::Creating || status.task.is_some();
    ensure(made, || "no task takes it".to_owned())?;
    let parent = status.parent.as_ref().map(|name| state.snapshot_named(name));
    let sound = parent.is_none_or(|parent| {
        parent.is_some_and(|p| p.spec.vm == snapshot.spec.vm && p.status.phase == SnapshotPhase::Ready)
    });
    ensure(sound, || "its parent is not there".to_owned())
}

/// The volume's status names the VMs that have it. Several may have it only if none writes to it, or if it is shareable.
fn check_volume(state: &State, volume: &Volume) -> Result<(), String> {
    let (name, status) = (&volume.metadata.name, &volume.status);
    let is_beside = |other: &&Volume| other.spec.pool == volume.spec.pool;
    let same = [name, volume.called()].map(|name| state.called::<Volume>(name).filter(is_beside).count());
    ensure(same == [1, 1], || "its storage pool has another one of that name".to_owned())?;
    let reads = |vm: &Vm| crate::disks::volume::only_reads(state, vm, name);
    let has: Vec<(&Vm, bool)> = state.vms().filter_map(|vm| Some((vm, reads(vm)?))).collect();
    let known = has.iter().all(|(vm, _)| status.vms.contains(&vm.metadata.name));
    ensure(known && has.len() == status.vms.len(), || {
        format!("{} VMs have it, not {:?}", has.len(), status.vms)
    })?;
    let read_only = !has.is_empty() && has.iter().all(|(_, reads)| *reads);
    ensure(read_only == status.read_only, || "it does not say whether it is only read".to_owned())?;
    // After a restore, a guest may turn out to have a volume that the backup gives to another VM. That VM is not started then.
    let is_for_all = read_only || volume.spec.shareable;
    let sound = is_for_all || has.len() < 2 || state.restored_at() > Incarnation::default();
    ensure(sound, || "several VMs have it, and not all only read it".to_owned())
}

fn check_migration(state: &State, migration: &Migration) -> Result<(), String> {
    let status = &migration.status;
    let over = status.phase.is_terminal();
    ensure(status.outcome.is_some() == over, || {
        "it has an outcome before its end, or none after it".to_owned()
    })?;
    ensure(status.history.last().map(|(phase, _)| *phase) == Some(status.phase), || {
        "its history does not end with its phase".to_owned()
    })?;
    if over {
        return Ok(());
    }
    let vm = state.vm(migration.spec.vm).ok_or("its VM does not exist")?;
    ensure(vm.status.migration == Some(migration.metadata.uid), || "its VM does not know it".to_owned())?;
    if status.phase == MigrationPhase::Switching && vm.status.phase != VmPhase::Deleting {
        ensure(vm.status.host == status.to, || {
            "it was handed over, and the VM is on another host".to_owned()
        })?;
        ensure(vm.status.incarnation == status.incarnation, || {
            "it was handed over, and the VM has another incarnation".to_owned()
        })?;
    }
    let bound = !matches!(status.phase, MigrationPhase::Planned | MigrationPhase::Aborting);
    ensure(!bound || status.to.is_some(), || "it has no destination".to_owned())
}

/// An alias means one object in its namespace, or one volume in each storage pool.
fn check_aliases(state: &State) -> Result<(), String> {
    let pool = |object: &Object| {
        if let Object::Volume(volume) = object { Some(volume.spec.pool.clone()) } else { None }
    };
    for object in
        Kind::ALL.into_iter().filter(|kind| kind.is_namespaced()).flat_map(|kind| state.objects_of(kind))
    {
        let Some((namespace, alias)) = object.namespace().zip(object.alias()) else { continue };
        let same =
            state.in_namespace(object.kind(), namespace, alias).filter(|other| pool(other) == pool(object));
        ensure(same.count() == 1, || format!("{namespace} has several objects called {alias}"))?;
    }
    Ok(())
}
