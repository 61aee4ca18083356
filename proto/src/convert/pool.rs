//! Conversions of storage pools.

use dunlin_model::meta::validate_labels;
use dunlin_model::pool::{self as model, Pool, PoolSpec, PoolStatus};
use dunlin_model::{Invalid, Metadata, Resource};

use super::{Wire, missing, read};
use crate::v1;

records!(PoolSpec {
    failover,
    description,
    path,
    adopt,
    follow,
    create_on,
    remove_directory,
    backups,
    schedules,
    verify,
    nfs,
    iscsi,
    ceph,
    san,
    s3,
    backup_key,
    local,
    overcommit_percent,
    alarm_percent,
    maintenance,
    trust_locks,
    lock_timeout_s,
});

records!([default] PoolStatus { site_sequence, prepared_by, readopting, leftovers, keeper, lock, hosts, discard, planned as planned_ms, overdue, luns, discard_on, room, nearly_full as nearly_full_ms, verbs, schedules, verified as verified_ms, next_verification as next_verification_ms, damage_checked as damage_checked_ms });

mod leftovers {
    use dunlin_model::pool_leftovers as model;

    use super::{Invalid, Wire, missing, read, v1};

    records!(Leftovers { owners, in_use, has_more });
}

mod room {
    use dunlin_model::{Invalid, pool_room as model};

    use crate::convert::{Wire, missing, read};
    use crate::v1;

    records!([default] PoolRoom { total_mib, used_mib, free_mib, promised_mib });
}

mod files {
    use dunlin_model::{Invalid, pool_files as model};

    use crate::convert::{Wire, missing, read};
    use crate::v1;

    records!(PoolFilesRequest { pool, delete });
    records!(PoolFiles { files });
    records!(PoolFile { name, format, disk_bytes });
}

mod nfs {
    use dunlin_model::{Invalid, nfs as model};

    use crate::convert::{Wire, missing, read};
    use crate::v1;

    records!(NfsShare { server, export, options });
}

mod iscsi {
    use dunlin_model::{Invalid, iscsi as model};

    use crate::convert::{Wire, missing, read};
    use crate::v1;

    records!(IscsiTarget { portal, target, auth });
}

mod ceph {
    use dunlin_model::{Invalid, ceph as model};

    use crate::convert::{Wire, missing, read};
    use crate::v1;

    records!(CephPool { monitors, pool, data_pool, namespace, auth, guest_auth });
}

mod san {
    use dunlin_model::{Invalid, san as model};

    use crate::convert::{Wire, missing, read};
    use crate::v1;

    records!(SanLun { wwid, wipe });
    records!(LockReport { request, released });
    records!(LockHolder { host, ticket });
}

mod s3 {
    use dunlin_model::{Invalid, s3 as model};

    use crate::convert::{Wire, missing, read};
    use crate::v1;

    records!(S3Bucket { endpoint, bucket, prefix, region, virtual_hosted, ca, access_key, secret_key, lock_days, as_of as as_of_ms });
}

mod plan {
    use dunlin_model::Invalid;
    use dunlin_model::backup_plan as model;
    use dunlin_model::time_of_day::TimeOfDay;

    use crate::convert::{Wire, missing, read};
    use crate::v1;

    records!(BackupPlan { every_min, vms, every_h, at or TimeOfDay::default(), days, time_zone, keep, bandwidth_mib_s, copy_from });

    records!([default] KeepRules { latest, daily, weekly, monthly, yearly });

    records!(ScheduleStatus { since as since_ms, next as next_ms, selects_nothing, skipped });
}

mod timetable {
    use dunlin_model::time_of_day::TimeOfDay;
    use dunlin_model::{Invalid, timetable as model};

    use crate::convert::{Wire, missing, read};
    use crate::v1;

    records!(Timetable { every_min, every_h, at or TimeOfDay::default(), days, time_zone });
}

objects! {
    Pool PoolSpec PoolStatus PoolSpec::validate;
}

