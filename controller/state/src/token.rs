//! One-time join tokens, by which hosts, controllers and admins join.

use dunlin_model::{ErrorCode, Role, Timestamp};

use crate::draft::Draft;
use crate::state::Token;
use crate::{Rejected, State};

/// Limit on unused join tokens. Each lets one host, controller or admin join.
pub(crate) const TOKENS_MAX: usize = 1_024;

impl State {
    /// Is there an unused token with this hash?
    #[must_use]
    pub fn has_token(&self, sha256: &str) -> bool {
        self.tokens.contains_key(sha256)
    }

    /// Refuses a token that is unknown, expired or for another role.
    pub fn check_token(&self, sha256: &str, role: Role, now: Timestamp) -> Result<(), Rejected> {
        match self.tokens.get(sha256) {
            Some(token) if token.expires <= now => {
                Err(Rejected::new(ErrorCode::Unauthenticated, "the token has expired"))
            }
            Some(token) if token.role != role => {
                let message = format!("the token is for the role {}, not for {role}", token.role);
                Err(Rejected::new(ErrorCode::Forbidden, message))
            }
            Some(_) => Ok(()),
            None => {
                let message = "the token is unknown or was used before";
                Err(Rejected::new(ErrorCode::Unauthenticated, message))
            }
        }
    }
}

pub(crate) fn create(
    draft: &mut Draft,
    sha256: &str,
    role: Role,
    expires: Timestamp,
) -> Result<(), Rejected> {
    drop_expired(draft);
    let tokens = &mut draft.state.tokens;
    if tokens.len() >= TOKENS_MAX {
        let message = format!(
            "there are already {TOKENS_MAX} unused join tokens, the most allowed; wait until some are used or expire"
        );
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    tokens.insert(sha256.to_owned(), Token { role, expires });
    let uid = draft.state.cluster().map(|cluster| cluster.metadata.uid);
    let uid = uid.ok_or_else(|| Rejected::new(ErrorCode::WrongState, "the cluster is not founded yet"))?;
    draft.take::<dunlin_model::cluster::Cluster>(uid).map(drop)
}

/// Drops expired tokens.
pub(crate) fn drop_expired(draft: &mut Draft) {
    let now = draft.now();
    let tokens = &mut draft.state.tokens;
    let old = tokens.iter().filter(|(_, token)| token.expires <= now);
    let old: Vec<String> = old.map(|(sha256, _)| sha256.clone()).collect();
    for sha256 in old {
        tokens.remove(&sha256);
    }
}

pub(crate) fn check(draft: &Draft, sha256: &str, role: Role) -> Result<(), Rejected> {
    draft.state.check_token(sha256, role, draft.now())
}
