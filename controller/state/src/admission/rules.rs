//! The rules that a spec has to meet. Each finds its problems, and says how each could be repaired.

use dunlin_model::host::Host;
use dunlin_model::image::{Image, ImageFormat};
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::vm::references::{Reference, Site};
use dunlin_model::vm::{Disk, VmSpec};
use dunlin_model::{ErrorCode, Invalid, Kind, Level, Name};

use super::repair::Repair;
use super::{Candidate, Path, Problem, ha};
use crate::disks::{block_storage, kept, network_disk, replaced, sector, volume};
use crate::{Rejected, devices, ports, quota};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// Each volume exists, fits its disk, and is free.
    Volumes,
    /// The spec does not contradict itself.
    Valid,
    Images,
    /// Each disk fits its image and its storage.
    Formats,
    Pools,
    /// The host that it asks for exists.
    Host,
    /// No other VM writes to a disk on the network.
    NetworkDisks,
    /// Each disk fits the data that the VM has under its name.
    Files,
    /// No disk from elsewhere has the name under which the VM keeps one of its own.
    DiskNames,
    /// Local volumes are on the host of the VM.
    Elsewhere,
    Quota,
    /// Device classes exist, and are open to the project.
    Devices,
    /// Each NIC on a managed network gets the port that it asks for.
    Ports,
    Networks,
    /// A highly available VM can be restarted elsewhere.
    Protection,
    /// It does not start after itself.
    Order,
    /// What a snapshot or backup names is still the same object.
    Namesakes,
    /// A VM that comes back gets the addresses that it had.
    Addresses,
}

type Check = fn(&Candidate<'_>) -> Vec<Problem>;

/// In the order in which their problems are reported.
pub(super) const RULES: [(Rule, Check); 18] = [
    (Rule::Volumes, volumes),
    (Rule::Valid, valid),
    (Rule::Images, images),
    (Rule::Formats, formats),
    (Rule::Pools, pools),
    (Rule::Host, host),
    (Rule::NetworkDisks, |c| problem(network_disk::refuse_taken(c.state, c.subject.uid, c.spec))),
    (Rule::Files, files),
    (Rule::DiskNames, disk_names),
    (Rule::Elsewhere, elsewhere),
    (Rule::Quota, |c| problem(quota::admit(c.state, c.subject.now, c.spec))),
    (Rule::Devices, device_classes),
    (Rule::Ports, nic_ports),
    (Rule::Networks, networks),
    (Rule::Protection, ha::protection),
    (Rule::Order, ha::order),
    (Rule::Namesakes, namesakes),
    (Rule::Addresses, |c| remarks(ports::lost_addresses(c.state, &c.subject.with(c.path, c.spec)))),
];

fn problem(checked: Result<(), impl Into<Rejected>>) -> Vec<Problem> {
    checked.err().into_iter().map(Problem::from).collect()
}

impl<'a> Candidate<'a> {
    fn references(&self, kind: Kind) -> impl Iterator<Item = Reference<'a>> + use<'a> {
        self.spec.references().into_iter().filter(move |reference| reference.kind == kind)
    }

    pub(super) fn before(&self) -> Option<&'a VmSpec> {
        self.subject.now.map(|vm| &*vm.spec)
    }
}

fn volumes(c: &Candidate<'_>) -> Vec<Problem> {
    let check = |disk| volume::check(c.state, c.subject.names.0, c.spec, disk).err();
    c.spec.disks.iter().filter_map(check).map(Problem::from).collect()
}

/// Pending changes that a write leaves alone are merged into the new spec afterwards, so they need not fit it as they stand.
fn valid(c: &Candidate<'_>) -> Vec<Problem> {
    let is_kept = c.before().is_some_and(|before| c.spec.has_next_of(before));
    if is_kept && c.state.level() >= Level::MERGED_FIELDS {
        return problem(VmSpec { next: None, ..c.spec.clone() }.validate());
    }
    problem(c.spec.validate())
}

