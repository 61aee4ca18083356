//! `vm set`: changes the settings and devices of VMs, running or not.

use clap::Args;
use dunlin_model::vm::{Cdrom, Disk, DiskBus, DiskLimits, Nic, NicLimits, Vm, VmSpec, VmStatus, Vnc};
use dunlin_model::{Invalid, Kind, Labels, Level, Name, Object};

use super::choice::VmChoice;
use super::flags::VmFlags;
use super::flags::devices::{cdrom, nic, nic_limit};
use super::flags::disks::{disk, disk_bus, disk_limit};
use super::flags::hardware::HardwareFlags;
use super::flags::port::{PortFlags, set_nic, unnoticed};
use super::flags::without::WithoutFlags;
use super::next_start;
use crate::args::{Format, WaitArgs, once};
use crate::failure::Failure;
use crate::verbs::Session;
use crate::verbs::shared::feature_level::detects_formats;
use crate::verbs::shared::{objects, size, vms};
use crate::{output, wait};

#[derive(Debug, Args)]
pub struct VmSetArgs {
    #[command(flatten)]
    vms: VmChoice,
    /// Add a disk, as with --disk of `vm create`
    #[arg(long = "add-disk", value_name = "SOURCE[,KEY=VALUE]")]
    add_disks: Vec<String>,
    /// Remove a disk; its data is kept until the VM is deleted, and is reattached if a disk of that name is added again
    #[arg(long = "remove-disk", value_name = "NAME")]
    remove_disks: Vec<Name>,
    /// Grow a disk to a size (vda=40G) or by an amount (vda=+10G), even while the VM is running; a plain number means MiB. The guest must
    /// grow its own file system
    #[arg(long = "disk-size", value_name = "NAME=SIZE", value_parser = disk_size)]
    disk_sizes: Vec<(Name, Growth)>,
    /// Move a disk to another bus at the next start, keeping its data: virtio, scsi, sata, ide, pvscsi or mptsas. The guest needs a driver
    /// for that bus
    #[arg(long = "disk-bus", value_name = "NAME=BUS", value_parser = disk_bus)]
    disk_buses: Vec<(Name, DiskBus)>,
    /// Replace a disk's I/O limits: iops= and mib-s=, optionally prefixed with read- or write-; give only the name to remove them
    #[arg(long = "disk-limit", value_name = "NAME,KEY=RATE", value_parser = disk_limits)]
    disk_limits: Vec<(Name, DiskLimits)>,
    /// Replace a network card's bandwidth limits, by zero-based index: in-mib-s= to the guest, out-mib-s= from it; give only the index
    /// to remove them
    #[arg(long = "nic-limit", value_name = "INDEX,KEY=RATE", value_parser = nic_limits)]
    nic_limits: Vec<(usize, NicLimits)>,
    /// Insert media into a CD-ROM drive, as with --cd of `vm create`; a new drive appears at the next start
    #[arg(long = "cd", value_name = "NAME=MEDIUM")]
    cds: Vec<String>,
    /// Eject the media from a CD-ROM drive
    #[arg(long = "eject", value_name = "NAME")]
    ejects: Vec<Name>,
    /// Remove a CD-ROM drive at the next start
    #[arg(long = "remove-cd", value_name = "NAME")]
    remove_cds: Vec<Name>,
    /// Add a network card, as with --nic of `vm create`
    #[arg(long = "add-nic", value_name = "KIND[,KEY=VALUE]")]
    add_nics: Vec<String>,
    /// Remove a network card, by zero-based index
    #[arg(long = "remove-nic", value_name = "INDEX")]
    remove_nics: Vec<usize>,
    /// Change a network card, by zero-based index: model=, and on a managed network also network=, ip=, ip6=, groups=, publish=,
    /// allow-spoofing=, vlan=, floating=, gateway=, dns=, default-route= and trunk= as with --nic; the value none removes a setting
    #[arg(long = "set-nic", value_name = "INDEX,KEY=VALUE")]
    set_nics: Vec<String>,
    /// Apply the changes at the next start, leaving the running VM unchanged
    #[arg(long)]
    next: bool,
    #[command(flatten)]
    ports: PortFlags,
    #[command(flatten)]
    hardware: HardwareFlags,
    #[command(flatten)]
    without: WithoutFlags,
    #[command(flatten)]
    flags: VmFlags,
}

