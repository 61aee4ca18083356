//! The metrics of this controller, as Prometheus reads them. Values that are not counted all the time are read from its state when they are
//! asked for.

use std::sync::Arc;

use dunlin_model::ha::condition::ConditionKind;
use dunlin_model::host::Host;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::pool_room::PoolRoom;
use dunlin_model::rights::Verb;
use dunlin_model::{Fault, Kind, listing};
use dunlin_raft::metrics as raft;
use dunlin_state::rights::Scope;
use dunlin_state::{State, Typed};

use super::access;
use super::node::Node;
use crate::caller::Caller;
use crate::{fault, metrics};

/// Counts the objects of one kind in each phase.
fn phases<'a, T: Typed + 'a>(
    state: &'a State,
    kind: &'static str,
    phase: impl Fn(&T) -> String,
) -> Vec<(String, u64, &'static str)> {
    let mut counts = std::collections::BTreeMap::<String, u64>::new();
    for object in state.all::<T>() {
        *counts.entry(phase(object)).or_default() += 1;
    }
    counts.into_iter().map(|(phase, count)| (phase, count, kind)).collect()
}

/// The same from the counters of the state.
fn counted(state: &State, kind: Kind, label: &'static str) -> Vec<(String, u64, &'static str)> {
    let names = listing::phases(kind);
    state
        .count_by_phase(kind, None)
        .filter_map(|(phase, count)| Some((names[phase?].to_owned(), count as u64, label)))
        .collect()
}

/// The media type, and all metrics as text.
pub type Exposition = (&'static str, String);

/// All metrics, for callers who may read the cluster.
pub async fn show(node: &Arc<Node>, caller: &Caller) -> Result<Exposition, Fault> {
    let right = (Verb::Read, Kind::Cluster, Scope::Fleet);
    access::authorise(node, caller, &node.replica.read(), right, "metrics")?;
    let looked = Arc::clone(node);
    let text = tokio::task::spawn_blocking(move || render(&looked)).await.map_err(fault::internal)?;
    Ok((dunlin_metrics::TEXT_FORMAT, text))
}

/// Sets the gauges to what they are now, and writes all metrics as text.
fn render(node: &Node) -> String {
    let view = node.replica.read();
    let replica = node.replica.metrics();
    raft::LEADS.set(u64::from(node.leading().is_some()));
    raft::TERM.set(replica.term);
    raft::WAITING.set(node.replica.waiting() as u64);
    raft::DISK_HANGS.set(replica.disk_hangs.map_or(0, |hangs| hangs.as_secs()));
    let index = |at: Option<u64>| at.unwrap_or(0);
    raft::INDEX.set_all([
        (vec!["written"], index(replica.last_log)),
        (vec!["applied"], index(replica.last_applied)),
        (vec!["snapshot"], index(replica.snapshot)),
        (vec!["purged"], index(replica.purged)),
    ]);
    let behind: Vec<_> = replica.lag.iter().map(|(id, lag)| (id.to_string(), *lag)).collect();
    raft::BEHIND.set_all(behind.iter().map(|(id, lag)| (vec![id.as_str()], *lag)));
    metrics::API_STREAMS.set(node.streams.count() as u64);
    metrics::SESSIONS.set(node.sessions.count() as u64);
    metrics::REVISION.set(view.revision().0);
    metrics::LEVEL.set(u64::from(view.level().0));
    metrics::AUDIT_WAITING.set(node.audit.waiting() as u64);
    metrics::DISK_FREE.set(node.disk_reserve.free_bytes().unwrap_or(0));
    measure_pools(&view);
    measure_ha(&view, node.time.now());
    let all = [
        phases::<Host>(&view, "Host", |host| match host.status.standby {
            Some(standby) if !standby.is_overdue(node.time.now()) => "Standby".to_owned(),
            _ => format!("{:?}", host.status.phase),
        }),
        counted(&view, Kind::Vm, "Vm"),
        counted(&view, Kind::Migration, "Migration"),
        counted(&view, Kind::Task, "Task"),
        counted(&view, Kind::Backup, "Backup"),
    ];
    metrics::OBJECTS
        .set_all(all.iter().flatten().map(|(phase, count, kind)| (vec![*kind, phase.as_str()], *count)));
    dunlin_metrics::render(&[raft::ALL, metrics::ALL, dunlin_metrics::process(env!("CARGO_PKG_VERSION"))])
}

fn measure_ha(state: &State, now: dunlin_model::Timestamp) {
    let kinds: Vec<_> = state
        .active_vms()
        .flat_map(|vm| state.vm_conditions(vm, now))
        .map(|condition| condition.kind)
        .collect();
    let all = [
        ConditionKind::Protected,
        ConditionKind::Unprotected,
        ConditionKind::LeaseRevoked,
        ConditionKind::Restarting,
    ];
    let counts =
        all.map(|kind| (format!("{kind:?}"), kinds.iter().filter(|one| **one == kind).count() as u64));
    metrics::HA_VMS.set_all(counts.iter().map(|(kind, count)| (vec![kind.as_str()], *count)));
    let unusable =
        state.hosts().filter(|host| host.status.bmc.as_ref().is_some_and(|bmc| bmc.problem.is_some()));
    metrics::HA_BMCS_UNUSABLE.set(unusable.count() as u64);
}

/// Sets the gauges of each storage pool, as far as their values are known. Leaves out the hosts' own storage: a sum over the hosts would
/// not say which one runs full.
fn measure_pools(state: &State) {
    let shared = state.pools().filter(|pool| pool.spec.kind().facts().is_for_all_hosts);
    let rooms: Vec<_> = shared.map(|pool| (pool, state.room_of_pool(pool))).collect();
    let of = |mib: fn(&Pool, &PoolRoom) -> Option<u64>| {
        let known = rooms.iter().filter_map(move |(pool, room)| Some((*pool, mib(pool, room)?)));
        known.map(|(pool, mib)| (vec![pool.metadata.name.as_str()], mib << 20))
    };
    metrics::POOL_SIZE.set_all(of(|_, room| Some(room.total_mib).filter(|mib| *mib > 0)));
    metrics::POOL_FREE.set_all(of(|pool, room| room.free_mib.filter(|_| pool.spec.can(PoolVerb::Limits))));
    metrics::POOL_PROMISED.set_all(of(|_, room| Some(room.promised_mib)));
}
