//! Conversions of backups.

use dunlin_model::backup::{self as model, Backup, BackupSpec, BackupStatus};
use dunlin_model::meta::validate_labels;
use dunlin_model::{Invalid, Metadata, Resource};

use super::{Wire, missing, read, refuse};
use crate::v1;

records!(BackupSpec {
    vm_name,
    pool,
    description,
    expires,
    bandwidth_mib_s,
    schedule,
    utc_offset_min,
    copy_of
});

records!([default] BackupStatus {
    site,
    phase,
    project_identity,
    lost_project,
    attempt,
    taken as taken_ms,
    vm,
    project,
    host_name,
    vm_spec,
    vm_labels,
    vm_name_in_project,
    disks,
    left_out,
    data_bytes,
    stored_bytes,
    read_bytes,
    read_whole,
    message,
    verified as verified_ms,
});

choices!([default] BackupPhase { Creating, Ready, Failed, Damaged });

records!(BackupFigures { disks, data_bytes, stored_bytes, read_bytes, read_whole });

oneofs!(BackupOrder in backup_order {
    Make "make" (backup),
    Check "check" (order),
    Recover "recover" (order),
    Reclaim "reclaim" (order),
    Copy "copy" (order),
});

records!(CopyOrder { backup, from, original, earlier });

impl Wire<Option<v1::Backup>> for Backup {
    fn to_wire(self) -> Option<v1::Backup> {
        Some(self.into())
    }

    fn from_wire(wire: Option<v1::Backup>) -> Result<Self, Invalid> {
        wire.ok_or_else(missing)?.try_into()
    }
}

records!(EarlierCopy { original, copy });

records!(ReclaimOrder { pool, deleted });

records!(CheckOrder { known, pool, after });

oneofs!(BackupReport in backup_report {
    Made "made" (figures),
    Interrupted "interrupted" (why),
    Checked "checked" (backups),
    Recovered "recovered" (finds),
});

records!(CheckedBackups { gone, after, backups, is_last, damage_met as damage_met_ms });

records!(CheckedBackup { uid, backup, damage });

objects! {
    Backup BackupSpec BackupStatus BackupSpec::validate;
}

#[cfg(test)]
mod tests {
    /// Objects in which all fields are set.
    const BACKUPS: &[&str] = &[
        r#"{"kind": "Backup", "metadata": METADATA, "spec": {"vm_name": "web", "pool": "share", "description": "d", "expires": true, "bandwidth_mib_s": 5,
            "schedule": "weekly", "utc_offset_min": -210, "copy_of": "near"}, "status": {
            "phase": "Ready", "attempt": 1, "taken": "2026-11-23T10:00:00.123Z", "vm": "00000000-0000-0000-0000-000000000007", "project": "web",
            "host_name": "h1", "vm_spec": {"mem_mib": 64}, "vm_labels": {"c": "d"}, "disks": {"vda": 9}, "left_out": {"vdb": "raw"}, "data_bytes": 8,
            "stored_bytes": 7, "read_bytes": 6, "read_whole": {"vda": "why"}, "verified": "2026-11-23T10:00:00.123Z", "message": "m"}}"#,
    ];

    #[test]
    fn backups_survive_the_wire() {
        crate::tests::survive(BACKUPS);
    }
}
