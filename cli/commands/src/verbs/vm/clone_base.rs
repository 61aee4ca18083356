//! Images on which linked clones build: one for each disk of a snapshot, in a storage pool. All clones of the snapshot share them, so only
//! the first one copies data. No command deletes them, not even after an error, because another command may be about to use them. The
//! cluster deletes them when they are not needed any more.

use dunlin_model::image::ClonedFrom;
use dunlin_model::vm::Disk;
use dunlin_model::workflow::shared_image_name;
use dunlin_model::{ErrorCode, Kind, Name, Object};

use crate::failure::Failure;
use crate::verbs::Session;
use crate::verbs::snapshot::temporary::{self, NewImage, Temporary};

/// The image of a disk in a snapshot, in the pool that the disk names. It is created if there is none.
pub(super) async fn find_or_make(
    session: &Session,
    (snapshot, disk): (&str, &Disk),
    project: Option<Name>,
    made: &mut Temporary,
) -> Result<Name, Failure> {
    let (vm, from) = origin(session, snapshot, disk).await?;
    let name = shared_image_name(&vm, &from, disk.pool.as_ref())?;
    if is_there(session, &name, (&from, disk)).await? {
        return Ok(name);
    }
    let image =
        NewImage { name: name.clone(), pool: disk.pool.clone(), project, cloned_from: Some(from.clone()) };
    let failure = match temporary::make_image(session, (snapshot, &disk.name), image, made).await {
        Ok(_) => return Ok(name),
        Err(failure) => failure,
    };
    // Another command may have cloned the same snapshot meanwhile.
    let is_taken = failure.code() == Some(ErrorCode::AlreadyExists);
    if is_taken && is_there(session, &name, (&from, disk)).await? {
        return Ok(name);
    }
    Err(failure)
}

/// The VM of a snapshot, and this disk in it.
pub(super) async fn origin(
    session: &Session,
    snapshot: &str,
    disk: &Disk,
) -> Result<(Name, ClonedFrom), Failure> {
    match session.fleet.get(Kind::Snapshot, snapshot).await? {
        Object::Snapshot(found) => {
            Ok((found.spec.vm_name, ClonedFrom::new(found.metadata.uid, disk.name.clone())))
        }
        other => Err(Failure::Local(format!("the cluster returned a {}", other.kind()))),
    }
}

async fn is_there(
    session: &Session,
    name: &Name,
    (from, disk): (&ClonedFrom, &Disk),
) -> Result<bool, Failure> {
    match session.fleet.get(Kind::Image, name.as_str()).await {
        Ok(Object::Image(image)) => {
            Ok(image.spec.cloned_from.as_ref() == Some(from) && image.spec.pool == disk.pool)
        }
        Err(fault) if fault.code != ErrorCode::NotFound => Err(fault.into()),
        _ => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::SnapshotId;
    use uuid::Uuid;

    use super::*;

    /// The name is unique for each disk, snapshot and pool.
    #[test]
    fn a_name_says_what_is_in_it() {
        let name = |text: &str| text.parse::<Name>().unwrap();
        let called = |snapshot, disk, pool| {
            let from = ClonedFrom::new(SnapshotId(Uuid::from_u128(snapshot)), name(disk));
            shared_image_name(&name("web"), &from, Some(&name(pool))).unwrap()
        };
        let first = called(1, "vda", "share");
        assert!(first.as_str().starts_with("clone-web-vda-"), "{first}");
        assert_eq!(called(1, "vda", "share"), first);
        for other in [called(2, "vda", "share"), called(1, "vdb", "share"), called(1, "vda", "fast")] {
            assert_ne!(other, first);
        }
    }
}
