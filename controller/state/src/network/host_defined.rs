//! Keeps an object for each network that agents define with `--network`, so that it is listed with the managed ones.

use std::collections::BTreeSet;

use dunlin_model::fnv::Fnv;
use dunlin_model::host::Host;
use dunlin_model::network::{DEFAULT_NETWORK, Network, NetworkSpec, NetworkStatus};
use dunlin_model::{ErrorCode, Invalid, Kind, Labels, Level, Name, NetworkId, Object};
use uuid::Uuid;

use crate::command::{Command, ObjectWrite, Write};
use crate::draft::Draft;
use crate::{Rejected, State};

/// The names that hosts may begin or cease to define with this command.
pub(crate) fn affected(state: &State, command: &Command) -> BTreeSet<Name> {
    fn defined(host: &Host) -> impl Iterator<Item = &String> {
        host.status.capabilities.networks.keys()
    }
    let of = |host| state.host(host).into_iter().flat_map(defined).collect::<BTreeSet<_>>();
    let names = match command {
        Command::OpenSession { host, capabilities, .. }
        | Command::SetCapabilities { host, capabilities, .. } => {
            &of(*host) ^ &capabilities.networks.keys().collect()
        }
        // It may replace a host of its name.
        Command::JoinHost { name, .. } => state.host_named(name).into_iter().flat_map(defined).collect(),
        Command::RaiseLevel { .. } => state.hosts().flat_map(defined).collect(),
        Command::Write { write, .. } => match write.inner() {
            Write::RemoveHost { uid, .. } => of(*uid),
            _ => BTreeSet::new(),
        },
        _ => BTreeSet::new(),
    };
    names.into_iter().filter_map(|name| name.parse().ok()).collect()
}

/// Adds and removes the objects of these names.
pub(crate) fn list(draft: &mut Draft, names: impl IntoIterator<Item = Name>) {
    let about = draft.about();
    for name in names {
        let is_defined =
            draft.state.level() >= Level::NETWORKS && definitions(draft.state, &name).next().is_some();
        if !is_defined {
            unlist(draft, &name);
            continue;
        }
        let cluster = draft.state.cluster().map(|cluster| cluster.metadata.uid.0).unwrap_or_default();
        let hash = Fnv::default().with(cluster.as_bytes()).with(name.as_str().as_bytes());
        let uid = Uuid::from_u64_pair(hash.0, draft.state.index());
        // Refused if there is a network of that name already.
        if let Ok(metadata) = draft.new_metadata::<Network, _>(NetworkId(uid), uid, &name, &Labels::new()) {
            let spec = NetworkSpec { host_defined: true, ..NetworkSpec::default() };
            draft.put(Network { metadata, spec, status: NetworkStatus::default() });
        }
    }
    if let Some((kind, uid)) = about {
        draft.answer(kind, uid);
    }
}

/// Frees the name of a network that is being created. [`refuse_takeover`] decides whether it may have it.
pub(crate) fn give_way(draft: &mut Draft, write: &ObjectWrite) {
    if let ObjectWrite::Create { object, .. } = write
        && let Object::Network(network) = &**object
    {
        unlist(draft, &network.metadata.name);
    }
}

fn unlist(draft: &mut Draft, name: &Name) {
    if let Some(listed) = draft.state.network_named(name).filter(|network| network.spec.host_defined) {
        draft.remove(Kind::Network, listed.metadata.uid.0);
    }
}

/// Refuses a new managed network whose name a host defines. Only `default=user` gives way, to a network that is open to all.
pub(super) fn refuse_takeover(state: &State, network: &mut Network) -> Result<(), Rejected> {
    if network.spec == (NetworkSpec { host_defined: true, ..NetworkSpec::default() }) {
        return Err(Invalid::new(
            "spec.host_defined",
            "is set by the cluster",
            "a subnet, a bridge or an uplink",
        )
        .into());
    }
    // A document that is applied to the listed object inherits this field.
    network.spec.host_defined = false;
    let name = &network.metadata.name;
    let gives_way =
        |kind: &str| name.as_str() == DEFAULT_NETWORK && kind == "user" && network.spec.project.is_none();
    let Some((host, kind)) = definitions(state, name).find(|(_, kind)| !gives_way(kind)) else {
        return Ok(());
    };
    let message =
        format!("host {host} already has a network {name}, from its option --network {name}={kind}");
    Err(Rejected::new(ErrorCode::AlreadyExists, message))
}

/// The hosts that define a network, and what is behind it on each.
pub(super) fn definitions<'a>(state: &'a State, name: &Name) -> impl Iterator<Item = (&'a Name, &'a String)> {
    state
        .hosts()
        .filter_map(|host| Some((&host.metadata.name, host.status.capabilities.networks.get(name.as_str())?)))
}
