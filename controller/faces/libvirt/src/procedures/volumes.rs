//! Volumes, with upload and download.

use std::sync::Arc;

use dunlin_domain_xml::storage::{self as xml, NewVolume};
use dunlin_libvirt_wire::calls::{
    PoolListAllVolumes, PoolListVolumes, PoolNumOfVolumes, VolumeCreateXml, VolumeCreateXmlFrom,
    VolumeDelete, VolumeDownload, VolumeLookupByName, VolumeResize, VolumeUpload, VolumeWipe,
    VolumeWipePattern,
};
use dunlin_libvirt_wire::fault::VOLUME_EXISTS;
use dunlin_libvirt_wire::types as wire;
use dunlin_model::local_pool::is_local;
use dunlin_model::task::Act;
use dunlin_model::vm::{Disk, DiskFormat, Vm, VmPhase};
use dunlin_model::volume::{Volume, VolumeSpec, VolumeStatus};
use dunlin_model::workflow::VolumeCopy;
use dunlin_model::{Fault, Kind, Labels, Metadata, Name, VmId, VolumeId};
use dunlin_service::calls::writes::{Ask, Patched};
use dunlin_service::calls::{blobs, volume_content};
use dunlin_service::hosts::UploadData;
use futures_util::{FutureExt as _, StreamExt as _};
use uuid::Uuid;

use super::definition::set_definition;
use super::lists::{count, counted, first};
use super::{definable, pool_files, pools, volume_facts};
use crate::activation::Phase;
use crate::error::{Error, Result, check_flags};
use crate::paths;
use crate::session::Session;
use crate::table::Table;
use crate::transfer::Transfer;
use crate::upload::{Upload, zeros};
use crate::view::{IMAGE_POOL, Item, PoolView, View, label_volume, split_path};

/// A hint that changes nothing for guests.
const PREALLOCATE_METADATA: u32 = 1;
/// Holes are accepted, and none are sent.
const SPARSE: u32 = 1;
const RESIZE_BY: u32 = 2;
const WIPE_ZERO: u32 = 0;
const WIPE_TRIM: u32 = 9;

pub(super) fn add(table: &mut Table) {
    volume_facts::add(table);
    table.call(|session, call: PoolListAllVolumes| async move {
        counted(call.need_results, list(&session, &call.pool).await?)
    });
    table.call(|session, call: PoolNumOfVolumes| async move { count(list(&session, &call.pool).await?) });
    table.call(|session, call: PoolListVolumes| async move {
        first(call.max, list(&session, &call.pool).await?.into_iter().map(|volume| volume.name))
    });
    table.call(look_up);
    table.call(|session, call: VolumeCreateXml| create(session, call, None));
    table.call(|session, VolumeCreateXmlFrom { pool, xml, volume, flags }| {
        create(session, VolumeCreateXml { pool, xml, flags }, Some(volume.key))
    });
    table.call(resize);
    table.call(delete);
    table.call(wipe);
    table.call(|session, VolumeWipe { volume, flags }| {
        wipe(session, VolumeWipePattern { volume, algorithm: WIPE_ZERO, flags })
    });
    table.stream(upload);
    table.stream(download);
}

async fn list(session: &Session, pool: &wire::Pool) -> Result<Vec<wire::Volume>> {
    let view = session.view()?;
    let mut volumes: Vec<_> = view.items(&pool.name)?.iter().map(|item| item.reference(&pool.name)).collect();
    let files = pool_files::list(session, &pool.name).await?;
    volumes.extend(files.into_iter().filter(|file| view.item(&pool.name, &file.name).is_err()));
    Ok(volumes)
}

async fn look_up(
    session: Session,
    VolumeLookupByName { pool, name }: VolumeLookupByName,
) -> Result<wire::Volume> {
    let view = session.view()?;
    // Looking for a volume before creating it belongs to the first use of a pool.
    if view.pool(&pool.name)?.activation.phase != Phase::Defined {
        view.started_pool(&pool.name)?;
    }
    match view.finished_item(&pool.name, &name).map(|item| item.reference(&pool.name)) {
        Err(missing) => Ok(pool_files::find(&session, &pool.name, &name).await?.ok_or(missing)?.0),
        found => found,
    }
}

