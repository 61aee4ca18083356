//! Commands for device classes.

use clap::{ArgGroup, Args, Subcommand};
use dunlin_model::passthrough::{DeviceClass, DeviceClassSpec, DeviceClassStatus, DeviceMatch, HostBus};
use dunlin_model::{DeviceClassId, Invalid, Kind, Name, Object};

use super::Session;
use super::shared::{listing, objects};
use crate::args::ListArgs;
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads};
use crate::output::{self, Surroundings};

const MATCHES: &str = "A match is an ID or an address from `dunlin host devices`, with options:
  --pci 10de:2236                     every card of this model
  --pci 0000:41:00.0,host=rack1-07    one card
  --pci 8086:1572,functions=8         8 SR-IOV functions on each of these cards
  --pci 10de:1eb8,vgpu=nvidia-231     vGPUs of this type on these cards
  --usb 0529:0001,serial=A81F         one USB device, wherever it is plugged in";

#[derive(Debug, Subcommand)]
pub enum DeviceClassVerb {
    /// Create a device class; VMs request its devices with --device NAME
    #[command(after_help = MATCHES, group = ArgGroup::new("matches").args(["pci", "usb"]).required(true).multiple(true))]
    Create(ClassArgs),
    /// List device classes, and how many of their devices are free
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one device class
    Show { name: String },
    /// Add or remove devices and projects; running VMs keep their devices
    #[command(after_help = MATCHES)]
    Set(SetArgs),
    /// Delete a device class that no VM requests
    Delete { name: String },
}

#[derive(Debug, Args)]
pub struct ClassArgs {
    /// Name of the class
    name: Name,
    /// Add PCI devices, SR-IOV functions or vGPUs
    #[arg(long, value_name = "MATCH", value_parser = pci)]
    pci: Vec<DeviceMatch>,
    /// Add USB devices
    #[arg(long, value_name = "MATCH", value_parser = usb)]
    usb: Vec<DeviceMatch>,
    /// Let this project use the class; a new class without any is for the project default
    #[arg(long = "project", alias = "projects", value_name = "PROJECT", value_delimiter = ',')]
    projects: Vec<Name>,
    /// Let every project use the class
    #[arg(long)]
    all_projects: bool,
    /// VLAN of the SR-IOV functions of network cards; 0 for none
    #[arg(long)]
    vlan: Option<u16>,
    /// What the devices are
    #[arg(long)]
    description: Option<String>,
}

#[derive(Debug, Args)]
pub struct SetArgs {
    #[command(flatten)]
    added: ClassArgs,
    /// Remove this PCI match
    #[arg(long, value_name = "MATCH", value_parser = pci)]
    no_pci: Vec<DeviceMatch>,
    /// Remove this USB match
    #[arg(long, value_name = "MATCH", value_parser = usb)]
    no_usb: Vec<DeviceMatch>,
    /// Remove this project
    #[arg(long, value_name = "PROJECT", value_delimiter = ',')]
    no_project: Vec<Name>,
    /// Let only the listed projects use the class
    #[arg(long, conflicts_with = "all_projects")]
    no_all_projects: bool,
}

fn pci(text: &str) -> Result<DeviceMatch, Invalid> {
    DeviceMatch::parse(HostBus::Pci, text)
}

fn usb(text: &str) -> Result<DeviceMatch, Invalid> {
    DeviceMatch::parse(HostBus::Usb, text)
}

pub async fn run(session: &Session, verb: DeviceClassVerb) -> Result<(), Failure> {
    match verb {
        DeviceClassVerb::Create(args) => {
            let mut spec = DeviceClassSpec::default();
            args.add_to(&mut spec);
            if spec.projects.is_empty() && !spec.all_projects {
                spec.projects.insert(dunlin_model::project::default_project());
            }
            let class = objects::new_object(args.name, DeviceClassId, spec, DeviceClassStatus::default());
            done(session, "created", &objects::create(session, class).await?)
        }
        DeviceClassVerb::List(args) => listing::run(session, Kind::DeviceClass, &args).await,
        DeviceClassVerb::Show { name } => objects::show(session, Kind::DeviceClass, &name).await,
        DeviceClassVerb::Set(args) => set(session, &args).await,
        DeviceClassVerb::Delete { name } => {
            objects::delete_and_print(session, Kind::DeviceClass, &name).await
        }
    }
}

