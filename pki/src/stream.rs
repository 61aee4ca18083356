//! Certificates for the connection between the two hosts of a migration. Each is only valid for one end of this migration.
//!
//! The hypervisors check them, by authority and name. So neither a host that takes no part nor one that was revoked can receive the guest,
//! or send another one. Controllers let nobody in with such a certificate, because it has no identity.

mod tls;

use dunlin_model::identity::Authority;
use dunlin_model::{MigrationId, Timestamp};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyUsagePurpose, SanType, SerialNumber};

use crate::authority::{BACKDATED_MS, calendar, issuer, named};
use crate::{PkiError, PublicKey};
pub use tls::EndTls;

/// Random bytes of a serial number: more than the numbers in the log have, so that it is never taken for one of them.
const SERIAL_BYTES: usize = 16;

/// One end of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The host that has the guest. It connects.
    Source,
    /// The host that the guest moves to. It listens.
    Destination,
}

impl End {
    /// The other end.
    #[must_use]
    pub const fn peer(self) -> Self {
        match self {
            Self::Source => Self::Destination,
            Self::Destination => Self::Source,
        }
    }

    /// The name in its certificate, which is a valid host name too.
    #[must_use]
    pub fn name(self, migration: MigrationId) -> String {
        let end = match self {
            Self::Source => "source",
            Self::Destination => "destination",
        };
        format!("{end}.{migration}")
    }
}

/// Signs the certificate for one end. Returns it as PEM, followed by the endorsement of the authority that has signed, because the other
/// end may only know the previous authority.
pub fn sign_end(
    authority: &Authority,
    key: &PublicKey,
    (end, migration): (End, MigrationId),
    (issued, expires): (Timestamp, Timestamp),
) -> Result<String, PkiError> {
    let name = end.name(migration);
    let mut params = CertificateParams::default();
    params.not_before = calendar(Timestamp(issued.0.saturating_sub(BACKDATED_MS)))?;
    params.not_after = calendar(expires.min(authority.expires))?;
    params.distinguished_name = named(&name);
    params.subject_alt_names = vec![SanType::DnsName(name.as_str().try_into()?)];
    let mut serial = [0; SERIAL_BYTES];
    getrandom::fill(&mut serial)
        .map_err(|e| PkiError::Unreadable { what: "randomness", problem: e.to_string() })?;
    // Makes it positive, and as long as it can be.
    serial[0] = serial[0] & 0x3f | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    // The key never encrypts another key, but newer QEMUs refuse a certificate that does not allow that.
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages = vec![match end {
        End::Source => ExtendedKeyUsagePurpose::ClientAuth,
        End::Destination => ExtendedKeyUsagePurpose::ServerAuth,
    }];
    params.use_authority_key_identifier_extension = true;
    let own = params.signed_by(key, &issuer(authority)?)?.pem();
    Ok(own + authority.endorsement.as_deref().unwrap_or_default())
}
