//! The parameters of one login of a browser at the identity provider: the authorization code flow with a proof key (RFC 6749, RFC 7636).
//!
//! State, nonce and proof key all come from one secret, which the browser keeps in a cookie. So any controller can finish a login that
//! another has begun, and nothing is stored for logins that are never finished.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dunlin_model::Secret;
use dunlin_pki::{Sha256, login_nonce};

use crate::mint;

/// One login.
#[derive(Clone, Debug)]
pub struct CodeFlow {
    pub secret: Secret,
    /// Where the provider sends the browser back to.
    pub redirect_uri: String,
}

impl CodeFlow {
    /// The value by which the provider's redirect is tied to the browser that began the login.
    pub fn state(&self) -> String {
        self.derive("state")
    }

    fn derive(&self, purpose: &str) -> String {
        mint::sha256_hex(&format!("{purpose} {}", self.secret.expose()))
    }

    pub(super) fn authorization_request(&self, client_id: &str, scope: &str) -> [(&'static str, String); 8] {
        [
            ("response_type", "code".to_owned()),
            ("client_id", client_id.to_owned()),
            ("redirect_uri", self.redirect_uri.clone()),
            ("scope", scope.to_owned()),
            ("state", self.state()),
            ("nonce", login_nonce(self.secret.expose())),
            ("code_challenge", URL_SAFE_NO_PAD.encode(Sha256::digest(self.derive("verifier").as_bytes()))),
            ("code_challenge_method", "S256".to_owned()),
        ]
    }

    /// What redeems the code that the browser has brought.
    pub fn grant(&self, code: &str) -> CodeGrant {
        CodeGrant {
            code: Secret::new(code),
            redirect_uri: self.redirect_uri.clone(),
            verifier: Secret::new(self.derive("verifier")),
            nonce_secret: self.secret.clone(),
        }
    }
}

/// An authorization code, with the proofs that its bearer has begun the login.
#[derive(Clone, Debug)]
pub struct CodeGrant {
    pub code: Secret,
    pub redirect_uri: String,
    pub verifier: Secret,
    pub nonce_secret: Secret,
}

impl CodeGrant {
    pub(super) fn token_request(&self) -> Vec<(&'static str, &str)> {
        vec![
            ("grant_type", "authorization_code"),
            ("code", self.code.expose()),
            ("redirect_uri", self.redirect_uri.as_str()),
            ("code_verifier", self.verifier.expose()),
        ]
    }
}