#[derive(Clone, Copy, Debug)]
enum Growth {
    ToMib(u64),
    ByMib(u64),
}

/// The labels, disks and NICs to add. A disk without a name gets the next free one.
#[derive(Clone)]
struct Added {
    labels: Labels,
    disks: Vec<String>,
    /// The hosts can detect the format of disk files.
    detects: bool,
    drives: Vec<Cdrom>,
    nics: Vec<Nic>,
    /// Found before the write, so that a repeated write does not grow a disk twice.
    disk_sizes_mib: Vec<(Name, u64)>,
}

impl Added {
    /// Reads all options, so that a typing error is found without the cluster.
    fn read(args: &VmSetArgs) -> Result<Self, Invalid> {
        args.flags.apply(&mut VmSpec::new(0))?;
        args.add_disks.iter().try_for_each(|text| disk(text, 0).map(drop))?;
        Ok(Self {
            labels: once("--label", &args.flags.labels)?,
            disks: args.add_disks.clone(),
            detects: false,
            disk_sizes_mib: Vec::new(),
            drives: args.cds.iter().map(|text| cdrom(text, 0)).collect::<Result<_, _>>()?,
            nics: args.add_nics.iter().map(|text| nic(text)).collect::<Result<_, _>>()?,
        })
    }
}

pub async fn run(session: &Session, args: &VmSetArgs) -> Result<(), Failure> {
    let mut added = Added::read(args)?;
    added.detects = !args.add_disks.is_empty() && detects_formats(session).await;
    let vms = args.vms.clone().find_moving(session, args.flags.project.as_ref()).await?;
    objects::each(session, &vms.names, async |name| {
        follow(session, change(session, name, args, added.clone()).await?, vms.wait, "changed").await
    })
    .await
}

async fn change(
    session: &Session,
    name: &str,
    args: &VmSetArgs,
    mut added: Added,
) -> Result<Object, Failure> {
    let mut before = vms::fetch(session, name).await?;
    let uid = &before.metadata.uid.to_string();
    if args.next {
        swap_in_next(&mut before);
    }
    refuse_absent(&before, args)?;
    args.hardware.passthrough.refuse_absent(&before.spec)?;
    change_nics(&mut before.spec.nics.clone(), args, &added)?;
    let mut after = before.clone();
    apply(&mut after, args, &added);
    args.hardware.apply(&mut after.spec)?;
    for (name, growth) in &args.disk_sizes {
        let size_mib = grown_mib(session, &before, name, *growth).await?;
        let disk = before.spec.disks.iter().find(|disk| disk.name == *name);
        match disk.filter(|disk| disk.volume().is_some() && !args.next) {
            Some(disk) => {
                grow_volume(session, &vms::volume_of(session, &before, disk).await?, size_mib).await?;
            }
            None => added.disk_sizes_mib.push((name.clone(), size_mib)),
        }
    }
    let boots_later = args.hardware.has_boot_once() && !args.next && next_start::has_begun(&before);
    let edit = |object: &mut Object| {
        if let Object::Vm(vm) = object {
            let running = args.next.then(|| swap_in_next(vm));
            apply(vm, args, &added);
            if !boots_later {
                let _ = args.hardware.apply_boot_once(&mut vm.spec);
            }
            if let Some(running) = running {
                let next = VmSpec::clone(&vm.spec);
                *vm.spec = running.with_policy_of(&next);
                vm.spec.set_next(next);
            }
        }
    };
    let changed = session.fleet.update(Kind::Vm, uid, edit).await?;
    if let (Object::Vm(after), false) = (&changed, args.next) {
        unnoticed(&before, after).iter().for_each(|remark| output::remark(remark));
    }
    if boots_later {
        // A write of its own, because the cluster first has to merge the other changes into the pending ones.
        return next_start::request(session, uid, |next| drop(args.hardware.apply_boot_once(next))).await;
    }
    Ok(changed)
}

