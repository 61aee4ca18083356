//! Parses the flag for a disk: `--disk SOURCE,KEY=VALUE,...`.

use dunlin_model::vm::{
    BackupDisk, Disk, DiskAuth, DiskBus, DiskCache, DiskFormat, DiskLimits, DiskSource, NetworkDisk,
};
use dunlin_model::{Invalid, Name, Secret};

use super::devices::{parts, set_limit};
use crate::verbs::shared::flags::{named, set, word};
use crate::verbs::shared::size;

/// Keys for the source of a disk, of which a flag has exactly one.
const SOURCES: [&str; 6] = ["image", "path", "empty", "volume", "url", "backup"];
/// Allowed values of `bus=`.
const BUSES: &str = "virtio, scsi, sata, ide, pvscsi or mptsas";
/// Allowed values of `cache=`.
const CACHES: &str = "default, none, writeback, writethrough, directsync or unsafe";

/// Parses `image=NAME|path=PATH|empty=SIZE|volume=NAME|url=URL` with further keys. Disks without a name are called `vda`, `vdb` and so on.
pub(crate) fn disk(text: &str, index: usize) -> Result<Disk, Invalid> {
    disk_on(DiskBus::default(), text, index)
}

/// The same, with `bus` for a disk that names none.
pub(super) fn disk_on(bus: DiskBus, text: &str, index: usize) -> Result<Disk, Invalid> {
    let parts = with_pool(parts("--disk", text, &["shared", "ro", "linked"])?);
    if parts.iter().filter(|(key, _)| SOURCES.contains(key)).count() > 1 {
        return Err(refuse(format!("{text:?} has more than one source")));
    }
    let mut given = GivenDisk { bus, ..GivenDisk::default() };
    for (key, value) in parts {
        given.read(key, value, text)?;
    }
    given.into_disk(text, index)
}

/// Parses `NAME=BUS`.
pub(crate) fn disk_bus(text: &str) -> Result<(Name, DiskBus), String> {
    let (name, bus) = text.split_once('=').ok_or("expected NAME=BUS, as in vda=scsi")?;
    let bus = word("bus", Some(bus), BUSES).map_err(|e| e.to_string())?.unwrap_or_default();
    Ok((name.trim().parse().map_err(|e: Invalid| e.to_string())?, bus))
}

/// Splits `volume=POOL/NAME` into `volume=NAME` and `pool=POOL`, unless there is a key `pool` already.
fn with_pool<'a>(mut parts: Vec<(&'a str, &'a str)>) -> Vec<(&'a str, &'a str)> {
    let is_said = parts.iter().any(|(key, _)| *key == "pool");
    if let Some((_, volume)) = parts.iter_mut().find(|(key, _)| *key == "volume" && !is_said)
        && let Some((pool, name)) = volume.split_once('/')
    {
        *volume = name;
        parts.push(("pool", pool));
    }
    parts
}

/// The values in the flag.
#[derive(Default)]
struct GivenDisk {
    source: Option<DiskSource>,
    name: Option<Name>,
    format: Option<DiskFormat>,
    size_mib: Option<u64>,
    pool: Option<Name>,
    bus: DiskBus,
    limits: DiskLimits,
    cache: DiskCache,
    user: Option<String>,
    password: Option<Secret>,
    sector_bytes: Option<u32>,
    shared: bool,
    read_only: bool,
    linked: bool,
    serial: String,
}

