//! The volume group on a LUN. Any host reads it and activates its volumes; changes need the [lock](super::lock). All calls block.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Mutex;

use dunlin_model::{HostId, PoolId};

use super::layout::{COLUMNS, EXTENT_BYTES, Layout, LogicalVolume};
use super::lock::{Held, Lock, locked};
use super::lun::{Lun, Mapping};
use super::names;
use super::program::{run, run_with};
use crate::pools::volume_group;

/// Overrides of the host's lvm.conf. An archive would get a file for each change, and discards would hold the lock for minutes.
const CONFIG: &str = "backup/archive=0 devices/issue_discards=0 global/use_lvmlockd=0 \
    global/system_id_source=none log/report_command_log=0";

/// This host, and the pool that it expects on the LUN.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    pub(super) host: HostId,
    pub(super) pool: PoolId,
}

#[derive(Debug)]
pub(super) struct Group {
    pub(super) wwid: String,
    pub(super) name: String,
    pub(super) lock: Lock,
    pub(super) identity: Mutex<Option<Identity>>,
}

impl Group {
    pub(super) fn new(wwid: &str) -> Self {
        let name = volume_group(wwid);
        let lock = Lock::new(format!("/run/{name}.lock").into());
        Self { wwid: wwid.to_owned(), name, lock, identity: Mutex::default() }
    }

    pub(super) fn identity(&self) -> io::Result<Identity> {
        locked(&self.identity).ok_or_else(|| io::Error::other("this host does not know the pool"))
    }

    pub(super) fn lun(&self) -> io::Result<Lun> {
        Lun::find(&self.wwid)
    }

    pub(super) fn path(&self, volume: &str) -> PathBuf {
        Path::new("/dev").join(self.qualified(volume))
    }

    fn qualified(&self, volume: &str) -> String {
        format!("{}/{volume}", self.name)
    }

    fn lvm(&self, args: &[&str], stdin: Stdio) -> io::Result<String> {
        run_with("lvm", &[args, &["--devices", &self.lun()?.device(), "--config", CONFIG]].concat(), stdin)
    }

    /// Runs a command that only reads the metadata. It can fail while another host writes them, and is then repeated.
    fn read(&self, args: &[&str]) -> io::Result<String> {
        match self.lvm(args, Stdio::null()) {
            Err(error) if error.kind() != io::ErrorKind::TimedOut => self.lvm(args, Stdio::null()),
            result => result,
        }
    }

    /// What is on the LUN, whoever it belongs to.
    pub(super) fn scan(&self) -> io::Result<Layout> {
        let args = [
            "pvs",
            "--nolocking",
            "--segments",
            "--reportformat=json",
            "--units=b",
            "--nosuffix",
            "-o",
            COLUMNS,
        ];
        Layout::from_report(&self.read(&args)?)
    }

    /// Fails unless the LUN has the pool: LVM reports one that it cannot read as empty.
    pub(super) fn layout(&self) -> io::Result<Layout> {
        let layout = self.scan()?;
        if layout.tags.get("pool") == Some(self.identity()?.pool) {
            return Ok(layout);
        }
        Err(io::Error::other("the LUN cannot be read, or no longer belongs to this pool"))
    }

    fn mapped_as(&self, name: &str) -> String {
        format!("{}-{name}", self.name)
    }

    fn mapping(&self, name: &str) -> io::Result<Option<Mapping>> {
        let mapped_as = self.mapped_as(name);
        Ok(self.lun()?.mappings()?.into_iter().find(|mapping| mapping.name == mapped_as))
    }

    /// Has a process on this host the volume open?
    pub(super) fn is_open(&self, name: &str) -> io::Result<bool> {
        self.mapping(name)?.as_ref().map_or(Ok(false), Mapping::is_open)
    }

