//! Commands for templates. A version is made like a clone: each disk of a snapshot becomes an image. These images stay, and VMs are created
//! from them. The leader does that as a [workflow]; below feature level 4 the command takes the steps.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use dunlin_client::idempotency_key;
use dunlin_model::image::{Image, ImageSpec};
use dunlin_model::task::Act;
use dunlin_model::template::{Template, TemplateSpec, TemplateStatus, TemplateVersion, VERSIONS_MAX};
use dunlin_model::vm::{Disk, DiskFormat, DiskSource, Vm, VmClone, VmSpec};
use dunlin_model::workflow::NewTemplate;
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Labels, Level, Name, Object, TemplateId};
use dunlin_proto::v1;
use uuid::Uuid;

use super::shared::crossing;
use super::shared::{listing, objects, vms, workflow};
use super::snapshot::temporary::{self, NewImage, Temporary};
use super::{Session, image};
use crate::args::{ListArgs, WaitArgs};
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads, age, mib};
use crate::output::{self, Surroundings};

/// Limit for the snapshot. It has no memory and is fast, but the guest may need time to freeze its file systems.
const SNAPSHOT_WAIT: WaitArgs = WaitArgs { wait: true, wait_s: 300, since: None };

#[derive(Debug, Subcommand)]
pub enum TemplateVerb {
    /// Create a template from a VM, or add a version to an existing template; the VM keeps running
    Create(Box<TemplateCreateArgs>),
    /// List templates
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one template with all its versions
    Show { name: String },
    /// Move the images of a template to another storage pool, where new VMs then get their disks
    Move {
        name: String,
        /// Storage pool to move them to
        #[arg(long)]
        pool: Name,
    },
    /// Delete a template and its images; VMs created from it are kept
    Delete {
        name: String,
        /// Delete only this version
        #[arg(long)]
        version: Option<u32>,
    },
}

#[derive(Debug, Args)]
pub struct TemplateCreateArgs {
    name: Name,
    /// VM to make the template from
    #[arg(long)]
    vm: String,
    /// Restrict the template to this project [default: unchanged; a new template is public]
    #[arg(long)]
    project: Option<Name>,
    /// Storage pool for the disk images [default: each disk's pool, or the controllers for disks without one]
    #[arg(long)]
    pool: Option<Name>,
    /// Briefly freeze the guest's file systems through the guest agent so that they are consistent in the template
    #[arg(long)]
    quiesce: bool,
    /// Exclude this disk
    #[arg(long = "without-disk", value_name = "DISK")]
    without_disks: Vec<Name>,
    /// Description of the template [default: unchanged]
    #[arg(long)]
    description: Option<String>,
}

pub async fn run(session: &Session, verb: TemplateVerb) -> Result<(), Failure> {
    match verb {
        TemplateVerb::Create(args) => {
            let project = args.project.clone();
            let args = with_project(session, *args).await?;
            let made = match workflow::is_available(session).await {
                true => create_by_task(session, TemplateCreateArgs { project, ..args }).await?,
                false => create(session, &args).await?,
            };
            image::done(session, "created", &made)
        }
        TemplateVerb::List(args) => listing::run(session, Kind::Template, &args).await,
        TemplateVerb::Show { name } => objects::show(session, Kind::Template, &name).await,
        TemplateVerb::Move { name, pool } => image::move_images(session, (Kind::Template, &name), pool).await,
        TemplateVerb::Delete { name, version } => delete(session, &name, version).await,
    }
}

/// The spec that a VM gets from `NAME` or `NAME:VERSION`. With `full`, no disk is linked to its image.
pub async fn spec_of(session: &Session, text: &str, full: bool) -> Result<VmSpec, Failure> {
    let (name, number) = parse(text)?;
    let template = fetch(session, name).await?;
    let mut spec = version(&template, number)?.vm.clone();
    if let Some(project) = template.spec.project {
        spec.project = project;
    }
    if full {
        spec.disks.iter_mut().for_each(|disk| disk.linked = false);
    }
    Ok(spec)
}

fn parse(text: &str) -> Result<(&str, Option<u32>), Invalid> {
    let Some((name, number)) = text.split_once(':') else { return Ok((text, None)) };
    let problem =
        |_| Invalid::new("--template", format!("{number:?} is not a version"), "a number, as in web:2");
    Ok((name, Some(number.parse::<u32>().map_err(problem)?)))
}

async fn fetch(session: &Session, name: &str) -> Result<Template, Failure> {
    match session.fleet.get(Kind::Template, name).await? {
        Object::Template(template) => Ok(template),
        other => Err(Failure::Local(format!("the cluster returned a {}", other.kind()))),
    }
}

