//! Live migrations.

use dunlin_model::migration::{
    Endpoint, Migration, MigrationCause, MigrationFigures, MigrationLimits, MigrationOutcome, MigrationPhase,
    MigrationSpec, MigrationStatus, WhenStuck,
};
use dunlin_model::{HostId, MigrationId, VmId};
use proptest::collection::vec;
use proptest::option::of;
use proptest::prelude::*;
use proptest::sample::select;

use super::decision::{decision, effect, grounds};
use super::{incarnation, name, resource, sizes, time, uuid, words};

pub(super) fn limits() -> impl Strategy<Value = MigrationLimits> {
    let ways = [(WhenStuck::Throttle, 16), (WhenStuck::GiveUp, 1), (WhenStuck::PostCopy, 1)];
    (1u64..=60_000, 0u64..=1 << 20, proptest::option::of(1u64..=86_400), select(ways.to_vec())).prop_map(
        |(downtime_ms, bandwidth_mib_s, timeout_s, (when_stuck, streams))| MigrationLimits {
            downtime_ms,
            bandwidth_mib_s,
            timeout_s,
            when_stuck,
            streams,
        },
    )
}

pub(super) fn endpoint() -> impl Strategy<Value = Endpoint> {
    (words(), words()).prop_map(|(memory, disks)| Endpoint { memory, disks, blank_disks: Default::default() })
}

pub(super) fn figures() -> impl Strategy<Value = MigrationFigures> {
    any::<[u64; 9]>().prop_map(|[a, b, c, d, e, passes, dirty_mib_s, sent_mib_s, throttle_percent]| {
        MigrationFigures {
            downtime_ms: a,
            total_ms: b,
            transferred_bytes: c,
            disk_bytes: d,
            stopped_at_ms: e,
            passes,
            dirty_mib_s,
            sent_mib_s,
            throttle_percent,
        }
    })
}

fn migration_phase() -> impl Strategy<Value = MigrationPhase> {
    use MigrationPhase::{Aborted, Aborting, Copying, Done, Planned, Prepared, Reserved, Switching};
    select(vec![Planned, Reserved, Prepared, Copying, Switching, Done, Aborting, Aborted])
}

pub(crate) fn migration() -> BoxedStrategy<Migration> {
    let cause = select(vec![MigrationCause::User, MigrationCause::Drain, MigrationCause::Balance]);
    let spec = (uuid(), name(), of(name()), cause, limits(), of(grounds())).prop_map(
        |(vm, vm_name, to, cause, limits, grounds)| MigrationSpec {
            vm: VmId(vm),
            vm_name,
            to,
            cause,
            limits,
            grounds,
        },
    );
    let outcomes = vec![
        MigrationOutcome::Moved,
        MigrationOutcome::StayedOnSource,
        MigrationOutcome::HandedBack,
        MigrationOutcome::Restarted,
        MigrationOutcome::Gone,
    ];
    let ends = (of(uuid()), of(name()), of(uuid()), of(name()));
    let told = (of(select(outcomes)), any::<bool>(), words(), words(), of(decision()), of(effect()));
    let history = (vec((migration_phase(), time()), 0..4), sizes(), any::<bool>());
    let status = (migration_phase(), ends, incarnation(), of(endpoint()), told, of(figures()), history)
        .prop_map(
            |(
                phase,
                (from, from_name, to, to_name),
                incarnation,
                endpoint,
                told,
                figures,
                (history, disk_bytes, tls),
            )| {
                let (outcome, cancel, reason, message, chosen, effect) = told;
                MigrationStatus {
                    phase,
                    from: from.map(HostId),
                    from_name,
                    to: to.map(HostId),
                    to_name,
                    incarnation,
                    endpoint,
                    outcome,
                    cancel,
                    reason,
                    message,
                    figures,
                    chosen: chosen.map(Into::into),
                    effect,
                    history,
                    disk_bytes,
                    tls,
                    offline: false,
                }
            },
        );
    resource(MigrationId, spec, status).boxed()
}
