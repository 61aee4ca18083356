//! Converts answers of the service to gRPC messages, and back when another controller has answered.

use std::fmt::Display;

use dunlin_model::image::ImageFormat;
use dunlin_model::observed::Unmanaged;
use dunlin_model::refusal::Refused;
use dunlin_model::{ControllerId, ErrorCode, Fault, Invalid, Level, Object, Revision, Timestamp, VmId};
use dunlin_proto::{Wire as _, read, v1};

use super::translate::Of;
use dunlin_service::calls::accounts::{ApiTokenMade, Session};
use dunlin_service::calls::advice::Balanced;
use dunlin_service::calls::audit_log::{AuditLines, AuditQuery, Verified};
use dunlin_service::calls::certificates::{Authorities, AuthorityInfo, Credentials, HolderInfo, Revoked};
use dunlin_service::calls::diagnosis::{HostInspection, Inspection};
use dunlin_service::calls::join_tokens::JoinTokenMade;
use dunlin_service::calls::many::MadeVms;
use dunlin_service::calls::members::{Controllers, Seen};
use dunlin_service::calls::snapshot_disks::DiskQuery;
use dunlin_service::calls::writes::Written;
use dunlin_service::doctor::{Finding, Grade};
use dunlin_service::hosts::{DiskCopy, DiskPart};

/// The error for an answer of another controller that cannot be read.
pub(super) fn unreadable(error: impl Display) -> Fault {
    Fault::new(ErrorCode::Internal, format!("cannot read another controller's response: {error}"))
}

/// The object of an answer, without what clients of that feature level cannot read; an empty message when there is none.
pub(super) fn shown(written: Written, level: Level) -> v1::Object {
    written.0.and_then(|object| object.at(level)).map(Into::into).unwrap_or_default()
}

/// Reads the object in the answer of another controller.
pub(super) fn written(object: v1::Object) -> Result<Written, Fault> {
    let object = object.choice.map(Object::try_from).transpose().map_err(unreadable)?;
    Ok(Written(object.map(Box::new)))
}

/// Implements both conversions for two types whose fields differ only in their types.
macro_rules! alike {
    ($ours:ident <-> $theirs:ident { $($field:ident $(= $other:ident as $wrap:path)?),* $(,)? }) => {
        impl Of<$ours> for v1::$theirs {
            fn of(ours: $ours) -> Self {
                alike!(@to ours [] $($field $(= $other as $wrap)?,)*)
            }
        }

        impl Of<v1::$theirs> for $ours {
            fn of(theirs: v1::$theirs) -> Self {
                alike!(@from theirs [] $($field $(= $other as $wrap)?,)*)
            }
        }
    };
    (@to $ours:ident [$($done:tt)*]) => { Self { $($done)* } };
    (@to $ours:ident [$($done:tt)*] $field:ident, $($rest:tt)*) => {
        alike!(@to $ours [$($done)* $field: $ours.$field,] $($rest)*)
    };
    (@to $ours:ident [$($done:tt)*] $field:ident = $other:ident as $wrap:path, $($rest:tt)*) => {
        alike!(@to $ours [$($done)* $other: $ours.$field.0,] $($rest)*)
    };
    (@from $theirs:ident [$($done:tt)*]) => { Self { $($done)* } };
    (@from $theirs:ident [$($done:tt)*] $field:ident, $($rest:tt)*) => {
        alike!(@from $theirs [$($done)* $field: $theirs.$field,] $($rest)*)
    };
    (@from $theirs:ident [$($done:tt)*] $field:ident = $other:ident as $wrap:path, $($rest:tt)*) => {
        alike!(@from $theirs [$($done)* $field: $wrap($theirs.$other),] $($rest)*)
    };
}

alike!(Session <-> Session { token, user, expires = expires_ms as Timestamp, authorities, controllers });
alike!(JoinTokenMade <-> CreateTokenResponse { token, expires = expires_ms as Timestamp });
alike!(Credentials <-> Credentials {
    identity,
    certificate,
    issued = issued_ms as Timestamp,
    expires = expires_ms as Timestamp,
    authorities,
    cluster_uid,
    controllers,
});
alike!(AuthorityInfo <-> AuthorityInfo {
    id,
    fingerprint,
    made = made_ms as Timestamp,
    expires = expires_ms as Timestamp,
    users,
});
alike!(HolderInfo <-> HolderInfo {
    identity,
    name,
    serial,
    authority,
    expires = expires_ms as Timestamp,
    revoked,
});
alike!(AuditLines <-> ListAuditResponse { lines, missing, more });
alike!(Verified <-> VerifyAuditResponse {
    controller,
    lines,
    broken,
    missing,
    missing_since = missing_since_ms as Timestamp,
});
alike!(DiskQuery <-> DownloadSnapshotDiskRequest { snapshot, disk, sha256, offset, store, pool, vmdk });

impl Of<DiskCopy> for v1::DiskCopy {
    fn of(DiskCopy { sha256, size_bytes, offset, disk_bytes, format }: DiskCopy) -> Self {
        Self { sha256, size_bytes, offset, disk_bytes, format: v1::ImageFormat::from(format).into() }
    }
}

