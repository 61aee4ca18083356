//! The ways in which a VM gets a spec, and what each does about the problems that a rule finds.

use dunlin_model::vm::references::Site;
use dunlin_model::{ErrorCode, Level};

use super::Problem;
use super::repair::Repair;
use super::rules::Rule;

/// A way in which a VM gets a spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Path {
    /// A new VM, also from a template or an import.
    Create,
    Update,
    /// A user changes the next spec.
    Next,
    /// The next spec replaces the present one.
    Takeover,
    /// A start, from the disks or from saved memory.
    Start,
    Revert,
    /// A clone, or a restore that the service has repaired.
    Copy,
    /// Those repairs.
    Restore,
    /// From a storage pool.
    Recover,
    /// Of a guest that runs already.
    Adopt,
    /// A version of a template.
    Template,
    /// No write: a look at a stored next spec.
    Pending,
    /// No write: a look at a stored spec.
    Present,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    Refuse,
    /// Refuses a problem that has no repair.
    Repair,
    Warn,
}

impl Path {
    /// Does the path give disks the pools and sizes of their volumes?
    pub(super) fn completes_volumes(self, level: Level) -> bool {
        match self {
            Self::Next => level >= Level::ADMISSION,
            Self::Start | Self::Template | Self::Present => false,
            _ => true,
        }
    }

    /// Does the rule apply?
    pub(super) fn checks(self, rule: Rule, level: Level) -> bool {
        use Rule as R;
        let applies = match (self, rule) {
            (_, R::Namesakes) => matches!(self, Self::Revert | Self::Restore),
            (_, R::Addresses) => matches!(self, Self::Restore | Self::Recover | Self::Adopt),
            // The other paths refuse such a disk by the rule for files.
            (_, R::DiskNames) => self == Self::Revert,
            (Self::Start, _) => matches!(rule, R::Ports | R::Devices),
            (Self::Present, _) => matches!(rule, R::Ports | R::Devices | R::Networks),
            (Self::Template, _) => matches!(rule, R::Pools | R::Devices | R::Networks),
            (Self::Restore, _) => {
                matches!(rule, R::Images | R::Host | R::Devices | R::Ports | R::Networks | R::Order)
            }
            // The disks go back with the spec, or are what the guest runs with.
            (Self::Revert | Self::Adopt, R::Files) | (Self::Adopt, R::Elsewhere) => false,
            // The answer to these writes lists them in `status.missing_networks`.
            (Self::Create | Self::Update | Self::Takeover | Self::Copy, R::Networks) => false,
            // A policy is checked with the present spec, and the rest again when the next spec takes over.
            (Self::Next | Self::Pending, R::Host | R::Order) | (Self::Revert, R::Order) => false,
            _ => true,
        };
        applies && (level >= Level::ADMISSION || self.checked_before_level_6(rule, level))
    }

    /// Logs of those levels are applied with this table, so it must not change.
    fn checked_before_level_6(self, rule: Rule, level: Level) -> bool {
        use Rule as R;
        let is_basic =
            matches!(rule, R::Volumes | R::Valid | R::Images | R::Pools | R::Formats | R::Host | R::Quota);
        match self {
            Self::Create | Self::Update | Self::Start | Self::Pending | Self::Present => true,
            Self::Takeover | Self::Copy | Self::Recover => {
                !matches!(rule, R::Protection | R::Order | R::Networks)
            }
            Self::Next => matches!(rule, R::Quota | R::Devices),
            Self::Revert => is_basic,
            Self::Adopt => is_basic || rule == R::NetworkDisks,
            Self::Restore => rule == R::Ports || level >= Level::SAFE_RESTORES && rule != R::Order,
            Self::Template => false,
        }
    }

    pub(super) fn treatment(self, rule: Rule, problem: &Problem, level: Level) -> Treatment {
        use Rule as R;
        use Treatment::{Refuse, Repair as Repairs, Warn};
        let is_setting = matches!(problem.repair, Some(Repair::NicSetting(..)));
        match (self, rule) {
            (_, R::Namesakes | R::Addresses) | (Self::Template, _) => Warn,
            (Self::Create | Self::Update | Self::Start | Self::Present, _) => Refuse,
            (Self::Next, R::Quota | R::Devices) => Refuse,
            // What is missing or taken now may be there at the next start, as in libvirt. A kind of pool or a format does not change.
            (Self::Next, R::Valid | R::Files | R::Images | R::Formats | R::Pools)
                if problem.refusal.code == ErrorCode::InvalidArgument =>
            {
                Refuse
            }
            (Self::Next, _) | (_, R::Protection) => Warn,
            (Self::Pending, _) => Refuse,
            (Self::Takeover, R::Order) => Warn,
            (_, R::Order) => Repairs,
            (Self::Takeover | Self::Copy, _) => Refuse,
            (Self::Revert, _) if level < Level::ADMISSION => Refuse,
            // A revert keeps the placement, so it has none to repair.
            (Self::Revert, R::Host) => Warn,
            (Self::Revert | Self::Restore, _) => Repairs,
            (Self::Recover | Self::Adopt, R::Ports) if is_setting && level >= Level::ADMISSION => Repairs,
            (Self::Adopt, R::Ports | R::Devices | R::Networks) | (Self::Recover, R::Networks) => Warn,
            // A recovery can be repeated once the admin has created a kernel or a security group again.
            (Self::Recover, _) => match problem.repair {
                Some(Repair::Without(Site::Medium(_) | Site::Floppy | Site::DeviceClass(_) | Site::Host)) => {
                    Repairs
                }
                _ => Refuse,
            },
            (Self::Adopt, _) => Refuse,
        }
    }
}
