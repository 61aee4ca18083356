//! Commands for volumes.

pub mod content;
mod usage;

use clap::{Args, Subcommand};
use dunlin_client::idempotency_key;
use dunlin_model::project::default_project;
use dunlin_model::task::Act;
use dunlin_model::vm::{Disk, Vm};
use dunlin_model::volume::{Volume, VolumeSpec};
use dunlin_model::workflow::{VolumeAdoption, VolumeCopy};
use dunlin_model::{Invalid, Kind, Labels, Level, Name, Object};
use dunlin_proto::v1;
use serde_json::json;

use self::content::{VolumeDownloadArgs, VolumeUploadArgs};
use super::Session;
use super::shared::crossing::{self, TransferArgs};
use super::shared::flags::word;
use super::shared::objects::{self, create, delete_and_print, new_volume};
use super::shared::{listing, size, tasks, vms, workflow};
use super::vm::flags::disks;
use super::vm::set;
use crate::args::{ListArgs, SpeedArgs, WaitArgs, key_value, on_off, once, whole};
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads, age, mib};
use crate::output::{self, Surroundings};

#[derive(Debug, Subcommand)]
pub enum VolumeVerb {
    /// Create a volume in a storage pool
    Create(VolumeCreateArgs),
    /// Create a volume from a local file or a URL
    Upload(VolumeUploadArgs),
    /// Download a volume to a qcow2 file; it must not be writable by a running VM
    Download(VolumeDownloadArgs),
    /// Copy a volume with its data; it must not be writable by a running VM
    Copy {
        /// Name of the volume, or POOL/NAME if the name is ambiguous
        name: String,
        /// Name of the copy
        new_name: Name,
        /// Storage pool for the copy [default: same as the source volume]
        #[arg(long)]
        pool: Option<Name>,
        /// Host for the copy, in the local pool [default: same as the source volume]
        #[arg(long)]
        host: Option<Name>,
        /// Project for the copy [default: same as the source volume]
        #[arg(long)]
        project: Option<Name>,
    },
    /// Create a volume from an existing RBD image, without copying it
    Adopt {
        name: Name,
        /// Storage pool in Ceph for the volume
        #[arg(long)]
        pool: Name,
        /// The image, as IMAGE, POOL/IMAGE or POOL/NAMESPACE/IMAGE; no guest may have it open
        #[arg(long)]
        rbd_image: String,
        /// Project for the volume [default: default]
        #[arg(long)]
        project: Option<Name>,
    },
    /// Show the space that a volume takes in its storage
    Usage {
        /// Name of the volume, or POOL/NAME if the name is ambiguous
        name: String,
    },
    /// List volumes and the VMs they are attached to
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one volume
    Show {
        /// Name of the volume, or POOL/NAME if the name is ambiguous
        name: String,
    },
    /// Change a volume's description, labels, or whether multiple VMs may write to it at once
    Set(VolumeSetArgs),
    /// Grow a volume, even while its VM is running; the guest must grow its own file system
    Grow {
        /// Name of the volume, or POOL/NAME if the name is ambiguous
        name: String,
        /// New size, e.g. 40G; a plain number means MiB
        #[arg(long, value_parser = size_mib)]
        size: u64,
    },
    /// Rename a volume, even while its VM is running; its VMs and their snapshots are updated to use the new name
    Rename {
        /// Name of the volume, or POOL/NAME if the name is ambiguous
        name: String,
        /// New name of the volume
        new_name: Name,
    },
    /// Move a volume to another storage pool, even while its VM is running
    Move {
        /// Name of the volume, or POOL/NAME if the name is ambiguous
        name: String,
        /// Storage pool to move the volume to, or `local` for a host's own storage
        #[arg(long)]
        pool: Name,
        /// Host to move the volume to, with --pool local, unless its VM is pinned to another host [default: its VM's host]
        #[arg(long)]
        host: Option<Name>,
        #[command(flatten)]
        speed: SpeedArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Move an unattached volume to another project; `vm transfer` takes attached ones along
    Transfer {
        /// Name of the volume, or POOL/NAME if the name is ambiguous
        name: String,
        #[command(flatten)]
        args: TransferArgs,
    },
    /// Attach a volume to a VM, live where possible
    Attach(VolumeAttachArgs),
    /// Detach a volume from a VM, live where possible; its data is kept
    Detach {
        /// Name of the volume, or POOL/NAME if the name is ambiguous
        name: String,
        /// VM to detach the volume from [default: the one it is attached to]
        #[arg(long)]
        vm: Option<String>,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Delete an unattached volume and all its data
    Delete {
        /// Name of the volume, or POOL/NAME if the name is ambiguous
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct VolumeCreateArgs {
    name: Name,
    /// Storage pool for the volume
    #[arg(long)]
    pool: Name,
    /// Host for the volume, in the local pool [default: the host of its first VM]
    #[arg(long)]
    host: Option<Name>,
    /// Size, e.g. 20G; a plain number means MiB
    #[arg(long, value_parser = size_mib, required_unless_present = "lun")]
    size: Option<u64>,
    /// LUN number to use, in an iSCSI pool; existing data is kept
    #[arg(long)]
    lun: Option<u16>,
    /// Image to make the volume from [default: the volume is empty]
    #[arg(long)]
    image: Option<Name>,
    /// Store only what differs from the image, and read the rest from a copy that the pool keeps
    #[arg(long, requires = "image")]
    linked: bool,
    /// Format of the volume's file: qcow2 or raw; only VMs with qcow2 disks can have snapshots
    #[arg(long, default_value = "qcow2")]
    format: String,
    /// Let several VMs write to the volume at the same time, for a cluster file system or a database on several machines. Needs --format
    /// raw, or --lun
    #[arg(long)]
    shareable: bool,
    /// Sector size presented to guests, in bytes: 512 or 4096 [default: 512, or 4096 with --shareable; a LUN uses its own]
    #[arg(long, value_name = "BYTES", value_parser = whole::<u32>("512 or 4096"))]
    sector: Option<u32>,
    /// Project for the volume; only VMs in the same project can use it
    #[arg(long, default_value = "default")]
    project: Name,
    /// Description
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    /// Label to set on the volume
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = key_value)]
    labels: Vec<(String, String)>,
}

impl VolumeCreateArgs {
    fn volume(self) -> Result<Volume, Invalid> {
        let labels = once("--label", &self.labels)?;
        let spec = VolumeSpec {
            project: self.project,
            description: self.description,
            pool: self.pool,
            host: self.host,
            size_mib: self.size.unwrap_or_default(),
            format: word("--format", Some(&self.format), "qcow2 or raw")?.unwrap_or_default(),
            image: self.image,
            lun: self.lun,
            upload: None,
            linked: self.linked,
            sector_bytes: self.sector,
            shareable: self.shareable,
        };
        spec.validate()?;
        Ok(new_volume(self.name, labels, spec))
    }
}

#[derive(Debug, Args)]
pub struct VolumeSetArgs {
    /// Name of the volume, or POOL/NAME if the name is ambiguous
    name: String,
    /// New description
    #[arg(long)]
    description: Option<String>,
    /// Let several VMs write to the volume at the same time (on), or only one (off). All VMs using the volume must be stopped
    #[arg(long, value_name = "on|off", value_parser = on_off)]
    shareable: Option<bool>,
    /// Set a label
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = key_value)]
    labels: Vec<(String, String)>,
    /// Remove a label
    #[arg(long = "unlabel", value_name = "KEY")]
    unlabel: Vec<String>,
}

