//! Checks the ID tokens of an identity provider: whether they are genuine, for this cluster, and valid now. (OpenID Connect Core 1.0,
//! 3.1.3.7; RFC 7515, 7517, 7518.) Pure: keys and time are given.
//!
//! Takes RS256, which every provider signs with, and ES256. `none` and algorithms with a shared secret are refused.
//!
//! Why no library: `jsonwebtoken` reads the clock itself and checks neither `azp` nor the nonce. `openidconnect` does not verify
//! with ring, and would bring a second set of cryptography.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dunlin_model::Timestamp;
use dunlin_pki::{HASHED_NONCE, login_nonce};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde::Deserialize;
use serde_json::{Map, Value};

/// How far the provider's clock may be from ours, ms.
const SKEW_MS: u64 = 60_000;
/// Longest token that is read, bytes: enough for hundreds of groups.
const TOKEN_MAX: usize = 32 << 10;

/// Why a token is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TokenError {
    #[error("it is not a signed token: {0}")]
    Malformed(&'static str),
    #[error("it is signed with {0:?}; RS256 and ES256 are allowed")]
    Algorithm(String),
    #[error("it is signed by a key that the identity provider does not publish")]
    UnknownKey,
    #[error("its signature is not valid")]
    Signature,
    #[error("its claim {claim} is {found}")]
    Claim { claim: &'static str, found: String },
}

/// How old a token may be if the client has only its nonce, which proves nothing, ms: enough for a login in a browser.
const UNPROVED_AGE_MS: u64 = 600_000;

/// How a client shows that a token was made for this login. The nonce alone is no proof, since everybody who sees the token can read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof<'a> {
    /// The secret whose hash is the nonce in the token.
    Secret(&'a str),
    /// The nonce itself: clients of release 0.2 have nothing else. Refused if the nonce is a hash.
    Nonce(&'a str),
}

impl Proof<'_> {
    fn fits(self, nonce: &str) -> bool {
        match self {
            Self::Secret(secret) => !secret.is_empty() && nonce == login_nonce(secret),
            Self::Nonce(known) => !known.is_empty() && nonce == known && !nonce.starts_with(HASHED_NONCE),
        }
    }
}

/// What a token has to match.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expected<'a> {
    pub issuer: &'a str,
    pub client_id: &'a str,
    pub proof: Proof<'a>,
    pub now: Timestamp,
}

/// The keys that a provider publishes, without those of unsupported kinds.
#[derive(Clone, Debug, Default)]
pub(super) struct Keys(Vec<Key>);

#[derive(Clone, Debug)]
struct Key {
    kid: Option<String>,
    material: Material,
}

#[derive(Clone, Debug)]
enum Material {
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// A point of P-256, uncompressed.
    P256(Vec<u8>),
}

impl Material {
    const fn algorithm(&self) -> &'static str {
        match self {
            Self::Rsa { .. } => "RS256",
            Self::P256(_) => "ES256",
        }
    }

    fn holds(&self, signed: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Rsa { n, e } => {
                let key = RsaPublicKeyComponents { n, e };
                key.verify(&RSA_PKCS1_2048_8192_SHA256, signed, signature).is_ok()
            }
            Self::P256(point) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(signed, signature).is_ok()
            }
        }
    }
}

#[derive(Deserialize)]
struct Jwks {
    keys: Vec<Jwk>,
}

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    alg: Option<String>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

impl Jwk {
    fn key(self) -> Option<Key> {
        let bytes = |text: Option<String>| URL_SAFE_NO_PAD.decode(text?).ok();
        let material = match (self.kty.as_str(), self.crv.as_deref()) {
            ("RSA", _) => Material::Rsa { n: bytes(self.n)?, e: bytes(self.e)? },
            ("EC", Some("P-256")) => Material::P256([vec![4], bytes(self.x)?, bytes(self.y)?].concat()),
            _ => return None,
        };
        let signs = self.usage.is_none_or(|usage| usage == "sig");
        let fits = self.alg.is_none_or(|alg| alg == material.algorithm());
        (signs && fits).then_some(Key { kid: self.kid, material })
    }
}

impl Keys {
    /// Reads a JWK set. Keys of unsupported kinds are left out.
    pub(super) fn read(json: &[u8]) -> Result<Self, serde_json::Error> {
        let set: Jwks = serde_json::from_slice(json)?;
        Ok(Self(set.keys.into_iter().filter_map(Jwk::key).collect()))
    }

    fn find(&self, algorithm: &str, kid: Option<&str>) -> Option<&Key> {
        let mut fitting = self.0.iter().filter(|key| {
            key.material.algorithm() == algorithm && (kid.is_none() || key.kid.as_deref() == kid)
        });
        let found = fitting.next()?;
        // A token that names no key is only accepted if a single key fits.
        (kid.is_some() || fitting.next().is_none()).then_some(found)
    }
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    crit: Option<Value>,
}

