//! Changes of certificates and certificate authorities.

use dunlin_model::identity::{Authority, Issued};
use dunlin_model::{ControllerId, Identity, Timestamp};
use serde::{Deserialize, Serialize};

/// A request for a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ask {
    /// SHA-256 of the public key, hex.
    pub key_sha256: String,
    /// Id of the authority that will sign it: the one that signed when this was proposed.
    pub authority: String,
    /// When it expires.
    pub expires: Timestamp,
}

/// A change of certificates or certificate authorities.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrustChange {
    /// The first authority, and the certificates it has issued to the founding controllers.
    Install { authority: Box<Authority>, issued: Vec<(Identity, Issued)> },
    /// A controller or an admin joins with a token and gets a certificate. Repeated with the same key, it changes nothing.
    Join {
        token_sha256: String,
        identity: Identity,
        ask: Ask,
        /// For an admin: the controller on whose machine the certificate is kept.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        machine: Option<ControllerId>,
    },
    /// The holder of a certificate gets a new one. Repeated with the same key, it changes nothing.
    Renew { identity: Identity, serial: u64, ask: Ask },
    /// Every certificate of this holder is refused from now on.
    Revoke { identity: Identity },
    /// Another authority signs from now on. The one before is trusted until it is dropped.
    Rotate { authority: Box<Authority> },
    /// An authority that no longer signs is not trusted any more. Refused while a holder has only certificates of it, unless forced.
    Drop { authority: String, force: bool },
}
