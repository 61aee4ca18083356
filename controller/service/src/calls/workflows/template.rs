//! The workflow that makes a template from a VM, or its next version: each disk of a snapshot becomes an image, which stays.

use std::collections::BTreeSet;

use dunlin_model::project::is_default;
use dunlin_model::template::{Template, TemplateSpec, TemplateVersion, VERSIONS_MAX};
use dunlin_model::vm::{Disk, DiskFormat, DiskSource, Vm, VmClone, VmSpec};
use dunlin_model::workflow::NewTemplate;
use dunlin_model::{ErrorCode, Fault, Invalid, Labels, Level, Metadata, Name, Object, TemplateId};
use uuid::Uuid;

use super::steps::{DiskImage, Rehearsal, Steps, Stop, new_object};
use crate::calls::access;
use crate::calls::node::Node;
use crate::calls::writes::Ask;
use crate::mint;

/// The spec that VMs get from the template, with the disks as the original has them.
pub(in crate::calls) fn spec_of(
    original: &VmSpec,
    new: &NewTemplate,
    level: Level,
) -> Result<VmSpec, Invalid> {
    let copied = VmClone { without_disks: new.without_disks.clone(), ..VmClone::new(new.name.clone()) };
    let mut spec = original.cloned(&copied)?.without_secrets();
    if level >= Level::DEVICE_ADDRESSES {
        spec.keep_addresses(original);
        spec.pin_devices();
    }
    Ok(spec)
}

fn stored(node: &Node, new: &NewTemplate) -> Option<Template> {
    node.replica.read().template_named(&new.name).cloned()
}

/// The images of a new version have to be in the project of the template.
fn project_of(stored: Option<&Template>, new: &NewTemplate) -> Option<Name> {
    stored.map_or_else(|| new.project.clone(), |stored| stored.spec.project.clone())
}

/// The write that creates the template with this version, or adds it.
pub(in crate::calls) fn with_version(
    stored: Option<Template>,
    new: &NewTemplate,
    original: &Vm,
    (vm, images): (VmSpec, BTreeSet<Name>),
) -> Ask {
    let version = TemplateVersion { number: 1, vm, images, source: source_of(original) };
    let Some(mut template) = stored else {
        let description = new.description.clone().unwrap_or_default();
        let spec = TemplateSpec { description, versions: vec![version], project: new.project.clone() };
        return Ask::Create(Object::Template(new_object(
            Metadata::new(new.name.clone(), TemplateId(Uuid::nil()), Labels::new()),
            spec,
        )));
    };
    template
        .spec
        .versions
        .push(TemplateVersion { number: template.status.last_number.saturating_add(1), ..version });
    template.spec.description = new.description.clone().unwrap_or(template.spec.description);
    // `apply` refuses another project than the template has.
    template.spec.project = new.project.clone().or(template.spec.project);
    Ask::Update(Object::Template(template))
}

/// Templates are named cluster-wide, so a member may hold the name that somebody chooses for another project's VM.
fn refuse_foreign(
    rehearsal: &Rehearsal<'_>,
    stored: &Template,
    original: &Vm,
    new: &NewTemplate,
) -> Result<(), Fault> {
    let Some(owner) = stored.spec.project.as_ref().filter(|owner| **owner != original.spec.project) else {
        return Ok(());
    };
    let (name, view) = (&new.name, rehearsal.node.replica.read());
    let is_known =
        access::grants(rehearsal.node, rehearsal.caller, &view)?.knows(&view, &stored.clone().into());
    let is_meant = new.project.is_some()
        || is_default(&original.spec.project)
        || stored.spec.versions.iter().any(|version| version.source == source_of(original));
    let message = match (is_known, is_meant) {
        (true, true) => return Ok(()),
        (true, false) => format!(
            "template {name} belongs to project {owner}; choose another name, or name that project to give it a copy of this VM"
        ),
        (false, _) => format!("a template called {name} exists in another project; choose another name"),
    };
    Err(Fault::new(ErrorCode::AlreadyExists, message))
}