/// The disks that are this volume follow its size.
async fn grow_volume(session: &Session, volume: &Object, size_mib: u64) -> Result<(), Failure> {
    let edit = |object: &mut Object| {
        if let Object::Volume(volume) = object {
            volume.spec.size_mib = size_mib;
        }
    };
    Ok(session.fleet.update(Kind::Volume, &volume.uid().to_string(), edit).await.map(drop)?)
}

async fn grown_mib(session: &Session, vm: &Vm, name: &Name, growth: Growth) -> Result<u64, Failure> {
    let by_mib = match growth {
        Growth::ToMib(mib) => return Ok(mib),
        Growth::ByMib(mib) => mib,
    };
    let disk = vm.spec.disks.iter().find(|disk| disk.name == *name);
    let mut size_mib = disk.and_then(Disk::asked_mib).max(vm.status.disk_sizes_mib.get(name).copied());
    if let (None, Some(image)) = (size_mib, disk.and_then(|disk| disk.source.image()))
        && let Object::Image(image) = session.fleet.get(Kind::Image, image.as_str()).await?
    {
        size_mib = Some(image.disk_mib());
    }
    let unknown =
        || Invalid::new("--disk-size", format!("the size of {name} is not known"), "its new size, without +");
    Ok(size_mib.ok_or_else(unknown)?.saturating_add(by_mib))
}

pub(super) async fn eject(session: &Session, name: &str, wait: WaitArgs) -> Result<(), Failure> {
    let vm = vms::fetch(session, name).await?;
    if vm.spec.cdroms.is_empty() {
        return Err(Invalid::new(name, "has no CD-ROM drive", "a VM that has one").into());
    }
    let edit = |object: &mut Object| {
        if let Object::Vm(vm) = object {
            vm.spec.cdroms.iter_mut().for_each(|drive| drive.medium = None);
        }
    };
    follow(
        session,
        session.fleet.update(Kind::Vm, &vm.metadata.uid.to_string(), edit).await?,
        wait,
        "changed",
    )
    .await
}

/// Gives the VM the spec of its next start, and returns the one that it had.
fn swap_in_next(vm: &mut Vm) -> VmSpec {
    let next = vm.spec.at_next_start();
    std::mem::replace(&mut *vm.spec, next)
}

/// Prints what was changed. With `--wait`, it first waits until the running VM has the change.
pub(crate) async fn follow(
    session: &Session,
    vm: Object,
    asked: WaitArgs,
    what: &str,
) -> Result<(), Failure> {
    if !asked.wait {
        output::done(session.format, what, &vm)?;
        tell_restarts(session, std::slice::from_ref(&vm)).await;
        return Ok(());
    }
    let vm = wait::until(&session.fleet, asked, vm, wait::vm_follows).await?;
    output::done(session.format, what, &vm)
}

/// Says which changes of these objects wait for a restart of their VM.
pub(crate) async fn tell_restarts(session: &Session, changed: &[Object]) {
    let waiting = changed.iter().filter_map(|object| match object {
        Object::Vm(vm) if !vm.status.needs_restart.is_empty() => Some(vm),
        _ => None,
    });
    let waiting: Vec<&Vm> = waiting.collect();
    // JSON and YAML have it in the status.
    if waiting.is_empty() || !matches!(session.format, Format::Table | Format::Wide) {
        return;
    }
    let reboot_applies = session.fleet.refuse_newer(Level::COLD_REBOOTS).await.is_ok();
    for vm in waiting {
        let (name, fields) = (&vm.metadata.name, vm.status.needs_restart.join(", "));
        let how = if reboot_applies {
            format!("run `dunlin vm reboot {name}`")
        } else {
            "stop and start it".to_owned()
        };
        output::remark(&format!("vm {name} needs a restart to apply changes to {fields}: {how}"));
    }
}

