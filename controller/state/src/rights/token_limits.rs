//! Keeps an API token from giving access that lasts longer than the token does. Login sessions have no such limits.

use dunlin_model::rights::ApiToken;
use dunlin_model::{ErrorCode, Role};

use super::Subject;
use crate::command::{RightsSpec, RightsWrite, Write};
use crate::{Rejected, State};

impl State {
    /// The API token of this subject, if the cluster limits such tokens.
    #[must_use]
    pub fn limited_token(&self, subject: Subject) -> Option<&ApiToken> {
        let Subject::User { token, .. } = subject else { return None };
        let has_limits = self.cluster()?.spec.isolation.token_limits;
        self.api_token(token).filter(|token| has_limits && !token.spec.session)
    }

    /// Refuses a write by which the API token of this subject would outlive itself, or weaken two-factor login.
    pub fn refuse_lasting_access(&self, subject: Subject, write: &Write) -> Result<(), Rejected> {
        self.refuse_weaker_login(subject, write)?;
        let Some(token) = self.limited_token(subject) else { return Ok(()) };
        let Some(what) = self.lasting_access(token, write) else { return Ok(()) };
        let message = format!(
            "not allowed: the API token {} cannot {what}; that takes a login or the certificate of an admin",
            token.metadata.name
        );
        Err(Rejected::new(ErrorCode::Forbidden, message))
    }

    fn lasting_access(&self, token: &ApiToken, write: &Write) -> Option<String> {
        let own = &token.spec;
        match write.inner() {
            Write::Rights(RightsWrite::Create { spec: RightsSpec::ApiToken(new), .. })
                if new.user == own.user && new.expires > own.expires =>
            {
                Some(format!("create a token for its user that lasts beyond its own end, {}", own.expires))
            }
            Write::Rights(RightsWrite::SetPassword { user, .. })
                if self.user(*user).is_some_and(|user| user.metadata.name == own.user) =>
            {
                Some("change the password of its user".to_owned())
            }
            // Their certificates allow everything, and are renewed for ever.
            Write::CreateToken { role: role @ (Role::Admin | Role::Controller), .. } => {
                Some(format!("create a join token with the role {role}"))
            }
            Write::UpdateCluster { spec, .. } if !spec.isolation.token_limits => {
                Some("switch off the limits of API tokens".to_owned())
            }
            _ => None,
        }
    }
}