    /// The devices of the disks that a process on this host has open.
    pub(super) fn open_disks(&self) -> io::Result<Vec<String>> {
        let devices = run("dmsetup", &["info", "-c", "--noheadings", "--separator= ", "-o", "name,open"])?;
        let prefix = self.mapped_as("");
        let is_disk = |device: &str| device.strip_prefix(&prefix).and_then(names::owner).is_some();
        let open =
            devices.lines().filter_map(|line| line.split_once(' ')).filter(|(_, count)| count.trim() != "0");
        Ok(open.filter(|(device, _)| is_disk(device)).map(|(device, _)| device.to_owned()).collect())
    }

    /// Gives a volume its device on this host, in its present size, and the same for the image that it builds on.
    pub(super) fn activate(&self, layout: &Layout, name: &str) -> io::Result<()> {
        let volume = layout.volume(name)?;
        if let Some(base) = volume.base() {
            self.activate(layout, &base)?;
        }
        let (mappings, target) = (self.lun()?.mappings()?, self.qualified(name));
        let (own, others): (Vec<_>, Vec<_>) =
            mappings.into_iter().partition(|mapping| mapping.uuid == volume.mapping_uuid);
        // That of a deleted volume of this name, whose extents may belong to others by now.
        others.iter().filter(|mapping| mapping.name == self.mapped_as(name)).try_for_each(Mapping::remove)?;
        match own.first() {
            Some(mapping) if is_current(mapping, volume) && self.path(name).exists() => Ok(()),
            own => {
                self.lun()?.refuse_beyond(layout.end_bytes_of(volume))?;
                let options: &[&str] =
                    if own.is_some() { &["--refresh"] } else { &["--activate=y", "--ignoreactivationskip"] };
                self.read(&[&["lvchange", &target], options].concat()).map(drop)
            }
        }
    }

    /// Scans the LUN. If it has the pool, this host's devices follow what other hosts have extended and removed.
    pub(super) fn refresh(&self) -> io::Result<Layout> {
        // In this order, or the device of a new volume would count as left over.
        let (mappings, layout) = (self.lun()?.mappings()?, self.scan()?);
        if layout.tags.get("pool") != Some(self.identity()?.pool) {
            return Ok(layout);
        }
        let by_uuid: BTreeMap<_, _> =
            layout.volumes.iter().map(|named| (&named.1.mapping_uuid, named)).collect();
        for mapping in mappings {
            let followed = match by_uuid.get(&mapping.uuid) {
                None => mapping.remove(),
                Some((name, volume)) if !is_current(&mapping, volume) => self.activate(&layout, name),
                Some(_) => Ok(()),
            };
            if let Err(error) = followed {
                tracing::warn!(device = mapping.name, %error, "could not update the device of a logical volume");
            }
        }
        Ok(layout)
    }

    /// Takes the lock.
    pub(super) fn edit(&self) -> io::Result<Editor<'_>> {
        let held = self.lock.acquire()?;
        Ok(Editor { group: self, layout: self.layout()?, held })
    }

    /// Takes the lock for a LUN that does not have the pool yet.
    pub(super) fn edit_unprepared(&self) -> io::Result<Editor<'_>> {
        let held = self.lock.acquire()?;
        Ok(Editor { group: self, layout: self.scan()?, held })
    }
}

/// Changes the group, and holds its lock. LVM commits each command as a whole or not at all.
#[derive(Debug)]
pub(super) struct Editor<'a> {
    pub(super) group: &'a Group,
    /// The metadata after the last command.
    pub(super) layout: Layout,
    held: Held<'a>,
}