fn find<'a>(view: &'a View<'_>, volume: &wire::Volume) -> Result<Item<'a>> {
    if split_path(&volume.key).is_none() {
        return Err(Error::unsupported(format_args!(
            "'{}' is a file on a host, which only domains can use",
            volume.key
        )));
    }
    view.item(&volume.pool, &volume.name)
}

/// Refuses an image. Scripts delete the storage of a domain with it, and an image may be there for many.
fn writable(item: Item<'_>) -> Result<Volume> {
    match item {
        Item::Volume(volume) => Ok(volume.into_owned()),
        Item::Image(_) => Err(images_are_read_only()),
    }
}

fn images_are_read_only() -> Error {
    Error::unsupported(format_args!("pool '{IMAGE_POOL}' is read-only; see `dunlin image --help`"))
}

/// Creates a volume: empty, or with the data at the path `from`.
async fn create(session: Session, call: VolumeCreateXml, from: Option<String>) -> Result<wire::Volume> {
    check_flags(call.flags, PREALLOCATE_METADATA)?;
    let (view, new) = (session.view()?, xml::parse_volume(&call.xml)?);
    let (pool, name) = (view.pool(&call.pool.name)?, new.file_name.as_str());
    let stored = pools::stored(&view, &call.pool)?.ok_or_else(images_are_read_only)?;
    definable::start_for_use(&session, &*stored).await?;
    let real_path = view.with_real_path(&pool.name).map(|pool| pool_files::path_in(&pool, name));
    free_name(&session, &view, &call.pool.name, name).await?;
    if let Some(path) = from.as_ref().or(new.backing.as_ref())
        && split_path(path).is_none()
        && view.item_at(path).is_err()
    {
        return Err(Error::unsupported(format_args!(
            "'{path}' is not a volume of Dunlin; import it with `dunlin image import`"
        )));
    }
    let original = from.as_ref().or(new.backing.as_ref()).map(|path| view.item_at(path)).transpose()?;
    let mut spec = spec(&view, pool.target.clone(), &new, original.as_ref())?;
    if let Some(Item::Volume(original)) = &original {
        Box::pin(copy(&session, original, &pool, &new, spec)).await?;
    } else {
        spec.image = original.map(|image| image.name().clone());
        spec.linked = new.backing.is_some() && spec.format == DiskFormat::Qcow2 && !is_local(&spec.pool);
        let mut metadata = Metadata::new(new.name.clone(), VolumeId(Uuid::nil()), Labels::new());
        label_volume(&mut metadata.labels, &pool, &new);
        session.write(Ask::Create(Volume { metadata, spec, status: VolumeStatus::default() }.into())).await?;
    }
    complete_definitions(&session, &view, &new.name, real_path.as_deref()).await;
    Ok(session.view()?.item(&call.pool.name, name)?.reference(&call.pool.name))
}

/// Refuses the name of a volume or file. An unfinished upload, which clients do not see, gives way.
async fn free_name(session: &Session, view: &View<'_>, pool: &str, name: &str) -> Result<()> {
    pool_files::forget(session);
    if pool_files::find(session, pool, name).await?.is_some() || view.finished_item(pool, name).is_ok() {
        return Err(Error::new(VOLUME_EXISTS, format_args!("storage volume '{name}' exists already")));
    }
    let Ok(unfinished) = view.item(pool, name).and_then(writable).map(Box::new) else { return Ok(()) };
    if unfinished.spec.project == view.project()? {
        session.delete(Kind::Volume, unfinished.metadata.uid.0).await?;
    }
    Ok(())
}

