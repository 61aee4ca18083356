//! The spec for the next start, which waits beside that of the running VM.

mod before_level_6;
mod merge;

pub use merge::Winner;
use serde::de::{Deserialize as _, Deserializer, Error as _};

use super::fields::Fields as _;
use super::{Disk, VmSpec};
use crate::{Invalid, Name};

impl VmSpec {
    /// The volumes that its disks name, now or at the next start.
    pub fn named_volumes(&self) -> impl Iterator<Item = &Name> {
        self.disks.iter().chain(self.next.iter().flat_map(|next| &next.disks)).filter_map(Disk::volume)
    }

    /// The spec with which the VM will start next.
    #[must_use]
    pub fn at_next_start(&self) -> Self {
        self.next.as_deref().unwrap_or(self).clone().with_policy_of(self)
    }

    /// Sets the spec for the next start. One that changes nothing is not kept.
    pub fn set_next(&mut self, next: Self) {
        self.next = None;
        let next = next.with_policy_of(self);
        self.next = (next != *self).then(|| Box::new(next.with_policy_of(&Self::new(0))));
    }

    /// This machine, with what `other` says about its owner, its place and its life. A VM has only one version of those.
    #[must_use]
    pub fn with_policy_of(mut self, other: &Self) -> Self {
        self.copy_fields(other, |field| field.class.is_single() && field.name != "next");
        Self { next: None, ..self }
    }

    /// Do both have the same next spec? Its addresses do not count, since they follow those of the running devices.
    #[must_use]
    pub fn has_next_of(&self, other: &Self) -> bool {
        self.next.as_deref().zip(other.next.as_deref()).is_some_and(|(own, other)| {
            own == other || Self { addresses: other.addresses.clone(), ..own.clone() } == *other
        })
    }

    pub(super) fn validate_next(&self) -> Result<(), Invalid> {
        let Some(next) = &self.next else { return Ok(()) };
        if next.next.is_some() {
            return Err(Invalid::new("spec.next.next", "only one spec can wait", "none"));
        }
        // The right to a backup is checked when its disk is added, and the name may mean another backup later.
        let is_new = |disk: &Disk| {
            !self.disks.iter().any(|has| (&has.name, &has.source) == (&disk.name, &disk.source))
        };
        if let Some(disk) = next.disks.iter().find(|disk| disk.backup().is_some() && is_new(disk)) {
            let field = format!("spec.next.disks[{}].source", disk.name);
            return Err(Invalid::new(field, "is a backup", "another source, or the disk in spec.disks"));
        }
        next.validate().map_err(in_next)
    }
}

/// Reads a next spec, unless it has one of its own: to read a long chain of them would overflow the stack.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Box<VmSpec>>, D::Error> {
    let next = serde_json::Value::deserialize(from)?;
    if !next["next"].is_null() {
        return Err(D::Error::custom("only one spec can wait"));
    }
    serde_json::from_value(next).map_err(D::Error::custom)
}

/// The same refusal for a field of the next spec.
pub(super) fn in_next(invalid: Invalid) -> Invalid {
    Invalid { field: invalid.field.replacen("spec.", "spec.next.", 1), ..invalid }
}
