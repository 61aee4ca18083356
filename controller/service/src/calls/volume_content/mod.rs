//! Downloads volumes, and uploads the files that volumes and images in storage pools are made from.
//!
//! ```text
//!  client <--> this controller <--> the leader --order over the session--> agent of a host that has the pool
//!                                       ^======data, over a tunnel that the agent dials======|
//! ```
//! Controllers pass the data on, and store none of it, except while they receive a file of unknown length.

pub(super) mod copy;
mod download;
mod medium;
mod replace;
mod upload;

use dunlin_model::capabilities::HostPool;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::pool::Pool;
use dunlin_model::rights::Verb;
use dunlin_model::volume::Volume;
use dunlin_model::{ErrorCode, Fault, HostId, Kind, Name, Object};
use dunlin_state::State;
use dunlin_state::rights::Scope;

use super::node::Node;
use super::{access, reads};
use crate::caller::Caller;
use crate::fault;

pub use download::{VolumeQuery, read, read_data};
pub use medium::copy_to_image;
pub use replace::{check_replace, replace, wipe};
pub use upload::{Becomes, UploadQuery, keep_uploads, upload};

/// The volume that a caller names to `act` on its data, if he has the given right in its project.
fn find<'a>(
    node: &Node,
    caller: &Caller,
    state: &'a State,
    (name, act): (&str, &str),
    (verb, kind): (Verb, Kind),
) -> Result<&'a Volume, Fault> {
    let Object::Volume(volume) = &**reads::visible(node, caller, state, (Kind::Volume, name), act)? else {
        return Err(Fault::new(ErrorCode::Internal, "the object of this name is not a volume"));
    };
    let right = (verb, kind, Scope::Project(&volume.spec.project));
    access::authorise(node, caller, state, right, name)?;
    Ok(volume)
}

/// The host that has a volume, or else a host that has its pool, with its name. It is always the same one if possible, because that one may
/// have a copy.
pub(super) fn host_of(state: &State, volume: &Volume) -> Result<(HostId, String), Fault> {
    let is_up = |host: &&Host| host.status.phase == HostPhase::Up;
    if let Some(only) = volume.status.host {
        let host = state.host(only);
        let host = host.filter(is_up).ok_or_else(|| out_of_reach(volume, host))?;
        return Ok((host.metadata.uid, host.metadata.name.to_string()));
    }
    host_with(state, &volume.spec.pool, volume.metadata.uid.0.as_u128())
}

/// A host that has a storage pool now, with its name. For the same uid it is always the same one if possible.
pub(super) fn host_with(state: &State, name: &Name, uid: u128) -> Result<(HostId, String), Fault> {
    let pool = state.find::<Pool>(name).map_err(fault::rejected)?;
    let nearest = hosts_with(state, pool).into_iter().min_by_key(|host| host.metadata.uid.0.as_u128() ^ uid);
    let host = nearest.ok_or_else(|| {
        // If a host has prepared the pool before, one may have it again soon.
        let was_there = pool.status.prepared_by.is_some();
        let code = if was_there { ErrorCode::Unavailable } else { ErrorCode::WrongState };
        let why = if pool.spec.maintenance { ": it is in maintenance" } else { "" };
        Fault::new(code, format!("no online host has storage pool {name}{why}"))
    })?;
    Ok((host.metadata.uid, host.metadata.name.to_string()))
}

/// The hosts that are up and have a storage pool now.
pub(super) fn hosts_with<'a>(state: &'a State, pool: &Pool) -> Vec<&'a Host> {
    let seen = state.hosts_of_pool(pool);
    let is_it = |seen: &HostPool| seen.is_ready() && seen.prepared_by == pool.status.prepared_by;
    let has_it = |host: &&Host| seen.get(&host.metadata.name).is_some_and(is_it);
    state.hosts().filter(|host| host.status.phase == HostPhase::Up).filter(has_it).collect()
}

/// The error for a volume on one host that cannot be reached. If the host is down, clients are told to try again.
fn out_of_reach(volume: &Volume, host: Option<&Host>) -> Fault {
    let name = &volume.metadata.name;
    match host {
        Some(host) => {
            let message = format!("volume {name} is on host {}, which is not up", host.metadata.name);
            Fault::new(ErrorCode::Unavailable, message)
        }
        None => Fault::new(ErrorCode::WrongState, format!("volume {name} went with a host that was removed")),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::host::{HostSpec, HostStatus};
    use serde_json::json;
    use uuid::Uuid;

    use super::*;

    /// A host that is down may be back with its volumes, and one that was removed never is.
    #[test]
    fn a_volume_waits_for_its_host() {
        let metadata = |name: &str| json!({"name": name, "uid": Uuid::nil(), "generation": 1, "revision": 1, "created": "2026-11-23T10:00:00.123Z"});
        let spec = json!({"pool": "local", "host": "h1", "size_mib": 8});
        let volume = json!({"metadata": metadata("data"), "spec": spec, "status": {}});
        let volume: Volume = serde_json::from_value(volume).unwrap();
        let metadata = serde_json::from_value(metadata("h1")).unwrap();
        let host = Host { metadata, spec: HostSpec::default(), status: HostStatus::default() };
        let down = out_of_reach(&volume, Some(&host));
        assert!(down.code.retryable() && down.message.contains("host h1"), "{down}");
        let gone = out_of_reach(&volume, None);
        assert!(!gone.code.retryable() && gone.message.contains("volume data"), "{gone}");
    }
}
