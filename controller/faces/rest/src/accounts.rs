//! The caller's account, passwords and API tokens.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use dunlin_model::{Name, Secret};
use dunlin_service::calls::accounts::{self, NewApiToken, SetPassword};
use dunlin_service::calls::{CALL_DEADLINE, Question, ask};
use schemars::JsonSchema;
use serde::Deserialize;

use super::incoming::Incoming;
use super::{Rest, Served, json};

pub(super) fn show(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        Ok(json(StatusCode::OK, &accounts::show(&rest.node, &call.caller)?))
    })
}

/// A new password.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PasswordBody {
    /// Empty: the user cannot log in by password.
    #[schemars(with = "String")]
    password: Secret,
    /// The current password, if callers change their own.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    old_password: Option<Secret>,
}

pub(super) fn set_password(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let PasswordBody { password, old_password } = incoming.body().await?;
        let question = Question::SetPassword(SetPassword {
            user: incoming.name(),
            password,
            old_password: old_password.unwrap_or_default(),
        });
        ask::<()>(&rest.node, &incoming.call(&rest.node, CALL_DEADLINE)?, &question).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    })
}

/// An API token to create.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ApiTokenBody {
    name: Name,
    /// The user that the token acts for.
    user: Name,
    /// Allow only what both these roles and the user may do.
    #[serde(default)]
    roles: BTreeSet<Name>,
    /// Allow access to this project only.
    #[serde(default)]
    project: Option<Name>,
    /// Seconds until it expires, up to 366 days.
    ttl_s: u64,
    /// The token itself, so that the request can be repeated: `dlt_` and 64 random hex digits. By default the cluster makes one.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    token: Option<Secret>,
}

pub(super) fn create_api_token(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let ApiTokenBody { name, user, roles, project, ttl_s, token } = incoming.body().await?;
        let token = token.map(|token| token.expose().to_owned()).unwrap_or_default();
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        let made = accounts::create_api_token(
            &rest.node,
            &call,
            NewApiToken { name, user, roles, project, ttl_s, token },
        );
        let made = made.await?;
        let object = made.object.map(dunlin_model::Object::ApiToken);
        Ok(json(StatusCode::CREATED, &NewToken { token: made.token, object }))
    })
}

/// A new API token.
#[derive(serde::Serialize, JsonSchema)]
#[schemars(rename = "NewApiToken")]
pub(super) struct NewToken {
    /// Shown once; only its hash is kept.
    token: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<dunlin_model::rights::ApiToken>")]
    object: Option<dunlin_model::Object>,
}
