//! Finds the VM that a command names.

use dunlin_model::vm::{Disk, Vm};
use dunlin_model::{Invalid, Kind, Level, Name, Object};

use crate::args::ListArgs;
use crate::failure::Failure;
use crate::verbs::Session;

/// Fetches one VM by name.
pub(crate) async fn fetch(session: &Session, name: &str) -> Result<Vm, Failure> {
    match session.fleet.get(Kind::Vm, name).await? {
        Object::Vm(vm) => Ok(vm),
        other => Err(Failure::Local(format!("the cluster returned a {}", other.kind()))),
    }
}

/// The name by which other objects refer to a VM that is given as `NAME`, `PROJECT/NAME` or its uid.
pub(crate) async fn reference(session: &Session, text: &str) -> Result<Name, Failure> {
    let is_indirect = text.contains('/') || uuid::Uuid::try_parse(text).is_ok();
    if is_indirect { Ok(fetch(session, text).await?.metadata.name) } else { Ok(text.parse()?) }
}

/// The volume that a disk of the VM is. Other projects and pools may have one of its name.
pub(crate) async fn volume_of(session: &Session, vm: &Vm, disk: &Disk) -> Result<Object, Failure> {
    let project = session.fleet.refuse_newer(Level::NAMESPACES).await.is_ok().then_some(&vm.spec.project);
    let path: Vec<_> =
        [project, disk.pool.as_ref(), disk.volume()].into_iter().flatten().map(Name::as_str).collect();
    Ok(session.fleet.get(Kind::Volume, &path.join("/")).await?)
}

/// Restricts a list to the objects of a VM, if one is given.
pub(crate) async fn list_of(
    session: &Session,
    list: ListArgs,
    vm: Option<String>,
) -> Result<ListArgs, Failure> {
    let Some(vm) = vm else { return Ok(list) };
    Ok(list.of_vm(Some(&reference(session, &vm).await?)))
}

/// A name for something that is made from a VM.
pub(crate) fn derived_name(vm: &str, uid: uuid::Uuid) -> Result<Name, Invalid> {
    Name::with_tail(&vm.replace('/', "."), &uid.simple().to_string()[..8])
}
