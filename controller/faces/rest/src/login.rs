//! Logins and logouts. A program gets the token of its session; a browser gets it in a cookie that no script can read.

use axum::http::{HeaderName, StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse as _, Response};
use dunlin_front::browser::SESSION_COOKIE;
use dunlin_model::invalid::shortened;
use dunlin_model::login::ProviderRefusal;
use dunlin_model::{ErrorCode, Fault, Invalid, Secret, Timestamp, hex};
use dunlin_service::calls::accounts::{self, LogIn, LogInByProvider, SESSION_TTL_S, Session};
use dunlin_service::calls::{CALL_DEADLINE, Question, ask};
use dunlin_service::login::CodeFlow;
use dunlin_service::mint;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::incoming::Incoming;
use super::param::{CODE, ERROR, ERROR_DESCRIPTION, RETURN_TO, STATE};
use super::problem::Refused;
use super::{Rest, Served, json};

/// The path to which the identity provider sends browsers back.
pub(super) const CALLBACK: &str = "/v1/login/oidc/callback";
/// The cookie of a browser that is logging in at the provider: the secret of that login, a dot, and the path to return to, as hex.
const FLOW_COOKIE: &str = "__Host-dunlin-login";
/// Time for the login at the provider, with a second factor, s.
const FLOW_TTL_S: u64 = 600;
/// Longest path to return to, bytes: as hex it has to fit into a cookie of 4 KiB.
const RETURN_TO_BYTES_MAX: usize = 1_500;
/// The cookie from which the portal reads why a login at the provider has failed, as hex. Unlike a query, no link can set it.
const ERROR_COOKIE: &str = "__Host-dunlin-login-error";
/// Longest message in it, bytes: nginx takes 4 KiB for all headers of a response.
const ERROR_BYTES_MAX: usize = 1_000;

/// How one can log in, besides by password.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct LoginMethods {
    /// The OpenID Connect provider, if the cluster has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    provider: Option<Provider>,
    /// The `Host` of this request as it arrived. If a proxy has changed it, browsers cannot open websockets.
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<String>,
}

/// An OpenID Connect provider.
#[derive(Debug, Serialize, JsonSchema)]
struct Provider {
    issuer: String,
    /// The client id of this cluster there.
    client_id: String,
    /// The scopes to request.
    scope: String,
}

pub(super) fn methods(rest: &Rest, incoming: Incoming) -> Served<'_> {
    let provider = rest.node.config.provider.clone();
    let provider = provider.map(|known| Provider {
        issuer: known.issuer,
        client_id: known.client_id,
        scope: known.scope,
    });
    Box::pin(async move {
        let host = incoming.authority().ok().map(str::to_owned);
        Ok(json(StatusCode::OK, &LoginMethods { provider, host }))
    })
}

/// A login by password.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LoginBody {
    user: String,
    #[schemars(with = "String")]
    password: Secret,
    /// With two-factor login: a code of the authenticator app, or a recovery code. If it is needed and missing, the problem has the `field` `code`.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    code: Option<Secret>,
    /// Put the token into a cookie instead of the response.
    #[serde(default)]
    cookie: bool,
}

/// A login with an ID token of the identity provider.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct IdTokenBody {
    #[schemars(with = "String")]
    id_token: Secret,
    /// The nonce in the token is `sha256.` and the SHA-256 of this text, as base64url without padding.
    #[schemars(with = "String")]
    nonce_secret: Secret,
}

/// A session that has begun.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Session")]
pub(super) struct SessionShown {
    user: String,
    expires: Timestamp,
    /// To be sent as `Authorization: Bearer TOKEN`. Absent if it is in a cookie.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

pub(super) fn by_password(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let LoginBody { user, password, code, cookie } = incoming.body().await?;
        let login = LogIn { user, password, code: code.unwrap_or_default() };
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        Ok(begun(ask(&rest.node, &call, &Question::LogIn(login)).await?, cookie))
    })
}

pub(super) fn by_id_token(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let IdTokenBody { id_token, nonce_secret } = incoming.body().await?;
        let login = LogInByProvider {
            id_token,
            nonce: String::new(),
            nonce_secret: nonce_secret.expose().to_owned(),
        };
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        Ok(begun(ask(&rest.node, &call, &Question::LogInByProvider(login)).await?, false))
    })
}

fn begun(Session { token, user, expires, .. }: Session, in_cookie: bool) -> Response {
    let cookie = in_cookie.then(|| session_cookie(&token, SESSION_TTL_S));
    let session = SessionShown { user, expires, token: (!in_cookie).then_some(token) };
    (AppendHeaders(cookie), json(StatusCode::OK, &session)).into_response()
}

pub(super) fn logout(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        ask::<()>(&rest.node, &call, &Question::LogOut).await?;
        Ok((StatusCode::NO_CONTENT, [session_cookie("", 0)]).into_response())
    })
}

