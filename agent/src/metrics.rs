//! The metrics of this agent. docs/monitoring.md has them in a table.

dunlin_metrics::table! {
    pub(crate) static;
    SESSION = Gauge("dunlin_agent_session", "1 while a session to the leader is open.");
    SESSIONS = Counter("dunlin_agent_sessions_total", "Sessions opened by this process.");
    SESSION_ENDED = Family("dunlin_agent_session_ended_total", "Ended sessions and failed attempts to open one, by reason.", ["why"], Counter);
    DESIRED = Counter("dunlin_agent_desired_sets_total", "Desired sets accepted.");
    GENERATION = Gauge("dunlin_agent_generation", "Generation of the last accepted desired set.");
    REPORTS = Counter("dunlin_agent_reports_total", "Reports sent.");
    GUESTS = Family("dunlin_agent_guests", "Guests by driver.", ["driver"], Gauge);
    GUARDED = Gauge("dunlin_agent_guarded_guests", "Guests that the lease daemon guards.");
    WORKING = Gauge("dunlin_agent_workers", "VMs that are being worked on.");
    STEPS = Family("dunlin_agent_steps_total", "Steps towards the desired state, by outcome.", ["outcome"], Counter);
    VERB = Family("dunlin_agent_verb_seconds", "Duration of driver operations.", ["driver", "verb"], Histogram);
    VERB_FAILED = Family(
        "dunlin_agent_verb_failures_total", "Failed driver operations, by error type.", ["driver", "verb", "kind"], Counter
    );
    JOURNAL = Histogram("dunlin_agent_journal_write_seconds", "Time to write the record of a VM to disk.");
    STARTS_FREE = Gauge("dunlin_agent_free_starts", "VMs that can still be started at the same time, from the storage where most are starting.");
    CERTIFICATE = Gauge("dunlin_agent_certificate_expires_timestamp_seconds", "When the certificate of this host expires.");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The page names every metric with its labels, and no others.
    #[test]
    fn the_page_has_every_metric() {
        let expected = dunlin_metrics::page(ALL);
        let page = include_str!("../../docs/monitoring.md");
        assert!(page.contains(&expected), "docs/monitoring.md should have:\n{expected}");
    }
}
