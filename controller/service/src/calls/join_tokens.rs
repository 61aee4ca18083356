//! Tokens with which hosts, controllers and admins join the cluster.

use dunlin_model::invalid::in_range;
use dunlin_model::{ErrorCode, Fault, Role, Secret, Timestamp};
use dunlin_pki::{JoinToken, fingerprint, pem_certificates};
use dunlin_state::Write;

use super::call::Call;
use super::node::Node;
use super::question::Question;
use super::{commit, leader};
use crate::caller::Caller;
use crate::{clock, mint};

/// Shortest and longest life of a join token, s: up to a week.
const TOKEN_TTL_S: std::ops::RangeInclusive<u64> = 1..=604_800;

/// A join token to create.
#[derive(Clone, Debug)]
pub struct NewJoinToken {
    pub role: Role,
    pub ttl_s: u64,
    pub dry_run: bool,
    /// The client's idempotency key. [`make`] does not use it, but a leader of another release may.
    pub key: String,
}

/// A new join token, which is shown only here; empty after a dry run.
#[derive(Clone, Debug)]
pub struct JoinTokenMade {
    pub token: String,
    /// By the clock of this controller, since people compare it with their own.
    pub expires: Timestamp,
}

/// Creates a join token, here or at the leader.
pub async fn create(node: &Node, call: &Call, asked: NewJoinToken) -> Result<JoinTokenMade, Fault> {
    in_range("ttl_s", asked.ttl_s, TOKEN_TTL_S)?;
    leader::ask(node, call, &Question::CreateJoinToken(asked)).await
}

pub(super) async fn make(node: &Node, caller: &Caller, asked: &NewJoinToken) -> Result<JoinTokenMade, Fault> {
    let role = asked.role;
    let fingerprint = authority_fingerprint(node)?;
    let life_ms = asked.ttl_s * 1000;
    let (expires, shown) = (Timestamp(node.time.now().0 + life_ms), Timestamp(clock::now().0 + life_ms));
    if asked.dry_run {
        return Ok(JoinTokenMade { token: String::new(), expires: shown });
    }
    let secret = mint::secret();
    let write = Write::CreateToken { sha256: mint::sha256_hex(&secret), role, expires };
    let token = JoinToken::new(role, Secret::new(secret), fingerprint).text();
    // The token is stored nowhere, so a repeated request cannot get the same answer. Each try makes another token, and the client's key is
    // not used. A token whose answer was lost is known to nobody, and expires.
    commit::commit(node, caller, mint::secret(), false, |_| Ok(write)).await?;
    Ok(JoinTokenMade { token, expires: shown })
}

/// The fingerprint by which newcomers recognise the controllers.
pub(super) fn authority_fingerprint(node: &Node) -> Result<String, Fault> {
    let view = node.replica.read();
    let founding = || Fault::new(ErrorCode::Unavailable, "the cluster is still being created");
    let signer = view.trust().signer().ok_or_else(founding)?;
    let authority = pem_certificates(&signer.certificate).ok().and_then(|mut all| all.pop());
    Ok(fingerprint(&authority.ok_or_else(founding)?))
}
