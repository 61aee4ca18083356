//! Decides which services a caller may use, by his certificate, before the request gets there.
//!
//! ```text
//!   valid certificate of a controller, which names a caller --> that caller
//!   any other valid certificate -----------------------------> its holder
//!   local socket --------------------------------------------> admin/local-socket
//!   no certificate, or one that is not valid ----------------> unknown: may join, log in, and read what is public;
//!                                                              with a token, may use the services for people
//! ```

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use dunlin_model::{ErrorCode, Fault, Identity, Role};
use dunlin_pki::{Refusal, Verified};
use dunlin_proto::GrpcFault as _;

use dunlin_service::caller::{AUTHORIZATION, CALLER, FORWARDED, LOCAL_ADMIN, Peer};
use dunlin_service::trust::Keys;

/// How the paths of gRPC services begin.
const GRPC: &str = "/dunlin.v1.";
/// How the paths of the REST API begin. Everybody may read what is beside it (health, the API's description, pages).
const REST: &str = "/v1/";
/// Added to the refusal of a caller who has shown nothing.
const LOG_IN: &str = ", and no token: log in first (`dunlin login USER`)";
/// What anybody may call: there the token or the password in the request is the proof.
const OPEN: &[&str] = &[
    "/dunlin.v1.Setup/CheckJoin",
    "/dunlin.v1.Identities/Join",
    "/dunlin.v1.Access/Login",
    "/dunlin.v1.Access/LoginByCode",
    "/dunlin.v1.Access/LoginByProvider",
    "/dunlin.v1.Access/RedeemLoginLink",
    "/dunlin.v1.Access/ShowProvider",
    "/v1/certificates/join",
    "/v1/login",
    "/v1/login/id-token",
    "/v1/login/link",
    "/v1/login/oidc",
    "/v1/login/oidc/callback",
];
/// What everybody with a valid certificate may call.
const EVERYBODYS: &[&str] =
    &["/dunlin.v1.Identities/Renew", "/dunlin.v1.Identities/WhoAmI", "/v1/certificates/renew"];
/// What an agent may call as well: its session and tunnels, the data of images, lists of images and templates (`List` looks at the
/// kind), its own removal, and the report that it is a copy.
const AGENTS: &[&str] = &[
    "/dunlin.v1.AgentGate/Session",
    "/dunlin.v1.AgentGate/Tunnel",
    "/dunlin.v1.AgentGate/CertifyMigration",
    "/dunlin.v1.AgentGate/FindLeftovers",
    "/dunlin.v1.Fleet/DownloadBlob",
    "/dunlin.v1.Fleet/List",
    "/dunlin.v1.Setup/Leave",
    "/dunlin.v1.Setup/ReportCopy",
];
/// What only an agent may call.
const AGENT_GATE: &str = "/dunlin.v1.AgentGate/";

/// How the caller on a connection has proved who he is. It is added to each request on the connection.
#[derive(Clone, Debug)]
pub(super) enum Arrival {
    /// By a certificate that was valid at the handshake.
    Proved(Verified),
    /// Not at all, or by a certificate that is not valid.
    Nobody(Refusal),
    /// By the local socket, which only root and the owner of the data directory can use.
    Local,
}

/// Adds the [`Peer`] to a request, or refuses it. With a token, a caller may use the services for people, which check the token.
pub(super) fn gate(keys: &Keys, request: &mut Request) -> Result<(), Fault> {
    let arrival = request.extensions().get::<Arrival>().cloned();
    let arrival = arrival.unwrap_or(Arrival::Nobody(Refusal::Missing));
    // Only other controllers pass requests on.
    let relay = matches!(&arrival, Arrival::Proved(by) if by.identity.role() == Role::Controller && keys.admit(by).is_ok());
    if !relay {
        request.headers_mut().remove(FORWARDED);
    }
    let who = who(keys, &arrival, request.headers())?;
    request.headers_mut().remove(CALLER);
    let token = request.headers().contains_key(AUTHORIZATION);
    if let Ok(peer) = &who {
        request.extensions_mut().insert(peer.clone());
    }
    allowed(request.uri().path(), who.as_ref().map_err(Clone::clone), token)
}

/// Who makes a request. An inner error says why that is not known.
fn who(keys: &Keys, arrival: &Arrival, headers: &HeaderMap) -> Result<Result<Peer, Refusal>, Fault> {
    let shown = match arrival {
        Arrival::Proved(shown) => shown,
        Arrival::Nobody(refusal) => return Ok(Err(refusal.clone())),
        Arrival::Local => {
            let name = LOCAL_ADMIN.parse().expect("a word is a name");
            return Ok(Ok(Peer { identity: Identity::Admin(name), serial: 0, via: None }));
        }
    };
    if let Err(refusal) = keys.admit(shown) {
        return Ok(Err(refusal));
    }
    let Identity::Controller(by) = shown.identity else {
        return Ok(Ok(Peer { identity: shown.identity.clone(), serial: shown.serial, via: None }));
    };
    match headers.get(CALLER) {
        Some(caller) => {
            let caller: Peer = caller.to_str().unwrap_or_default().parse()?;
            let named =
                Verified { identity: caller.identity.clone(), serial: caller.serial, anchor: String::new() };
            Ok(keys.admit(&named).map(|()| Peer { via: Some(by), ..caller }))
        }
        None if headers.contains_key(FORWARDED) => Ok(Err(Refusal::Missing)),
        None => Ok(Ok(Peer { identity: shown.identity.clone(), serial: shown.serial, via: None })),
    }
}

