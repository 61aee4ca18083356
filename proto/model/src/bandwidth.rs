//! The speed limit for copies: migrations of VMs, disks that move, and backups.

use crate::Invalid;
use crate::invalid::in_range;

/// Highest limit, MiB/s: no storage or network of a host reaches 1 TiB/s.
const BANDWIDTH_MIB_S_MAX: u64 = 1 << 20;

/// Refuses a limit that is out of range. 0 means no limit.
pub fn validate(field: &str, mib_s: u64) -> Result<(), Invalid> {
    in_range(field, mib_s, 0..=BANDWIDTH_MIB_S_MAX)
}

/// Is there no limit? Then the field is left out of JSON.
#[allow(clippy::trivially_copy_pass_by_ref)] // serde asks for a reference
pub(crate) const fn is_unlimited(mib_s: &u64) -> bool {
    *mib_s == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::BackupSpec;
    use crate::backup_plan::BackupPlan;
    use crate::migration::MigrationLimits;
    use crate::pool::PoolSpec;
    use crate::task::Act;

    /// All kinds of copies accept the same limits, and a refusal names the field.
    #[test]
    fn all_copies_have_the_same_limits() {
        let check = |field: &str, validate: &dyn Fn(u64) -> Result<(), Invalid>| {
            validate(0).unwrap();
            validate(1 << 20).unwrap();
            assert_eq!(validate((1 << 20) + 1).unwrap_err().field, field);
        };
        check("spec.limits.bandwidth_mib_s", &|bandwidth_mib_s| {
            MigrationLimits { bandwidth_mib_s, ..MigrationLimits::default() }.validate()
        });
        check("spec.bandwidth_mib_s", &|bandwidth_mib_s| {
            let spec = BackupSpec { bandwidth_mib_s, ..BackupSpec::new("web".parse()?, "nas".parse()?) };
            spec.validate()
        });
        check("spec.backups.bandwidth_mib_s", &|bandwidth_mib_s| {
            let backups = Some(BackupPlan { bandwidth_mib_s, ..BackupPlan::default() });
            PoolSpec { path: "/srv/nas".to_owned(), backups, ..PoolSpec::default() }.validate()
        });
    }

    /// A copy without a limit has no such field in JSON, as in releases that knew no limits.
    #[test]
    fn no_limit_is_left_out() {
        let act = |bandwidth_mib_s| Act::DrainPool { to: "new".parse().unwrap(), bandwidth_mib_s };
        let check = |bandwidth_mib_s: u64, text: &str| {
            assert_eq!(serde_json::to_string(&act(bandwidth_mib_s)).unwrap(), text);
            assert_eq!(serde_json::from_str::<Act>(text).unwrap(), act(bandwidth_mib_s));
        };
        check(0, r#"{"drain_pool":{"to":"new"}}"#);
        check(7, r#"{"drain_pool":{"to":"new","bandwidth_mib_s":7}}"#);
    }
}
