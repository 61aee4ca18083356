//! The metrics of this crate. docs/monitoring.md lists them, and says what each is for.
//!
//! What happens is counted where it happens. Gauges are set when somebody reads the metrics (`calls::measures`).

use dunlin_model::migration::Migration;

dunlin_metrics::table! {
    pub static;
    API_CALLS = Family("dunlin_api_calls_total", "Calls answered, by method and public code.", ["method", "code"], Counter);
    API_CALL = Family("dunlin_api_call_seconds", "Time from a request to the start of its response.", ["method"], Histogram);
    API_RUNNING = Gauge("dunlin_api_calls_in_progress", "Calls under way.");
    API_SHED = Family("dunlin_api_shed_total", "Calls, streams and writes refused because of overload or a full disk.", ["what"], Counter);
    API_STREAMS = Gauge("dunlin_api_streams", "Open watches, consoles and disk downloads.");
    API_CONNECTIONS = Gauge("dunlin_api_connections", "Connections from clients, agents and controllers.");
    WATCH_EVENTS = Counter("dunlin_watch_events_total", "Changes and bookmarks sent to watches.");
    WATCH_CUT = Counter("dunlin_watch_compacted_total", "Watches refused or ended because older changes are no longer available.");
    SESSIONS = Gauge("dunlin_sessions", "Agents that hold a session here.");
    SESSION_OPENED = Counter("dunlin_session_opened_total", "Sessions opened.");
    SESSION_RESUMED = Counter("dunlin_session_resumed_total", "Those of them that were resumed from an earlier leader, without a commit.");
    SESSION_ENDED = Family("dunlin_session_ended_total", "Sessions ended, by reason.", ["why"], Counter);
    SESSION_MESSAGES = Family("dunlin_session_messages_total", "Agent messages.", ["message"], Counter);
    SESSION_BYTES = Family("dunlin_session_message_bytes_total", "Size of agent messages.", ["message"], Counter);
    SESSION_REPORT = Histogram("dunlin_session_report_seconds", "Time to process an agent report.");
    SESSION_DESIRED_SETS = Counter("dunlin_session_desired_sets_total", "Desired sets sent to agents.");
    SESSION_ASSIGNMENTS = Counter("dunlin_session_assignments_total", "Assignments of VMs in those sets, without unchanged ones that were left out.");
    SESSION_NETWORK_UPDATES = Counter("dunlin_session_network_updates_total", "Network updates sent to agents.");
    SESSION_NETWORK_BYTES = Counter("dunlin_session_network_bytes_total", "Size of those updates.");
    WRITES_DELAYED = Counter("dunlin_writes_delayed_total", "Calls that were slowed because agent pings were late.");
    RECONCILE = Histogram("dunlin_reconcile_seconds", "Duration of one pass of the leader's control loop.");
    RECONCILE_PROPOSED = Family(
        "dunlin_reconcile_proposals_total", "Proposals of the control loop, by outcome.", ["outcome"], Counter
    );
    RECONCILE_RUNNING = Gauge("dunlin_reconcile_proposals_in_progress", "Proposals of the control loop in progress.");
    BALANCE = Histogram("dunlin_balance_seconds", "Duration of one pass of the balancer.");
    MIGRATION_PHASE = Family(
        "dunlin_migration_phase_seconds", "Time that finished migrations spent in each phase.", ["phase"], Histogram
    );
    MIGRATIONS = Family("dunlin_migrations_ended_total", "Finished migrations, by outcome.", ["outcome"], Counter);
    HA_STEPS = Family("dunlin_ha_steps_total", "Leases revoked and expired, hosts powered off, and VMs evicted.", ["step"], Counter);
    HA_VMS = Family("dunlin_ha_vms", "VMs by high availability condition.", ["condition"], Gauge);
    HA_HELD = Gauge("dunlin_ha_held", "1 while fencing is on hold, because most hosts are silent or were a moment ago.");
    HA_BMCS_UNUSABLE = Gauge("dunlin_ha_unusable_bmcs", "Hosts whose BMC has failed its last check.");
    OBJECTS = Family("dunlin_objects", "Objects by kind and phase.", ["kind", "phase"], Gauge);
    REVISION = Gauge("dunlin_revision", "Revision of this controller's copy of the state.");
    LEVEL = Gauge("dunlin_feature_level", "The feature level of the cluster.");
    AUDIT_LINES = Counter("dunlin_audit_lines_total", "Lines given to the audit log.");
    AUDIT_UNWRITTEN = Counter("dunlin_audit_unwritten_total", "Entries of the audit log that are only counted, because too many came at once or it could not be written.");
    AUDIT_WAITING = Gauge("dunlin_audit_waiting_lines", "Audit log lines waiting to be written.");
    DISK_FREE = Gauge("dunlin_disk_free_bytes", "Free space for the data directory.");
    POOL_SIZE = Family("dunlin_pool_size_bytes", "Size of each storage pool, except `local`.", ["pool"], Gauge);
    POOL_FREE = Family(
        "dunlin_pool_free_bytes", "Free space in each available storage pool, except `local` and iSCSI pools.", ["pool"], Gauge
    );
    POOL_PROMISED = Family(
        "dunlin_pool_promised_bytes", "Size of the volumes and disks in each storage pool, except `local`.", ["pool"], Gauge
    );
}

/// Counts a migration that has ended, and how long it was in each phase. Does nothing for others.
pub fn migrated(migration: &Migration) {
    let status = &migration.status;
    let Some(outcome) = status.outcome else { return };
    MIGRATIONS.inc(&[&format!("{outcome:?}")]);
    for pair in status.history.windows(2) {
        let [(phase, began), (_, ended)] = pair else { continue };
        let took = std::time::Duration::from_millis(ended.0.saturating_sub(began.0));
        MIGRATION_PHASE.observe(&[&phase.to_string()], took);
    }
}
