//! Follows a disk to those that it builds on, as after a snapshot or in a linked clone. All of them have to be in its package.

use dunlin_appliance::disk::descriptor::Descriptor;
use dunlin_model::Invalid;
use dunlin_model::image::ImageFormat;

use super::input::Input;
use super::layer::Layer;
use super::locate::{descriptor_of, local_file};
use super::package::{Package, folder_of};
use super::{ImportError, Workspace, unreadable};
use crate::disk_file::Kind;
use crate::disk_file::references::references;

/// Most disks in a chain. ESXi refuses more.
const LAYERS_MAX: usize = 255;

/// What a disk says about the one that it builds on.
#[derive(Default)]
struct Parent {
    file: String,
    /// Its content does not tell its format: a guest can write any header to a raw disk.
    is_raw: bool,
    /// VMware's content id.
    id: Option<u32>,
}

/// The raw disk that the file at `path` and its parents make.
pub(super) async fn open(
    package: &Package,
    mut path: String,
    top: Input,
    workspace: &mut Workspace<'_>,
) -> Result<Input, ImportError> {
    let (mut input, mut expected, mut changes, mut seen) =
        (top.clone(), Parent::default(), Vec::new(), Vec::new());
    while changes.len() < LAYERS_MAX {
        seen.push(input.parts.clone());
        let (layer, parent) = Box::pin(layer(package, &path, input, &expected, workspace)).await?;
        let Some(parent) = parent else {
            let disk = changes.into_iter().rfold(layer, |base, layer: Layer| layer.upon(base));
            return Ok(top.served(disk.served(workspace.folder)));
        };
        changes.push(layer);
        let found = package
            .locate_from(folder_of(&path), &parent.file)
            .filter(|(_, found)| !seen.contains(&found.parts));
        (path, input) = found.ok_or_else(|| {
            let problem = format!("depends on the backing file {:?}, which was not found next to it", parent.file);
            let allowed = "all files of the chain in the VM's folder or archive; or --trust, if they are elsewhere on this machine";
            Invalid::new(package.name_of(&path), problem, allowed).brief()
        })?;
        expected = parent;
    }
    Err(Invalid::new(
        &package.name,
        "has too many snapshots",
        format!("a chain of at most {LAYERS_MAX} disks"),
    )
    .into())
}

async fn layer(
    package: &Package,
    path: &str,
    input: Input,
    expected: &Parent,
    workspace: &mut Workspace<'_>,
) -> Result<(Layer, Option<Parent>), ImportError> {
    let name = package.name_of(path);
    let format = match Kind::of_head(&input.head().map_err(|e| unreadable(&name, e.into()))?) {
        _ if expected.is_raw => ImageFormat::Raw,
        Kind::VmdkDescription | Kind::Disk(ImageFormat::Vmdk) => {
            return vmdk(package, path, input, expected.id, workspace).await;
        }
        Kind::Disk(format) if expected.id.is_none() => format,
        _ => {
            return Err(Invalid::new(
                name,
                "is not in a format that its snapshot can build on",
                "qcow2, raw or vmdk",
            )
            .into());
        }
    };
    let file = local_file(&name, input, workspace).await?;
    let named = file
        .open()
        .and_then(|file| references(&file, format.as_str()))
        .map_err(|e| unreadable(&name, e.into()))?;
    let is_raw = named.backing_format.as_deref() == Some("raw");
    let parent = named.backing.map(|file| Parent { file: file.display().to_string(), is_raw, id: None });
    Ok((Layer::of_file(&name, file, format)?, parent))
}

async fn vmdk(
    package: &Package,
    path: &str,
    input: Input,
    id: Option<u32>,
    workspace: &mut Workspace<'_>,
) -> Result<(Layer, Option<Parent>), ImportError> {
    let name = package.name_of(path);
    let descriptor = descriptor_of(&name, &input)?;
    if id.is_some() && id != descriptor.id {
        let problem =
            "has changed since its snapshot, or is another disk: its CID is not the snapshot's parentCID";
        return Err(Invalid::new(name, problem, "the disk that the snapshot was taken of").into());
    }
    let Descriptor { parent, parent_id, extents, .. } = &descriptor;
    let parent = parent.clone().map(|file| Parent { file, is_raw: false, id: *parent_id });
    if extents.is_empty() {
        return Ok((
            Layer::of_file(&name, local_file(&name, input, workspace).await?, ImageFormat::Vmdk)?,
            parent,
        ));
    }
    let (mut files, mut seen) = (Vec::new(), std::collections::BTreeSet::new());
    for extent in extents {
        let (_, found) = package
            .locate_from(folder_of(path), &extent.file)
            .ok_or_else(|| package.missing(&extent.file))?;
        if found.as_file().is_none() && !seen.insert(found.parts.clone()) {
            return Err(
                Invalid::new(name, "names a file of its archive twice", "the unpacked archive").into()
            );
        }
        files.push(local_file(&name, found, workspace).await?);
    }
    Ok((Layer::of_extents(&name, descriptor, files, workspace.folder).await?, parent))
}
