//! Signs certificates, on the leader: the log assigns the serial number, then the authority's key signs.

use dunlin_model::identity::Issued;
use dunlin_model::{ErrorCode, Fault, Identity, Timestamp};
use dunlin_pki::{Grant, PublicKey, make_endorsed, sign};
use dunlin_state::command::Ask;
use dunlin_state::{Command, Trust, TrustChange};

use super::node::Node;
use crate::trust::life_ms;
use crate::{config, fault};

/// How often signing is tried: the signing authority may be replaced between reading the state and writing to the log, but not twice in a
/// row.
const TRIES: u32 = 3;

/// A certificate, and what the log says about it.
#[derive(Clone, Debug)]
pub(super) struct Certified {
    pub(super) certificate: String,
    pub(super) issued: Issued,
}

/// Commits that a certificate is issued, with the command that `how` makes, and signs it.
pub(super) async fn certify(
    node: &Node,
    identity: &Identity,
    key: &PublicKey,
    how: impl Fn(Ask) -> Command,
) -> Result<Certified, Fault> {
    let key_sha256 = key.sha256();
    let mut tries = 1;
    loop {
        let view = node.replica.read();
        let founding = || Fault::new(ErrorCode::Unavailable, "the cluster is still being created");
        let authority = view.trust().signer().ok_or_else(founding)?.id.clone();
        let expires = Timestamp(signing_time(node).0 + life_ms(identity.role()));
        let ask = Ask { key_sha256: key_sha256.clone(), authority, expires };
        let proposed = node.replica.propose(&how(ask)).await.map_err(|e| fault::not_proposed(&e))?;
        match proposed {
            Ok(_) => return finish(node, node.replica.read().trust(), identity, key),
            Err(rejected) if rejected.code == ErrorCode::WrongState && tries < TRIES => tries += 1,
            Err(rejected) => return Err(fault::rejected(rejected)),
        }
    }
}

/// The time at which the life of a certificate begins: by this controller's clock or the cluster's time, whichever is later. If they
/// differ, nobody can tell which one is wrong, and the certificate must still be valid after the clock is set right. It may be valid for
/// longer by that difference.
pub(super) fn signing_time(node: &Node) -> Timestamp {
    node.config.clock.now().max(node.time.now())
}

fn finish(node: &Node, trust: &Trust, identity: &Identity, key: &PublicKey) -> Result<Certified, Fault> {
    let gone = || Fault::new(ErrorCode::Unauthenticated, format!("{identity} was revoked in the meantime"));
    let mut issued = trust.issued(identity, &key.sha256()).ok_or_else(gone)?.clone();
    // Not the time in the log, which may differ from the clocks. And no certificate may begin in the future.
    let begun = Timestamp(issued.expires.0.saturating_sub(life_ms(identity.role())));
    issued.at = begun.min(node.config.clock.now());
    let authority = trust.authorities().iter().find(|known| known.id == issued.authority);
    let authority = authority.ok_or_else(gone)?;
    let grant = Grant {
        identity: identity.clone(),
        serial: issued.serial,
        issued: issued.at,
        expires: issued.expires,
        names: names(node, identity),
    };
    let certificate = sign(authority, key, &grant).map_err(fault::internal)?;
    tracing::info!(%identity, serial = issued.serial, "issued a certificate");
    Ok(Certified { certificate, issued })
}

/// Host names of a controller, for clients that compare them with the certificate, such as browsers and curl.
fn names(node: &Node, identity: &Identity) -> Vec<String> {
    let Identity::Controller(id) = identity else { return Vec::new() };
    let endpoints = node.controllers().into_iter().filter(|known| known.id == *id);
    endpoints.filter_map(|known| config::host_of(&known.endpoint).map(str::to_owned)).collect()
}

/// Makes a new authority, which signs from now on.
pub async fn rotate(node: &Node) -> Result<(), Fault> {
    let view = node.replica.read();
    let founding = || Fault::new(ErrorCode::Unavailable, "the cluster is still being created");
    let before = view.trust().signer().ok_or_else(founding)?;
    let authority = make_endorsed(node.config.clock.now(), before).map_err(fault::internal)?;
    let command = Command::Trust(TrustChange::Rotate { authority: Box::new(authority) });
    let proposed = node.replica.propose(&command).await.map_err(|e| fault::not_proposed(&e))?;
    proposed.map(drop).map_err(fault::rejected)
}
