//! The nonce that ties an ID token to one login. Clients and controllers compute it in the same way.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::sha256::Sha256;

/// How a nonce begins that is the hash of a secret.
pub const HASHED_NONCE: &str = "sha256.";

/// The nonce for a login through an identity provider. The client shows `secret` afterwards, to prove that the login is his (OpenID Connect
/// Core 1.0, 15.5.2).
#[must_use]
pub fn login_nonce(secret: &str) -> String {
    format!("{HASHED_NONCE}{}", URL_SAFE_NO_PAD.encode(Sha256::digest(secret.as_bytes())))
}
