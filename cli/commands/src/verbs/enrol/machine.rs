//! The requests with which `dunlin join` looks at a cluster, and makes its machine a controller of it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Fleet, IdentityFiles};
use dunlin_model::{ControllerId, ErrorCode, Fault, Identity, Invalid, Level, Name, Role, Timestamp};
use dunlin_pki::{Clock, JoinToken, KeyPair, Keyring, Ring, Trust};
use dunlin_proto::{Wire as _, v1};

use crate::args::MemberArg;
use crate::connect::connect;
use crate::failure::Failure;
use crate::verbs::controller;

/// Longest time for a connection with its handshake. Behind a firewall that drops packets it would take minutes to fail.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// What a connection to a controller has shown.
#[derive(Clone, Copy, Debug)]
pub struct Reached {
    /// The address of this machine on the way there.
    pub from: IpAddr,
    /// How far this machine's clock is ahead of the controller's, ms, give or take a second.
    pub ahead_ms: Option<i64>,
}

/// Trusts the cluster of the token, and no other.
pub(super) fn pinned(token: &JoinToken) -> Result<Arc<Keyring>, Failure> {
    let ring = Ring { shown: None, trust: Trust::Pinned(token.fingerprint.clone()), beside: Vec::new() };
    Ok(Keyring::new(ring, Clock::system())?)
}

/// Connects once to `host:port`, and checks that it is a controller of the token's cluster. The secret is not sent.
pub async fn probe(token: &JoinToken, address: &str) -> Result<Reached, Failure> {
    let keyring = pinned(token)?;
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let port = port.parse().map_err(|_| Invalid::new("controller", "it has no port", "host:port"))?;
    let dialer = keyring.dialer();
    let connected = tokio::time::timeout(PROBE_TIMEOUT, dialer.connect(host, port)).await;
    let connected = connected.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
    let from =
        connected.and_then(|stream| stream.get_ref().0.local_addr()).map_err(Failure::io(address))?.ip();
    // Every HTTP response has the server's time, also one that refuses a caller without a certificate.
    let fleet = Fleet::new(&[address.to_owned()], Some(&keyring))?;
    let date = fleet.identities(async |mut client| {
        let response = client.who_am_i(v1::WhoAmIRequest {}).await;
        let headers = response.as_ref().map_or_else(tonic::Status::metadata, tonic::Response::metadata);
        Ok(tonic::Response::new(headers.get("date").and_then(|date| http_date(date.to_str().ok()?))))
    });
    let ahead_ms = date.await?.and_then(|theirs| {
        Some(i64::try_from(Clock::system().now().0).ok()? - i64::try_from(theirs.0).ok()?)
    });
    Ok(Reached { from, ahead_ms })
}

/// Reads a time such as `Sun, 06 Nov 1994 08:49:37 GMT` (RFC 9110, 5.6.7).
fn http_date(text: &str) -> Option<Timestamp> {
    let [_, day, month, year, time, "GMT"] = text.split(' ').collect::<Vec<_>>()[..] else { return None };
    let month = MONTHS.iter().position(|name| *name == month)? + 1;
    serde_json::from_value(format!("{year}-{month:02}-{day}T{time}Z").into()).ok()
}

/// The certificate of a new controller, which is not stored yet.
#[derive(Debug)]
pub struct Admission {
    /// The number that the leader has chosen.
    pub id: ControllerId,
    credentials: v1::Credentials,
}

