//! The cluster's settings for the migrations that it starts itself.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{MigrationLimits, WhenStuck, default_downtime_ms};
use crate::Invalid;

/// A stream is worth its handshake and its threads for this much memory, MiB.
const STREAM_MIB: u64 = 512;

/// How drains, maintenance and the balancer migrate VMs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MigrationSettings {
    /// Maximum planned downtime, ms.
    pub downtime_ms: u64,
    /// Maximum speed of each migration, MiB/s; 0 for no limit.
    pub bandwidth_mib_s: u64,
    /// What to do if a guest writes memory faster than it can be sent. Guests whose driver has no post-copy are throttled instead.
    pub when_stuck: WhenStuck,
    /// Most connections for sending memory, 1 to 16. A VM gets one for each 512 MiB, and only one with post-copy.
    pub streams: u32,
}

impl Default for MigrationSettings {
    fn default() -> Self {
        Self {
            downtime_ms: default_downtime_ms(),
            bandwidth_mib_s: 0,
            when_stuck: WhenStuck::default(),
            streams: 4,
        }
    }
}

impl MigrationSettings {
    /// Is it the default? Then the field is left out of JSON, because older releases do not know it.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The limits for a VM with this much memory.
    #[must_use]
    pub fn limits(&self, mem_mib: u64, has_post_copy: bool) -> MigrationLimits {
        let Self { downtime_ms, bandwidth_mib_s, .. } = *self;
        let streams = self.streams.min(u32::try_from(mem_mib / STREAM_MIB).unwrap_or(u32::MAX).max(1));
        let (when_stuck, streams) = match self.when_stuck {
            WhenStuck::PostCopy if has_post_copy => (WhenStuck::PostCopy, 1),
            WhenStuck::PostCopy => (WhenStuck::Throttle, streams),
            other => (other, streams),
        };
        MigrationLimits { downtime_ms, bandwidth_mib_s, timeout_s: None, when_stuck, streams }
    }

    pub(crate) fn validate(&self) -> Result<(), Invalid> {
        let renamed = |e: Invalid| Invalid { field: e.field.replace("spec.limits", "spec.migration"), ..e };
        self.limits(u64::MAX, false).validate().map_err(renamed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_releases_find_a_timeout() {
        let written =
            |level| serde_json::to_value(MigrationLimits::default().at(crate::Level(level))).unwrap();
        assert_eq!([&written(4)["timeout_s"], &written(5)["timeout_s"]], [600, 0]);
        assert_eq!(serde_json::from_value::<MigrationLimits>(written(5)).unwrap().timeout_s, None);
    }

    #[test]
    fn limits_suit_the_vm() {
        let usual = MigrationSettings::default();
        assert_eq!([64, 1024, 1 << 20].map(|mib| usual.limits(mib, true).streams), [1, 2, 4]);
        let post_copy = MigrationSettings { when_stuck: WhenStuck::PostCopy, ..usual };
        assert_eq!(
            (post_copy.limits(4096, true).validate(), post_copy.limits(4096, false)),
            (Ok(()), usual.limits(4096, false))
        );
        for streams in [0, 17] {
            assert_eq!(
                MigrationSettings { streams, ..usual }.validate().unwrap_err().field,
                "spec.migration.streams"
            );
        }
    }
}
