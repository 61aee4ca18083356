//! Connects to the cluster that the provider's settings name.

use std::time::Duration;

use dunlin_client::ContextError;
use dunlin_commands::args::Format;
use dunlin_commands::failure::Failure;
use dunlin_commands::verbs::{Session, Surroundings, enrol, open};
use dunlin_model::invalid::in_range;
use dunlin_model::{ErrorCode, Invalid, Kind, Name, Secret, document};
use serde::Deserialize;
use serde_json::Value;
use uuid::Uuid;

use super::Provider;
use crate::timeouts::TIMEOUT_S_MAX;
use crate::value::has_unknown;

/// Default limit of a wait, s: enough for a host to fetch a large image.
const TIMEOUT_S: u64 = 600;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Settings {
    context: Option<String>,
    endpoints: Vec<String>,
    token: Option<Secret>,
    authority: Option<String>,
    project: Option<Name>,
    timeout_s: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) session: Session,
    /// None: the caller may not read it.
    pub(super) uid: Option<Uuid>,
    pub(super) timeout: Duration,
    /// Tells this provider block from others in the same configuration.
    pub(super) target: String,
}

impl Provider {
    pub(crate) async fn configure(&self, config: &Value) -> Result<(), Failure> {
        if has_unknown(config) {
            return Ok(());
        }
        let settings: Settings = document::read(config)?;
        let timeout_s = settings.timeout_s.unwrap_or(TIMEOUT_S);
        in_range("timeout_s", timeout_s, 1..=TIMEOUT_S_MAX)?;
        let session = session(&settings, self.environment.surroundings.clone())?;
        let uid = match session.fleet.get(Kind::Cluster, "").await {
            Err(fault) if matches!(fault.code, ErrorCode::Forbidden | ErrorCode::NotFound) => None,
            cluster => Some(cluster?.uid()),
        };
        if let Some((keyring, files)) = &session.own {
            enrol::renew_when_due(&session.fleet, keyring, files).await;
        }
        let session = session.select(settings.project.as_ref().or(self.environment.project.as_ref())).await?;
        let target =
            serde_json::json!([settings.context, settings.endpoints, session.fleet.project()]).to_string();
        self.cluster.get_or_init(|| Cluster {
            session,
            uid,
            timeout: Duration::from_secs(timeout_s),
            target,
        });
        Ok(())
    }
}

fn session(settings: &Settings, mut around: Surroundings) -> Result<Session, Failure> {
    around.token = settings.token.clone().or(around.token);
    around.authority = settings.authority.clone().or(around.authority);
    // Unlike the command line, the provider has never accepted this, so it is refused with any context.
    if around.token.as_ref().is_some_and(|token| token.expose().trim().is_empty()) {
        return Err(
            Invalid::new("token", "is empty", "an API token, or neither token nor DUNLIN_API_TOKEN").into()
        );
    }
    if settings.context.is_some() && (settings.authority.is_some() || !settings.endpoints.is_empty()) {
        return Err(Invalid::new(
            "context",
            "cannot be combined with endpoints or authority",
            "one or the other",
        )
        .into());
    }
    open(&settings.endpoints, settings.context.as_deref(), &around, Format::Json).map_err(|failure| {
        match failure {
            Failure::Context(ContextError::Nowhere) => Failure::NoContext(
                "run `dunlin login`, or set endpoints, authority and token in the provider block",
            ),
            other => other,
        }
    })
}
