//! Keeps data in a storage pool from being deleted while the path of a VM leads to it. Only the host that has a link or a backing file can
//! tell where that leads, so all hosts are asked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use dunlin_model::host::Host;
use dunlin_model::vm::Disk;
use dunlin_model::{ErrorCode, Fault, Kind, Level, Object};
use dunlin_state::State;
use futures_util::future::join_all;
use uuid::Uuid;

use super::node::Node;

/// Most bytes of the paths that a host follows before a deletion: some 20,000 paths, which fit in one message.
const PATHS_BYTES_MAX: usize = 1 << 20;
/// How long a host may take: its disk may have to spin up.
const RESPONSE_MAX: Duration = Duration::from_secs(5);

/// What is to be deleted.
#[derive(Clone, Copy, Debug)]
pub(super) enum Data<'a> {
    File(&'a Path),
    /// Everything of these VMs and volumes.
    Of(&'a BTreeSet<Uuid>),
}

impl Data<'_> {
    /// The files and images of an owner have its UID in their names, and logical volumes have it without hyphens.
    fn is_at(self, path: &str) -> bool {
        match self {
            Self::File(file) => Path::new(path) == file,
            Self::Of(owners) => owners
                .iter()
                .any(|uid| path.contains(&uid.to_string()) || path.contains(&uid.simple().to_string())),
        }
    }

    fn refusal(self, code: ErrorCode, why: &str) -> Fault {
        match self {
            Self::File(file) => Fault::new(code, format!("{} cannot be deleted: {why}", file.display())),
            Self::Of(_) => Fault::new(code, format!("cannot remove the leftovers: {why}")),
        }
    }
}

/// Each path with the objects that have it.
type Holders<'a> = BTreeMap<&'a str, Vec<&'a Object>>;

/// Refuses the deletion if a path leads to the data, or if that is not known. Otherwise it returns the paths.
pub(super) async fn refuse_reached(node: &Node, state: &State, data: Data<'_>) -> Result<Vec<String>, Fault> {
    let holders = holders(state);
    let user = |path: &str| holders.get(path).map_or_else(String::new, |all| describe(all[0]));
    if let Some(path) = holders.keys().find(|path| data.is_at(path)) {
        return Err(data.refusal(ErrorCode::InUse, &format!("{} has it by its path {path}", user(path))));
    }
    if holders.keys().map(|path| path.len()).sum::<usize>() > PATHS_BYTES_MAX {
        return Err(
            data.refusal(ErrorCode::TooLarge, "VMs have too many files to check; remove it on a host")
        );
    }
    let paths: Vec<String> = holders.keys().map(|path| (*path).to_owned()).collect();
    // Agents of earlier releases cannot follow paths.
    if paths.is_empty() || state.level() < Level::LEFTOVERS {
        return Ok(paths);
    }
    let responses = join_all(state.hosts().map(|host| follow(node, host, &paths))).await;
    let (mut found, mut silent) = (BTreeSet::new(), Vec::new());
    for (host, response) in state.hosts().zip(responses) {
        silent.extend(response.is_none().then_some(host));
        for (path, targets) in response.into_iter().flatten() {
            if targets.iter().any(|target| data.is_at(target)) {
                let (user, host) = (user(&path), &host.metadata.name);
                let why = format!(
                    "{user} has {path}, which leads there by a link, mount or backing file on host {host}"
                );
                return Err(data.refusal(ErrorCode::InUse, &why));
            }
            found.insert(path);
        }
    }
    match unchecked(&holders, &found, &silent) {
        None => Ok(paths),
        Some((path, host)) => {
            let (user, host) = (user(path), &host.metadata.name);
            let why =
                format!("host {host} does not respond, and {path} of {user} may lead there on that host");
            Err(data.refusal(ErrorCode::WrongState, &why))
        }
    }
}

/// The paths that VMs have now, in their processes, at their next starts, after a revert, or when they are made from a template.
fn holders(state: &State) -> Holders<'_> {
    let mut holders = Holders::new();
    for object in
        [Kind::Vm, Kind::Snapshot, Kind::Template].into_iter().flat_map(|kind| state.objects_of(kind))
    {
        let built = if let Object::Vm(vm) = &**object { vm.status.built.as_ref() } else { None };
        let in_process = built.into_iter().flat_map(|built| &built.disks).filter_map(Disk::path);
        for path in object.vm_specs().into_iter().flat_map(|(_, spec)| spec.paths()).chain(in_process) {
            holders.entry(path).or_default().push(object);
        }
    }
    holders
}

fn describe(object: &Object) -> String {
    let noun = if object.kind() == Kind::Vm { "VM".to_owned() } else { object.kind().noun() };
    format!("{noun} {}", object.name())
}

async fn follow(node: &Node, host: &Host, paths: &[String]) -> Option<Vec<(String, Vec<String>)>> {
    let name = host.metadata.name.as_str();
    let agent = node.sessions.agent(&(host.metadata.uid, name.to_owned())).ok()?;
    tokio::time::timeout(RESPONSE_MAX, agent.follow_paths(name, paths.to_vec())).await.ok()?.ok()
}

/// A path that may be on a silent host: no other has it, or its VM belongs there.
fn unchecked<'a>(
    holders: &Holders<'a>,
    found: &BTreeSet<String>,
    silent: &[&'a Host],
) -> Option<(&'a str, &'a Host)> {
    let belongs = |object: &Object, host: &Host| {
        let Object::Vm(vm) = object else { return false };
        [vm.status.host, vm.status.volumes_on, vm.status.last_host].contains(&Some(host.metadata.uid))
            || vm.spec.placement.host.as_ref() == Some(&host.metadata.name)
    };
    holders.iter().find_map(|(path, objects)| {
        let may_have = |host: &Host| !found.contains(*path) || objects.iter().any(|one| belongs(one, host));
        Some((*path, silent.iter().copied().find(|host| may_have(host))?))
    })
}