/// Sends a browser to the provider.
pub(super) fn begin_at_provider(rest: &Rest, incoming: Incoming) -> Served<'_> {
    or_login_page(incoming.is_navigation(), async move {
        let return_to = own_path(incoming.text(&RETURN_TO))?;
        let flow = flow(&incoming, mint::secret())?;
        let url = accounts::provider(&rest.node)?.authorization_url(&flow).await?;
        let value = format!("{}.{}", flow.secret.expose(), hex::encode(return_to.as_bytes()));
        Ok((StatusCode::SEE_OTHER, [(header::LOCATION, url), flow_cookie(&value, FLOW_TTL_S)])
            .into_response())
    })
}

/// Begins the session of a browser that the provider has sent back.
pub(super) fn callback(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    or_login_page(incoming.is_navigation(), async move {
        let refuse = |message: String| Refused::from(Fault::new(ErrorCode::Unauthenticated, message));
        let (secret, return_to) =
            incoming.cookie(FLOW_COOKIE).and_then(read_flow_cookie).ok_or_else(|| {
                refuse("no login was started in this browser, or it timed out; log in again".to_owned())
            })?;
        let (state, code) = (incoming.text(&STATE), incoming.text(&CODE));
        let refusal = ProviderRefusal {
            error: incoming.text(&ERROR),
            error_description: incoming.text(&ERROR_DESCRIPTION),
        };
        let code = if code.is_empty() { Err(refusal) } else { Ok(code) };
        let (flow, call) = (flow(&incoming, secret)?, incoming.call(&rest.node, CALL_DEADLINE)?);
        let session = accounts::finish_code_flow(&rest.node, &call, &flow, &state, code).await?;
        let headers = [
            (header::LOCATION, return_to),
            session_cookie(&session.token, SESSION_TTL_S),
            flow_cookie("", 0),
        ];
        Ok((StatusCode::SEE_OTHER, AppendHeaders(headers)).into_response())
    })
}

/// Sends a browser whose login has failed back to the portal, which shows the reason.
fn or_login_page<'a>(
    is_browser: bool,
    step: impl Future<Output = Result<Response, Refused>> + Send + 'a,
) -> Served<'a> {
    Box::pin(async move {
        match step.await {
            Err(refused) if is_browser => {
                let reason = hex::encode(shortened(refused.message(), ERROR_BYTES_MAX).as_bytes());
                let cookie = format!("{ERROR_COOKIE}={reason}; Max-Age=60; Path=/; Secure; SameSite=Lax");
                Ok((
                    StatusCode::SEE_OTHER,
                    [(header::LOCATION, "/".to_owned()), (header::SET_COOKIE, cookie)],
                )
                    .into_response())
            }
            result => result,
        }
    })
}

fn flow(incoming: &Incoming, secret: String) -> Result<CodeFlow, Invalid> {
    Ok(CodeFlow {
        secret: Secret::new(secret),
        redirect_uri: format!("https://{}{CALLBACK}", incoming.authority()?),
    })
}

fn read_flow_cookie(value: &str) -> Option<(String, String)> {
    let (secret, path) = value.split_once('.')?;
    Some((secret.to_owned(), own_path(String::from_utf8(hex::decode(path)?).ok()?).ok()?))
}

/// Refuses everything that a browser could take for the address of another site.
fn own_path(path: String) -> Result<String, Invalid> {
    if path.is_empty() {
        return Ok("/".to_owned());
    }
    let is_plain = path.len() <= RETURN_TO_BYTES_MAX
        && path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_plain && path.starts_with('/') && !path.starts_with("//") {
        return Ok(path);
    }
    Err(Invalid::new(
        RETURN_TO.name,
        "is not a path on this controller",
        "a percent-encoded path such as /vms/web",
    ))
}

fn session_cookie(token: &str, ttl_s: u64) -> (HeaderName, String) {
    (
        header::SET_COOKIE,
        format!("{SESSION_COOKIE}={token}; Max-Age={ttl_s}; Path=/; Secure; HttpOnly; SameSite=Strict"),
    )
}

/// Not `Strict`, because the browser has to send it when it comes from the provider's site.
fn flow_cookie(value: &str, ttl_s: u64) -> (HeaderName, String) {
    (
        header::SET_COOKIE,
        format!("{FLOW_COOKIE}={value}; Max-Age={ttl_s}; Path=/; Secure; HttpOnly; SameSite=Lax"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_returns_to_no_other_site() {
        assert_eq!(own_path(String::new()).as_deref(), Ok("/"));
        assert_eq!(own_path("/vms?search=a%20b".into()).as_deref(), Ok("/vms?search=a%20b"));
        for path in [
            "https://other.example",
            "//other.example",
            "/\\other.example",
            "/\t/other.example",
            "vms",
            "/a\r\nb: c",
        ] {
            assert!(own_path(path.into()).is_err(), "{path:?}");
        }
    }
}
