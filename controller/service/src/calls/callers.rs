//! Finds out who calls, by certificate or token, before the request itself is read.

use std::net::IpAddr;
use std::sync::Arc;

use dunlin_model::{ErrorCode, Fault, Role, Secret};
use dunlin_state::Command;
use dunlin_state::rights::Subject;

use super::node::Node;
use crate::audit::Entry;
use crate::caller::{Caller, LOCAL_ADMIN, Peer, Via};
use crate::login::forwarded;
use crate::mint;

/// What a request says about its sender.
#[derive(Clone, Debug)]
pub struct Shown {
    pub peer: Option<Peer>,
    /// The address it comes from.
    pub address: String,
    pub bearer: Option<Secret>,
    /// The request had an authorization header, valid or not.
    pub tried: bool,
    pub correlation: Option<String>,
}

impl Shown {
    /// The caller, by the certificate alone.
    pub fn by_certificate(self) -> Caller {
        let nobody = Caller::nobody("log in first: `dunlin login USER`, or present a token or certificate");
        let correlation = self.correlation.unwrap_or_else(mint::suffix);
        let nobody = Caller { from: self.address, correlation, ..nobody };
        let Some(peer) = self.peer else { return nobody };
        let role = peer.identity.role();
        let subject = match role {
            Role::Host => Subject::Agent,
            Role::Controller => Subject::Controller,
            Role::Admin => Subject::Everything,
        };
        let name = peer.identity.to_string();
        let local = role == Role::Admin && name.ends_with(LOCAL_ADMIN) && peer.serial == 0;
        let via = if local { Via::Socket } else { Via::Certificate };
        Caller { subject: Ok(subject), name, via, peer: Some(peer), ..nobody }
    }
}

/// The address of the client, for a request from `peer` with this `X-Forwarded-For`.
pub fn forwarded_client(node: &Node, peer: IpAddr, forwarded_for: &str) -> IpAddr {
    let view = node.replica.read();
    view.cluster()
        .map_or(peer, |cluster| forwarded::client(peer, forwarded_for, &cluster.spec.login.trusted_proxies))
}

/// Finds out who calls: by the token if one is shown, or else by the certificate.
pub async fn recognise(node: &Arc<Node>, mut shown: Shown) -> Caller {
    let (tried, bearer) = (shown.tried, shown.bearer.take());
    let caller = shown.by_certificate();
    if !tried {
        return caller;
    }
    // A token counts even if a certificate is shown as well.
    let caller = Caller { via: Via::Token, name: String::new(), bearer, ..caller };
    let unknown = |why| Err(Fault::new(ErrorCode::Unauthenticated, why));
    let Some(token) = caller.bearer.clone() else {
        return Caller { subject: unknown("the authorization is not a Bearer token"), ..caller };
    };
    match whose(node, &token).await {
        Some((subject, name)) => Caller { subject: Ok(subject), name, ..caller },
        None => Caller { subject: unknown("the token is unknown or was revoked; log in again"), ..caller },
    }
}

/// The user whose token this is. A follower that does not know the token asks the leader first, since it may be new.
async fn whose(node: &Arc<Node>, token: &Secret) -> Option<(Subject, String)> {
    let sha256 = Secret::new(mint::sha256_hex(token.expose()));
    let mut view = node.replica.read();
    let mut subject = view.bearer(&sha256);
    if subject.is_none()
        && node.leading().is_none()
        && let Some(fresh) = node.news().await
    {
        subject = fresh.bearer(&sha256);
        view = fresh;
    }
    let Subject::User { user, token } = subject? else { return None };
    let now = node.time.now();
    if node.leading().is_some() && view.use_is_news(token, now) {
        let node = Arc::clone(node);
        tokio::spawn(async move {
            // People look for unused tokens by this. If it is lost, the next use is noted.
            let _ = node.replica.propose(&Command::NoteUse { token }).await;
        });
    }
    let name = view.user(user).map(|user| user.metadata.name.to_string());
    Some((Subject::User { user, token }, name.unwrap_or_default()))
}

/// Writes to the audit log that a caller was refused before the request was read. `path` is what was called.
pub fn note_refusal(node: &Node, caller: &Caller, verb: &str, path: &str, outcome: &str) {
    node.audit.refusal(Entry::of(caller, verb).about("", path, None).with_outcome(outcome));
}