impl Of<v1::DiskCopy> for DiskCopy {
    fn of(v1::DiskCopy { sha256, size_bytes, offset, disk_bytes, format }: v1::DiskCopy) -> Self {
        let format = dunlin_proto::read(format, "format").unwrap_or(ImageFormat::Qcow2);
        Self { sha256, size_bytes, offset, disk_bytes, format }
    }
}

impl Of<DiskPart> for v1::SnapshotDiskChunk {
    fn of(part: DiskPart) -> Self {
        match part {
            DiskPart::Making { percent, doing } => {
                Self { progress: Some(v1::DiskCopyProgress { percent, doing }), ..Self::default() }
            }
            DiskPart::Whole(copy) => Self { copy: Some(Of::of(copy)), ..Self::default() },
            DiskPart::Data(data) => Self { data, ..Self::default() },
        }
    }
}

impl Of<v1::SnapshotDiskChunk> for DiskPart {
    fn of(v1::SnapshotDiskChunk { progress, copy, data }: v1::SnapshotDiskChunk) -> Self {
        match (copy, progress) {
            (Some(copy), _) => Self::Whole(Of::of(copy)),
            (None, Some(v1::DiskCopyProgress { percent, doing })) => Self::Making { percent, doing },
            (None, None) => Self::Data(data),
        }
    }
}

impl Of<Authorities> for v1::Authorities {
    fn of(Authorities { authorities, holders }: Authorities) -> Self {
        let authorities = authorities.into_iter().map(Of::of).collect();
        Self { authorities, holders: holders.into_iter().map(Of::of).collect() }
    }
}

impl Of<v1::Authorities> for Authorities {
    fn of(v1::Authorities { authorities, holders }: v1::Authorities) -> Self {
        let authorities = authorities.into_iter().map(Of::of).collect();
        Self { authorities, holders: holders.into_iter().map(Of::of).collect() }
    }
}

impl Of<v1::RevokeResponse> for Revoked {
    fn of(theirs: v1::RevokeResponse) -> Self {
        Self(theirs.identity)
    }
}

impl Of<ApiTokenMade> for v1::CreateApiTokenResponse {
    fn of(ApiTokenMade { token, object }: ApiTokenMade) -> Self {
        Self { token, object: object.map(Into::into) }
    }
}

pub(super) fn api_token_made(theirs: v1::CreateApiTokenResponse) -> Result<ApiTokenMade, Invalid> {
    let object = theirs.object.map(TryInto::try_into).transpose()?;
    Ok(ApiTokenMade { token: theirs.token, object })
}

impl Of<MadeVms> for v1::CreateManyResponse {
    fn of(MadeVms { revision, uids }: MadeVms) -> Self {
        let text = |uid: Option<VmId>| uid.map(|uid| uid.to_string()).unwrap_or_default();
        Self { revision: revision.0, uids: uids.into_iter().map(text).collect() }
    }
}

impl Of<v1::CreateManyResponse> for MadeVms {
    fn of(v1::CreateManyResponse { revision, uids }: v1::CreateManyResponse) -> Self {
        Self { revision: Revision(revision), uids: uids.iter().map(|uid| uid.parse().ok()).collect() }
    }
}

impl Of<Balanced> for v1::ApplyBalanceResponse {
    fn of(Balanced { plan, migrations }: Balanced) -> Self {
        Self { plan: Some(plan.into()), migrations: migrations.into_iter().map(Into::into).collect() }
    }
}

pub(super) fn balanced(theirs: v1::ApplyBalanceResponse) -> Result<Balanced, Invalid> {
    let plan = theirs.plan.ok_or_else(|| Invalid::new("plan", "is missing", "a plan"))?;
    let migrations = theirs.migrations.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
    Ok(Balanced { plan: plan.try_into()?, migrations })
}

pub(super) fn unmanaged(theirs: v1::ListUnmanagedResponse) -> Result<Vec<Unmanaged>, Invalid> {
    theirs.vms.into_iter().map(TryInto::try_into).collect()
}

impl Of<Controllers> for v1::ListControllersResponse {
    fn of(Controllers { seen, leader, term }: Controllers) -> Self {
        let controllers = seen.into_iter().map(|seen| v1::ControllerState {
            id: seen.id.0,
            api_endpoint: seen.api_endpoint,
            raft_endpoint: seen.raft_endpoint,
            votes: seen.votes,
            behind: seen.behind,
            answers: seen.answers,
        });
        Self { controllers: controllers.collect(), leader: leader.map_or(0, |leader| leader.0), term }
    }
}

impl Of<v1::ListControllersResponse> for Controllers {
    fn of(theirs: v1::ListControllersResponse) -> Self {
        let seen = theirs.controllers.into_iter().map(|seen| Seen {
            id: ControllerId(seen.id),
            api_endpoint: seen.api_endpoint,
            raft_endpoint: seen.raft_endpoint,
            votes: seen.votes,
            behind: seen.behind,
            answers: seen.answers,
        });
        Self { seen: seen.collect(), leader: controller(theirs.leader), term: theirs.term }
    }
}