/// Refuses names of devices that do not exist. Otherwise a typing error would change nothing and still report success.
fn refuse_absent(vm: &Vm, args: &VmSetArgs) -> Result<(), Invalid> {
    let disks = &vm.spec.disks;
    let removed = args.remove_disks.iter().map(|name| ("--remove-disk", name));
    let named = removed.chain(args.disk_sizes.iter().map(|(name, _)| ("--disk-size", name)));
    let named = named.chain(args.disk_buses.iter().map(|(name, _)| ("--disk-bus", name)));
    let mut named = named.chain(args.disk_limits.iter().map(|(name, _)| ("--disk-limit", name)));
    if let Some((flag, name)) = named.find(|(_, name)| !disks.iter().any(|disk| disk.name == **name)) {
        let has: Vec<_> = disks.iter().map(|disk| disk.name.to_string()).collect();
        return Err(Invalid::new(flag, format!("there is no disk {name}"), has.join(", ")));
    }
    let drives = &vm.spec.cdroms;
    let ejected = args.ejects.iter().map(|name| ("--eject", name));
    let mut named = ejected.chain(args.remove_cds.iter().map(|name| ("--remove-cd", name)));
    if let Some((flag, name)) = named.find(|(_, name)| !drives.iter().any(|drive| drive.name == **name)) {
        let has: Vec<_> = drives.iter().map(|drive| drive.name.to_string()).collect();
        return Err(Invalid::new(flag, format!("there is no drive {name}"), has.join(", ")));
    }
    let mut places = args.remove_nics.iter().chain(args.nic_limits.iter().map(|(index, _)| index));
    if let Some(index) = places.find(|index| **index >= vm.spec.nics.len()) {
        let allowed = format!("below {}", vm.spec.nics.len());
        return Err(Invalid::new(
            "--remove-nic, --nic-limit",
            format!("there is no network card {index}"),
            allowed,
        ));
    }
    Ok(())
}

fn apply(vm: &mut Vm, args: &VmSetArgs, added: &Added) {
    args.without.apply(vm);
    vm.metadata.labels.extend(added.labels.clone());
    let spec: &mut VmSpec = &mut vm.spec;
    let (display, boot) = (spec.vnc.clone(), spec.boot.clone());
    // Errors in the flags were found when they were read.
    let _ = args.flags.apply(spec);
    keep_display(display, spec.vnc.as_mut());
    args.flags.keep_boot(&boot, &mut spec.boot);
    spec.disks.retain(|disk| !args.remove_disks.contains(&disk.name));
    for (name, mib) in &added.disk_sizes_mib {
        spec.disks
            .iter_mut()
            .filter(|disk| disk.name == *name)
            .for_each(|disk| *disk = disk.sized(Some(*mib)));
    }
    change_drives(spec, args, added);
    for (name, bus) in &args.disk_buses {
        spec.disks.iter_mut().filter(|disk| disk.name == *name).for_each(|disk| disk.bus = *bus);
    }
    for (name, limits) in &args.disk_limits {
        spec.disks.iter_mut().filter(|disk| disk.name == *name).for_each(|disk| disk.limits = *limits);
    }
    for text in &added.disks {
        if let Some(disk) = next_disk(text, spec, &vm.status) {
            spec.disks.push(Disk { detect_format: disk.detect_format && added.detects, ..disk });
        }
    }
    let _ = change_nics(&mut spec.nics, args, added);
    let _ = args.hardware.apply_lasting(spec);
}

fn change_drives(spec: &mut VmSpec, args: &VmSetArgs, added: &Added) {
    spec.cdroms.retain(|drive| !args.remove_cds.contains(&drive.name));
    spec.boot_once.take_if(|drive| args.remove_cds.contains(drive));
    let ejected = spec.cdroms.iter_mut().filter(|drive| args.ejects.contains(&drive.name));
    ejected.for_each(|drive| drive.medium = None);
    for drive in &added.drives {
        match spec.cdroms.iter_mut().find(|has| has.name == drive.name) {
            Some(has) => has.medium.clone_from(&drive.medium),
            None => spec.cdroms.push(drive.clone()),
        }
    }
}

