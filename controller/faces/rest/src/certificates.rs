//! Certificates of hosts, controllers and admins, and the authorities that sign them.

use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dunlin_model::{Invalid, Labels, Role, Secret};
use dunlin_service::calls::certificates::{self, Authorities, Credentials, Joining, Revocation, Revoked};
use dunlin_service::calls::{CALL_DEADLINE, Question};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::incoming::Incoming;
use super::questions::answer;
use super::{Rest, Served, json};

/// A request for a first certificate.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JoinBody {
    /// The secret in the join token: its last part.
    #[schemars(with = "String")]
    token: Secret,
    role: Role,
    /// Name of the host or admin, or number of the controller.
    name: String,
    /// For a host: its uid.
    #[serde(default)]
    host_uid: String,
    /// For a host: its labels.
    #[serde(default)]
    labels: Labels,
    /// An uncompressed point of P-256, as base64.
    public_key: String,
}

fn key_bytes(text: &str) -> Result<Vec<u8>, Invalid> {
    STANDARD.decode(text).map_err(|error| Invalid::new("public_key", error.to_string(), "base64"))
}

pub(super) fn join(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let JoinBody { token, role, name, host_uid, labels, public_key } = incoming.body().await?;
        let joining = Joining::read(
            token.expose().to_owned(),
            (role, name, &host_uid),
            labels,
            &key_bytes(&public_key)?,
        )?;
        Ok(json(StatusCode::OK, &answer::<Credentials>(rest, incoming, Question::Join(joining)).await?))
    })
}

/// A request for the caller's next certificate.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RenewBody {
    /// An uncompressed point of P-256, as base64.
    public_key: String,
}

pub(super) fn renew(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let RenewBody { public_key } = incoming.body().await?;
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        Ok(json(StatusCode::OK, &certificates::renew_for(&rest.node, &call, &key_bytes(&public_key)?).await?))
    })
}

/// Whose certificates are to be refused from now on.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RevokeBody {
    role: Role,
    /// Name of the host or admin, or number of the controller.
    name: String,
}

/// Whose certificates were revoked.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct RevokedIdentity {
    identity: String,
}

pub(super) fn revoke(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let RevokeBody { role, name } = incoming.body().await?;
        let Revoked(identity) = answer(rest, incoming, Question::Revoke(Revocation { role, name })).await?;
        Ok(json(StatusCode::OK, &RevokedIdentity { identity }))
    })
}

pub(super) fn authorities(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        Ok(json(StatusCode::OK, &certificates::show(&rest.node, &call).await?))
    })
}

/// A step in replacing the authority.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RotateBody {
    /// Id of the old authority, to drop it now. By default a new authority is made.
    #[serde(default)]
    drop: String,
}

pub(super) fn rotate(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let RotateBody { drop } = incoming.body().await?;
        Ok(json(StatusCode::OK, &answer::<Authorities>(rest, incoming, Question::Rotate(drop)).await?))
    })
}
