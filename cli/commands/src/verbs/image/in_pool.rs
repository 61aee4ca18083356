//! Imports an image from a file or URL into a storage pool. The controllers forward the data and store none of them.

use std::path::Path;

use dunlin_model::image::ImageSpec;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::{Kind, Level, Name, Object};
use dunlin_proto::v1;

use super::{find, refuse_taken};
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::verbs::Session;
use crate::verbs::shared::upload;

/// Sends the data that the pool lacks to one of its hosts, and returns the spec of the image.
pub(super) async fn store(
    session: &Session,
    name: &Name,
    (source, format): (&str, Option<&str>),
    pool: Name,
    project: Option<Name>,
    progress: &mut Progress,
) -> Result<ImageSpec, Failure> {
    // Checked before a large file is fetched and read.
    session.fleet.refuse_newer(Level::LINKED_DISKS).await?;
    if let Object::Pool(known) = session.fleet.get(Kind::Pool, pool.as_str()).await? {
        known.spec.refuse_without(PoolVerb::LinkedDisks, "--pool", &pool)?;
    }
    let found = find(source, Path::new(source), format, progress).await?;
    let file = ImageSpec { pool: Some(pool), project, ..found.spec };
    refuse_taken(session, name, Some(&file)).await?;
    let asked = v1::UploadVolumeRequest { image: Some(file.clone().into()), ..Default::default() };
    let given = (&found.given, file.size_bytes);
    let size_bytes = upload::send(session, &asked, given, progress, &mut 0).await?;
    Ok(ImageSpec { format: file.format.in_pool(), size_bytes, ..file })
}