async fn copy(
    session: &Session,
    original: &Volume,
    pool: &PoolView,
    new: &NewVolume,
    spec: VolumeSpec,
) -> Result<()> {
    let copy = VolumeCopy {
        name: new.name.clone(),
        pool: Some(spec.pool),
        host: spec.host,
        project: Some(spec.project),
    };
    session.run_task(Kind::Volume, original.metadata.uid.0, Act::CopyVolume(copy.into())).await?;
    let before = writable(session.view()?.item(pool.target.as_str(), &new.file_name)?)?;
    let mut after = before.clone();
    after.spec.size_mib = spec.size_mib;
    label_volume(&mut after.metadata.labels, pool, new);
    if after != before {
        session.write(Ask::Patch(Patched::between(&before.into(), &after.into()))).await?;
    }
    Ok(())
}

fn spec(view: &View<'_>, pool: Name, new: &NewVolume, original: Option<&Item<'_>>) -> Result<VolumeSpec> {
    let project = view.project()?;
    let beside = match original {
        Some(Item::Volume(volume)) => volume.spec.host.as_ref(),
        _ => None,
    };
    let host = is_local(&pool)
        .then(|| {
            view.options
                .host
                .as_ref()
                .or(beside)
                .or_else(|| {
                    view.inventory.host_for_volume(&project, matches!(original, Some(Item::Volume(_))))
                })
                .cloned()
        })
        .flatten();
    let (size_mib, format) =
        (new.size_mib.max(original.map_or(1, Item::size_mib)), new.format.unwrap_or(DiskFormat::Raw));
    Ok(VolumeSpec {
        project,
        description: String::new(),
        pool,
        host,
        size_mib,
        format,
        image: None,
        lun: None,
        upload: None,
        linked: false,
        sector_bytes: None,
        shareable: false,
    })
}

/// Gives a volume to the stopped VMs that were defined with it before it existed. They have it in their next spec, or took its real path
/// for that of a file.
async fn complete_definitions(session: &Session, view: &View<'_>, volume: &Name, real_path: Option<&str>) {
    let is_file = |disk: &Disk| real_path.is_some() && disk.path() == real_path;
    let waits = |vm: &Vm| {
        let is_next =
            vm.spec.next.iter().flat_map(|next| &next.disks).any(|disk| disk.volume() == Some(volume));
        vm.status.phase == VmPhase::Stopped
            && (is_next
                || vm.status.is_new()
                    && view.project().is_ok_and(|project| project == vm.spec.project)
                    && vm.spec.disks.iter().any(is_file))
    };
    let waiting: Vec<VmId> =
        view.inventory.all::<Vm>().filter(|vm| waits(vm)).map(|vm| vm.metadata.uid).collect();
    for vm in waiting {
        // If this is refused, the start of the VM says why.
        let _ = Box::pin(complete_definition(session, vm, &is_file)).await;
    }
}

/// Any write has the next spec take over. A disk cannot change from a file to a volume, so it is taken out first.
async fn complete_definition(
    session: &Session,
    uid: VmId,
    is_file: &(dyn Fn(&Disk) -> bool + Sync),
) -> Result<()> {
    let vm = session.reread(uid)?;
    let (mut without, mut complete) = (vm.spec.at_next_start(), vm.spec.at_next_start());
    without.disks.retain(|disk| !is_file(disk));
    for disk in complete.disks.iter_mut().filter(|disk| is_file(disk)) {
        paths::resolve_disk(&session.view()?, &vm.metadata.name, disk, &[])?;
    }
    if without != complete {
        set_definition(session, uid, &without).await?;
    }
    set_definition(session, uid, &complete).await
}

pub(super) async fn grow(session: &Session, item: Item<'_>, size_mib: u64) -> Result<()> {
    let mut volume = writable(item)?;
    let before = volume.clone().into();
    if std::mem::replace(&mut volume.spec.size_mib, size_mib) != size_mib {
        session.write(Ask::Patch(Patched::between(&before, &volume.into()))).await?;
    }
    Ok(())
}

async fn resize(session: Session, call: VolumeResize) -> Result<()> {
    check_flags(call.flags, RESIZE_BY)?;
    let view = session.view()?;
    let item = find(&view, &call.volume)?;
    let size_mib =
        call.capacity.div_ceil(1 << 20) + if call.flags == RESIZE_BY { item.size_mib() } else { 0 };
    grow(&session, item, size_mib).await
}