impl GivenDisk {
    /// Reads one part of the flag. `text` is the whole flag, for errors.
    fn read(&mut self, key: &str, value: &str, text: &str) -> Result<(), Invalid> {
        match key {
            "image" => self.source = Some(DiskSource::Image(named("--disk image", value)?)),
            "path" => self.source = Some(DiskSource::Path(value.to_owned())),
            "empty" => self.source = Some(DiskSource::EmptyMib(mib(value)?)),
            "volume" => self.source = Some(DiskSource::Volume(named("--disk volume", value)?)),
            "url" => self.source = Some(DiskSource::Url(url(value)?)),
            "backup" => self.source = Some(DiskSource::Backup(backup(value)?)),
            "user" => self.user = Some(value.to_owned()),
            "password" => self.password = Some(Secret::new(value)),
            "size" => self.size_mib = Some(mib(value)?),
            limit if disk_limit(&mut self.limits, limit).is_some() => {
                let rate = value.parse().map_err(|_| refuse(format!("{value:?} is not a rate")))?;
                set_limit(disk_limit(&mut self.limits, limit), rate);
            }
            "name" => self.name = Some(named("--disk name", value)?),
            "pool" => self.pool = Some(named("--disk pool", value)?),
            "bus" => set(&mut self.bus, word("--disk bus", Some(value), BUSES)?),
            "format" => self.format = word("--disk format", Some(value), "qcow2, raw or vmdk")?,
            "cache" => set(&mut self.cache, word("--disk cache", Some(value), CACHES)?),
            "sector" => self.sector_bytes = Some(sector(value)?),
            "serial" => value.clone_into(&mut self.serial),
            "shared" => self.shared = true,
            "ro" => self.read_only = true,
            "linked" => self.linked = true,
            other => return Err(refuse(format!("unknown key {other:?} in {text:?}"))),
        }
        Ok(())
    }

    /// The disk, with defaults for values that are missing.
    fn into_disk(mut self, text: &str, index: usize) -> Result<Disk, Invalid> {
        // A size with a pool is enough for an empty disk.
        if self.source.is_none() && self.pool.is_some() {
            self.source = self.size_mib.take().map(DiskSource::EmptyMib);
        }
        let source = self.source.ok_or_else(|| refuse(format!("{text:?} has no source")))?;
        let (format_by_name, is_plain) = format_by_name(&source);
        let name = self.name.unwrap_or_else(|| self.bus.disk_name(index));
        if self.user.is_none() && self.password.is_some() {
            return Err(refuse("password= has no user="));
        }
        let password = self.password;
        Ok(Disk {
            bus: self.bus,
            format: self.format.unwrap_or(format_by_name),
            detect_format: self.format.is_none() && !is_plain,
            shared: self.shared,
            read_only: self.read_only,
            size_mib: self.size_mib,
            limits: self.limits,
            pool: self.pool,
            cache: self.cache,
            auth: self.user.map(|user| DiskAuth { user, password }),
            linked: self.linked,
            serial: self.serial,
            sector_bytes: self.sector_bytes,
            ..Disk::new(name, source)
        })
    }
}

fn refuse(problem: impl Into<String>) -> Invalid {
    Invalid::new(
        "--disk",
        problem,
        "image=NAME, path=/ON/HOST, empty=SIZE (as in 20G), volume=NAME, url=URL or backup=BACKUP/DISK; then name=, size=SIZE, pool=, linked, bus=, format=, shared, ro, cache=, sector=, serial=",
    )
}

fn mib(text: &str) -> Result<u64, Invalid> {
    size::mib(text).ok_or_else(|| refuse(format!("{text:?} is not a size in MiB or with a G or T suffix")))
}

/// Parses a sector size, bytes. The spec checks which sizes are allowed.
fn sector(text: &str) -> Result<u32, Invalid> {
    let refuse = |_| Invalid::new("--disk sector", format!("{text:?} is not a number"), "512 or 4096");
    text.parse().map_err(refuse)
}

fn url(text: &str) -> Result<NetworkDisk, Invalid> {
    text.parse().map_err(|e: Invalid| Invalid { field: "--disk url".to_owned(), ..e })
}

fn backup(text: &str) -> Result<BackupDisk, Invalid> {
    text.parse().map_err(|e: Invalid| Invalid { field: "--disk backup".to_owned(), ..e })
}

/// The limit with that name.
pub(crate) fn disk_limit<'a>(limits: &'a mut DiskLimits, name: &str) -> Option<&'a mut u64> {
    Some(match name {
        "iops" => &mut limits.iops,
        "read-iops" => &mut limits.read_iops,
        "write-iops" => &mut limits.write_iops,
        "mib-s" => &mut limits.mib_s,
        "read-mib-s" => &mut limits.read_mib_s,
        "write-mib-s" => &mut limits.write_mib_s,
        _ => return None,
    })
}