/// Whether anybody may call this path.
pub fn is_open(path: &str) -> bool {
    !path.starts_with(GRPC) && !path.starts_with(REST) || OPEN.contains(&path)
}

/// Whether only the certificate counts for this path, even if a token is shown as well.
pub(super) fn goes_by_certificate(path: &str) -> bool {
    EVERYBODYS.contains(&path)
}

/// Whether this caller may call this path.
fn allowed(path: &str, who: Result<&Peer, Refusal>, token: bool) -> Result<(), Fault> {
    if is_open(path) {
        return Ok(());
    }
    if who.is_err() && token && !path.starts_with(AGENT_GATE) && !EVERYBODYS.contains(&path) {
        return Ok(());
    }
    let peer = who.map_err(|refusal| {
        let way = if matches!(refusal, Refusal::Missing) { LOG_IN } else { "" };
        Fault { message: format!("{refusal}{way}"), ..dunlin_service::fault::unauthenticated(&refusal) }
    })?;
    let may = EVERYBODYS.contains(&path)
        || match peer.identity.role() {
            Role::Host => AGENTS.contains(&path),
            Role::Admin | Role::Controller => !path.starts_with(AGENT_GATE),
        };
    if may {
        return Ok(());
    }
    let message = format!("{} may not call {}", peer.identity, path.trim_start_matches('/'));
    Err(Fault::new(ErrorCode::Forbidden, message))
}

/// The answer to a caller who is refused, in the protocol of the request.
pub(super) fn refused(request: &Request, fault: Fault) -> Response {
    tracing::debug!(path = request.uri().path(), code = %fault.code, message = fault.message, "refused at the gate");
    let speaks_grpc = request
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    if speaks_grpc {
        return fault.into_status().into_http::<Body>();
    }
    let status = StatusCode::from_u16(fault.code.http()).unwrap_or(StatusCode::FORBIDDEN);
    let problem = serde_json::json!({
        "type": format!("urn:dunlin:error:{}", fault.code),
        "title": fault.code.meaning(),
        "status": status.as_u16(),
        "detail": fault.message,
        "code": fault.code.as_str(),
        "retryable": fault.code.retryable(),
    });
    let kind = [(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"))];
    let mut response = (status, kind, problem.to_string()).into_response();
    response.extensions_mut().insert(fault.code);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(identity: &str) -> Peer {
        Peer { identity: identity.parse().unwrap(), serial: 7, via: None }
    }

    /// Each role can call what it needs and nothing else, and an unknown caller only what is open to everybody.
    #[test]
    fn roles_reach_what_they_need() {
        let (admin, one) = (peer("admin/ada"), peer("controller/1"));
        let host = peer("host/6e1d0c46-6a6b-4dd2-a1a6-0f8e5f6c9d01");
        let check = |path: &str, nobody: bool, as_host: bool, as_admin: bool| {
            assert_eq!(allowed(path, Err(Refusal::Expired), false).is_ok(), nobody, "nobody: {path}");
            for (who, may) in [(&host, as_host), (&admin, as_admin), (&one, as_admin)] {
                let found = allowed(path, Ok(who), false).map_err(|fault| fault.code);
                let expected = if may { Ok(()) } else { Err(ErrorCode::Forbidden) };
                assert_eq!(found, expected, "{who}: {path}");
            }
        };
        check("/dunlin.v1.Identities/Join", true, true, true);
        check("/dunlin.v1.Identities/Renew", false, true, true);
        check("/dunlin.v1.Identities/Rotate", false, false, true);
        check("/dunlin.v1.AgentGate/Session", false, true, false);
        check("/dunlin.v1.AgentGate/CertifyMigration", false, true, false);
        check("/dunlin.v1.Fleet/DownloadBlob", false, true, true);
        check("/dunlin.v1.Fleet/UploadBlob", false, false, true);
        check("/dunlin.v1.Fleet/CreateToken", false, false, true);
        check("/dunlin.v1.Advisor/Explain", false, false, true);
        check("/v1/vms", false, false, true);
        check("/healthz", true, true, true);
        for (path, may) in
            [("/v1/vms", true), ("/dunlin.v1.Fleet/List", true), ("/dunlin.v1.AgentGate/Session", false)]
        {
            assert_eq!(allowed(path, Err(Refusal::Missing), true).is_ok(), may, "with a token: {path}");
        }
        assert!(
            allowed("/v1/vms", Ok(&host), true).is_err(),
            "an agent stays one, whatever it shows besides"
        );
        let refused = allowed("/v1/vms", Err(Refusal::Expired), false).unwrap_err();
        assert_eq!(
            (refused.code, refused.message.as_str()),
            (ErrorCode::Unauthenticated, "the certificate has expired")
        );
    }
}