fn source_of(original: &Vm) -> String {
    format!("VM {}", original.metadata.name)
}

pub(super) async fn rehearse(
    rehearsal: &Rehearsal<'_>,
    original: &Vm,
    new: &NewTemplate,
) -> Result<(), Fault> {
    if original.spec.disks.iter().any(|disk| !new.without_disks.contains(&disk.name)) {
        if original.status.is_new() && rehearsal.node.replica.read().level() < Level::MADE_DISKS {
            let problem = format!("VM {} was never started, and has no disks yet", original.metadata.name);
            return Err(Invalid::new("vm", problem, "a VM that has been started before").into());
        }
        rehearsal.snapshot(original, (&new.name, new.quiesce)).await?;
    }
    let level = rehearsal.node.replica.read().level();
    let (spec, stored) = (spec_of(&original.spec, new, level)?, stored(rehearsal.node, new));
    stored.iter().try_for_each(|stored| refuse_foreign(rehearsal, stored, original, new))?;
    let without_disks = (VmSpec { disks: Vec::new(), ..spec.clone() }, BTreeSet::new());
    let tried = rehearsal.write(with_version(stored.clone(), new, original, without_disks)).await;
    tried.map_err(|fault| {
        stored
            .as_ref()
            .filter(|_| fault.code == ErrorCode::InvalidArgument)
            .and_then(is_full)
            .unwrap_or(fault)
    })?;
    for disk in &spec.disks {
        let name = Name::with_tail(new.name.as_str(), &mint::suffix())?;
        rehearsal
            .image(DiskImage::of_disk(
                name,
                &disk.name,
                pool_for(new, disk),
                project_of(stored.as_ref(), new),
            ))
            .await?;
    }
    Ok(())
}

/// The error for one version more than a template can have.
fn is_full(template: &Template) -> Option<Fault> {
    let (name, versions) = (&template.metadata.name, &template.spec.versions);
    let oldest = versions.first().filter(|_| versions.len() >= VERSIONS_MAX)?.number;
    let message = format!(
        "template {name} has {VERSIONS_MAX} versions, the maximum; delete one, as in `dunlin template delete {name} --version {oldest}`"
    );
    Some(Fault::new(ErrorCode::WrongState, message))
}

/// The storage pool for the image of a disk. None: the controllers store it.
fn pool_for(new: &NewTemplate, disk: &Disk) -> Option<Name> {
    new.pool.clone().or_else(|| disk.pool.clone())
}

pub(super) async fn run(steps: &Steps, new: &NewTemplate) -> Result<(), Stop> {
    let (original, level) = (steps.vm()?, steps.node.replica.read().level());
    let (mut spec, mut images) = (spec_of(&original.spec, new, level)?, BTreeSet::new());
    if !spec.disks.is_empty() {
        let snapshot = steps.snapshot(&original, (&new.name, new.quiesce)).await?;
        spec = spec_of(snapshot.status.vm_spec.as_deref().unwrap_or(&original.spec), new, level)?;
        snapshot.status.pass_boot_entries(&mut spec);
        let (project, count) = (project_of(stored(&steps.node, new).as_ref(), new), spec.disks.len());
        for (index, disk) in spec.disks.iter_mut().enumerate() {
            let name = steps.own_name(&format!("{}-{}", new.name, disk.name), index)?;
            let pool = pool_for(new, disk);
            steps
                .image(
                    &snapshot,
                    DiskImage::of_disk(name.clone(), &disk.name, pool.clone(), project.clone()),
                    (index, count),
                )
                .await?;
            let source = DiskSource::Image(name.clone());
            *disk = Disk {
                source,
                size_mib: None,
                format: DiskFormat::Qcow2,
                linked: pool.is_some(),
                pool,
                ..disk.clone()
            };
            images.insert(name);
        }
    }
    steps.commit_result(with_version(stored(&steps.node, new), new, &original, (spec, images))).await
}