async fn delete(session: Session, call: VolumeDelete) -> Result<()> {
    check_flags(call.flags, 0)?;
    if pool_files::is_file(&call.volume) {
        return pool_files::delete(&session, &call.volume).await;
    }
    let uid = writable(find(&session.view()?, &call.volume)?)?.metadata.uid;
    session.delete(Kind::Volume, uid.0).await
}

async fn wipe(session: Session, call: VolumeWipePattern) -> Result<()> {
    check_flags(call.flags, 0)?;
    if !matches!(call.algorithm, WIPE_ZERO | WIPE_TRIM) {
        return Err(Error::unsupported("algorithms other than zero and trim"));
    }
    let volume = writable(find(&session.view()?, &call.volume)?)?;
    Ok(Box::pin(volume_content::wipe(session.node(), session.caller()?, &volume)).await?)
}

async fn upload(session: Session, call: VolumeUpload) -> Result<((), Transfer)> {
    check_flags(call.flags, SPARSE)?;
    let volume = writable(find(&session.view()?, &call.volume)?)?;
    // In libvirt the rest of the volume would stay.
    let is_partial = volume.status.made
        && volume.spec.format == DiskFormat::Raw
        && (1..volume.spec.size_mib).contains(&call.length.div_ceil(1 << 20));
    if call.offset != 0 || is_partial {
        return Err(Error::unsupported("an upload replaces the whole volume"));
    }
    let (node, caller) = (Arc::clone(session.node()), Arc::clone(session.caller()?));
    Box::pin(volume_content::check_replace(&node, &caller, &volume)).await?;
    let (place, size_bytes) =
        (node.streams.enter(Some(session.client.address))?, Some(call.length).filter(|length| *length > 0));
    let receive = move |data| {
        async move {
            let _place = place;
            Box::pin(volume_content::replace(&node, &caller, &volume, size_bytes, data)).await
        }
        .boxed()
    };
    Ok(((), Transfer::Upload(Upload { size_bytes, receiver: Box::new(receive) })))
}

async fn download(session: Session, call: VolumeDownload) -> Result<((), Transfer)> {
    check_flags(call.flags, SPARSE)?;
    let (view, node) = (session.view()?, session.node());
    let (item, place) = (find(&view, &call.volume)?, node.streams.enter(Some(session.client.address))?);
    let is_raw = item.format() == DiskFormat::Raw;
    let is_empty = |Volume { spec, status, .. }: &Volume| {
        !status.made && status.vms.is_empty() && (&spec.image, &spec.upload, spec.lun) == (&None, &None, None)
    };
    let data = match &item {
        Item::Image(image) => blobs::download(node, &session.call(), &image.spec.sha256, 0).await?.boxed(),
        Item::Volume(volume) if is_raw && is_empty(volume) => zeros(item.size_mib() << 20),
        Item::Volume(volume) => {
            volume_content::read_data(node, &session.call(), volume.metadata.uid, is_raw).await?
        }
    };
    let end = if call.length == 0 { u64::MAX } else { call.offset.saturating_add(call.length) };
    Ok((
        (),
        Transfer::Download(
            part(data, call.offset..end)
                .inspect(move |_| {
                    let _held = &place;
                })
                .boxed(),
        ),
    ))
}

/// The bytes of a stream that lie in a range.
fn part(data: UploadData, range: std::ops::Range<u64>) -> UploadData {
    let cut = move |offset: &mut u64, chunk: Result<Vec<u8>, Fault>| {
        let begins = *offset;
        let chunk = chunk.map(|chunk| {
            *offset += chunk.len() as u64;
            let within = |at: u64| {
                usize::try_from(at.saturating_sub(begins)).map_or(chunk.len(), |at| at.min(chunk.len()))
            };
            chunk[within(range.start)..within(range.end)].to_vec()
        });
        std::future::ready((begins < range.end).then_some(chunk))
    };
    data.scan(0, cut).boxed()
}
