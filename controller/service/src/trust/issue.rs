//! How long certificates are valid, and the certificate of the first controller after a restore.

use dunlin_model::{ControllerId, Identity, Role, Timestamp};
use dunlin_pki::{CertificateDer, Grant, KeyPair, PkiError, Shown, pem_certificates, sign};
use dunlin_state::State;
use dunlin_state::command::Ask;

/// How long certificates of controllers and hosts are valid, ms: a fortnight. They are renewed after half of that.
const MACHINE_LIFE_MS: u64 = 14 * DAY_MS;
/// How long the certificate of an admin is valid, ms: a month. It is renewed when it is used after half of that: people go on holidays.
const ADMIN_LIFE_MS: u64 = 30 * DAY_MS;
/// One day, ms.
const DAY_MS: u64 = 24 * 3600 * 1000;

/// How long a certificate of that role is valid.
pub const fn life_ms(role: Role) -> u64 {
    match role {
        Role::Controller | Role::Host => MACHINE_LIFE_MS,
        Role::Admin => ADMIN_LIFE_MS,
    }
}

/// Makes an identity for the first controller of a restored cluster, signed by the authority from the backup.
pub fn certify_restored(
    state: &mut State,
    id: ControllerId,
    endpoint: &str,
    now: Timestamp,
) -> Result<(Shown, Vec<CertificateDer<'static>>), PkiError> {
    let signer = state.trust().signer().cloned();
    let missing = || PkiError::Unreadable { what: "the authority", problem: "there is none".to_owned() };
    let signer = signer.ok_or_else(missing)?;
    let (key, identity) = (KeyPair::generate()?, Identity::Controller(id));
    let expires = Timestamp(now.0 + life_ms(identity.role()));
    let ask = Ask { key_sha256: key.public().sha256(), authority: signer.id.clone(), expires };
    let serial = state.certify_restored(identity.clone(), ask, now);
    let names = crate::config::host_of(endpoint).map(str::to_owned).into_iter().collect();
    let grant = Grant { identity, serial, issued: now, expires, names };
    let certificate = sign(&signer, &key.public(), &grant)?;
    let pem: String = state.trust().authorities().iter().map(|known| known.certificate.as_str()).collect();
    Ok((Shown { key: key.to_pem(), certificate, issued: now, expires }, pem_certificates(&pem)?))
}
