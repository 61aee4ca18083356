//! Defines, creates, renames and undefines domains.

use dunlin_domain_xml::{Parsed, client};
use dunlin_libvirt_wire::Domain;
use dunlin_libvirt_wire::calls::{
    DomainCreateXml, DomainDefine, DomainDefineXml, DomainRename, DomainUndefine, DomainUndefineFlags,
};
use dunlin_libvirt_wire::fault::CONFIG_UNSUPPORTED;
use dunlin_model::capabilities::DriverName;
use dunlin_model::image::Image;
use dunlin_model::project::is_default;
use dunlin_model::vm::firmware::UNDEFINED_LABEL;
use dunlin_model::vm::{Disk, MachineType, Power, Vm, VmPhase, VmSpec, VmStatus};
use dunlin_model::{Kind, Labels, Level, Metadata, Name, Revision, VmId};
use dunlin_service::calls::writes::{Ask, Patched};
use serde_json::json;
use uuid::Uuid;

use super::lifecycle::{self, START_PAUSED};
use super::{kept_firmware, networks};
use crate::error::{Error, Result, check_flags};
use crate::session::{SHORT_WAIT, Session};
use crate::table::Table;
use crate::view::View;
use crate::{paths, state};

/// Documents are always validated.
const DEFINE_VALIDATE: u32 = 1;
const START_VALIDATE: u32 = 16;

const UNDEFINE_MANAGED_SAVE: u32 = 1;
const UNDEFINE_SNAPSHOTS: u32 = 2;
const UNDEFINE_NVRAM: u32 = 4;
const UNDEFINE_KEEP_NVRAM: u32 = 8;
const UNDEFINE_TPM: u32 = 32;
const UNDEFINE_KEEP_TPM: u32 = 64;
/// Also that for checkpoints.
const UNDEFINE_FLAGS: u32 = 0x7f;

pub(super) fn add(table: &mut Table) {
    table.call(|session, DomainDefine { xml }| define(session, DomainDefineXml { xml, flags: 0 }));
    table.call(define);
    table.call(create);
    table.call(|session, DomainUndefine { domain }| {
        undefine(session, DomainUndefineFlags { domain, flags: 0 })
    });
    table.call(undefine);
    table.call(rename);
}

/// A document that was read, and the VM that it redefines.
struct Document {
    name: Name,
    spec: Box<VmSpec>,
    stored: Option<Box<Vm>>,
}

async fn read(session: &Session, xml: &str) -> Result<Document> {
    let mut parsed = client::parse(xml)?;
    let unpinned = if keeps_pinning(&session.view()?, &parsed) { None } else { parsed.unpin() };
    let Parsed { name, uuid, mut spec, remarks, images, .. } = parsed;
    if let Some(url) = images.values().next() {
        return Err(Error::new(
            CONFIG_UNSUPPORTED,
            format_args!(
                "/domain/devices/disk/source: {url} is on the web; import it with `dunlin image import`"
            ),
        ));
    }
    remarks
        .iter()
        .for_each(|remark| tracing::debug!(vm = %name, %remark, "the VM differs from its domain XML"));
    // A transient domain that has just ended still has its name.
    session
        .until(SHORT_WAIT, |inventory| {
            inventory
                .named::<Vm>(name.as_str())
                .is_none_or(|vm| vm.status.phase != VmPhase::Deleting)
                .then_some(())
        })
        .await?;
    let view = session.view()?;
    // Release 0.4 refused a link that is down, and left the others out.
    if view.inventory.level() < Level::DEVICE_SETTINGS && !spec.nics.iter().any(|nic| nic.link_down) {
        spec.clear_device_settings();
    }
    if view.inventory.level() >= Level::IGNORED_SETTINGS {
        spec.ignored = client::ignored(unpinned, &remarks);
    }
    let mut stored = find_stored(&view, &name, uuid.map(|uuid| uuid.0))?;
    let specs = stored
        .as_ref()
        .filter(|vm| state::exists(vm))
        .map(|vm| vec![vm.spec.at_next_start(), VmSpec::clone(&vm.spec)])
        .unwrap_or_default();
    if let Some(config) = specs.first() {
        spec.nics.iter_mut().try_for_each(|nic| networks::resolve_bridge(&view, &config.project, nic))?;
        spec = client::redefined(spec, config);
    } else {
        if is_default(&spec.project) || view.options.project.is_some() {
            spec.project = view.project()?;
        }
        spec.nics.iter_mut().try_for_each(|nic| networks::resolve_bridge(&view, &spec.project, nic))?;
        spec.placement.host = view.options.host.clone().or(spec.placement.host);
        (spec.uuid, spec.power) = (uuid.map(|uuid| uuid.0), Power::Stopped);
        if view.inventory.is_strict() && spec.driver == DriverName::Qemu {
            address_by_targets(&mut spec);
        }
    }
    paths::resolve(session, &name, &mut spec, &specs).await?;
    if let Some(vm) = stored.as_mut().filter(|vm| state::only_keeps_firmware(vm)) {
        kept_firmware::take_over(session, vm, &spec).await?;
    }
    Ok(Document { name, spec: Box::new(spec), stored })
}

