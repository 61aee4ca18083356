//! Makes authorities, and signs certificates with them.
//!
//! DECISION: what is sent to be signed is a public key, not a certificate request (CSR). Nothing in a request would be trusted anyway (the
//! token or the certificate that is shown says who it is for), and so no X.509 parser reads what strangers send.

use std::net::IpAddr;

use dunlin_model::identity::Authority;
use dunlin_model::{Identity, Role, Timestamp, hex};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyUsagePurpose, SanType, SerialNumber,
};
use time::OffsetDateTime;

use crate::verify::uri;
use crate::{KeyPair, PkiError, PublicKey};

/// Life of an authority, ms: ten years. It is meant to be replaced before that.
const AUTHORITY_LIFE_MS: u64 = 10 * 365 * DAY_MS;
/// Certificates are valid from so long before they are signed, ms: a year. So one that was signed by a clock that was ahead is valid where
/// the clock is right. That gives nobody an advantage, because the certificate did not exist before. [`verify`](crate::verify) ignores when
/// a certificate begins, but others check it: browsers, curl, hypervisors. Apple's refuse server certificates that are valid for more than
/// 825 days in all.
pub(crate) const BACKDATED_MS: u64 = 365 * DAY_MS;
/// One day, ms.
const DAY_MS: u64 = 24 * 3600 * 1000;
/// Random bytes in the name of an authority: no two authorities of a cluster have the same name.
const ID_BYTES: usize = 8;

/// The content of a certificate.
#[derive(Clone, Debug)]
pub struct Grant {
    /// Who it is for.
    pub identity: Identity,
    /// Its serial number, which the cluster gives only once.
    pub serial: u64,
    /// When it is signed. It is valid from long before, because clocks differ.
    pub issued: Timestamp,
    /// Until when it is valid.
    pub expires: Timestamp,
    /// Host names and addresses of the holder, for clients that compare them: browsers, curl.
    pub names: Vec<String>,
}

/// Makes a new authority, with a certificate that it signs itself.
pub fn make(now: Timestamp) -> Result<Authority, PkiError> {
    let key = KeyPair::generate()?;
    let mut id = [0; ID_BYTES];
    getrandom::fill(&mut id)
        .map_err(|e| PkiError::Unreadable { what: "randomness", problem: e.to_string() })?;
    let id = hex::encode(&id);
    let expires = Timestamp(now.0 + AUTHORITY_LIFE_MS);
    let certificate = authority_params(&id, now, expires)?.self_signed(&key.0)?.pem();
    Ok(Authority { id, certificate, endorsement: None, key: key.to_pem(), made: now, expires })
}

/// Makes a new authority that the previous one endorses.
pub fn make_endorsed(now: Timestamp, before: &Authority) -> Result<Authority, PkiError> {
    let authority = make(now)?;
    let key = KeyPair::from_pem(authority.key.expose())?;
    let until = authority.expires.min(before.expires);
    let endorsed = authority_params(&authority.id, now, until)?.signed_by(&key.0, &issuer(before)?)?;
    Ok(Authority { endorsement: Some(endorsed.pem()), ..authority })
}

/// A name in the certificate of every controller. nginx verifies one DNS name for all of its upstream servers, and no IP address.
const ANY_CONTROLLER: &str = "controller.dunlin.internal";

/// Signs a certificate, and returns it as PEM.
pub fn sign(authority: &Authority, key: &PublicKey, grant: &Grant) -> Result<String, PkiError> {
    let mut params = CertificateParams::default();
    params.not_before = calendar(Timestamp(grant.issued.0.saturating_sub(BACKDATED_MS)))?;
    params.not_after = calendar(grant.expires.min(authority.expires))?;
    params.serial_number = Some(SerialNumber::from_slice(&grant.serial.to_be_bytes()));
    params.distinguished_name = named(&grant.identity.to_string());
    params.subject_alt_names = vec![SanType::URI(uri(&grant.identity).try_into()?)];
    for name in &grant.names {
        params.subject_alt_names.push(match name.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(name.as_str().try_into()?),
        });
    }
    // No key usage is stated: libvirt would want "key encipherment" in it, which RFC 8813 forbids for these keys.
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if grant.identity.role() == Role::Controller {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        params.subject_alt_names.push(SanType::DnsName(ANY_CONTROLLER.try_into()?));
    }
    params.use_authority_key_identifier_extension = true;
    Ok(params.signed_by(key, &issuer(authority)?)?.pem())
}

/// The name of an authority, as it stands in certificates.
#[must_use]
pub fn subject_of(id: &str) -> String {
    format!("Dunlin authority {id}")
}

pub(crate) fn issuer(authority: &Authority) -> Result<Issuer<'static, rcgen::KeyPair>, PkiError> {
    let params = authority_params(&authority.id, authority.made, authority.expires)?;
    Ok(Issuer::new(params, KeyPair::from_pem(authority.key.expose())?.0))
}

fn authority_params(id: &str, made: Timestamp, expires: Timestamp) -> Result<CertificateParams, PkiError> {
    let mut params = CertificateParams::default();
    params.not_before = calendar(Timestamp(made.0.saturating_sub(BACKDATED_MS)))?;
    params.not_after = calendar(expires)?;
    params.distinguished_name = named(&subject_of(id));
    // An authority signs certificates of identities, and endorses the next authority, which again signs only those of identities.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

pub(crate) fn named(name: &str) -> DistinguishedName {
    let mut named = DistinguishedName::new();
    named.push(DnType::CommonName, name);
    named
}

pub(crate) fn calendar(at: Timestamp) -> Result<OffsetDateTime, PkiError> {
    let seconds = i64::try_from(at.0 / 1000).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds)
        .map_err(|e| PkiError::Unreadable { what: "a time", problem: e.to_string() })
}
