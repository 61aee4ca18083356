//! Key pairs, and certificates with their keys.

use dunlin_model::{Invalid, Secret, Timestamp};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::PkiError;
use crate::sha256::Sha256;

/// Bytes of a public key as it is sent: an uncompressed point of P-256 (SEC 1, 2.3.3).
const PUBLIC_KEY_BYTES: usize = 65;
/// The first byte of an uncompressed point.
const UNCOMPRESSED: u8 = 4;
/// How far the clocks of a cluster may differ, ms: the clock of whoever signs may be ahead of that of the certificate's holder.
const CLOCKS_APART_MS: u64 = 10 * 60 * 1000;

/// A key pair of ECDSA over P-256.
#[derive(Debug)]
pub struct KeyPair(pub(crate) rcgen::KeyPair);

impl KeyPair {
    /// Makes a new key pair.
    pub fn generate() -> Result<Self, PkiError> {
        Ok(Self(rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?))
    }

    /// Reads PKCS #8 in PEM.
    pub fn from_pem(pem: &str) -> Result<Self, PkiError> {
        Ok(Self(rcgen::KeyPair::from_pem(pem)?))
    }

    /// The private key, as PKCS #8 in PEM.
    #[must_use]
    pub fn to_pem(&self) -> Secret {
        Secret::new(self.0.serialize_pem())
    }

    /// The public key.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.public_key_raw().to_vec())
    }
}

/// A public key, as it is sent to be signed. The sender does not have to prove that he has the private key: every handshake asks for that,
/// and the certificate is useless without it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey(pub(crate) Vec<u8>);

impl PublicKey {
    /// Reads a public key. Refuses bytes that cannot be one.
    pub fn parse(bytes: &[u8]) -> Result<Self, Invalid> {
        if bytes.len() == PUBLIC_KEY_BYTES && bytes[0] == UNCOMPRESSED {
            return Ok(Self(bytes.to_vec()));
        }
        let allowed = format!("an uncompressed P-256 point: {PUBLIC_KEY_BYTES} bytes beginning with 4");
        Err(Invalid::new("public_key", format!("{} bytes are not a public key", bytes.len()), allowed))
    }

    /// The key, as it is sent.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// SHA-256 of the key, hex, by which the cluster recognises it.
    #[must_use]
    pub fn sha256(&self) -> String {
        Sha256::hex(&self.0)
    }
}

impl rcgen::PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// What somebody shows to prove who he is: a certificate, and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shown {
    /// The private key, as PKCS #8 in PEM.
    pub key: Secret,
    /// The certificate, PEM.
    pub certificate: String,
    /// When it was issued.
    pub issued: Timestamp,
    /// Until when it is valid.
    pub expires: Timestamp,
}

impl Shown {
    /// Whether to renew the certificate: half of its life is over, so that an outage may last as long as the other half. Also if it was
    /// issued in the future: then the clock was set back since.
    #[must_use]
    pub fn is_due(&self, now: Timestamp) -> bool {
        let life = self.expires.millis_since(self.issued);
        now.0.saturating_add(CLOCKS_APART_MS) < self.issued.0 || now.millis_since(self.issued) >= life / 2
    }

    /// Whether the certificate states a key usage, as those of 0.3 do. libvirt's clients refuse such a server.
    #[must_use]
    pub fn has_key_usage(&self) -> bool {
        /// The identifier of the extension (2.5.29.15) and "critical", in DER.
        const EXTENSION: [u8; 8] = [0x06, 0x03, 0x55, 0x1d, 0x0f, 0x01, 0x01, 0xff];
        self.certificate().is_ok_and(|der| der.windows(EXTENSION.len()).any(|bytes| bytes == EXTENSION))
    }

    /// Whether a client that connects to this host name or address would miss it in the certificate.
    #[must_use]
    pub fn lacks_name(&self, host: &str) -> bool {
        let (Ok(der), Ok(name)) = (self.certificate(), host.try_into()) else { return false };
        webpki::EndEntityCert::try_from(&der)
            .is_ok_and(|own| own.verify_is_valid_for_subject_name(&name).is_err())
    }

    /// The certificate in DER.
    pub fn certificate(&self) -> Result<CertificateDer<'static>, PkiError> {
        CertificateDer::from_pem_slice(self.certificate.as_bytes())
            .map_err(|e| PkiError::Unreadable { what: "a certificate", problem: e.to_string() })
    }

    pub(crate) fn key(&self) -> Result<PrivateKeyDer<'static>, PkiError> {
        PrivateKeyDer::from_pem_slice(self.key.expose().as_bytes())
            .map_err(|e| PkiError::Unreadable { what: "a private key", problem: e.to_string() })
    }
}