fn version(template: &Template, number: Option<u32>) -> Result<&TemplateVersion, Invalid> {
    template.spec.version(number).ok_or_else(|| {
        let numbers: Vec<String> =
            template.spec.versions.iter().map(|each| each.number.to_string()).collect();
        let asked = number.map(|number| number.to_string()).unwrap_or_default();
        let problem = format!("template {} has no version {asked}", template.metadata.name);
        Invalid::new("version", problem, numbers.join(", "))
    })
}

/// The arguments with the project of the template, if that exists already: its new images must be in the same one.
async fn with_project(session: &Session, args: TemplateCreateArgs) -> Result<TemplateCreateArgs, Failure> {
    image::refuse_project(session, args.project.as_ref()).await?;
    crossing::check_source(session, Kind::Vm, &args.vm, args.project.as_ref()).await?;
    let Ok(Object::Template(stored)) = session.fleet.get(Kind::Template, args.name.as_str()).await else {
        return Ok(args);
    };
    if args.project.is_some() && args.project != stored.spec.project {
        let problem = format!("template {} exists, and its project cannot be changed", args.name);
        let allowed = stored.spec.project.as_ref().map_or("none", Name::as_str);
        return Err(Invalid::new("--project", problem, allowed).into());
    }
    Ok(TemplateCreateArgs { project: stored.spec.project, ..args })
}

async fn create_by_task(session: &Session, args: TemplateCreateArgs) -> Result<Object, Failure> {
    let TemplateCreateArgs { name, vm, project, pool, quiesce, without_disks, description } = args;
    let new = NewTemplate {
        name: name.clone(),
        project,
        pool,
        quiesce,
        without_disks: without_disks.into_iter().collect(),
        description,
    };
    workflow::run(session, (Kind::Vm, &vm), Act::CreateTemplate(new.into()), "no template was made").await?;
    Ok(session.fleet.get(Kind::Template, name.as_str()).await?)
}

/// Creates the next version, and deletes everything temporary. The images are kept if the version was created.
async fn create(session: &Session, args: &TemplateCreateArgs) -> Result<Object, Failure> {
    let original = vms::fetch(session, &args.vm).await?;
    let copied = VmClone {
        without_disks: args.without_disks.iter().cloned().collect(),
        ..VmClone::new(args.name.clone())
    };
    let has_disks = original.spec.disks.iter().any(|disk| !copied.without_disks.contains(&disk.name));
    if has_disks && original.status.is_new() {
        let problem = format!("VM {} was never started, and has no disks yet", args.vm);
        return Err(Invalid::new("--vm", problem, "a VM that has been started before").into());
    }
    // Problems are found before anything is copied.
    if has_disks {
        temporary::rehearse_snapshot(session, &original, (&args.name, args.quiesce)).await?;
    }
    let spec = original.spec.cloned(&copied)?.without_secrets();
    rehearse(session, args, &spec).await?;

    let mut made = Temporary::default();
    // Boxed like the one below, because each future holds several specs.
    let prepared = tokio::select! {
        prepared = Box::pin(with_images(session, &original, args, spec, &mut made)) => prepared,
        () = workflow::interrupted() => Err(Failure::Local("interrupted; no template was made".to_owned())),
    };
    let stored = match prepared {
        Ok(spec) => {
            let images = made.images.iter().cloned().collect();
            let source = format!("VM {}", original.metadata.name);
            let version = TemplateVersion { number: 1, vm: spec, images, source };
            Box::pin(store(session, args, version)).await
        }
        Err(failure) => Err(failure),
    };
    if stored.is_ok() {
        made.images.clear();
    }
    made.remove(session).await;
    stored
}

/// Checks the user's rights, the spec of the VM, and whether its images can be stored in the chosen place.
async fn rehearse(session: &Session, args: &TemplateCreateArgs, spec: &VmSpec) -> Result<(), Failure> {
    session.fleet.refuse_newer(Level::TEMPLATES).await?;
    let vm = VmSpec { disks: Vec::new(), ..spec.clone() };
    let version = TemplateVersion { number: 1, vm, images: BTreeSet::new(), source: String::new() };
    match try_out(session, first(args, version).into()).await {
        // It gets another version.
        Err(fault) if fault.code == ErrorCode::AlreadyExists => {
            refuse_full(&fetch(session, args.name.as_str()).await?)?;
        }
        tried => tried?,
    }
    for image in images_to_try(args, &spec.disks)? {
        try_out(session, image.into()).await?;
    }
    Ok(())
}

