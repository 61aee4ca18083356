//! The options of `cluster set` for the migrations of drains, maintenance and the balancer.

use clap::Args;
use dunlin_model::Invalid;
use dunlin_model::migration::{MigrationSettings, WhenStuck};

use super::flags::{set, word};
use crate::args::whole;

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct MigrationFlags {
    /// Maximum planned downtime when a drain or the balancer migrates a VM, ms, 1 to 60000
    #[arg(long = "migration-downtime-ms", allow_negative_numbers = true, value_parser = whole::<u64>("1 to 60000"))]
    downtime_ms: Option<u64>,
    /// Bandwidth limit per drain or balancer migration, MiB/s; 0 for no limit
    #[arg(long = "migration-bandwidth-mib-s", allow_negative_numbers = true, value_parser = whole::<u64>("0 to 1048576"))]
    bandwidth_mib_s: Option<u64>,
    /// What a drain or balancer migration does if the guest writes memory faster than it can be sent: throttle, give-up or post-copy
    #[arg(long = "migration-when-stuck")]
    when_stuck: Option<String>,
    /// Maximum number of memory streams per drain or balancer migration, 1 to 16
    #[arg(long = "migration-streams", allow_negative_numbers = true, value_parser = whole::<u32>("1 to 16"))]
    streams: Option<u32>,
}

impl MigrationFlags {
    pub(crate) fn change(&self) -> Result<impl Fn(&mut MigrationSettings) + use<>, Invalid> {
        let Self { downtime_ms, bandwidth_mib_s, streams, .. } = *self;
        let when_stuck = when_stuck("--migration-when-stuck", self.when_stuck.as_deref())?;
        Ok(move |settings: &mut MigrationSettings| {
            set(&mut settings.downtime_ms, downtime_ms);
            set(&mut settings.bandwidth_mib_s, bandwidth_mib_s);
            set(&mut settings.when_stuck, when_stuck);
            set(&mut settings.streams, streams);
        })
    }
}

pub(crate) fn when_stuck(flag: &str, text: Option<&str>) -> Result<Option<WhenStuck>, Invalid> {
    word(flag, text.map(|text| text.replace('-', "_")).as_deref(), "throttle, give-up or post-copy")
}
