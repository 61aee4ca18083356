//! The workflow that moves an image, or those of a template, to another storage pool. A host that has both pools copies each.

use dunlin_model::image::Image;
use dunlin_model::pool::Pool;
use dunlin_model::rights::Verb;
use dunlin_model::{ErrorCode, Fault, HostId, Kind, Name, Object};
use dunlin_state::command::ImageCopy;
use dunlin_state::rights::Scope;
use dunlin_state::{Command, State};

use super::steps::{Rehearsal, Steps, Stop};
use crate::calls::access;
use crate::calls::names::find;
use crate::calls::volume_content::{host_with, hosts_with};
use crate::fault;

/// The images of an object that have yet to move. Refused if one of them cannot.
fn left(state: &State, object: &Object, to: &Name) -> Result<Vec<Image>, Fault> {
    let mut images: Vec<Image> = match object {
        Object::Image(image) => vec![image.clone()],
        Object::Template(template) => {
            let own = template.spec.versions.iter().flat_map(|version| &version.images);
            own.filter_map(|name| state.image_named(name)).cloned().collect()
        }
        _ => Vec::new(),
    };
    if images.is_empty() {
        let message = format!("template {} has no images of its own; see `dunlin image move`", object.name());
        return Err(Fault::new(ErrorCode::WrongState, message));
    }
    images.retain(|image| image.spec.pool.as_ref() != Some(to));
    images.iter().try_for_each(|image| state.check_image_move(image, to)).map_err(fault::rejected)?;
    Ok(images)
}

/// A host that has both pools, with its name.
fn host_for(state: &State, image: &Image, to: &Name) -> Result<(HostId, String), Fault> {
    let from = image.spec.pool.as_ref().unwrap_or(to);
    let hosts = |pool| {
        // This says best why a pool is out of reach.
        host_with(state, pool, 0)?;
        Ok::<_, Fault>(hosts_with(state, state.find::<Pool>(pool).map_err(fault::rejected)?))
    };
    let (readers, writers) = (hosts(from)?, hosts(to)?);
    let host =
        readers.iter().find(|host| writers.iter().any(|other| other.metadata.uid == host.metadata.uid));
    let none =
        || Fault::new(ErrorCode::WrongState, format!("no host has both storage pools {from} and {to}"));
    host.map(|host| (host.metadata.uid, host.metadata.name.to_string())).ok_or_else(none)
}

pub(super) fn rehearse(
    rehearsal: &Rehearsal<'_>,
    (kind, name): (Kind, &str),
    to: &Name,
) -> Result<(), Fault> {
    let view = rehearsal.node.replica.read();
    left(&view, find(&view, kind, name)?, to)?
        .iter()
        .try_for_each(|image| host_for(&view, image, to).map(drop))
}

pub(super) async fn run(steps: &Steps, to: &Name) -> Result<(), Stop> {
    let (node, spec) = (&steps.node, &steps.task.spec);
    let images = {
        let view = node.replica.read();
        left(&view, find(&view, spec.kind, &spec.uid.to_string())?, to)?
    };
    for (index, image) in images.iter().enumerate() {
        let host = {
            let view = node.replica.read();
            access::authorise(
                node,
                &steps.caller,
                &view,
                (Verb::Update, Kind::Pool, Scope::Fleet),
                to.as_str(),
            )?;
            host_for(&view, image, to)?
        };
        let parts = node.sessions.agent(&host)?.copy_image(&host.1, &image.spec, to).await?;
        let copy =
            steps.receive(parts, &format!("image {}: ", image.metadata.name), (index, images.len())).await?;
        let (size_bytes, disk_bytes) = (copy.size_bytes, copy.disk_bytes);
        steps
            .propose(Command::ImageMoved(ImageCopy {
                image: image.metadata.uid,
                pool: to.clone(),
                size_bytes,
                disk_bytes,
            }))
            .await?;
    }
    Ok(())
}