/// The format that follows from the extension of a path, and whether the extension is clear. Disks that Dunlin makes are qcow2.
fn format_by_name(source: &DiskSource) -> (DiskFormat, bool) {
    let ending = match source {
        DiskSource::Path(path) => path.rsplit('.').next().unwrap_or_default(),
        DiskSource::Image(_) | DiskSource::EmptyMib(_) | DiskSource::Volume(_) | DiskSource::Backup(_) => {
            "qcow2"
        }
        DiskSource::Url(_) => return (DiskFormat::Raw, true),
    };
    match ending {
        "vmdk" => (DiskFormat::Vmdk, true),
        "qcow2" => (DiskFormat::Qcow2, true),
        "raw" | "img" => (DiskFormat::Raw, false),
        _ => (DiskFormat::Qcow2, false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk gets what its flag says, and defaults for the rest.
    #[test]
    fn flags_become_disks() {
        let root = disk("image=debian,bus=sata,ro", 0).unwrap();
        assert_eq!((root.name.as_str(), root.bus, root.read_only), ("sda", DiskBus::Sata, true));
        let data = disk("path=/srv/a.vmdk,shared", 1).unwrap();
        assert_eq!((data.name.as_str(), data.format, data.shared), ("vdb", DiskFormat::Vmdk, true));
        assert_eq!(disk("image=debian,size=9", 0).unwrap().size_mib, Some(9));
        let volume = disk("volume=logs,ro", 1).unwrap();
        assert_eq!(volume.volume().map(Name::as_str), Some("logs"));
        assert_eq!((volume.name.as_str(), volume.read_only, volume.detect_format), ("vdb", true, false));
        let pooled = disk("volume=fast/logs", 1).unwrap();
        assert_eq!((pooled.source, pooled.pool.as_ref().map(Name::as_str)), (volume.source, Some("fast")));
        assert_eq!(disk("image=debian,cache=directsync", 0).unwrap().cache, DiskCache::Directsync);
        assert!(disk("image=debian,pool=share,linked", 0).unwrap().linked);
        assert_eq!(disk("empty=64,sector=4096", 0).unwrap().sector_bytes, Some(4_096));
        assert_eq!(disk("empty=64,name=scratch", 2).unwrap().source, DiskSource::EmptyMib(64));
        let lun = disk("url=iscsi://nas/iqn.2026-01.org.example:tank/1,user=ada,password=geheim", 0).unwrap();
        assert_eq!(lun.auth, Some(DiskAuth { user: "ada".into(), password: Some(Secret::new("geheim")) }));
    }

    /// If the extension does not determine the format, it is detected from the file, unless the user gives it.
    #[test]
    fn formats_are_given_known_or_detected() {
        for (text, format, detected) in [
            ("path=/srv/noble.img", DiskFormat::Raw, true),
            ("path=/dev/vg/web", DiskFormat::Qcow2, true),
            ("path=/srv/a.img,format=raw", DiskFormat::Raw, false),
            ("path=/srv/a.qcow2", DiskFormat::Qcow2, false),
            ("image=debian", DiskFormat::Qcow2, false),
            ("url=nbd://nas/data", DiskFormat::Raw, false),
            ("url=nbd://nas/data,format=qcow2", DiskFormat::Qcow2, false),
        ] {
            let disk = disk(text, 0).unwrap();
            assert_eq!((disk.format, disk.detect_format), (format, detected), "{text}");
        }
    }

    /// An error names the wrong part of the flag.
    #[test]
    fn refusals_name_the_part() {
        for (text, part) in [
            ("empty=x", "\"x\" is not a size"),
            ("bus=ide", "has no source"),
            ("image=a,foo=1", "\"foo\""),
            ("image=a,path=/b", "more than one source"),
            ("image=a,volume=b", "more than one source"),
            ("path=/b,url=nbd://nas/data", "more than one source"),
            ("url=nbd:data", "--disk url: \"nbd:data\" is not the URL of a disk"),
            ("url=nbd://nas/data,password=a", "has no user="),
            ("image=a,name=b,name=c", "\"name\" is given twice"),
            ("image=a,shared=no", "takes no value"),
            ("image=a,cache=off", "--disk cache: \"off\""),
            ("image=a,sector=4k", "--disk sector: \"4k\""),
            ("image=", "\"image\" has no value"),
            ("image=-a", "--disk image: \"-a\" is not a name"),
            ("volume=fast/logs,pool=share", "--disk volume: \"fast/logs\" is not a name"),
            ("", "unknown key"),
        ] {
            let error = disk(text, 0).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
