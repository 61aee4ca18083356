//! Certificates of hosts, controllers and admins: issues, renews and revokes them, and replaces the authorities that sign them.

use dunlin_model::meta::validate_labels;
use dunlin_model::rights::Verb;
use dunlin_model::{
    ControllerId, ErrorCode, Fault, HostId, Identity, Invalid, Kind, Labels, Level, Name, Role, Timestamp,
};
use dunlin_pki::{KeyPair, PublicKey, Shown, fingerprint, pem_certificates};
use dunlin_state::rights::Scope;
use dunlin_state::{Command, State, Trust, TrustChange};
use schemars::JsonSchema;
use serde::Serialize;

use super::call::{CALL_DEADLINE, Call};
use super::leader::{self, Consistency};
use super::node::Node;
use super::question::Question;
use super::signing::{self, Certified, certify};
use super::{access, commit, members, names};
use crate::audit::Entry;
use crate::caller::{Caller, LOCAL_ADMIN, Peer};
use crate::{fault, mint};

/// Longest secret of a join token, bytes: those of this cluster have 64.
const SECRET_BYTES_MAX: usize = 256;

/// Stands for a controller that leaves its number to the leader. No controller has it.
const UNNUMBERED: Identity = Identity::Controller(ControllerId(0));

/// A request to join the cluster with a token.
#[derive(Clone, Debug)]
pub struct Joining {
    /// The secret in the join token.
    pub token: String,
    pub identity: Identity,
    /// Name of a host. Controllers and admins have theirs in `identity`.
    pub name: String,
    /// Labels of a host.
    pub labels: Labels,
    pub key: PublicKey,
    /// For an admin: the controller on whose machine the certificate is kept.
    pub controller: Option<ControllerId>,
}

impl Joining {
    /// Reads a request to join, and refuses an invalid one before the leader gets it.
    pub fn read(
        token: String,
        (role, name, host_uid): (Role, String, &str),
        labels: Labels,
        public_key: &[u8],
    ) -> Result<Self, Invalid> {
        if token.is_empty() || token.len() > SECRET_BYTES_MAX {
            let problem = format!("{} bytes", token.len());
            return Err(Invalid::new("token", problem, "the token secret exactly as it was printed"));
        }
        let valid_name = || name.parse::<Name>().map_err(|e| Invalid { field: "name".to_owned(), ..e });
        let identity = match role {
            Role::Host => {
                validate_labels(&labels)?;
                valid_name()?;
                Identity::Host(host_uid.parse().map_err(|e| Invalid { field: "host_uid".to_owned(), ..e })?)
            }
            Role::Controller if name.is_empty() => UNNUMBERED,
            Role::Controller => {
                let wrong = || Invalid::new("name", format!("{name:?}"), "a controller ID");
                Identity::Controller(ControllerId(name.parse().ok().filter(|id| *id > 0).ok_or_else(wrong)?))
            }
            Role::Admin if name == LOCAL_ADMIN => {
                let problem = format!("{LOCAL_ADMIN} is reserved for the local socket");
                return Err(Invalid::new("name", problem, "another name"));
            }
            Role::Admin => Identity::Admin(valid_name()?),
        };
        Ok(Self { token, identity, name, labels, key: PublicKey::parse(public_key)?, controller: None })
    }

    /// The same request, for a certificate that is kept on the machine of the controller with this number. 0: of none.
    pub fn on_machine_of(self, controller: u64) -> Result<Self, Invalid> {
        if controller > 0 && self.identity.role() != Role::Admin {
            return Err(Invalid::new("controller", "is only for admins", "0"));
        }
        Ok(Self { controller: (controller > 0).then_some(ControllerId(controller)), ..self })
    }
}

/// Issues the next certificate of the caller, for this key.
pub async fn renew_for(node: &Node, call: &Call, public_key: &[u8]) -> Result<Credentials, Fault> {
    leader::ask(node, call, &Question::Renew(PublicKey::parse(public_key)?)).await
}

/// A certificate, with all that its holder needs to use it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Credentials {
    pub identity: String,
    /// The certificate, PEM.
    pub certificate: String,
    pub issued: Timestamp,
    pub expires: Timestamp,
    /// Certificates of the authorities, PEM; the last one signs.
    pub authorities: String,
    pub cluster_uid: String,
    /// Endpoints of all controllers.
    pub controllers: Vec<String>,
}

/// Whose certificates are to be refused from now on.
#[derive(Clone, Debug)]
pub struct Revocation {
    pub role: Role,
    pub name: String,
}

/// Whose certificates were revoked.
#[derive(Clone, Debug)]
pub struct Revoked(pub String);

/// The authorities, and the holders of their certificates.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Authorities {
    pub authorities: Vec<AuthorityInfo>,
    pub holders: Vec<HolderInfo>,
}

