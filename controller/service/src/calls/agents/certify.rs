//! Certificates for the encrypted connection between the two hosts of a migration.

use dunlin_model::migration::{Migration, MigrationPhase};
use dunlin_model::{ErrorCode, Fault, Identity, MigrationId, Timestamp};
use dunlin_pki::{End, PublicKey, sign_end};

use crate::caller::Peer;
use crate::calls::Node;
use crate::calls::certificates::authorities;
use crate::calls::signing::signing_time;

/// How much longer a certificate is valid than the migration may take, ms: the two hosts have to prepare, and clocks differ.
const SPARE_MS: u64 = 10 * 60 * 1000;

/// A host's request for such a certificate.
#[derive(Clone, Debug)]
pub struct EndAsked {
    pub migration: MigrationId,
    pub key: PublicKey,
}

/// A certificate for one of the two hosts of a migration.
#[derive(Clone, Debug)]
pub struct EndCertificate {
    /// The certificate, PEM.
    pub certificate: String,
    /// Certificates of the cluster's authorities, PEM.
    pub authorities: String,
    /// The name in the certificate of the other host.
    pub peer: String,
    /// The name in this certificate.
    pub name: String,
}

/// Signs a certificate for a host that takes part in a migration. It is not recorded in the log, because it is of no use for any other, and one
/// whose host was revoked ends.
pub fn certify_migration(
    node: &Node,
    peer: &Peer,
    asked: Result<EndAsked, Fault>,
) -> Result<EndCertificate, Fault> {
    if node.leading().is_none() {
        return Err(Fault::new(ErrorCode::Unavailable, "this controller is not the leader"));
    }
    let EndAsked { migration: id, key } = asked?;
    let view = node.replica.read();
    let end = view.migration(id).and_then(|migration| end_of(migration, &peer.identity));
    let end = end.ok_or_else(|| {
        Fault::new(
            ErrorCode::Forbidden,
            format!("{} is neither source nor target of a running migration {id}", peer.identity),
        )
    })?;
    let limits = view.migration(id).map(|migration| migration.spec.limits.clone()).unwrap_or_default();
    let founding = || Fault::new(ErrorCode::Unavailable, "the cluster is still being created");
    let authority = view.trust().signer().ok_or_else(founding)?;
    let now = signing_time(node);
    let expires = Timestamp(now.0 + limits.longest_s().saturating_mul(1000) + SPARE_MS);
    let certificate = sign_end(authority, &key, (end, id), (now, expires))
        .map_err(|error| Fault::new(ErrorCode::Internal, error.to_string()))?;
    tracing::debug!(migration = %id, ?end, "certified an end of a migration");
    let (name, peer) = (end.name(id), end.peer().name(id));
    Ok(EndCertificate { certificate, authorities: authorities(view.trust()), peer, name })
}

/// Whether a host is the source or the destination of a migration. None: neither, or the migration is not under way.
fn end_of(migration: &Migration, who: &Identity) -> Option<End> {
    use MigrationPhase::{Copying, Prepared, Reserved, Switching};
    let status = &migration.status;
    let Identity::Host(host) = who else { return None };
    match status.phase {
        Reserved | Prepared | Copying | Switching if status.from == Some(*host) => Some(End::Source),
        Reserved | Prepared | Copying | Switching if status.to == Some(*host) => Some(End::Destination),
        _ => None,
    }
}