impl Editor<'_> {
    pub(super) fn lvm(&mut self, args: &[&str]) -> io::Result<()> {
        self.group.lvm(args, self.held.file.try_clone()?.into())?;
        self.layout = self.group.scan()?;
        Ok(())
    }

    /// LVM may take any free extent, so this host has to see all of them.
    fn check_room(&self, more_bytes: u64) -> io::Result<()> {
        self.layout.refuse_full(more_bytes)?;
        self.group.lun()?.refuse_beyond(self.layout.end_bytes())
    }

    /// Creates and activates a volume, perhaps one that builds on an image. It has whatever its extents held before.
    pub(super) fn create(&mut self, name: &str, bytes: u64, base: Option<&str>) -> io::Result<()> {
        self.check_room(bytes)?;
        let (group, size) = (self.group, extents_option(bytes));
        let tag = base.map(|base| format!("--addtag=dunlin.base={base}"));
        let mut args = vec!["lvcreate", "--name", name, &size, &group.name];
        args.extend(["--activate=n", "--zero=n", "--wipesignatures=n", "--setactivationskip=y"]);
        args.extend(tag.as_deref());
        self.lvm(&args)?;
        group.activate(&self.layout, name)
    }

    /// Replaces the values of these tags of a volume, or else of the group, in one step.
    pub(super) fn set_tags(&mut self, volume: Option<&str>, tags: &[(&str, String)]) -> io::Result<()> {
        let (command, target, present) = match volume {
            Some(name) => ("lvchange", self.group.qualified(name), &self.layout.volume(name)?.tags),
            None => ("vgchange", self.group.name.clone(), &self.layout.tags),
        };
        let mut args = vec![command.to_owned(), target];
        for (key, value) in tags {
            let old = present.get::<String>(key).filter(|old| old != value);
            args.extend(old.map(|old| format!("--deltag=dunlin.{key}={old}")));
            args.push(format!("--addtag=dunlin.{key}={value}"));
        }
        self.lvm(&args.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Extends a volume to this size, if it is smaller.
    pub(super) fn extend(&mut self, name: &str, bytes: u64) -> io::Result<()> {
        let more_bytes = bytes.saturating_sub(self.layout.volume(name)?.size_bytes);
        if more_bytes > 0 {
            self.check_room(more_bytes)?;
            self.lvm(&["lvextend", &extents_option(bytes), &self.group.qualified(name)])?;
        }
        self.group.activate(&self.layout, name)
    }

    /// Extends a volume to this size with the extents of another, which is removed.
    pub(super) fn extend_with(&mut self, name: &str, bytes: u64, donor: &str) -> io::Result<()> {
        let mut extents = self.group.lun()?.device();
        for range in &self.layout.volume(donor)?.extents {
            let _ = write!(extents, ":{}-{}", range.start, range.end - 1);
        }
        self.remove(donor)?;
        if self.layout.volume(name)?.size_bytes < bytes {
            self.lvm(&["lvextend", &extents_option(bytes), &self.group.qualified(name), &extents])?;
        }
        self.group.activate(&self.layout, name)
    }

    /// Renames a volume, which may be open.
    pub(super) fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        // A deleted volume of that name may still have its device here.
        let group = self.group;
        group.mapping(to)?.iter().try_for_each(Mapping::remove)?;
        self.lvm(&["lvrename", &group.name, from, to])
    }

    /// Removes a volume, if it exists. Fails while it is open on this host.
    pub(super) fn remove(&mut self, name: &str) -> io::Result<()> {
        self.remove_all(|found| found == name)
    }

    pub(super) fn remove_all(&mut self, is_doomed: impl Fn(&str) -> bool) -> io::Result<()> {
        let doomed = self.layout.volumes.keys().filter(|name| is_doomed(name));
        let doomed: Vec<_> = doomed.map(|name| self.group.qualified(name)).collect();
        if doomed.is_empty() {
            return Ok(());
        }
        self.lvm(
            &["lvremove", "--yes"].into_iter().chain(doomed.iter().map(String::as_str)).collect::<Vec<_>>(),
        )
    }
}

/// LVM leaves a device suspended if it is killed during a refresh.
fn is_current(mapping: &Mapping, volume: &LogicalVolume) -> bool {
    !mapping.is_suspended && mapping.size_bytes >= volume.size_bytes
}

fn extents_option(bytes: u64) -> String {
    format!("--extents={}", bytes.div_ceil(EXTENT_BYTES).max(1))
}
