//! The `timeouts` block of a resource.

use std::time::Duration;

use dunlin_model::Invalid;
use jiff::SignedDuration;
use serde_json::Value;

use crate::schema::{Block, Field, Role, Type};
use crate::value::entries;

/// Highest limit, s: a day, as for tasks.
pub(crate) const TIMEOUT_S_MAX: u64 = 86_400;
/// Default time for a guest to shut down: more than the 90 s that systemd gives a service.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(120);

/// The limits of one change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timeouts {
    /// For each wait.
    pub(crate) wait: Duration,
    /// For a guest to shut down. Zero: it is powered off at once.
    pub(crate) shutdown: Duration,
}

impl Timeouts {
    /// Those of the change between two states. `default` is the provider's limit.
    pub(crate) fn of(prior: &Value, planned: &Value, default: Duration) -> Result<Self, Invalid> {
        let (operation, block) = match (prior, planned) {
            (_, Value::Null) => ("delete", &prior["timeouts"]),
            (Value::Null, _) => ("create", &planned["timeouts"]),
            _ => ("update", &planned["timeouts"]),
        };
        let wait = duration(block, operation)?.unwrap_or(default);
        Ok(Self { wait, shutdown: duration(block, "shutdown")?.unwrap_or(SHUTDOWN_TIMEOUT.min(wait / 2)) })
    }
}

pub(crate) fn field() -> Field {
    let limit = |(name, description)| Field::new(name, Type::Text, Role::Optional, description);
    let limits = [
        ("create", "Limit of each wait in a creation. Default: the provider's timeout_s."),
        ("update", "The same in an update."),
        ("delete", "The same in a deletion."),
        ("shutdown", "Time for the guest to shut down before it is powered off. Default: 2m."),
    ];
    let block = Type::Block(Block(limits.map(limit).into()));
    Field::new("timeouts", block, Role::Optional, "Time limits, such as 90s or 1h30m.")
}

/// An invalid limit must not get into the state, where it would block the deletion.
pub(crate) fn validate(config: &Value) -> Result<(), Invalid> {
    let block = &config["timeouts"];
    entries(block).try_for_each(|(name, _)| duration(block, name).map(drop))
}

fn duration(block: &Value, name: &str) -> Result<Option<Duration>, Invalid> {
    let Some(text) = block[name].as_str() else { return Ok(None) };
    let min_s = u64::from(name != "shutdown");
    let parsed = text.trim().to_lowercase().parse::<SignedDuration>().ok();
    match parsed.and_then(|signed| Duration::try_from(signed).ok()) {
        Some(limit) if (min_s..=TIMEOUT_S_MAX).contains(&limit.as_secs()) => Ok(Some(limit)),
        _ => Err(Invalid::new(
            format!("timeouts.{name}"),
            format!("{text:?} is not a time limit"),
            format!("{min_s}s to 24h, with units, such as 90s or 1h30m"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_operation_has_its_limit() {
        let state = json!({"timeouts": {"create": "1h30m", "delete": " 40S"}});
        let seconds = |prior, planned| {
            let found = Timeouts::of(prior, planned, Duration::from_secs(600)).unwrap();
            (found.wait.as_secs(), found.shutdown.as_secs())
        };
        assert_eq!(seconds(&Value::Null, &state), (5400, 120));
        assert_eq!(seconds(&state, &state), (600, 120));
        assert_eq!(seconds(&state, &Value::Null), (40, 20));
        for text in ["", "90", "-1m", "0s", "25h", "soon"] {
            assert_eq!(
                validate(&json!({"timeouts": {"delete": text}})).unwrap_err().field,
                "timeouts.delete"
            );
        }
    }
}