impl VolumeSetArgs {
    /// Makes of the volume what the options say, with these labels besides those that it has.
    fn change(&self, labels: &Labels, Volume { metadata, spec, .. }: &mut Volume) {
        if let Some(description) = &self.description {
            spec.description.clone_from(description);
        }
        spec.shareable = self.shareable.unwrap_or(spec.shareable);
        metadata.labels.retain(|key, _| !self.unlabel.contains(key));
        metadata.labels.extend(labels.clone());
    }
}

#[derive(Debug, Args)]
pub struct VolumeAttachArgs {
    /// Name of the volume, or POOL/NAME if the name is ambiguous
    name: String,
    /// VM to attach the volume to
    #[arg(long)]
    vm: String,
    /// Attach read-only; multiple VMs can share a volume this way
    #[arg(long)]
    read_only: bool,
    /// Disk bus: virtio, sata or ide
    #[arg(long, default_value = "virtio")]
    bus: String,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(session: &Session, verb: VolumeVerb) -> Result<(), Failure> {
    match verb {
        VolumeVerb::Create(args) => {
            let volume = args.volume()?;
            output::done(session.format, "created", &create(session, volume).await?)
        }
        VolumeVerb::Upload(args) => content::upload(session, &args).await,
        VolumeVerb::Download(args) => content::download(session, &args).await,
        VolumeVerb::Copy { name, new_name, pool, host, project } => {
            copy(session, &name, VolumeCopy { name: new_name, pool, host, project }).await
        }
        VolumeVerb::Adopt { name, pool, rbd_image, project } => {
            adopt(session, &pool, VolumeAdoption { name, rbd_image, project }).await
        }
        VolumeVerb::Usage { name } => usage::run(session, name).await,
        VolumeVerb::List(args) => listing::run(session, Kind::Volume, &args).await,
        VolumeVerb::Show { name } => objects::show(session, Kind::Volume, &name).await,
        VolumeVerb::Set(args) => {
            let labels = once("--label", &args.labels)?;
            change(session, &args.name, |volume| args.change(&labels, volume)).await
        }
        VolumeVerb::Grow { name, size } => change(session, &name, |volume| volume.spec.size_mib = size).await,
        VolumeVerb::Rename { name, new_name } => rename(session, &name, &new_name).await,
        VolumeVerb::Move { name, pool, host, speed: SpeedArgs { bandwidth_mib_s }, wait } => {
            let disk = name.rsplit('/').next().unwrap_or_default().parse::<Name>()?;
            let act = Act::MoveDisk { disk, pool: Some(pool), host, bandwidth_mib_s };
            tasks::start_task(session, Kind::Volume, name, act, wait).await
        }
        VolumeVerb::Transfer { name, args } => crossing::transfer(session, Kind::Volume, &name, &args).await,
        VolumeVerb::Attach(args) => attach(session, &args).await,
        VolumeVerb::Detach { name, vm, wait } => detach(session, &name, vm, wait).await,
        VolumeVerb::Delete { name } => delete_and_print(session, Kind::Volume, &name).await,
    }
}

async fn copy(session: &Session, name: &str, copy: VolumeCopy) -> Result<(), Failure> {
    session.fleet.refuse_newer(Level::WORKFLOWS).await?;
    crossing::check_source(session, Kind::Volume, name, copy.project.as_ref()).await?;
    let original = as_volume(session.fleet.get(Kind::Volume, name).await?)?;
    let called = format!("{}/{}", copy.pool.as_ref().unwrap_or(&original.spec.pool), copy.name);
    let uid = original.metadata.uid.to_string();
    let project = copy.project.clone().unwrap_or(original.spec.project);
    workflow::run(session, (Kind::Volume, &uid), Act::CopyVolume(copy.into()), "no copy was made").await?;
    output::done(session.format, "created", &session.fleet.get_in(&project, Kind::Volume, &called).await?)
}

async fn adopt(session: &Session, pool: &Name, new: VolumeAdoption) -> Result<(), Failure> {
    session.fleet.refuse_newer(Level::ADOPTED_VOLUMES).await?;
    let (called, project) =
        (format!("{pool}/{}", new.name), new.project.clone().unwrap_or_else(default_project));
    workflow::run(session, (Kind::Pool, pool.as_str()), Act::AdoptVolume(new.into()), "no volume was made")
        .await?;
    output::done(session.format, "created", &session.fleet.get_in(&project, Kind::Volume, &called).await?)
}

async fn change(session: &Session, name: &str, change: impl Fn(&mut Volume)) -> Result<(), Failure> {
    let edit = |object: &mut Object| {
        if let Object::Volume(volume) = object {
            change(volume);
        }
    };
    output::done(session.format, "changed", &session.fleet.update(Kind::Volume, name, edit).await?)
}

async fn rename(session: &Session, name: &str, to: &Name) -> Result<(), Failure> {
    // Uses the uid, so that a retry finds the volume under its new name.
    let uid = session.fleet.get(Kind::Volume, name).await?.uid();
    let request = v1::PatchRequest {
        idempotency_key: idempotency_key(),
        kind: v1::Kind::from(Kind::Volume).into(),
        name: uid.to_string(),
        patch: json!({ "metadata": { "name": to } }).to_string(),
        ..v1::PatchRequest::default()
    };
    let renamed = session.fleet.object(async |mut client| client.patch(request.clone()).await).await?;
    output::done(session.format, "renamed", &renamed)
}

async fn attach(session: &Session, args: &VolumeAttachArgs) -> Result<(), Failure> {
    let VolumeAttachArgs { name, vm, read_only, bus, wait } = args;
    let vm = vms::fetch(session, vm).await?;
    // A bare name in a disk means a volume of the VM's project.
    let volume = match name.contains('/') || uuid::Uuid::try_parse(name).is_ok() {
        true => for_vm(session, &vm, name)
            .await
            .map(|volume| format!("{}/{}", volume.spec.pool, volume.metadata.name))?,
        false => name.clone(),
    };
    let text = format!("volume={volume},bus={bus}{}", if *read_only { ",ro" } else { "" });
    disks::disk(&text, 0)?;
    let edit = |object: &mut Object| {
        if let Object::Vm(vm) = object {
            let disk = set::next_disk(&text, &vm.spec, &vm.status);
            vm.spec.disks.extend(disk);
        }
    };
    let changed = session.fleet.update(Kind::Vm, &vm.metadata.uid.to_string(), edit).await?;
    set::follow(session, changed, *wait, &format!("changed: volume {name} attached")).await
}

async fn detach(session: &Session, name: &str, vm: Option<String>, wait: WaitArgs) -> Result<(), Failure> {
    let (vm, volume) = if let Some(vm) = vm {
        let vm = vms::fetch(session, &vm).await?;
        let volume = for_vm(session, &vm, name).await?;
        (vm, volume)
    } else {
        let volume = as_volume(session.fleet.get(Kind::Volume, name).await?)?;
        (vms::fetch(session, holder(&volume)?).await?, volume)
    };
    let is_it = |disk: &Disk| disk.volume() == Some(&volume.metadata.name);
    if !vm.spec.disks.iter().any(is_it) {
        let problem = format!("volume {name} is not attached to VM {}", vm.metadata.name);
        let allowed = "a VM with this volume attached; a volume still held by its guest or a snapshot is released when that use ends";
        return Err(Invalid::new("--vm", problem, allowed).into());
    }
    let edit = |object: &mut Object| {
        if let Object::Vm(vm) = object {
            vm.spec.disks.retain(|disk| !is_it(disk));
        }
    };
    let changed = session.fleet.update(Kind::Vm, &vm.metadata.uid.to_string(), edit).await?;
    set::follow(session, changed, wait, &format!("changed: volume {name} detached")).await
}

/// The volume that a text names in the project of a VM.
async fn for_vm(session: &Session, vm: &Vm, text: &str) -> Result<Volume, Failure> {
    let (fleet, project) = (&session.fleet, &vm.spec.project);
    let found = fleet.in_project(project).get(Kind::Volume, text).await?;
    // Outside of its project it may have another name.
    as_volume(fleet.get(Kind::Volume, &found.uid().to_string()).await?)
}

fn as_volume(object: Object) -> Result<Volume, Failure> {
    match object {
        Object::Volume(volume) => Ok(volume),
        other => Err(Failure::Local(format!("the cluster returned a {}", other.kind()))),
    }
}

/// The only VM that has the volume.
fn holder(volume: &Volume) -> Result<&str, Invalid> {
    let name = &volume.metadata.name;
    let vms: Vec<&str> = volume.status.vms.iter().map(Name::as_str).collect();
    match vms.as_slice() {
        [only] => Ok(only),
        [] => Err(Invalid::new(
            "volume detach",
            format!("volume {name} is not attached to any VM"),
            "an attached volume",
        )),
        several => {
            let problem = format!("is required, because volume {name} is attached to several VMs");
            Err(Invalid::new("--vm", problem, several.join(", ")))
        }
    }
}

pub(super) fn size_mib(text: &str) -> Result<u64, String> {
    size::mib(text).ok_or_else(|| format!("{text:?} is not a size in MiB or with a G or T suffix"))
}

impl Columns for Volume {
    fn heads(&self) -> Heads {
        (&["NAME", "POOL", "SIZE", "VM", "AGE"], &["FORMAT", "IMAGE", "PROJECT", "DESCRIPTION"])
    }