/// The claims of a token.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Claims(Map<String, Value>);

impl Claims {
    pub(super) fn text(&self, claim: &str) -> Option<&str> {
        self.0.get(claim)?.as_str().filter(|text| !text.is_empty())
    }

    /// A claim with a list of texts, or with a single one.
    pub(super) fn texts(&self, claim: &str) -> BTreeSet<String> {
        let one = |value: &Value| value.as_str().map(str::to_owned);
        match self.0.get(claim) {
            Some(Value::Array(all)) => all.iter().filter_map(one).collect(),
            Some(value) => one(value).into_iter().collect(),
            None => BTreeSet::new(),
        }
    }

    /// Is the claim only referred to (OpenID Connect Core, 5.6.2)? Entra ID does that with the groups of a user who has over 200.
    pub(super) fn is_distributed(&self, claim: &str) -> bool {
        self.0.get("_claim_names").is_some_and(|names| names.get(claim).is_some())
    }

    /// A NumericDate: seconds since 1970, which may have a fraction (RFC 7519, 2).
    fn time_ms(&self, claim: &'static str) -> Result<Option<u64>, TokenError> {
        let Some(value) = self.0.get(claim) else { return Ok(None) };
        let seconds = value.as_f64().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let ms = seconds.and_then(|since| u64::try_from(since.as_millis()).ok());
        ms.map(Some).ok_or_else(|| TokenError::Claim { claim, found: "not a time".to_owned() })
    }

    fn check(&self, expected: &Expected<'_>) -> Result<(), TokenError> {
        let wrong = |claim, found: &str| Err(TokenError::Claim { claim, found: found.to_owned() });
        let text = |claim| self.text(claim).unwrap_or("missing");
        if self.text("iss") != Some(expected.issuer) {
            return wrong("iss", text("iss"));
        }
        let audience = self.texts("aud");
        if !audience.contains(expected.client_id) {
            return wrong("aud", "for another client");
        }
        let party = self.text("azp");
        if party.is_some_and(|party| party != expected.client_id) || party.is_none() && audience.len() > 1 {
            return wrong("azp", text("azp"));
        }
        if !self.text("nonce").is_some_and(|nonce| expected.proof.fits(nonce)) {
            return wrong("nonce", "not the one for this login");
        }
        let now = expected.now.0;
        if self.time_ms("exp")?.is_none_or(|at| at.saturating_add(SKEW_MS) <= now) {
            return wrong("exp", "missing or in the past");
        }
        for claim in ["iat", "nbf"] {
            if self.time_ms(claim)?.is_some_and(|at| at > now + SKEW_MS) {
                return wrong(claim, "in the future");
            }
        }
        let stale = |at: u64| at.saturating_add(UNPROVED_AGE_MS) <= now;
        if matches!(expected.proof, Proof::Nonce(_)) && self.time_ms("iat")?.is_some_and(stale) {
            return wrong("iat", "too long ago");
        }
        if self.text("sub").is_none() {
            return wrong("sub", "missing");
        }
        Ok(())
    }
}

/// Checks a token, and returns its claims.
pub(super) fn verify(token: &str, keys: &Keys, expected: &Expected<'_>) -> Result<Claims, TokenError> {
    if token.len() > TOKEN_MAX {
        return Err(TokenError::Malformed("it is too long"));
    }
    let mut parts = token.split('.');
    let (Some(head), Some(body), Some(signature), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(TokenError::Malformed("it does not have three parts"));
    };
    let bytes =
        |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Malformed("it is not base64url"));
    let header: Header = serde_json::from_slice(&bytes(head)?)
        .map_err(|_| TokenError::Malformed("its header is unreadable"))?;
    if !matches!(header.alg.as_str(), "RS256" | "ES256") {
        return Err(TokenError::Algorithm(header.alg));
    }
    if header.crit.is_some() {
        return Err(TokenError::Malformed("it needs an extension that is not supported"));
    }
    let key = keys.find(&header.alg, header.kid.as_deref()).ok_or(TokenError::UnknownKey)?;
    let signed = &token[..head.len() + 1 + body.len()];
    if !key.material.holds(signed.as_bytes(), &bytes(signature)?) {
        return Err(TokenError::Signature);
    }
    let claims = serde_json::from_slice(&bytes(body)?)
        .map_err(|_| TokenError::Malformed("its claims are unreadable"))?;
    let claims = Claims(claims);
    claims.check(expected)?;
    Ok(claims)
}

#[cfg(test)]
#[path = "id_token_tests.rs"]
mod tests;