/// Indexes are those before the change.
fn change_nics(nics: &mut Vec<Nic>, args: &VmSetArgs, added: &Added) -> Result<(), Invalid> {
    args.set_nics.iter().try_for_each(|text| set_nic(nics, text))?;
    for (index, limits) in &args.nic_limits {
        nics.iter_mut().skip(*index).take(1).for_each(|nic| nic.limits = *limits);
    }
    let mut index = 0;
    nics.retain(|_| {
        index += 1;
        !args.remove_nics.contains(&(index - 1))
    });
    nics.extend(added.nics.iter().cloned());
    args.ports.apply(nics)
}

/// A display that changes its port keeps its address and password, unless new ones are given.
fn keep_display(had: Option<Vnc>, has: Option<&mut Vnc>) {
    let (Some(had), Some(has)) = (had, has) else { return };
    if has.listen.is_empty() {
        has.listen = had.listen;
    }
    has.password = has.password.take().or(had.password);
}

/// Reads `NAME=SIZE` or `NAME=+SIZE`.
fn disk_size(text: &str) -> Result<(Name, Growth), String> {
    let (name, mib) = text.split_once('=').ok_or("expected NAME=SIZE, as in vda=40G")?;
    let growth = match mib.strip_prefix('+') {
        Some(by) => size::mib(by).map(Growth::ByMib),
        None => size::mib(mib).map(Growth::ToMib),
    };
    let growth = growth.ok_or_else(|| format!("{mib:?} is not a size in MiB or with a G or T suffix"))?;
    Ok((name.parse().map_err(|e: Invalid| e.to_string())?, growth))
}

/// Reads `DEVICE,KEY=RATE,...`. A device alone loses its limits.
fn limits<D: std::str::FromStr, L: Default>(
    text: &str,
    limit: impl Fn(&mut L, &str, u64) -> Option<()>,
) -> Result<(D, L), String> {
    let mut parts = text.split(',');
    let device = parts.next().unwrap_or_default();
    let device =
        device.parse().map_err(|_| format!("{device:?} is neither a disk name nor a network card index"))?;
    let mut limits = L::default();
    for part in parts {
        let said = part.split_once('=').and_then(|(key, rate)| limit(&mut limits, key, rate.parse().ok()?));
        said.ok_or_else(|| format!("{part:?} is not a limit"))?;
    }
    Ok((device, limits))
}

fn disk_limits(text: &str) -> Result<(Name, DiskLimits), String> {
    limits(text, |all, key, rate| disk_limit(all, key).map(|limit| *limit = rate))
}

fn nic_limits(text: &str) -> Result<(usize, NicLimits), String> {
    limits(text, |all, key, rate| nic_limit(all, key).map(|limit| *limit = rate))
}