/// A controller's number, or none for 0.
pub(super) fn controller(id: u64) -> Option<ControllerId> {
    (id > 0).then_some(ControllerId(id))
}

impl Of<Inspection> for v1::Inspection {
    fn of(seen: Inspection) -> Self {
        let hosts = seen.hosts.into_iter().map(|seen| v1::HostInspection {
            uid: seen.host.to_string(),
            level: seen.level.0,
            ahead_ms: seen.ahead_ms,
            round_trip_ms: seen.round_trip_ms,
            silent_ms: seen.silent_ms,
            mem_used_mib: seen.mem_used_mib,
        });
        Self {
            controller: seen.controller.0,
            version: seen.version,
            level: seen.level.0,
            now_ms: seen.now.0,
            leads: seen.leads,
            leader: seen.leader.map_or(0, |leader| leader.0),
            last_log: seen.last_log,
            applied: seen.applied,
            sync_p99_us: seen.sync_p99_us,
            syncs: seen.syncs,
            free_bytes: seen.free_bytes,
            certificate_expires_ms: seen.certificate_expires.map_or(0, |expires| expires.0),
            public_certificate_expires_ms: seen.public_certificate_expires.map(|expires| expires.0),
            hosts: hosts.collect(),
            lost_store: seen.lost_store,
            disk_hangs_ms: seen.disk_hangs_ms,
            audit_trouble: seen.audit_trouble,
            resident_bytes: seen.resident_bytes,
            machine_memory_bytes: seen.machine_memory_bytes,
            overloaded_ms: seen.overloaded_ms,
            raft_endpoint: seen.raft_endpoint,
            refused: seen.refused.into_iter().map(v1::Refused::of).collect(),
        }
    }
}

impl Of<Refused> for v1::Refused {
    fn of(Refused { identity, address, cause, age_ms }: Refused) -> Self {
        let identity = identity.map(|identity| identity.to_string()).unwrap_or_default();
        Self { identity, address, cause: cause.to_wire(), age_ms }
    }
}

/// None if only a later release knows its cause.
fn refused(v1::Refused { identity, address, cause, age_ms }: v1::Refused) -> Option<Refused> {
    Some(Refused { identity: identity.parse().ok(), address, cause: read(cause, "cause").ok()?, age_ms })
}

impl Of<v1::Inspection> for Inspection {
    fn of(seen: v1::Inspection) -> Self {
        // A release from before there were feature levels sends 0.
        let level = |level: u32| Level(level.max(Level::OLDEST.0));
        let hosts = seen.hosts.into_iter().filter_map(|seen| {
            Some(HostInspection {
                host: read(seen.uid, "uid").ok()?,
                level: level(seen.level),
                ahead_ms: seen.ahead_ms,
                round_trip_ms: seen.round_trip_ms,
                silent_ms: seen.silent_ms,
                mem_used_mib: seen.mem_used_mib,
            })
        });
        let expires = seen.certificate_expires_ms;
        Self {
            controller: ControllerId(seen.controller),
            version: seen.version,
            level: level(seen.level),
            now: Timestamp(seen.now_ms),
            leads: seen.leads,
            leader: controller(seen.leader),
            last_log: seen.last_log,
            applied: seen.applied,
            sync_p99_us: seen.sync_p99_us,
            syncs: seen.syncs,
            free_bytes: seen.free_bytes,
            certificate_expires: (expires > 0).then_some(Timestamp(expires)),
            public_certificate_expires: seen.public_certificate_expires_ms.map(Timestamp),
            hosts: hosts.collect(),
            lost_store: seen.lost_store,
            disk_hangs_ms: seen.disk_hangs_ms,
            audit_trouble: seen.audit_trouble,
            resident_bytes: seen.resident_bytes,
            machine_memory_bytes: seen.machine_memory_bytes,
            overloaded_ms: seen.overloaded_ms,
            raft_endpoint: seen.raft_endpoint,
            refused: seen.refused.into_iter().filter_map(refused).collect(),
        }
    }
}

impl Of<Finding> for v1::Finding {
    fn of(finding: Finding) -> Self {
        let grade = match finding.grade {
            Grade::Error => v1::finding::Grade::Error,
            Grade::Warning => v1::finding::Grade::Warning,
            Grade::Fine => v1::finding::Grade::Fine,
        };
        Self {
            grade: grade.into(),
            check: finding.check.to_owned(),
            about: finding.about,
            found: finding.found,
            advice: finding.advice,
            id: finding.id,
        }
    }
}

impl Of<v1::ListAuditRequest> for AuditQuery {
    fn of(asked: v1::ListAuditRequest) -> Self {
        let v1::ListAuditRequest { user, verb, outcome, since_ms, limit, controller, after, vm } = asked;
        Self { user, verb, outcome, since_ms, limit: limit.into(), controller, after, vm }
    }
}

impl Of<AuditQuery> for v1::ListAuditRequest {
    fn of(asked: AuditQuery) -> Self {
        let AuditQuery { user, verb, outcome, since_ms, limit, controller, after, vm } = asked;
        let limit = u32::try_from(limit).unwrap_or(0);
        Self { user, verb, outcome, since_ms, limit, controller, after, vm }
    }
}
