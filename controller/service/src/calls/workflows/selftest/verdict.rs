//! How a step has ended, and what to do about a failure.

use dunlin_model::Fault;
use dunlin_model::selftest::{SelftestCheck, SelftestOutcome};

/// Longest message, in characters. Those of hypervisors can have many lines, and the task has thousands of steps.
const MESSAGE_CHARS_MAX: usize = 600;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) outcome: SelftestOutcome,
    pub(super) message: String,
    pub(super) remedy: String,
}

impl Verdict {
    pub(super) fn new(outcome: SelftestOutcome, message: &str) -> Self {
        Self { outcome, message: message.chars().take(MESSAGE_CHARS_MAX).collect(), remedy: String::new() }
    }

    pub(super) fn passed(message: &str) -> Self {
        Self::new(SelftestOutcome::Passed, message)
    }

    pub(super) fn skipped(message: &str) -> Self {
        Self::new(SelftestOutcome::Skipped, message)
    }

    pub(super) fn failed(message: &str) -> Self {
        Self::new(SelftestOutcome::Failed, message)
    }

    pub(super) fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }
}

/// The usual cause of a failure. The message has what the host or the guest has said.
pub(super) fn remedy(check: SelftestCheck, host: &str, subject: &str) -> String {
    let logs = format!("`dunlin host logs {host}`");
    match check {
        SelftestCheck::Start => {
            format!(
                "see `dunlin driver list` and {logs}, and look for denials of AppArmor or SELinux in `journalctl -k` on {host}"
            )
        }
        SelftestCheck::Uefi => format!("reinstall the UEFI firmware on {host}, and restart its agent"),
        SelftestCheck::Tpm => format!(
            "check that swtpm works on {host}, and that AppArmor or SELinux lets it write to the agent's folder; see `dunlin manual distributions`"
        ),
        SelftestCheck::Pool | SelftestCheck::Backup => format!(
            "let {host} write to pool {subject}: check its mount, permissions or credentials, and free space; see `dunlin pool show {subject}`"
        ),
        SelftestCheck::Network | SelftestCheck::Links => format!(
            "check the firewall, bridge and switch port of {host}; see `dunlin network show {subject}` and `dunlin network check {subject}`"
        ),
        SelftestCheck::Snapshot => format!("check the free space on {host}, and see {logs}"),
        SelftestCheck::Migration => format!(
            "let {host} connect to the TCP ports in net.ipv4.ip_local_port_range on {subject}; if their CPUs differ, run `dunlin cluster set --cpu-baseline auto`"
        ),
        SelftestCheck::Drill => {
            format!(
                "see `dunlin ha forecast`, `dunlin event list`, and whether dunlin-lease.service runs on {host}"
            )
        }
    }
}

pub(super) fn of_fault(check: SelftestCheck, (host, subject): (&str, &str), fault: &Fault) -> Verdict {
    let remedy = match fault.code {
        dunlin_model::ErrorCode::NoCapacity => {
            format!("{host} has to be up, and have room for a small VM; see `dunlin explain host {host}`")
        }
        dunlin_model::ErrorCode::QuotaExceeded => {
            "remove the quota from the project of the self-test".to_owned()
        }
        _ if fault.message.contains("fetch image") => {
            format!("let {host} open further connections to the controllers, and check its free space")
        }
        _ => remedy(check, host, subject),
    };
    Verdict::failed(&fault.message).with_remedy(remedy)
}