/// One authority.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct AuthorityInfo {
    pub id: String,
    pub fingerprint: String,
    pub made: Timestamp,
    pub expires: Timestamp,
    /// How many holders have a certificate of it that has not expired.
    pub users: u64,
}

/// A holder of certificates, described by the newest one.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct HolderInfo {
    pub identity: String,
    /// Name of a host; empty for others.
    pub name: String,
    pub serial: u64,
    pub authority: String,
    pub expires: Timestamp,
    pub revoked: bool,
}

/// Lists the authorities and the holders of their certificates.
pub async fn show(node: &Node, call: &Call) -> Result<Authorities, Fault> {
    let view = leader::view(node, call, Consistency::Linearizable).await?;
    let right = (Verb::Read, Kind::Cluster, Scope::Fleet);
    access::authorise(node, &call.caller, &view, right, "authorities")?;
    Ok(shown(node, &view))
}

/// Renews the certificate of this controller, which the leader signs.
pub async fn renew_own(node: &Node) -> Result<(), Fault> {
    let key = KeyPair::generate().map_err(fault::internal)?;
    let call = Call::own(node.keys.me(), CALL_DEADLINE);
    let given: Credentials = leader::ask(node, &call, &Question::Renew(key.public())).await?;
    let Credentials { certificate, issued, expires, .. } = given;
    node.keys.show(Shown { key: key.to_pem(), certificate, issued, expires }).map_err(fault::internal)
}

/// The certificates of all authorities that the cluster trusts, PEM; the last one signs.
pub(super) fn authorities(trust: &Trust) -> String {
    trust.authorities().iter().map(|known| known.certificate.as_str()).collect()
}

/// Whether the token or the one who joins is known. Requests with tokens that were made up must not get into the replicated log.
async fn is_expected(
    node: &Node,
    token_sha256: &str,
    identity: &Identity,
    key: &PublicKey,
) -> Result<bool, Fault> {
    let key = key.sha256();
    let expected = |state: &State| {
        let known = matches!(identity, Identity::Host(uid) if state.host(*uid).is_some());
        known || state.has_token(token_sha256) || state.trust().issued(identity, &key).is_some()
    };
    if expected(&node.replica.read()) {
        return Ok(true);
    }
    // The token may have been made a moment ago, under another leader.
    let unknown = || Fault::new(ErrorCode::Unavailable, "the token cannot be checked at the moment");
    let fresh = node.news().await.ok_or_else(unknown)?;
    Ok(expected(&fresh))
}

pub(super) async fn join(node: &Node, caller: &Caller, asked: &Joining) -> Result<Credentials, Fault> {
    if asked.identity != UNNUMBERED {
        return admit(node, caller, asked).await;
    }
    let identity = Identity::Controller(members::number_for(node, &asked.key.sha256())?);
    admit(node, caller, &Joining { identity, ..asked.clone() }).await.map_err(|fault| match fault.code {
        ErrorCode::AlreadyExists => {
            Fault::new(ErrorCode::Unavailable, "another controller joined at the same time: try again")
        }
        _ => fault,
    })
}

async fn admit(node: &Node, caller: &Caller, asked: &Joining) -> Result<Credentials, Fault> {
    let Joining { token, identity, name, labels, key, controller } = asked;
    let token_sha256 = mint::sha256_hex(token);
    let entry = Entry::of(caller, "join").about("", &identity.to_string(), None);
    if !is_expected(node, &token_sha256, identity, key).await? {
        let fault = Fault::new(ErrorCode::Unauthenticated, "the token is unknown or was used before");
        return Err(access::refuse(node, entry, fault));
    }
    let name: Option<Name> = name.parse().ok();
    // Below that level the machine is found by its name, when the level is raised.
    let machine = controller.filter(|_| node.replica.read().level() >= Level::MACHINE_ADMINS);
    let certified = certify(node, identity, key, |ask| match (identity, &name) {
        (Identity::Host(uid), Some(name)) => Command::JoinHost {
            token_sha256: token_sha256.clone(),
            uid: *uid,
            name: name.clone(),
            labels: labels.clone(),
            ask,
        },
        _ => Command::Trust(TrustChange::Join {
            token_sha256: token_sha256.clone(),
            identity: identity.clone(),
            ask,
            machine,
        }),
    });
    let certified = certified.await;
    match &certified {
        Ok(_) => node.audit.note(entry).await,
        Err(fault) => node.audit.refusal(entry.with_outcome(fault.code.as_str())),
    }
    let certified = certified?;
    tracing::info!(%identity, "joined");
    Ok(credentials(node, identity, certified))
}