fn images(c: &Candidate<'_>) -> Vec<Problem> {
    // A disk that exists does not need its image any more.
    let is_made = |disk: &Disk| match (c.path, c.before()) {
        (Path::Revert, _) => true,
        (Path::Adopt, _) | (_, None) => false,
        (_, Some(before)) => {
            before.disks.iter().any(|had| had.name == disk.name && had.source == disk.source)
        }
    };
    // A VM keeps the images that it has when it moves to another project, and its clones get them too.
    let has = |name: &Name| {
        c.path == Path::Revert
            || c.path != Path::Adopt && c.before().is_some_and(|before| before.images().contains(name))
            || c.subject.inherited.is_some_and(|inherited| inherited.contains(name))
    };
    let check = |Reference { name, site, .. }: Reference<'_>| {
        let found = if has(name) {
            c.state.find::<Image>(name)
        } else {
            c.state.image_for(Some(&c.spec.project), name)
        };
        let refusal = match (found, site) {
            (Err(_), Site::DiskSource(at)) if is_made(&c.spec.disks[at]) => return None,
            (Err(missing), Site::DiskSource(_)) => return Some(Problem::from(missing.at(site.to_string()))),
            (Err(missing), _) => missing.at(site.to_string()),
            (Ok(image), _) => wrong_format(c, image, site)?.into(),
        };
        Some(Problem::repaired_by(refusal, format!("image {name} is gone"), Repair::Without(site)))
    };
    c.references(Kind::Image).filter_map(check).collect()
}

/// Media are raw. For a restore, so are kernels: an image of another format only has the same name.
fn wrong_format(c: &Candidate<'_>, image: &Image, site: Site) -> Option<Invalid> {
    let field = match site {
        Site::Medium(at) => format!("spec.cdroms[{}].medium", c.spec.cdroms[at].name),
        Site::Floppy => site.to_string(),
        Site::Kernel | Site::Initrd if c.path == Path::Restore => site.to_string(),
        _ => return None,
    };
    let problem = format!("image {} has the format {}", image.metadata.name, image.spec.format.as_str());
    (image.spec.format != ImageFormat::Raw)
        .then(|| Invalid::new(field, problem, "an image in the format raw"))
}

fn formats(c: &Candidate<'_>) -> Vec<Problem> {
    problem(
        sector::refuse_cut(c.state, c.spec).and_then(|()| block_storage::refuse_unusable(c.state, c.spec)),
    )
}

fn pools(c: &Candidate<'_>) -> Vec<Problem> {
    let check = |Reference { name, site, .. }: Reference<'_>| -> Result<(), Rejected> {
        // A lease pool that is missing is a gap in the protection.
        let Site::DiskPool(at) = site else { return Ok(()) };
        let pool = c.state.find::<Pool>(name).map_err(|missing| missing.at(site.to_string()))?;
        if c.spec.disks[at].volume().is_none() {
            pool.spec.refuse_without(PoolVerb::Disks, &site.to_string(), name)?;
        }
        c.subject.now.map_or(Ok(()), |vm| c.state.refuse_hiding(vm, pool))
    };
    c.references(Kind::Pool).flat_map(|reference| problem(check(reference))).collect()
}

fn host(c: &Candidate<'_>) -> Vec<Problem> {
    let missing =
        c.spec.placement.host.iter().filter_map(|name| Some((name, c.state.find::<Host>(name).err()?)));
    let problem = |(name, refusal): (&Name, Rejected)| {
        Problem::repaired_by(
            refusal.at(Site::Host.to_string()),
            format!("host {name} is gone"),
            Repair::Without(Site::Host),
        )
    };
    missing.map(problem).collect()
}

fn files(c: &Candidate<'_>) -> Vec<Problem> {
    let Some(vm) = c.subject.now else { return Vec::new() };
    let check = || -> Result<(), Rejected> {
        if c.state.level() >= Level::MACHINE {
            c.spec.can_follow(&vm.spec)?;
        }
        // A write of the present spec checks this before its admission, more strictly if it is a document.
        if matches!(c.path, Path::Next | Path::Pending) {
            replaced::refuse_swap(c.state, vm, c.spec, false)?;
        }
        kept::refuse(c.state, vm, c.spec)?;
        replaced::refuse_other_file(c.state, vm, c.spec)?;
        replaced::refuse_only_copy(c.state, vm, c.spec)
    };
    problem(check())
}

fn disk_names(c: &Candidate<'_>) -> Vec<Problem> {
    let Some(vm) = c.subject.now else { return Vec::new() };
    let own = kept::made_names(c.state, vm);
    let is_free = |name: &Name| !own.contains(name) && !kept::names(&c.spec.disks, name);
    let rename = |(at, disk): (usize, &Disk)| {
        let present =
            vm.spec.disks.iter().filter(|now| now.source == disk.source).map(|now| now.name.clone());
        let name = present.chain((0..usize::MAX).map(|index| disk.bus.disk_name(index))).find(is_free)?;
        let cause = format!("the VM keeps a disk of its own as {}", disk.name);
        let refusal = Invalid::new(format!("spec.disks[{}]", disk.name), cause.clone(), "another name");
        Some(Problem::repaired_by(refusal.into(), cause, Repair::DiskName(at, name)))
    };
    let foreign = c.spec.disks.iter().enumerate().filter(|(_, disk)| !disk.is_own());
    foreign.filter(|(_, disk)| own.contains(&disk.name)).filter_map(rename).collect()
}