#[cfg(test)]
mod tests {
    /// Objects in which all fields are set.
    const POOLS: &[&str] = &[
        r#"{"kind": "Pool", "metadata": METADATA, "spec": {"description": "d", "path": "/srv/vms", "adopt": true, "backups": {"vms": "a=b", "every_h": 6, "at": "01:30",
            "keep": {"latest": 1, "daily": 2, "weekly": 3, "monthly": 4}, "bandwidth_mib_s": 5}, "nfs": {"server": "nas", "export": "/vms", "options": "vers=4.1"}, "overcommit_percent": 150, "alarm_percent": 90, "maintenance": true}, "status": {
            "prepared_by": "00000000-0000-0000-0000-000000000007", "keeper": "00000000-0000-0000-0000-000000000007", "discard": ["00000000-0000-0000-0000-000000000005"],
            "planned": "2026-11-23T10:00:00.123Z", "overdue": {"web": "why"},
            "room": {"total_mib": 9, "used_mib": 1, "free_mib": 8, "promised_mib": 7}, "nearly_full": "2026-11-23T10:00:00.123Z", "verbs": ["disks"],
            "hosts": {"h1": {"uid": "00000000-0000-0000-0000-000000000001", "total_mib": 9, "free_mib": 8, "promised_mib": 7, "problem": "p",
                "prepared_by": "00000000-0000-0000-0000-000000000007"}}}}"#,
        r#"{"kind": "Pool", "metadata": METADATA, "spec": {"path": "/srv/vms", "create_on": "h1", "remove_directory": true,
            "schedules": {"weekly": {"every_h": 24, "at": "03:00",
            "days": ["sat"], "time_zone": "Europe/Berlin", "keep": {"yearly": 5}}},
            "verify": {"every_h": 12, "at": "04:00", "days": ["mon", "sun"], "time_zone": "UTC"}}, "status": {
            "schedules": {"weekly": {"since": "2026-11-23T10:00:00.123Z", "next": "2026-11-24T10:00:00.123Z", "selects_nothing": true,
            "skipped": {"web": "why"}}}, "verified": "2026-11-21T10:00:00.123Z", "next_verification": "2026-11-25T10:00:00.123Z",
            "damage_checked": "2026-11-20T10:00:00.123Z", "hosts": {"h1": {"uid": "00000000-0000-0000-0000-000000000001",
            "total_mib": 9, "free_mib": 8, "damage_met": "2026-11-22T10:00:00.123Z"}}}}"#,
        r#"{"kind": "Pool", "metadata": METADATA, "spec": {"iscsi": {"portal": "nas", "target": "iqn.2026-01.org.example:tank",
            "auth": {"user": "ada", "password": "geheim"}}}, "status": {"luns": [{"number": 1, "size_mib": 9, "volume": "db"}],
            "hosts": {"h1": {"uid": "00000000-0000-0000-0000-000000000001", "total_mib": 9, "free_mib": 0, "luns": [{"number": 1, "size_mib": 9}]}}}}"#,
        r#"{"kind": "Pool", "metadata": METADATA, "spec": {"s3": {"endpoint": "https://s3", "bucket": "vms", "prefix": "a/b", "region": "eu",
            "virtual_hosted": true, "ca": "BEGIN CERTIFICATE", "access_key": "id", "secret_key": "secret", "lock_days": 30,
            "as_of": "2026-11-23T10:00:00.123Z"}, "follow": true, "backup_key": "********"}, "status": {}}"#,
        r#"{"kind": "Pool", "metadata": METADATA, "spec": {"san": {"wwid": "3600a", "wipe": true}}, "status": {
            "lock": {"host": "00000000-0000-0000-0000-000000000007", "ticket": "00000000-0000-0000-0000-000000000002"},
            "hosts": {"h1": {"uid": "00000000-0000-0000-0000-000000000001", "total_mib": 9, "free_mib": 8,
            "lock": {"request": "00000000-0000-0000-0000-000000000002", "released": "00000000-0000-0000-0000-000000000003"}}}}}"#,
        r#"{"kind": "Pool", "metadata": METADATA, "spec": {"path": "/srv/vms", "follow": true}, "status": {"readopting": true,
            "hosts": {"h1": {"uid": "00000000-0000-0000-0000-000000000001", "total_mib": 9, "free_mib": 8, "backups_version": "0a"}}}}"#,
        r#"{"kind": "Pool", "metadata": METADATA, "spec": {"local": true}, "status": {"discard_on": {"00000000-0000-0000-0000-000000000005":
            "00000000-0000-0000-0000-000000000007"}}}"#,
    ];

    #[test]
    fn pools_survive_the_wire() {
        crate::tests::survive(POOLS);
    }
}