async fn set(session: &Session, args: &SetArgs) -> Result<(), Failure> {
    let name = args.added.name.as_str();
    if let Object::DeviceClass(class) = session.fleet.get(Kind::DeviceClass, name).await? {
        args.refuse_absent(&class.spec)?;
    }
    let edit = |object: &mut Object| {
        if let Object::DeviceClass(DeviceClass { spec, .. }) = object {
            spec.matches.retain(|stored| !args.removed().any(|typed| means(typed, stored)));
            spec.projects.retain(|project| !args.no_project.contains(project));
            spec.all_projects &= !args.no_all_projects;
            args.added.add_to(spec);
        }
    };
    done(session, "changed", &session.fleet.update(Kind::DeviceClass, name, edit).await?)
}

fn done(session: &Session, what: &str, object: &Object) -> Result<(), Failure> {
    match object {
        Object::DeviceClass(class) if class.spec.matches.iter().any(|one| one.functions.is_some()) => {
            output::remark(
                "hosts create functions on cards with SR-IOV, up to each card's limit; see `dunlin host devices`",
            );
        }
        Object::DeviceClass(class) if class.status.total == 0 => {
            output::remark("the class has no device that a VM can get; see `dunlin host devices`");
        }
        _ => {}
    }
    output::done(session.format, what, object)
}

/// The cluster adds the id to a match that was typed without one.
fn means(typed: &DeviceMatch, stored: &DeviceMatch) -> bool {
    typed == stored || *typed == DeviceMatch { id: String::new(), ..stored.clone() }
}

impl ClassArgs {
    fn add_to(&self, spec: &mut DeviceClassSpec) {
        // A card has one count of functions and one type of vGPU, so a new match for it replaces the old one.
        let cards =
            |one: &DeviceMatch| DeviceMatch { functions: None, vgpu_type: String::new(), ..one.clone() };
        spec.matches.retain(|stored| !self.pci.iter().any(|typed| means(&cards(typed), &cards(stored))));
        spec.matches.extend(self.pci.iter().chain(&self.usb).cloned());
        spec.projects.extend(self.projects.iter().cloned());
        spec.all_projects |= self.all_projects;
        spec.vlan = self.vlan.or(spec.vlan).filter(|vlan| *vlan > 0);
        if let Some(description) = &self.description {
            spec.description.clone_from(description);
        }
    }
}

impl SetArgs {
    fn removed(&self) -> impl Iterator<Item = &DeviceMatch> {
        self.no_pci.iter().chain(&self.no_usb)
    }

    /// Otherwise a typing error would leave the access in place, and report success.
    fn refuse_absent(&self, spec: &DeviceClassSpec) -> Result<(), Invalid> {
        if let Some(typed) =
            self.removed().find(|typed| !spec.matches.iter().any(|stored| means(typed, stored)))
        {
            return Err(Invalid::new(
                format!("--no-{}", typed.bus),
                format!("the class has no match {typed}"),
                matches(spec),
            ));
        }
        match self.no_project.iter().find(|project| !spec.projects.contains(*project)) {
            Some(project) => Err(Invalid::new(
                "--no-project",
                format!("the class does not list {project}"),
                "a listed project, or --no-all-projects",
            )),
            None => Ok(()),
        }
    }
}

fn matches(spec: &DeviceClassSpec) -> String {
    spec.matches.iter().map(|one| format!("{} {one}", one.bus)).collect::<Vec<_>>().join("; ")
}

impl Columns for DeviceClass {
    fn heads(&self) -> Heads {
        (&["NAME", "FREE", "TOTAL", "PROJECTS", "DESCRIPTION"], &["MATCHES"])
    }

    fn cells(&self, _: &Surroundings) -> Cells {
        let Self { metadata, spec, status } = self;
        let listed = spec.projects.iter().map(Name::as_str).collect::<Vec<_>>().join(",");
        let projects = if spec.all_projects { "all".to_owned() } else { listed };
        (
            vec![
                metadata.name.to_string(),
                status.free.to_string(),
                status.total.to_string(),
                projects,
                spec.description.clone(),
            ],
            vec![matches(spec)],
        )
    }
}