pub(super) async fn renew(node: &Node, caller: &Caller, key: &PublicKey) -> Result<Credentials, Fault> {
    let missing = || Fault::new(ErrorCode::Unauthenticated, "no certificate was presented");
    let Peer { identity, serial, .. } = caller.peer.clone().ok_or_else(missing)?;
    if identity.to_string() == format!("admin/{LOCAL_ADMIN}") {
        let message = "the local socket has no certificate to renew; create a token and join with it";
        return Err(Fault::new(ErrorCode::WrongState, message));
    }
    let certified = certify(node, &identity, key, |ask| {
        Command::Trust(TrustChange::Renew { identity: identity.clone(), serial, ask })
    });
    Ok(credentials(node, &identity, certified.await?))
}

fn credentials(node: &Node, identity: &Identity, certified: Certified) -> Credentials {
    let view = node.replica.read();
    let cluster_uid = view.cluster().map(|cluster| cluster.metadata.uid.to_string()).unwrap_or_default();
    Credentials {
        identity: identity.to_string(),
        certificate: certified.certificate,
        issued: certified.issued.at,
        expires: certified.issued.expires,
        authorities: authorities(view.trust()),
        cluster_uid,
        controllers: node.controllers().into_iter().map(|controller| controller.endpoint).collect(),
    }
}

pub(super) async fn revoke(node: &Node, caller: &Caller, asked: &Revocation) -> Result<Revoked, Fault> {
    let Revocation { role, name } = asked;
    let view = node.replica.read();
    let identity = match role {
        Role::Host => {
            let right = (Verb::Delete, Kind::Host, Scope::Fleet);
            access::authorise(node, caller, &view, right, name)?;
            Identity::Host(HostId(names::find(&view, Kind::Host, name)?.uid()))
        }
        Role::Controller | Role::Admin => {
            access::authorise_all(node, caller, &view, "revoke", "revoking certificates")?;
            format!("{role}/{name}").parse()?
        }
    };
    let stopped = super::removed_machine::stopped_actions(&view, &identity);
    drop(view);
    let command = Command::Trust(TrustChange::Revoke { identity: identity.clone() });
    let entry = Entry::of(caller, "revoke").about("", &identity.to_string(), None);
    commit::carried_out(node, entry, &command).await?;
    tracing::warn!(%identity, "revoked");
    stopped.iter().for_each(|sentence| caller.warning.set(sentence));
    Ok(Revoked(identity.to_string()))
}

pub(super) async fn rotate(node: &Node, caller: &Caller, drop: &str) -> Result<Authorities, Fault> {
    access::authorise_all(node, caller, &node.replica.read(), "rotate", "changing authorities")?;
    let entry = Entry::of(caller, "rotate").about("", drop, None);
    if drop.is_empty() {
        let line = node.audit.begin(entry);
        let rotated = signing::rotate(node).await;
        line.end(rotated.as_ref().map_or_else(|fault| fault.code.as_str(), |()| "ok")).await;
        rotated?;
    } else {
        refuse_unknown_authority(&node.replica.read(), drop)?;
        let command = Command::Trust(TrustChange::Drop { authority: drop.to_owned(), force: true });
        commit::carried_out(node, entry, &command).await?;
    }
    Ok(shown(node, &node.replica.read()))
}

/// An ID that is unknown while an old authority is still trusted is a typing error. Otherwise the request may be a repetition.
fn refuse_unknown_authority(state: &State, id: &str) -> Result<(), Fault> {
    let authorities = state.trust().authorities();
    match authorities {
        [old, _, ..] if authorities.iter().all(|known| known.id != id) => Err(Fault::new(
            ErrorCode::NotFound,
            format!("no authority has the ID {id:?}; the old one is {}", old.id),
        )),
        _ => Ok(()),
    }
}

fn shown(node: &Node, state: &State) -> Authorities {
    let (trust, now) = (state.trust(), node.config.clock.now());
    let print =
        |pem: &str| pem_certificates(pem).ok().and_then(|all| all.first().map(|one| fingerprint(one)));
    let authorities = trust.authorities().iter().map(|known| AuthorityInfo {
        id: known.id.clone(),
        fingerprint: print(&known.certificate).unwrap_or_default(),
        made: known.made,
        expires: known.expires,
        users: trust.users(&known.id, now).count() as u64,
    });
    let holders = trust.holders().filter_map(|(identity, holder)| {
        let newest = holder.issued.last()?;
        let name = match identity {
            Identity::Host(uid) => state.host(*uid).map(|host| host.metadata.name.to_string()),
            _ => None,
        };
        let signer = trust.authorities().iter().find(|known| known.id == newest.authority);
        Some(HolderInfo {
            identity: identity.to_string(),
            name: name.unwrap_or_default(),
            serial: newest.serial,
            authority: newest.authority.clone(),
            expires: signer.map_or(newest.expires, |signer| signer.expires.min(newest.expires)),
            revoked: newest.serial < holder.floor,
        })
    });
    Authorities { authorities: authorities.collect(), holders: holders.collect() }
}