/// The disk. Without a given name it gets the first usual one that is free. The names of kept disks are not free, because such a disk would
/// come back.
pub(crate) fn next_disk(text: &str, spec: &VmSpec, status: &VmStatus) -> Option<Disk> {
    let disks = spec.disks.iter().chain(spec.next.iter().flat_map(|next| &next.disks));
    let kept = status.kept_disks.keys().chain(status.kept_in_pools.keys());
    let taken: Vec<&Name> = disks.map(|disk| &disk.name).chain(kept).collect();
    let free = |disk: &Disk| !taken.contains(&&disk.name);
    let mut tries = (0..=taken.len()).filter_map(|index| disk(text, index).ok());
    // A given name that is taken goes to the cluster, which refuses it.
    tries.clone().find(free).or_else(|| tries.next())
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;
    use dunlin_model::vm::{Boot, FileRef, KeptDisk, Placement, RestartPolicy, VncPort};
    use dunlin_model::{HostId, Secret};

    use super::*;
    use crate::verbs::shared::rule_flag::rule;
    use crate::verbs::vm::create::example;

    fn typed(words: &[&str]) -> VmSetArgs {
        let command = VmSetArgs::augment_args(clap::Command::new("set"));
        let words = ["set", "web"].iter().chain(words);
        VmSetArgs::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap()
    }

    fn labels(all: &[(&str, &str)]) -> Labels {
        all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn boot(kernel: &str, cmdline: &str) -> Boot {
        let file = |path: &str| FileRef::Path(path.to_owned());
        Boot::Kernel { kernel: file(kernel), initrd: Some(file("/initrd")), cmdline: cmdline.to_owned() }
    }

    /// Each option changes only its own setting.
    #[test]
    fn an_option_changes_what_it_is_about() {
        let mut spec = VmSpec::new(128);
        let password = Some(Secret::new("hidden"));
        spec.vnc = Some(Vnc { listen: "::".to_owned(), port: VncPort::Fixed(5901), password });
        spec.boot = boot("/old", "quiet");
        spec.placement.host = Some("a".parse().unwrap());
        spec.placement.rules = vec![rule("apart,with=app=db").unwrap()];
        spec.placement.resources = [("device/gpu".to_owned(), 1)].into();
        let web = example("web", labels(&[("app", "web"), ("tier", "test")]), spec).unwrap();
        let check = |words: &[&str], expected: fn(&mut Vm)| {
            let (mut changed, mut wanted, args) = (web.clone(), web.clone(), typed(words));
            apply(&mut changed, &args, &Added::read(&args).unwrap());
            expected(&mut wanted);
            assert_eq!(changed, wanted, "{words:?}");
        };
        check(&[], |_| ());
        check(&["--cpus", "2", "--mem-mib", "256"], |vm| (vm.spec.cpus, vm.spec.mem_mib) = (2, 256));
        check(&["--label", "tier=prod", "--label", "os=bsd", "--unlabel", "app"], |vm| {
            vm.metadata.labels = labels(&[("os", "bsd"), ("tier", "prod")]);
        });
        check(&["--restart", "never"], |vm| vm.spec.restart = RestartPolicy::Never);
        check(&["--kernel", "/new"], |vm| vm.spec.boot = boot("/new", "quiet"));
        check(&["--kernel", "/new", "--cmdline", ""], |vm| vm.spec.boot = boot("/new", ""));
        check(&["--boot", "disk"], |vm| vm.spec.boot = Boot::Disk);
        check(&["--vnc", "auto"], |vm| vm.spec.vnc.as_mut().unwrap().port = VncPort::Auto);
        check(&["--vnc", "5901", "--vnc-listen", "127.0.0.1", "--vnc-password", "new"], |vm| {
            let vnc = vm.spec.vnc.as_mut().unwrap();
            (vnc.listen, vnc.password) = ("127.0.0.1".to_owned(), Some(Secret::new("new")));
        });
        check(&["--no-vnc"], |vm| vm.spec.vnc = None);
        check(&["--rule", "apart,with=app=db", "--no-host"], |vm| vm.spec.placement.host = None);
        check(&["--resource", "device/gpu=0"], |vm| vm.spec.placement.resources.clear());
        check(&["--no-placement", "--host", "b"], |vm| {
            vm.spec.placement = Placement { host: Some("b".parse().unwrap()), ..Placement::default() };
        });
        assert!(Added::read(&typed(&["--label", "a=1", "--label", "a=2"])).is_err());
        assert!(Added::read(&typed(&["--restart", "always"])).is_err());
    }

    /// A disk without a name does not get that of a kept disk. If the name is given, it is that disk.
    #[test]
    fn the_name_of_a_kept_disk_is_not_free() {
        let others = VmSpec { disks: vec![disk("empty=8", 0).unwrap()], ..VmSpec::new(64) };
        let vdb = KeptDisk { size_mib: 8, host: HostId(Default::default()) };
        let kept = VmStatus { kept_disks: [("vdb".parse().unwrap(), vdb)].into(), ..VmStatus::default() };
        let next = |text: &str| next_disk(text, &others, &kept).unwrap().name.to_string();
        assert_eq!(next("empty=8"), "vdc");
        assert_eq!(next("empty=8,name=vdb"), "vdb");
    }
}