    fn cells(&self, around: &Surroundings) -> Cells {
        let (spec, status) = (&self.spec, &self.status);
        let vms: Vec<&str> = status.vms.iter().map(Name::as_str).collect();
        let vms = match (vms.join(", "), status.read_only) {
            _ if status.uploading => "(uploading)".to_owned(),
            (vms, _) if vms.is_empty() => "-".to_owned(),
            (vms, true) => format!("{vms} (read-only)"),
            (vms, false) if spec.shareable => format!("{vms} (shareable)"),
            (vms, false) => vms,
        };
        let place = spec.host.as_ref().map(|host| format!("{} on {host}", spec.pool));
        let narrow = vec![
            self.called().to_string(),
            place.unwrap_or_else(|| spec.pool.to_string()),
            mib(spec.size_mib),
            vms,
            age(self.metadata.created, around),
        ];
        let image = spec.image.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
        let format = spec.format.as_str().to_owned();
        (narrow, vec![format, image, spec.project.to_string(), spec.description.clone()])
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::VolumeId;
    use dunlin_model::volume::VolumeStatus;

    use clap::FromArgMatches as _;

    use super::*;
    use crate::verbs::shared::objects::new_object;

    /// The VM can be left out if only one has the volume.
    #[test]
    fn the_vm_that_has_it() {
        let spec = VolumeSpec {
            project: "default".parse().unwrap(),
            description: String::new(),
            pool: "share".parse().unwrap(),
            host: None,
            size_mib: 8,
            format: Default::default(),
            image: None,
            lun: None,
            upload: None,
            linked: false,
            sector_bytes: None,
            shareable: false,
        };
        let check = |vms: &[&str], expected: Result<&str, &str>| {
            let vms = vms.iter().map(|vm| vm.parse().unwrap()).collect();
            let status = VolumeStatus { vms, read_only: true, ..VolumeStatus::default() };
            let volume: Volume = new_object("data".parse().unwrap(), VolumeId, spec.clone(), status);
            let found = holder(&volume).map_err(|e| e.allowed);
            assert_eq!(found.as_ref().copied().map_err(String::as_str), expected);
        };
        check(&["web"], Ok("web"));
        check(&["db", "web"], Err("db, web"));
        check(&[], Err("an attached volume"));
    }

    /// A label that is set stands beside those that the volume has, unless it is the same.
    #[test]
    fn labels_are_set_and_removed() {
        let labels = |all: &[(&str, &str)]| -> Labels {
            all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
        };
        let typed = |verb: &str, words: &[&str]| {
            let command = VolumeVerb::augment_subcommands(clap::Command::new("volume"));
            let line = [&["volume", verb, "data"], words].concat();
            VolumeVerb::from_arg_matches(&command.try_get_matches_from(line).unwrap()).unwrap()
        };
        let create = ["--pool", "share", "--size", "8", "--label", "tier=test", "--label", "os=bsd"];
        let VolumeVerb::Create(args) = typed("create", &create) else { panic!("it creates") };
        let mut volume = args.volume().unwrap();
        assert_eq!(volume.metadata.labels, labels(&[("os", "bsd"), ("tier", "test")]));
        let set = ["--label", "tier=prod", "--unlabel", "os"];
        let VolumeVerb::Set(args) = typed("set", &set) else { panic!("it sets") };
        args.change(&once("--label", &args.labels).unwrap(), &mut volume);
        assert_eq!(volume.metadata.labels, labels(&[("tier", "prod")]));
    }
}
