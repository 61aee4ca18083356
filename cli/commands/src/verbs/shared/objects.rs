//! Creates, shows and deletes objects of any kind.

use dunlin_client::idempotency_key;
use dunlin_model::volume::{Volume, VolumeSpec, VolumeStatus};
use dunlin_model::{ErrorCode, Fault, Kind, Labels, Metadata, Name, Object, Resource, VolumeId};
use uuid::Uuid;

use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;

/// An object that does not exist yet.
pub(crate) fn new_object<Id, Spec, Status>(
    name: Name,
    id: fn(Uuid) -> Id,
    spec: Spec,
    status: Status,
) -> Resource<Id, Spec, Status> {
    Resource { metadata: Metadata::new(name, id(Uuid::nil()), Labels::new()), spec, status }
}

pub(crate) async fn create(session: &Session, object: impl Into<Object>) -> Result<Object, Failure> {
    Ok(session.fleet.create(object, &idempotency_key()).await?)
}

/// A volume that is yet to be created.
pub(crate) fn new_volume(name: Name, labels: Labels, spec: VolumeSpec) -> Volume {
    let mut volume: Volume = new_object(name, VolumeId, spec, VolumeStatus::default());
    volume.metadata.labels = labels;
    volume
}

/// Limits the result for `POOL/NAME` to that pool. The cluster also reads the text as `PROJECT/NAME`.
pub(crate) fn in_pool(found: Result<Object, Fault>, path: &str) -> Result<Object, Fault> {
    match (found?, path.split_once('/')) {
        (Object::Volume(volume), Some((pool, name))) if volume.spec.pool.as_str() != pool => {
            Err(Fault::new(ErrorCode::NotFound, format!("pool {pool} has no volume called {name}")))
        }
        (object, _) => Ok(object),
    }
}

/// Prints one object of any kind.
pub(crate) async fn show(session: &Session, kind: Kind, name: &str) -> Result<(), Failure> {
    output::object(session.format, &session.fleet.get(kind, name).await?)
}

/// Deletes one object of any kind, and returns its last state.
pub(crate) async fn delete(
    session: &Session,
    kind: Kind,
    name: &str,
    force: bool,
) -> Result<Object, Failure> {
    Ok(session.fleet.delete(kind, name, force, &idempotency_key()).await?)
}

pub(crate) async fn delete_and_print(session: &Session, kind: Kind, name: &str) -> Result<(), Failure> {
    output::done(session.format, "deleted", &delete(session, kind, name, false).await?)
}

/// Runs `act` for each VM, even if it fails for some. The last failure becomes that of the command.
pub(crate) async fn each(
    session: &Session,
    names: &[String],
    act: impl AsyncFn(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut result = Ok(());
    for name in names {
        if let Err(failure) = act(name).await {
            fail(session, &mut result, failure);
        }
    }
    result
}

/// Makes this the failure of the command, and prints the one before.
pub(crate) fn fail(session: &Session, result: &mut Result<(), Failure>, failure: Failure) {
    if let Err(earlier) = std::mem::replace(result, Err(failure)) {
        output::failed(session.format, &earlier);
    }
}