/// Refuses one version more than a template can have.
fn refuse_full(template: &Template) -> Result<(), Fault> {
    let (name, versions) = (&template.metadata.name, &template.spec.versions);
    let Some(oldest) = versions.first().filter(|_| versions.len() >= VERSIONS_MAX) else { return Ok(()) };
    let message = format!(
        "template {name} has {VERSIONS_MAX} versions, the maximum; delete one, as in `dunlin template delete {name} --version {}`",
        oldest.number
    );
    Err(Fault::new(ErrorCode::WrongState, message))
}

/// Has the cluster refuse what it would not create.
async fn try_out(session: &Session, object: Object) -> Result<(), Fault> {
    let request =
        v1::CreateRequest { idempotency_key: idempotency_key(), object: Some(object.into()), dry_run: true };
    session.fleet.object(async |mut client| client.create(request.clone()).await).await.map(drop)
}

/// One image for each place that will store images of these disks. Hash and size are placeholders, because there are no data yet.
fn images_to_try(args: &TemplateCreateArgs, disks: &[Disk]) -> Result<Vec<Image>, Invalid> {
    let pools: BTreeSet<Option<Name>> = disks.iter().map(|disk| pool_for(args, disk)).collect();
    let to_try = |pool| {
        let copy = v1::DiskCopy { sha256: "0".repeat(64), size_bytes: 1, ..v1::DiskCopy::default() };
        let spec = ImageSpec { project: args.project.clone(), ..image::of_copy(copy, (&args.vm, ""), pool) };
        vms::derived_name(args.name.as_str(), Uuid::new_v4())
            .map(|name| image::new_image(name, Labels::new(), spec))
    };
    pools.into_iter().map(to_try).collect()
}

/// The storage pool for the image of a disk. None: the controllers store it.
fn pool_for(args: &TemplateCreateArgs, disk: &Disk) -> Option<Name> {
    args.pool.clone().or_else(|| disk.pool.clone())
}

/// The spec of the VM, with disks made from images of its current ones.
async fn with_images(
    session: &Session,
    original: &Vm,
    args: &TemplateCreateArgs,
    mut spec: VmSpec,
    made: &mut Temporary,
) -> Result<VmSpec, Failure> {
    if spec.disks.is_empty() {
        return Ok(spec);
    }
    let copy = (&args.name, args.quiesce);
    let snapshot = temporary::take_snapshot(session, original, copy, SNAPSHOT_WAIT, made).await?;
    for disk in &mut spec.disks {
        let pool = pool_for(args, disk);
        let image = vms::derived_name(&format!("{}-{}", args.name, disk.name), Uuid::new_v4())?;
        let of = (snapshot.as_str(), &disk.name);
        let new = NewImage {
            name: image.clone(),
            pool: pool.clone(),
            project: args.project.clone(),
            cloned_from: None,
        };
        temporary::make_image(session, of, new, made).await?;
        *disk = Disk {
            source: DiskSource::Image(image),
            size_mib: None,
            format: DiskFormat::Qcow2,
            linked: pool.is_some(),
            pool,
            ..disk.clone()
        };
    }
    Ok(spec)
}

/// A template with its first version.
fn first(args: &TemplateCreateArgs, version: TemplateVersion) -> Template {
    let description = args.description.clone().unwrap_or_default();
    let spec = TemplateSpec { description, versions: vec![version], project: args.project.clone() };
    objects::new_object(args.name.clone(), TemplateId, spec, TemplateStatus::default())
}

async fn store(
    session: &Session,
    args: &TemplateCreateArgs,
    version: TemplateVersion,
) -> Result<Object, Failure> {
    match session.fleet.get(Kind::Template, args.name.as_str()).await {
        Err(fault) if fault.code == ErrorCode::NotFound => {
            return objects::create(session, first(args, version)).await;
        }
        known => drop(known?),
    }
    let edit = |object: &mut Object| {
        if let Object::Template(Template { spec, status, .. }) = object {
            let number = status.last_number.saturating_add(1);
            spec.versions.push(TemplateVersion { number, ..version.clone() });
            if let Some(description) = &args.description {
                spec.description.clone_from(description);
            }
        }
    };
    Ok(session.fleet.update(Kind::Template, args.name.as_str(), edit).await?)
}

