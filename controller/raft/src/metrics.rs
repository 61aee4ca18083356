//! The metrics of the replicated core. docs/monitoring.md says what each is for.
//!
//! Events are counted where they happen. Gauges are set by whoever serves the metrics.

dunlin_metrics::table! {
    pub static;
    COMMANDS = Counter("dunlin_raft_commands_total", "Commands proposed here.");
    PACKS = Counter("dunlin_raft_packs_total", "Log entries that contain commands proposed here.");
    PROPOSE = Histogram("dunlin_raft_propose_seconds", "Time from a proposal to its outcome, including the wait for a log entry.");
    PROPOSE_FAILED = Family(
        "dunlin_raft_propose_failures_total", "Proposals without an outcome.", ["why"], Counter
    );
    WAITING = Gauge("dunlin_raft_waiting_proposals", "Proposals waiting for a log entry.");
    APPENDED = Counter("dunlin_raft_appended_entries_total", "Entries written to the log here.");
    APPENDED_BYTES = Counter("dunlin_raft_appended_bytes_total", "Bytes written to the log here.");
    APPEND = Histogram("dunlin_raft_append_seconds", "Time to write a group of entries, without the sync.");
    FSYNC = Histogram("dunlin_raft_fsync_seconds", "Duration of a log sync.");
    DISK_HANGS = Gauge("dunlin_raft_disk_hangs_seconds", "How long the log disk has not responded; 0 while it works.");
    APPLIED = Counter("dunlin_raft_applied_commands_total", "Commands applied here.");
    APPLY = Histogram("dunlin_raft_apply_seconds", "Time to apply a batch of entries, without the wait for their sync.");
    LEADERS = Counter("dunlin_raft_leader_changes_total", "Leader changes that this controller has seen.");
    LEADS = Gauge("dunlin_raft_leads", "1 while this controller is the leader.");
    TERM = Gauge("dunlin_raft_term", "The current term.");
    INDEX = Family("dunlin_raft_log_index", "Index of the last log entry that was written, applied, put in a snapshot or purged.", ["done"], Gauge);
    BEHIND = Family(
        "dunlin_raft_behind_entries", "On the leader: number of log entries that each controller is behind.", ["controller"], Gauge
    );
    SNAPSHOT = Family("dunlin_raft_snapshot_seconds", "Time to make or install a snapshot of the state.", ["act"], Histogram);
}
