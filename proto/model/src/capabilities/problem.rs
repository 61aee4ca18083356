//! The kinds of problems that keep an agent from working, and what follows from them for placement.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::HostCapabilities;

/// How the sentence of a full or read-only disk begins where there are no kinds: from agents of release 0.3, and in clusters below
/// [`crate::Level::PROBLEM_KINDS`]. Never changes.
const DISK_WITHOUT_KIND: &str = "the disk of ";

/// A problem of a host. `trouble` describes it for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HostProblem {
    /// The disk with the agent's data directory is full.
    DiskFull,
    /// That disk is read-only.
    DiskReadOnly,
    /// The agent's data directory cannot be reached.
    DiskUnreachable,
    /// The last write to the agent's journal has failed.
    JournalUnwritable,
    /// Records in the agent's journal are damaged.
    JournalDamaged,
}

impl HostProblem {
    const fn keeps_vms_away(self) -> bool {
        match self {
            Self::DiskFull | Self::DiskReadOnly => true,
            Self::DiskUnreachable | Self::JournalUnwritable | Self::JournalDamaged => false,
        }
    }
}

impl HostCapabilities {
    /// Has the agent room to store what it has to keep about one more VM?
    #[must_use]
    pub fn takes_vms(&self) -> bool {
        if self.problems.is_empty() {
            return !self.trouble.starts_with(DISK_WITHOUT_KIND);
        }
        !self.problems.iter().any(|problem| problem.keeps_vms_away())
    }

    /// Removes the kinds. However the problem is worded, the host takes VMs afterwards only if it did before.
    pub(super) fn drop_problem_kinds(&mut self) {
        let took_vms = self.takes_vms();
        self.problems.clear();
        if self.takes_vms() && !took_vms {
            self.trouble = format!("{DISK_WITHOUT_KIND}this host takes no VMs: {}", self.trouble);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Level;

    fn host(problems: &[HostProblem], trouble: &str) -> HostCapabilities {
        let problems = problems.iter().copied().collect();
        HostCapabilities { problems, trouble: trouble.to_owned(), ..HostCapabilities::default() }
    }

    /// The kind decides, whatever the sentence is. The sentence decides only without a kind.
    #[test]
    fn the_kind_decides_whether_a_host_takes_vms() {
        assert!(host(&[], "").takes_vms());
        assert!(!host(&[HostProblem::DiskFull, HostProblem::JournalDamaged], "no space").takes_vms());
        assert!(!host(&[HostProblem::DiskReadOnly], "no writes").takes_vms());
        assert!(host(&[HostProblem::JournalDamaged], "the disk of /d has a damaged record").takes_vms());
        assert!(!host(&[], "the disk of /d is full").takes_vms());
    }

    /// At the level of release 0.3 there is only the sentence, and a full host still takes no VMs.
    #[test]
    fn an_older_level_has_only_the_sentence() {
        let full = host(&[HostProblem::DiskFull], "the disk of /d is full");
        assert_eq!(full.level(), Level::PROBLEM_KINDS);
        assert_eq!(full.clone().at(Level::PROBLEM_KINDS), full);
        assert_eq!(full.at(Level::HOST_TROUBLE), host(&[], "the disk of /d is full"));
        let reworded = host(&[HostProblem::DiskFull], "no space").at(Level::HOST_TROUBLE);
        assert!(reworded.problems.is_empty() && !reworded.takes_vms(), "{reworded:?}");
    }
}
