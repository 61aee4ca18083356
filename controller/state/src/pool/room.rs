//! How much room there is in storage pools, by the reports of the hosts, and when that is too little.

use dunlin_model::HostId;
use dunlin_model::capabilities::HostPool;
use dunlin_model::event::EventLevel;
use dunlin_model::host::HostPhase;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::{PoolKind, PoolVerb};
use dunlin_model::pool_room::PoolRoom;

use super::{seen_by, sizes_of_luns};
use crate::State;
use crate::draft::Draft;
use crate::quota::pools::promised_soon;

/// Stores the sizes of the pools that a host reports, which stay known while no host has a pool, and whether the pools are nearly full.
pub(crate) fn note_sizes(draft: &mut Draft, host: HostId) {
    let Some(host) = draft.state.host(host) else { return };
    let seen = host.status.capabilities.pools.values();
    let news: Vec<(Pool, PoolRoom)> = seen.filter_map(|seen| judge(draft.state, seen)).collect();
    news.into_iter().for_each(|(pool, room)| keep(draft, pool, &room));
}

/// The same for one pool, from what is known of it.
pub(super) fn look_again(draft: &mut Draft, pool: &Pool) {
    let seen = seen_now(draft.state, pool).next().and_then(|seen| judge(draft.state, seen));
    if let Some((pool, room)) = seen {
        keep(draft, pool, &room);
    }
}

/// The reports of hosts that are up and have the pool.
fn seen_now<'a>(state: &'a State, pool: &'a Pool) -> impl Iterator<Item = &'a HostPool> {
    let up = state.hosts().filter(|host| host.status.phase == HostPhase::Up);
    up.filter_map(move |host| seen_by(host, pool)).filter(|seen| seen.is_ready())
}

/// The pool with the reported size and alarm, and its room, if the report changes either. Only for pools with limits: in a
/// pool of LUNs users decide how full it is, and in the pool `local` each host reports its own storage alone.
fn judge(state: &State, seen: &HostPool) -> Option<(Pool, PoolRoom)> {
    let is_limited = |pool: &&Pool| pool.spec.can(PoolVerb::Limits);
    let pool = state.pool(seen.uid).filter(is_limited).filter(|_| seen.is_ready())?;
    let room = room_of(state, pool, seen.total_mib, Some(seen.free_mib));
    let since = pool.status.nearly_full;
    let is_full = room.is_nearly_full(pool.spec.alarm_percent, since.is_some());
    if is_full == since.is_some() && pool.status.room.total_mib == room.total_mib {
        return None;
    }
    let mut pool = pool.clone();
    pool.status.room.total_mib = room.total_mib;
    pool.status.nearly_full = is_full.then(|| since.unwrap_or(state.time));
    Some((pool, room))
}

fn keep(draft: &mut Draft, pool: Pool, room: &PoolRoom) {
    let was_full = draft.state.pool(pool.metadata.uid).is_some_and(|pool| pool.status.nearly_full.is_some());
    match (was_full, pool.status.nearly_full.is_some()) {
        (false, true) => draft.event(EventLevel::Warning, "PoolNearlyFull", &pool, room.to_string()),
        (true, false) => draft.event(EventLevel::Normal, "PoolHasRoom", &pool, room.to_string()),
        _ => {}
    }
    draft.put(pool);
}

fn room_of(state: &State, pool: &Pool, total_mib: u64, free_mib: Option<u64>) -> PoolRoom {
    let used_mib = free_mib.map(|free_mib| total_mib.saturating_sub(free_mib));
    PoolRoom { total_mib, used_mib, free_mib, promised_mib: state.promised_in(&pool.metadata.name) }
}

impl State {
    /// How much room a pool has for new disks, MiB: what it may still promise, or, if that has no limit, what is free.
    #[must_use]
    pub fn left_of_pool(&self, pool: &Pool) -> u64 {
        let room = self.room_of_pool(pool);
        match room.promised_max_mib(pool.spec.overcommit_percent) {
            Some(most_mib) => most_mib.saturating_sub(promised_soon(self, &pool.metadata.name)),
            None => room.free_mib.unwrap_or(0),
        }
    }

    /// How large a pool is, and how much of it is used, free and promised.
    #[must_use]
    pub fn room_of_pool(&self, pool: &Pool) -> PoolRoom {
        let (total_mib, free_mib) = match pool.spec.kind() {
            PoolKind::Directory | PoolKind::Nfs(_) | PoolKind::Ceph(_) | PoolKind::San(_) => {
                let free_mib = seen_now(self, pool).map(|seen| seen.free_mib).min();
                return room_of(self, pool, pool.status.room.total_mib, free_mib);
            }
            // The sum of all hosts, as each of them has last reported.
            PoolKind::Local => {
                let seen = self.hosts().filter_map(|host| seen_by(host, pool)).filter(|seen| seen.is_ready());
                seen.fold((0, 0), |(total, free), seen| (total + seen.total_mib, free + seen.free_mib))
            }
            // A bucket has no size.
            PoolKind::S3(_) => (0, 0),
            // A LUN counts as used once it is a volume.
            PoolKind::Iscsi(_) => {
                let total_mib: u64 = sizes_of_luns(self, pool).values().sum();
                (total_mib, total_mib.saturating_sub(self.promised_in(&pool.metadata.name)))
            }
        };
        room_of(self, pool, total_mib, (total_mib > 0).then_some(free_mib))
    }
}
