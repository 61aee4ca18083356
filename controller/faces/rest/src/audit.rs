//! The audit log.

use axum::http::StatusCode;
use dunlin_model::{Invalid, Timestamp};
use dunlin_service::audit::Line;
use dunlin_service::calls::CALL_DEADLINE;
use dunlin_service::calls::audit_log::{self, AuditLines, AuditQuery};
use schemars::JsonSchema;
use serde::Serialize;

use super::incoming::Incoming;
use super::param::{AFTER_LINE, CONTROLLER, LINES, OF_VM, OUTCOME, SINCE, USER, VERB};
use super::{Rest, Served, json};

/// Lines of the audit log, the oldest first.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct AuditLog {
    items: Vec<Line>,
    /// Controllers that did not answer, whose lines are missing.
    missing: Vec<u64>,
    /// Whether more lines match.
    more: bool,
}

pub(super) fn list(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let since = Some(incoming.text(&SINCE)).filter(|text| !text.is_empty());
        let since = since.map(|text| serde_json::from_value::<Timestamp>(text.into())).transpose();
        let query = AuditQuery {
            controller: incoming.number(&CONTROLLER)?.unwrap_or(0),
            user: incoming.text(&USER),
            verb: incoming.text(&VERB),
            outcome: incoming.text(&OUTCOME),
            vm: incoming.text(&OF_VM),
            since_ms: since
                .map_err(|e| Invalid::new(SINCE.name, e.to_string(), "a time such as 2026-11-23T10:00:00Z"))?
                .map_or(0, |since| since.0),
            limit: incoming.number(&LINES)?.unwrap_or(0),
            after: incoming.number(&AFTER_LINE)?.unwrap_or(u64::MAX),
        };
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        let AuditLines { lines, missing, more } = audit_log::list(&rest.node, &call, &query).await?;
        // A damaged line matches no query, and is reported by `verify`.
        let items = lines.iter().filter_map(|line| serde_json::from_str(line).ok()).collect();
        Ok(json(StatusCode::OK, &AuditLog { items, missing, more }))
    })
}

pub(super) fn verify(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let controller = incoming.number(&CONTROLLER)?.unwrap_or(0);
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        Ok(json(StatusCode::OK, &audit_log::verify(&rest.node, &call, controller).await?))
    })
}
