//! Checks the rules for passwords, and the two-factor login of users.

use dunlin_model::Level;
use dunlin_model::numbers::listed;
use dunlin_model::rights::User;
use dunlin_state::State;

use super::{Finding, Grade, say};

/// Replacing a lost phone takes two recovery codes: one to log in, and one to disable the old key.
const RECOVERY_CODES_MIN: u64 = 2;

pub(super) fn logins(state: &State, found: &mut Vec<Finding>) {
    let Some(cluster) = state.cluster().filter(|_| state.level() >= Level::LOGINS) else { return };
    let mut warn = |what: String, advice: &str| say(found, Grade::Warning, "login", "cluster", what, advice);
    if !cluster.spec.login.strict_passwords {
        let what = "trivial passwords are accepted, and users can change theirs without the old one";
        warn(what.to_owned(), "run `dunlin cluster set --strict-passwords on` (see `dunlin manual login`)");
    }
    if let Some(names) = users(state, |user| state.must_enrol(user)) {
        let advice =
            "have them log in, or disable them: until then, anybody with their password can set it up";
        warn(format!("two-factor login is required but not set up for {names}"), advice);
    }
    let lacks_codes = |user: &User| {
        user.status.two_factor.as_ref().is_some_and(|status| status.recovery_codes < RECOVERY_CODES_MIN)
    };
    if let Some(names) = users(state, lacks_codes) {
        let advice =
            "have them create new ones in the portal, or with `dunlin user two-factor recovery-codes`";
        warn(format!("recovery codes are running out for {names}"), advice);
    }
}

/// The names of those who can log in with a password, and are affected.
fn users(state: &State, is_affected: impl Fn(&User) -> bool) -> Option<String> {
    let affected = state
        .users()
        .filter(|user| !user.spec.disabled && user.status.password_set.is_some() && is_affected(user));
    listed(affected.map(|user| &user.metadata.name))
}