/// Lets Linux name the disks as their targets do. Their order in the spec stays, since it is also the boot order.
fn address_by_targets(spec: &mut VmSpec) {
    let mut sorted = spec.clone();
    sorted.addresses.ascending = spec.machine == MachineType::Pc;
    sorted.disks.sort_by_key(|disk| (disk.name.as_str().len(), disk.name.clone()));
    spec.keep_addresses(&sorted);
}

/// A VM that is pinned already stays so when its XML is edited.
fn keeps_pinning(view: &View<'_>, parsed: &Parsed) -> bool {
    let stored = parsed.uuid.and_then(|uuid| view.inventory.vm_with_uuid(uuid.0));
    view.inventory.imports_pinning()
        || stored.is_some_and(|vm| vm.spec.at_next_start().numa_demand().is_some())
}

/// As in libvirt, a document redefines a domain only if it has both its name and its UUID.
fn find_stored(view: &View<'_>, name: &Name, uuid: Option<Uuid>) -> Result<Option<Box<Vm>>> {
    let found = uuid
        .and_then(|uuid| view.inventory.vm_with_uuid(uuid))
        .or_else(|| view.inventory.named::<Vm>(name.as_str()));
    let Some(vm) = found.filter(|vm| view.shows(Some(&vm.spec.project))) else { return Ok(None) };
    let (has_name, has_uuid) = (&vm.metadata.name, vm.uuid());
    match state::saved_as(&vm).filter(|_| state::is_transient(&vm)) {
        Some(file) => Err(Error::failed(format_args!(
            "domain '{has_name}' is saved as {file}: restore it, or delete it with `dunlin vm delete`"
        ))),
        None if has_name != name => {
            Err(Error::failed(format_args!("domain '{has_name}' is already defined with uuid {has_uuid}")))
        }
        None if uuid != Some(has_uuid) && !state::only_keeps_firmware(&vm) => {
            Err(Error::failed(format_args!("domain '{name}' already exists with uuid {has_uuid}")))
        }
        None => Ok(Some(Box::new(vm.into_owned()))),
    }
}

async fn add_vm(session: &Session, name: Name, spec: VmSpec) -> Result<Box<Vm>> {
    let vm = Vm {
        metadata: Metadata::new(name, VmId(Uuid::nil()), Labels::new()),
        spec: spec.into(),
        status: VmStatus::default(),
    };
    session.reread(VmId(session.write(Ask::Create(vm.into())).await?.uid()))
}

async fn define(session: Session, call: DomainDefineXml) -> Result<Domain> {
    check_flags(call.flags, DEFINE_VALIDATE)?;
    let Document { name, spec, stored } = Box::pin(read(&session, &call.xml)).await?;
    let Some(vm) = stored else {
        // virt-clone defines a domain before it makes its volumes. Until then they are only in the next spec.
        let (view, mut first) = (session.view()?, VmSpec::clone(&spec));
        first.disks.retain(|disk| {
            disk.volume().is_none()
                || paths::of_disk(&view, &name, disk).is_none_or(|path| view.item_at(&path).is_ok())
        });
        first.set_next(*spec);
        return add_vm(&session, name, first).await.map(|vm| state::reference(&vm));
    };
    set_definition(&session, vm.metadata.uid, &spec).await?;
    if vm.is_undefined() {
        patch(&session, &vm, json!({ "labels": { UNDEFINED_LABEL: null } })).await?;
    }
    Ok(state::reference(&vm))
}

/// Changes the name or the labels of a VM.
async fn patch(session: &Session, vm: &Vm, metadata: serde_json::Value) -> Result<()> {
    let (name, patch) = (vm.metadata.uid.to_string(), json!({ "metadata": metadata }));
    session.write(Ask::Patch(Patched { kind: Kind::Vm, name, patch, revision: Revision(0) })).await?;
    Ok(())
}

async fn rename(session: Session, call: DomainRename) -> Result<i32> {
    check_flags(call.flags, 0)?;
    let (vm, name) = (session.vm(&call.domain)?, call.name.unwrap_or_default().parse::<Name>()?);
    if name == vm.metadata.name {
        return Err(Error::argument("Can't rename domain to itself"));
    }
    if session.inventory()?.named::<Vm>(name.as_str()).is_some_and(|other| state::only_keeps_firmware(&other))
    {
        return Err(Error::failed(format_args!(
            "the UEFI variables or TPM of an undefined domain '{name}' are kept; `dunlin vm delete {name}` removes them"
        )));
    }
    patch(&session, &vm, json!({ "name": name })).await.map(|()| 0)
}

/// For a VM without a process, the next spec takes over at once.
pub(super) async fn set_definition(session: &Session, vm: VmId, spec: &VmSpec) -> Result<()> {
    session
        .update(vm, &|vm| {
            vm.spec.transient = false;
            vm.spec.set_next(spec.clone());
            Ok(())
        })
        .await
}

