//! Routes for the cluster itself: its health, its controllers and its certificates.

use axum::http::Method;
use dunlin_service::calls::certificates::{Authorities, Credentials};
use dunlin_service::calls::members::Controllers;

use super::{Answers, Route, Takes, act, schema};
use crate::certificates::{JoinBody, RenewBody, RevokeBody, RevokedIdentity, RotateBody};
use crate::operations::{
    AcknowledgementBody, ControllerBody, DefaultsBody, Diagnosis, LeadershipBody, OperationReport,
    UpgradeBody,
};
use crate::param::{CONSISTENCY, DRY_RUN, LOG_HOSTS, UNSAFE_REMOVAL};
use crate::{certificates, operations};

pub(super) fn of_controllers() -> Vec<Route> {
    vec![
        act(
            (Method::GET, "/v1/doctor"),
            None,
            ("diagnose", "Check the whole cluster; needs no quorum"),
            &[],
            (Takes::Nothing, Answers::Json(schema::<Diagnosis>)),
            operations::diagnose,
        ),
        act(
            (Method::GET, "/v1/controllers"),
            None,
            ("list_controllers", "List the controllers as the leader sees them"),
            &[],
            (Takes::Nothing, Answers::Json(schema::<Controllers>)),
            operations::list_controllers,
        ),
        act(
            (Method::POST, "/v1/controllers"),
            None,
            ("add_controller", "Add a controller, and wait until it becomes a voter"),
            &[],
            (Takes::Json(schema::<ControllerBody>), Answers::Json(schema::<OperationReport>)),
            operations::add_controller,
        ),
        act(
            (Method::DELETE, "/v1/controllers/{id}"),
            None,
            ("remove_controller", "Remove a controller"),
            &[&UNSAFE_REMOVAL],
            (Takes::Nothing, Answers::Json(schema::<OperationReport>)),
            operations::remove_controller,
        ),
        act(
            (Method::POST, "/v1/cluster/transfer-leadership"),
            None,
            ("transfer_leadership", "Make another controller the leader"),
            &[],
            (Takes::Json(schema::<LeadershipBody>), Answers::Json(schema::<OperationReport>)),
            operations::transfer_leadership,
        ),
        act(
            (Method::POST, "/v1/cluster/upgrade"),
            None,
            ("upgrade_cluster", "Raise the feature level"),
            &[&DRY_RUN],
            (Takes::Json(schema::<UpgradeBody>), Answers::Json(schema::<OperationReport>)),
            operations::upgrade,
        ),
        act(
            (Method::GET, "/v1/cluster/backup"),
            None,
            ("back_up_cluster", "Download the entire cluster state, including its keys"),
            &[&CONSISTENCY],
            (Takes::Nothing, Answers::Bytes),
            operations::backup,
        ),
    ]
}

pub(super) fn of_upkeep() -> Vec<Route> {
    vec![
        act(
            (Method::POST, "/v1/doctor/acknowledge"),
            None,
            ("acknowledge_warning", "Have a warning of the doctor count as fine"),
            &[],
            (Takes::Json(schema::<AcknowledgementBody>), Answers::Json(schema::<OperationReport>)),
            operations::acknowledge,
        ),
        act(
            (Method::POST, "/v1/cluster/adopt-defaults"),
            None,
            ("adopt_defaults", "Adopt the settings of a new cluster, and say whom each affects"),
            &[&DRY_RUN],
            (Takes::Json(schema::<DefaultsBody>), Answers::Json(schema::<OperationReport>)),
            operations::adopt_defaults,
        ),
        act(
            (Method::POST, "/v1/cluster/correct-time"),
            None,
            ("correct_time", "Set the cluster's time to that of the leader's clock"),
            &[&DRY_RUN],
            (Takes::Nothing, Answers::Json(schema::<OperationReport>)),
            operations::correct_time,
        ),
        act(
            (Method::GET, "/v1/cluster/support-bundle"),
            None,
            ("collect_support_bundle", "Download a JSON file for a bug report, without secrets or user data"),
            &[&LOG_HOSTS],
            (Takes::Nothing, Answers::Bytes),
            operations::support_bundle,
        ),
    ]
}

pub(super) fn of_certificates() -> Vec<Route> {
    vec![
        act(
            (Method::POST, "/v1/certificates/join"),
            None,
            ("join", "Exchange a join token for a certificate"),
            &[],
            (Takes::Json(schema::<JoinBody>), Answers::Json(schema::<Credentials>)),
            certificates::join,
        ),
        act(
            (Method::POST, "/v1/certificates/renew"),
            None,
            ("renew_certificate", "Renew the caller's certificate"),
            &[],
            (Takes::Json(schema::<RenewBody>), Answers::Json(schema::<Credentials>)),
            certificates::renew,
        ),
        act(
            (Method::POST, "/v1/certificates/revoke"),
            None,
            ("revoke_certificates", "Revoke the certificates of a host, controller or admin"),
            &[],
            (Takes::Json(schema::<RevokeBody>), Answers::Json(schema::<RevokedIdentity>)),
            certificates::revoke,
        ),
        act(
            (Method::GET, "/v1/authorities"),
            None,
            ("list_authorities", "List the certificate authorities and their certificate holders"),
            &[],
            (Takes::Nothing, Answers::Json(schema::<Authorities>)),
            certificates::authorities,
        ),
        act(
            (Method::POST, "/v1/authorities/rotate"),
            None,
            ("rotate_authority", "Create a new certificate authority, or drop the old one"),
            &[],
            (Takes::Json(schema::<RotateBody>), Answers::Json(schema::<Authorities>)),
            certificates::rotate,
        ),
    ]
}