impl Admission {
    /// Exchanges the token for a certificate. The same key gets the same one again, although the token is used up by then.
    pub async fn request(token: &JoinToken, key: &KeyPair) -> Result<Self, Failure> {
        let request = v1::JoinRequest {
            token: token.secret.expose().to_owned(),
            role: Role::Controller.to_wire(),
            public_key: key.public().as_bytes().to_vec(),
            ..v1::JoinRequest::default()
        };
        let fleet = connect(&token.endpoints(), Some(&pinned(token)?))?;
        let response = fleet.identities(async |mut client| client.join(request.clone()).await).await;
        let credentials = response.map_err(|fault| {
            let advice = match fault.code {
                ErrorCode::Unauthenticated => "; create another with `dunlin token create --for`",
                ErrorCode::InvalidArgument => {
                    "; controllers before release 0.4 cannot assign controller IDs: upgrade them"
                }
                _ => "",
            };
            Fault { message: format!("{}{advice}", fault.message), ..fault }
        })?;
        match credentials.identity.parse()? {
            Identity::Controller(id) => Ok(Self { id, credentials }),
            other => Err(Failure::Local(format!("the cluster sent the certificate of {other}"))),
        }
    }

    pub fn store(&self, key: &KeyPair, files: &IdentityFiles) -> Result<(), Failure> {
        Ok(files.keep(key, &self.credentials)?)
    }
}

/// How far a controller is taken into the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seat {
    Learner,
    Voter,
}

/// Has the leader add the controller, and prints the progress. `fleet` shows that controller's certificate.
pub async fn add(fleet: &Fleet, own: &MemberArg, seat: Seat) -> Result<(), Failure> {
    let request = controller::addition(own.id.0, &own.api, own.raft.clone())?;
    controller::add(fleet, v1::AddControllerRequest { learner_only: seat == Seat::Learner, ..request }).await
}

/// Whether the membership has the controller at this raft address, and publishes this API address.
pub async fn is_recorded(fleet: &Fleet, own: &MemberArg) -> bool {
    let is_own = |one: &v1::ControllerState| {
        one.raft_endpoint == own.raft && one.api_endpoint.strip_prefix("https://") == Some(&own.api)
    };
    controller::state(fleet).await.is_ok_and(|state| state.controllers.iter().any(is_own))
}

/// Whether an admin of this name has a certificate.
pub async fn has_admin(fleet: &Fleet, name: &Name) -> Result<bool, Fault> {
    let all = fleet
        .identities(async |mut client| client.show_authorities(v1::ShowAuthoritiesRequest {}).await)
        .await?;
    let identity = Identity::Admin(name.clone()).to_string();
    Ok(all.holders.iter().any(|holder| holder.identity == identity && !holder.revoked))
}

/// The response of a controller that has no objection to a join.
#[derive(Clone, Debug)]
pub struct Consent {
    pub version: String,
    pub raft: String,
    /// The listeners that it cannot connect to, each with the error.
    pub unreachable: Vec<String>,
}

/// Has the controller at `address` check a join, and connect to the listeners. None: its release cannot do that.
pub async fn check_join(
    token: &JoinToken,
    address: &str,
    host_name: Option<&Name>,
    listeners: &[SocketAddr],
) -> Result<Option<Consent>, Failure> {
    let request = v1::CheckJoinRequest {
        token: token.secret.expose().to_owned(),
        role: token.role.to_wire(),
        host_name: host_name.map(ToString::to_string),
        level: Level::NEWEST.0,
        listeners: listeners.iter().map(ToString::to_string).collect(),
    };
    let fleet = connect(&[address.to_owned()], Some(&pinned(token)?))?;
    match fleet.setup(async |mut client| client.check_join(request.clone()).await).await {
        Ok(v1::CheckJoinResponse { version, raft_endpoint: raft, unreachable }) => {
            Ok(Some(Consent { version, raft, unreachable }))
        }
        // Releases up to 0.4 want a certificate for every call that they do not know, in these words.
        Err(fault) if fault.message.starts_with("no certificate was shown") => Ok(None),
        Err(fault) => Err(fault.into()),
    }
}

/// Whether the token names a controller at this address.
pub fn names(token: &JoinToken, address: SocketAddr) -> bool {
    token.controllers.iter().any(|known| known.parse() == Ok(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_dates() {
        assert_eq!(http_date("Sun, 06 Nov 1994 08:49:37 GMT"), Some(Timestamp(784_111_777_000)));
        assert_eq!(http_date("Sunday, 06-Nov-94 08:49:37 GMT"), None);
    }
}