async fn create(session: Session, call: DomainCreateXml) -> Result<Domain> {
    check_flags(call.flags, START_PAUSED | START_VALIDATE)?;
    let Document { name, spec, stored } = Box::pin(read(&session, &call.xml)).await?;
    let power = lifecycle::power(call.flags);
    let Some(vm) = stored else {
        networks::start_for(&session, &spec.nics).await?;
        let vm = add_vm(&session, name, VmSpec { power, transient: true, ..*spec }).await?;
        return lifecycle::until_started(&session, &vm).await;
    };
    if state::is_active(&vm) || vm.status.saved.is_some() {
        return Err(Error::wrong_state(format_args!("domain '{name}' is already active")));
    }
    // A defined domain runs with the document once, and keeps its definition.
    set_definition(&session, vm.metadata.uid, &spec).await?;
    let started = lifecycle::start(&session, &vm, power).await;
    if !vm.is_undefined() {
        set_definition(&session, vm.metadata.uid, &vm.spec.at_next_start()).await?;
    } else if started.is_err() {
        kept_firmware::release(&session, &vm).await?;
    }
    started
}

async fn undefine(session: Session, call: DomainUndefineFlags) -> Result<()> {
    check_flags(call.flags, UNDEFINE_FLAGS)?;
    let vm = session.vm(&call.domain)?;
    if let Some(refusal) = undefine_refusal(&session.view()?, &vm, call.flags) {
        return Err(Error::wrong_state(refusal));
    }
    if concerns_firmware(&vm, call.flags & (UNDEFINE_KEEP_NVRAM | UNDEFINE_KEEP_TPM)) {
        return kept_firmware::undefine(&session, &vm).await;
    }
    if !state::is_active(&vm) && state::saved_as(&vm).is_none() {
        return lifecycle::remove(&session, vm.metadata.uid).await;
    }
    session
        .update(vm.metadata.uid, &|vm| {
            (vm.spec.transient, vm.spec.autostart, vm.spec.next) = (true, false, None);
            Ok(())
        })
        .await
}

/// Is one of the flags about something that would be deleted with the VM? A file that its spec names never is.
fn concerns_firmware(vm: &Vm, flags: u32) -> bool {
    let has_variables = vm.spec.uefi.as_ref().is_some_and(|uefi| uefi.vars.is_empty());
    !vm.status.is_new()
        && (has_variables && flags & (UNDEFINE_NVRAM | UNDEFINE_KEEP_NVRAM) != 0
            || vm.spec.tpm && flags & (UNDEFINE_TPM | UNDEFINE_KEEP_TPM) != 0)
}

/// A clone has data before its first start, in copies that are deleted with it.
fn has_cloned_data(view: &View<'_>, vm: &Vm) -> bool {
    let image = |disk: &Disk| view.inventory.named::<Image>(disk.source.image()?.as_str());
    !vm.status.disk_copies.is_empty()
        || vm.spec.disks.iter().filter_map(image).any(|image| image.spec.cloned_from.is_some())
}

/// libvirt's own refusals, and those for data that libvirt would keep and the deletion of a VM does not.
fn undefine_refusal(view: &View<'_>, vm: &Vm, flags: u32) -> Option<String> {
    let (has, has_data, snapshots) =
        (|flag| flags & flag != 0, !vm.status.is_new(), view.snapshots(vm).count());
    let has_own_disks = vm.spec.disks.iter().any(Disk::is_own)
        || !vm.status.kept_disks.is_empty()
        || !vm.status.kept_in_pools.is_empty();
    let has_nvram = has_data && vm.spec.uefi.is_some();
    let keeps = concerns_firmware(vm, flags & (UNDEFINE_KEEP_NVRAM | UNDEFINE_KEEP_TPM));
    let removes = concerns_firmware(vm, flags & (UNDEFINE_NVRAM | UNDEFINE_TPM));
    let would_lose = |what| {
        format!("its {what} would be deleted with it; `dunlin vm delete {}` does that", vm.metadata.name)
    };
    let refusals = [
        (state::is_transient(vm), "cannot undefine transient domain".to_owned()),
        (
            snapshots > 0 && !state::is_active(vm) && !has(UNDEFINE_SNAPSHOTS),
            format!("cannot delete inactive domain with {snapshots} snapshots"),
        ),
        (
            state::has_managed_save(vm) && !has(UNDEFINE_MANAGED_SAVE),
            "Refusing to undefine while domain managed save image exists".to_owned(),
        ),
        ((has_data || has_cloned_data(view, vm)) && has_own_disks, would_lose("disks that are not volumes")),
        (keeps && view.inventory.level() < Level::KEPT_FIRMWARE, would_lose("UEFI variables or TPM")),
        (
            has_nvram && !has(UNDEFINE_NVRAM | UNDEFINE_KEEP_NVRAM),
            "cannot undefine domain with nvram".to_owned(),
        ),
        (keeps && removes, "UEFI variables and TPM are kept or removed together".to_owned()),
    ];
    refusals.into_iter().find_map(|(applies, refusal)| applies.then_some(refusal))
}
