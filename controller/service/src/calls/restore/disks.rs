//! The disks of a restored VM: new ones for those in the backup, and those that the backup left out, as far as the VM can have them again.

use std::collections::BTreeMap;

use dunlin_model::capabilities::HostPool;
use dunlin_model::local_pool::is_local;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::vm::fill::Fill;
use dunlin_model::vm::{BackupDisk, Disk, DiskFormat, DiskSource, Vm, VmSpec};
use dunlin_model::{ErrorCode, Level, Name, VmId};
use dunlin_state::{Command, Stamp, Write, apply};

use super::Plan;
use crate::mint;

impl Plan<'_> {
    /// The disks of a VM that is created. `same`: the uid that it has again.
    pub(super) fn new_disks(&mut self, same: Option<VmId>) -> Vec<Disk> {
        let mut disks = Vec::new();
        for had in &self.then.disks {
            let Some(mut disk) = self.restored(had) else { continue };
            if same.is_some_and(|uid| self.may_be_left(uid, &disk)) {
                disk.name = with_suffix(had, &mint::suffix());
                self.note(format!(
                    "disk {} is called {}, because its earlier file may still exist; that file is deleted with the VM",
                    had.name, disk.name
                ));
            }
            disks.push(disk);
        }
        disks
    }

    /// The disks of a VM that is put back.
    pub(super) fn replacing_disks(&mut self, vm: &Vm) -> Vec<Disk> {
        let (suffix, lost, mut disks) = (mint::suffix(), self.state.lost_disks(vm), Vec::new());
        for had in &self.then.disks {
            let Some(new) = self.restored(had) else {
                // The backup left this disk out. It stays as it is, unless it was lost with a host that was removed.
                let stays = |now: &&Disk| now.name == had.name && !lost.contains(&&now.name);
                disks.extend(vm.spec.disks.iter().find(stays).cloned());
                continue;
            };
            let mut name = with_suffix(had, &suffix);
            if disks.iter().any(|other: &Disk| other.name == name) {
                // An earlier disk was added again beside the one that had replaced it.
                name = with_suffix(had, &mint::suffix());
            }
            self.note(format!("disk {} is called {name}", had.name));
            disks.push(Disk { name, ..new });
        }
        for now in vm.spec.disks.iter().filter(|now| !disks.contains(now) && !lost.contains(&&now.name)) {
            let (disk, vm) = (&now.name, &vm.metadata.name);
            self.note(match now.is_own() {
                true => format!(
                    "the earlier disk {disk} is kept; to delete it: dunlin vm discard-disk {vm} {disk}"
                ),
                false => {
                    format!("the earlier disk {disk} is detached from the VM; its data is left in place")
                }
            });
        }
        disks
    }

    /// How the new disks are filled while the VM runs, if that is asked for.
    pub(super) fn fills(&mut self, write: &Write) -> BTreeMap<Name, Fill> {
        let (Some(bandwidth_mib_s), Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. }) =
            (self.asked.instant_mib_s, write)
        else {
            return BTreeMap::new();
        };
        let is_followed = self.state.pool_named(&self.backup.spec.pool).is_some_and(|pool| pool.spec.follow);
        let present = self.now.map_or(&[][..], |vm| &vm.spec.disks);
        let mut fills = BTreeMap::new();
        for disk in spec.disks.iter().filter(|disk| present.iter().all(|had| had.name != disk.name)) {
            let Some(from) = disk.backup().cloned() else { continue };
            if !self.state.can_fill(spec, disk) {
                self.note(format!(
                    "disk {} is written before the start, since it is no qcow2 file",
                    disk.name
                ));
            }
            let like = present.iter().find(|had| had.is_own() && had.stem() == disk.stem()).cloned();
            let hold = (is_followed || self.backup.status.site.is_some()).then(mint::uuid);
            fills.insert(disk.name.clone(), Fill { bandwidth_mib_s, like, hold, ..Fill::new(from) });
        }
        fills
    }

    /// The new disk that the backup of this one is written to. None: the backup left it out.
    fn restored(&mut self, disk: &Disk) -> Option<Disk> {
        let backup = &self.backup.metadata;
        let size_bytes = self.backup.status.disks.get(&disk.name)?;
        let uid = (self.state.level() >= Level::BACKUP_UIDS).then_some(backup.uid);
        let from = BackupDisk { name: backup.name.clone(), disk: disk.name.clone(), uid };
        if !disk.is_own() {
            self.note(format!(
                "disk {} was {}, and is now one of the VM's own disks",
                disk.name,
                origin(disk)
            ));
        }
        Some(Disk {
            format: if disk.format == DiskFormat::Raw { DiskFormat::Raw } else { DiskFormat::Qcow2 },
            source: DiskSource::Backup(from),
            shared: false,
            size_mib: Some(size_bytes.div_ceil(1 << 20)),
            detect_format: false,
            pool: self.asked.pool.clone().or_else(|| self.pool_for(disk)),
            auth: None,
            linked: false,
            ..disk.clone()
        })
    }

    /// The storage pool in which the disk was. If that is gone, the one to which the VM's disk has moved since, or else none.
    fn pool_for(&mut self, disk: &Disk) -> Option<Name> {
        // No disk can be made in a pool of LUNs. What was a LUN becomes a disk on the VM's host, like other disks on the network.
        let state = self.state;
        let takes_disks = |pool: &&Name| {
            !is_local(pool) && state.pool_named(pool).is_none_or(|pool| pool.spec.can(PoolVerb::Disks))
        };
        let pool = disk.pool.as_ref().filter(takes_disks)?;
        let Some(why) = self.why_gone(pool).filter(|_| self.can_tell()) else { return Some(pool.clone()) };
        let now = self.now.and_then(|vm| vm.spec.disks.iter().find(|now| now.stem() == disk.stem()));
        let other = now.and_then(|now| now.pool.as_ref()).filter(takes_disks);
        let other = other.filter(|other| self.why_gone(other).is_none());
        let place = other.map_or_else(|| "on the VM's host".to_owned(), |other| format!("in pool {other}"));
        self.note(format!("disk {} is {place}, because {why}", disk.name));
        other.cloned()
    }

    /// Why no disk can be made in this pool. One that is new or in maintenance will be there soon.
    pub(super) fn why_gone(&self, name: &Name) -> Option<String> {
        let Some(pool) = self.state.pool_named(name) else { return Some(format!("pool {name} is gone")) };
        let hosts = self.state.hosts_of_pool(pool);
        let has_failed =
            hosts.values().any(|seen| !seen.problem.is_empty()) && !hosts.values().any(HostPool::is_ready);
        let was_there = pool.status.prepared_by.is_some() && !pool.spec.maintenance;
        (has_failed && was_there).then(|| format!("no host can use pool {name}"))
    }

    /// Adds the disks that are not in the backup to the write, each in its place, if `apply` takes it.
    pub(super) fn with_left_out_disks(&mut self, mut write: Write) -> Write {
        let mut at = 0;
        for had in &self.then.disks {
            let has_it =
                spec_of(&mut write).is_some_and(|spec| spec.disks.iter().any(|disk| disk.name == had.name));
            if has_it || self.backup.status.disks.contains_key(&had.name) {
                at += 1;
                continue;
            }
            match self.with_disk(write.clone(), had, at) {
                Ok(with) => {
                    (write, at) = (with, at + 1);
                    if had.is_own() {
                        self.note(format!("disk {} is not in the backup, and is recreated from {}", had.name, origin(had)));
                    }
                }
                Err(why) => self.note(format!(
                    "disk {} ({}) is not in the backup, and is left out: {why}. Disks after it move up in the guest",
                    had.name,
                    origin(had)
                )),
            }
        }
        write
    }

    /// The write with a disk that the backup left out, or why the VM cannot have that.
    fn with_disk(&self, mut write: Write, had: &Disk, at: usize) -> Result<Write, String> {
        const GONE: &str = "it is gone";
        let is_copy = matches!(&write, Write::CreateVm { uid, .. } if Some(*uid) != self.backup.status.vm);
        let spec = spec_of(&mut write).ok_or(GONE)?;
        let disk = match &had.source {
            DiskSource::Volume(_) if is_copy && !had.read_only => {
                return Err("the original writes to it".to_owned());
            }
            // The rest comes from the volume, which may have moved or grown.
            DiskSource::Volume(_) => {
                let Disk { bus, read_only, limits, cache, .. } = *had;
                Disk { bus, read_only, limits, cache, ..Disk::new(had.name.clone(), had.source.clone()) }
            }
            DiskSource::Image(image) if self.image(image, &spec.project).is_some() => {
                let pool = self
                    .asked
                    .pool
                    .clone()
                    .or_else(|| had.pool.clone().filter(|pool| self.why_gone(pool).is_none()));
                Disk { linked: had.linked && pool == had.pool, pool, ..had.clone() }
            }
            DiskSource::Path(path) if self.may_use(path) => had.clone(),
            DiskSource::Url(url) if self.may_use(&url.to_string()) => had.clone(),
            DiskSource::Path(_) | DiskSource::Url(_) => return Err(super::settings::NEEDS_HOSTS.to_owned()),
            DiskSource::Image(_) | DiskSource::EmptyMib(_) | DiskSource::Backup(_) => {
                return Err(GONE.to_owned());
            }
        };
        spec.disks.insert(at.min(spec.disks.len()), disk);
        let tried = Write::RestoreVm {
            backup: self.backup.metadata.uid,
            notes: Vec::new(),
            fills: Default::default(),
            write: Box::new(write.clone()),
        };
        let stamp = Stamp { index: self.state.index() + 1, time: self.state.time() };
        let command = Command::Write { key: "trial".to_owned(), write: tried };
        match apply(&mut self.state.for_dry_run(), &stamp, &command) {
            Ok(_) => Ok(write),
            Err(refused) if refused.code == ErrorCode::NotFound => Err(GONE.to_owned()),
            Err(refused) => Err(refused.message),
        }
    }
}

fn spec_of(write: &mut Write) -> Option<&mut VmSpec> {
    match write {
        Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. } => Some(spec),
        _ => None,
    }
}

/// Where the data of a disk came from, in words.
fn origin(disk: &Disk) -> String {
    match &disk.source {
        DiskSource::Volume(volume) => format!("volume {volume}"),
        DiskSource::Image(image) => format!("image {image}"),
        DiskSource::Path(path) => format!("the file {path}"),
        DiskSource::Url(url) => url.to_string(),
        DiskSource::EmptyMib(_) | DiskSource::Backup(_) => "read-only".to_owned(),
    }
}

/// The name of the disk with a suffix, in place of one that an earlier restore has added.
pub(super) fn with_suffix(disk: &Disk, suffix: &str) -> Name {
    Name::with_tail(disk.stem(), suffix).unwrap_or_else(|_| disk.name.clone())
}
