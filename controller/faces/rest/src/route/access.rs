//! Routes for logins, accounts, API tokens and the audit log.

use axum::http::Method;
use dunlin_model::Kind;
use dunlin_model::login::{
    LinkRedemption, LoginLink, NewLoginLink, Reauthentication, RecoveryCodes, TwoFactorEnrolment,
    TwoFactorKey,
};
use dunlin_service::calls::accounts::Account;
use dunlin_service::calls::audit_log::Verified;

use super::{Answers, Route, Takes, act, empty, schema};
use crate::accounts::{ApiTokenBody, NewToken, PasswordBody};
use crate::audit::AuditLog;
use crate::login::{IdTokenBody, LoginBody, LoginMethods, SessionShown};
use crate::param::{
    AFTER_LINE, CODE, CONTROLLER, ERROR, ERROR_DESCRIPTION, LINES, OF_VM, OUTCOME, RETURN_TO, SINCE, STATE,
    USER, VERB,
};
use crate::{accounts, audit, login, login_changes};

pub(super) fn of_logins() -> Vec<Route> {
    vec![
        act(
            (Method::GET, "/v1/login"),
            None,
            ("get_login_methods", "List the available login methods"),
            &[],
            (Takes::Nothing, Answers::Json(schema::<LoginMethods>)),
            login::methods,
        ),
        act(
            (Method::POST, "/v1/login"),
            None,
            ("login", "Begin a session with a password"),
            &[],
            (Takes::Json(schema::<LoginBody>), Answers::Json(schema::<SessionShown>)),
            login::by_password,
        ),
        act(
            (Method::POST, "/v1/login/id-token"),
            None,
            ("login_by_id_token", "Begin a session with an ID token from the identity provider"),
            &[],
            (Takes::Json(schema::<IdTokenBody>), Answers::Json(schema::<SessionShown>)),
            login::by_id_token,
        ),
        empty(
            303,
            act(
                (Method::GET, "/v1/login/oidc"),
                None,
                ("begin_oidc_login", "Redirect a browser to the identity provider"),
                &[&RETURN_TO],
                (Takes::Nothing, Answers::Nothing),
                login::begin_at_provider,
            ),
        ),
        // Providers add parameters of their own.
        Route {
            status: 303,
            ignores_unknown: true,
            ..act(
                (Method::GET, login::CALLBACK),
                None,
                ("finish_oidc_login", "Complete a browser login after the identity provider redirects back"),
                &[&CODE, &STATE, &ERROR, &ERROR_DESCRIPTION],
                (Takes::Nothing, Answers::Nothing),
                login::callback,
            )
        },
        empty(
            204,
            act(
                (Method::POST, "/v1/logout"),
                None,
                ("logout", "End the session"),
                &[],
                (Takes::Nothing, Answers::Nothing),
                login::logout,
            ),
        ),
    ]
}

pub(super) fn of_accounts() -> Vec<Route> {
    vec![
        act(
            (Method::GET, "/v1/account"),
            None,
            ("get_account", "Show who the caller is, and what the caller may do"),
            &[],
            (Takes::Nothing, Answers::Json(schema::<Account>)),
            accounts::show,
        ),
        empty(
            204,
            act(
                (Method::PUT, "/v1/users/{name}/password"),
                Some(Kind::User),
                ("set_password", "Set the password of a user, which ends all sessions of that user"),
                &[],
                (Takes::Json(schema::<PasswordBody>), Answers::Nothing),
                accounts::set_password,
            ),
        ),
        Route {
            status: 201,
            ..act(
                (Method::POST, "/v1/api-tokens"),
                Some(Kind::ApiToken),
                ("create_api_token", "Create an API token; it is shown only once"),
                &[],
                (Takes::Json(schema::<ApiTokenBody>), Answers::Json(schema::<NewToken>)),
                accounts::create_api_token,
            )
        },
        act(
            (Method::GET, "/v1/audit"),
            None,
            ("list_audit", "List the newest lines of the audit log"),
            &[&USER, &VERB, &OUTCOME, &OF_VM, &SINCE, &LINES, &CONTROLLER, &AFTER_LINE],
            (Takes::Nothing, Answers::Json(schema::<AuditLog>)),
            audit::list,
        ),
        act(
            (Method::GET, "/v1/audit/check"),
            None,
            ("verify_audit", "Check that no line in a controller's audit log was changed or removed"),
            &[&CONTROLLER],
            (Takes::Nothing, Answers::Json(schema::<Verified>)),
            audit::verify,
        ),
    ]
}

pub(super) fn of_login_links() -> Vec<Route> {
    vec![
        act(
            (Method::POST, "/v1/login-links"),
            None,
            ("create_login_link", "Create a link with which a password can be set, once"),
            &[],
            (Takes::Json(schema::<NewLoginLink>), Answers::Json(schema::<LoginLink>)),
            login_changes::create_login_link,
        ),
        empty(
            204,
            act(
                (Method::POST, "/v1/login/link"),
                None,
                ("redeem_login_link", "Set a password with a login link"),
                &[],
                (Takes::Json(schema::<LinkRedemption>), Answers::Nothing),
                login_changes::redeem_login_link,
            ),
        ),
    ]
}

pub(super) fn of_two_factor() -> Vec<Route> {
    vec![
        act(
            (Method::POST, "/v1/account/two-factor/key"),
            None,
            ("create_two_factor_key", "Generate a key for an authenticator app; nothing is stored"),
            &[],
            (Takes::Nothing, Answers::Json(schema::<TwoFactorKey>)),
            login_changes::create_two_factor_key,
        ),
        act(
            (Method::POST, "/v1/account/two-factor/enable"),
            None,
            ("enable_two_factor", "Set up two-factor login, which ends the caller's other sessions"),
            &[],
            (Takes::Json(schema::<TwoFactorEnrolment>), Answers::Json(schema::<RecoveryCodes>)),
            login_changes::enable_two_factor,
        ),
        act(
            (Method::POST, "/v1/account/two-factor/recovery-codes"),
            None,
            ("renew_recovery_codes", "Replace the caller's recovery codes"),
            &[],
            (Takes::Json(schema::<Reauthentication>), Answers::Json(schema::<RecoveryCodes>)),
            login_changes::renew_recovery_codes,
        ),
        empty(
            204,
            act(
                (Method::POST, "/v1/account/two-factor/disable"),
                None,
                ("disable_two_factor", "Remove the caller's second factor"),
                &[],
                (Takes::Json(schema::<Reauthentication>), Answers::Nothing),
                login_changes::disable_two_factor,
            ),
        ),
        empty(
            204,
            act(
                (Method::DELETE, "/v1/users/{name}/two-factor"),
                Some(Kind::User),
                ("reset_two_factor", "Remove the second factor of another user, whose sessions end"),
                &[],
                (Takes::Nothing, Answers::Nothing),
                login_changes::reset_two_factor,
            ),
        ),
    ]
}