fn elsewhere(c: &Candidate<'_>) -> Vec<Problem> {
    let tied =
        c.subject.now.filter(|_| c.spec.disks.iter().any(Disk::is_local_volume)).cloned().map(|mut vm| {
            kept::tie_returning(&mut vm, c.spec);
            vm
        });
    problem(volume::refuse_elsewhere(c.state, tied.as_ref(), c.spec))
}

fn device_classes(c: &Candidate<'_>) -> Vec<Problem> {
    let closed = |Reference { name, site, .. }: Reference<'_>| {
        let refusal = c.state.device_class_for(&c.spec.project, name).err()?.at(site.to_string());
        Some(Problem::repaired_by(
            refusal,
            "that class is gone or closed to its project".to_owned(),
            Repair::Without(site),
        ))
    };
    let of_start: Vec<Problem> = c.references(Kind::DeviceClass).filter_map(closed).collect();
    match c.path {
        Path::Recover if of_start.is_empty() => problem(devices::admit(c.state, None, c.spec)),
        // A write may keep a class that was closed since, and an import may name one that is yet to be created.
        Path::Create | Path::Update | Path::Next | Path::Takeover | Path::Copy => {
            problem(devices::admit(c.state, c.before(), c.spec))
        }
        _ => of_start,
    }
}

fn nic_ports(c: &Candidate<'_>) -> Vec<Problem> {
    // Other changes stay possible while a NIC cannot have its port.
    let is_same =
        c.before().is_some_and(|before| (&before.nics, &before.project) == (&c.spec.nics, &c.spec.project));
    if c.spec.nics.is_empty() || is_same && matches!(c.path, Path::Update | Path::Takeover | Path::Copy) {
        return Vec::new();
    }
    let problem = |(at, misfit): (usize, ports::Misfit)| {
        let repair = Repair::of_nic(at, &c.spec.nics[at], &misfit);
        Problem {
            cause: if repair.is_some() { misfit.cause } else { misfit.refusal.message.clone() },
            refusal: misfit.refusal,
            repair,
        }
    };
    ports::misfits(c.state, &c.subject.with(c.path, c.spec)).into_iter().map(problem).collect()
}

/// Without hosts nobody can say which networks they have: the cluster is still being set up.
fn networks(c: &Candidate<'_>) -> Vec<Problem> {
    let is_missing = |reference: &Reference<'_>| {
        let has_it = |host: &Host| host.status.capabilities.networks.contains_key(reference.name.as_str());
        c.state.referent(&c.spec.project, reference).is_none()
            && c.state.hosts().next().is_some()
            && !c.state.hosts().any(has_it)
    };
    let problem = |Reference { name, site, .. }: Reference<'_>| {
        let cause = format!("no host has network {name}");
        let refusal = Rejected::new(ErrorCode::NotFound, &cause)
            .about(Kind::Network, name.as_str())
            .at(site.to_string());
        Problem::repaired_by(refusal, cause, Repair::Without(site))
    };
    c.references(Kind::Network).filter(is_missing).map(problem).collect()
}

fn namesakes(c: &Candidate<'_>) -> Vec<Problem> {
    let had = c.before().map(VmSpec::references).unwrap_or_default();
    let is_newer = |reference: &Reference<'_>| {
        !had.iter().any(|one| (one.kind, one.name) == (reference.kind, reference.name))
            && c.state
                .referent(&c.spec.project, reference)
                .zip(c.subject.taken)
                .is_some_and(|(found, taken)| found.created() > taken)
    };
    // A pool only has the data, wherever that is.
    let newer = c.spec.machine_references().into_iter().filter(|one| one.kind != Kind::Pool).filter(is_newer);
    let texts = newer.map(|one| {
        format!("it gets the {} that is called {} now, which was created later", one.kind.noun(), one.name)
    });
    remarks(texts)
}

/// Problems that no path refuses.
fn remarks(texts: impl IntoIterator<Item = String>) -> Vec<Problem> {
    texts.into_iter().map(|text| Rejected::new(ErrorCode::WrongState, text).into()).collect()
}