/// Deletes a template or one of its versions, and then the images that were made for it. Images that VMs use are kept, and their names
/// printed.
async fn delete(session: &Session, name: &str, number: Option<u32>) -> Result<(), Failure> {
    let template = fetch(session, name).await?;
    let ended = match number {
        None => template.spec.versions,
        Some(_) => vec![version(&template, number)?.clone()],
    };
    let gone = match number {
        _ if workflow::is_available(session).await => {
            let (idempotency_key, kind) = (idempotency_key(), v1::Kind::Template.into());
            let request = v1::DeleteRequest {
                idempotency_key,
                kind,
                name: name.to_owned(),
                images: true,
                version: number,
                ..Default::default()
            };
            session.fleet.object(async |mut client| client.delete(request.clone()).await).await?
        }
        None => objects::delete(session, Kind::Template, name, false).await?,
        Some(number) => {
            let edit = |object: &mut Object| {
                if let Object::Template(Template { spec, .. }) = object {
                    spec.versions.retain(|version| version.number != number);
                }
            };
            session.fleet.update(Kind::Template, name, edit).await?
        }
    };
    // Tells why an image stays. Below feature level 4 it is also what deletes them.
    for image in ended.iter().flat_map(|version| &version.images) {
        temporary::remove(session, Kind::Image, image).await;
    }
    let what =
        number.map_or_else(|| "deleted".to_owned(), |number| format!("changed: version {number} deleted"));
    output::done(session.format, &what, &gone)
}

impl Columns for Template {
    fn heads(&self) -> Heads {
        (&["NAME", "VERSIONS", "CPUS", "MEMORY", "DISKS", "AGE"], &["SOURCE", "DESCRIPTION", "PROJECT"])
    }

    /// Describes the last version.
    fn cells(&self, around: &Surroundings) -> Cells {
        let spec = &self.spec;
        let numbers: Vec<String> = spec.versions.iter().map(|version| version.number.to_string()).collect();
        let last = spec.version(None);
        let of_vm = |tell: fn(&VmSpec) -> String| last.map_or_else(String::new, |version| tell(&version.vm));
        let narrow = vec![
            self.metadata.name.to_string(),
            numbers.join(","),
            of_vm(|vm| vm.cpus.to_string()),
            of_vm(|vm| mib(vm.mem_mib)),
            of_vm(|vm| vm.disks.len().to_string()),
            age(self.metadata.created, around),
        ];
        let source = last.map(|version| version.source.clone()).unwrap_or_default();
        (narrow, vec![source, spec.description.clone(), image::project_cell(spec.project.as_ref())])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A version is a number after a colon.
    #[test]
    fn versions_are_asked_for() {
        let check = |text: &str, expected: Option<(&str, Option<u32>)>| {
            assert_eq!(parse(text).ok(), expected, "{text}");
        };
        check("web", Some(("web", None)));
        check("web:2", Some(("web", Some(2))));
        check("web:", None);
        check("web:last", None);
    }

    /// Whoever makes one version too many is told which to delete, and not after the disks were copied.
    #[test]
    fn a_template_is_full() {
        let check = |count: usize, expected: Option<&str>| {
            let version = |number| TemplateVersion {
                number,
                vm: VmSpec::new(64),
                images: BTreeSet::new(),
                source: String::new(),
            };
            let spec = TemplateSpec {
                versions: (3..).take(count).map(version).collect(),
                ..TemplateSpec::default()
            };
            let template =
                objects::new_object("web".parse().unwrap(), TemplateId, spec, TemplateStatus::default());
            let refused = refuse_full(&template).map_err(|e| e.message).err();
            assert_eq!(refused.is_some(), expected.is_some(), "{refused:?}");
            assert!(refused.unwrap_or_default().contains(expected.unwrap_or_default()));
        };
        check(VERSIONS_MAX - 1, None);
        check(VERSIONS_MAX, Some("template delete web --version 3"));
    }

    /// Each place where images are to be kept is tried once, before anything is copied there.
    #[test]
    fn places_of_images_are_tried() {
        let name = |text: &str| text.parse::<Name>().unwrap();
        let disks = [("vda", Some("nas")), ("vdb", None), ("vdc", Some("nas"))].map(|(disk, pool)| Disk {
            pool: pool.map(name),
            ..Disk::new(name(disk), DiskSource::EmptyMib(8))
        });
        let check = |asked: Option<&str>, expected: &[Option<&str>]| {
            let args = TemplateCreateArgs {
                name: name("site"),
                vm: "web".to_owned(),
                pool: asked.map(name),
                quiesce: false,
                without_disks: Vec::new(),
                description: None,
                project: None,
            };
            let images = images_to_try(&args, &disks).unwrap();
            images.iter().for_each(|image| image.spec.validate().unwrap());
            let pools: Vec<_> =
                images.iter().map(|image| image.spec.pool.as_ref().map(Name::as_str)).collect();
            assert_eq!(pools, expected);
        };
        check(None, &[None, Some("nas")]);
        check(Some("local"), &[Some("local")]);
    }
}
