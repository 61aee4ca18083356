//! The client side of SASL: SCRAM-SHA-256 (RFC 5802, RFC 7677) and PLAIN (RFC 4616). Pure.
//!
//! PLAIN is only used where nobody can listen: over TLS, ssh or a unix socket.
//!
//! The crate `rsasl` is not used, because it computes as many rounds as a server asks for, which may be billions,
//! and needs a second implementation of SHA-2.
//!
//! DECISION: a password is sent as UTF-8 without SASLprep (RFC 4013), although RFC 5802 demands that. The daemons of libvirt use
//! Cyrus SASL, which takes passwords as they are. A password with a character that SASLprep replaces, such as `²`, would be refused.

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};
use thiserror::Error;

/// Maximum number of rounds that a server may ask for: a second of work. RFC 7677 demands at least 4096.
const ROUNDS_MAX: u32 = 1_000_000;
/// Names of the mechanisms.
pub(super) const SCRAM: &str = "SCRAM-SHA-256";
pub(super) const PLAIN: &str = "PLAIN";

/// Why a login has failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SaslError {
    /// This client supports no mechanism of the server.
    #[error(
        "the daemon offers {0:?}; supported mechanisms are SCRAM-SHA-256, and PLAIN except over plain TCP"
    )]
    Mechanisms(String),
    /// A message of the server does not follow the mechanism.
    #[error("the daemon's response is not valid {SCRAM}: {0}")]
    Protocol(&'static str),
    /// The server does not know the password, so it is not the right one.
    #[error("the daemon could not prove that it knows the password")]
    Impostor,
}

/// The credentials for a login.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// Name of the user.
    pub user: String,
    /// Password of the user.
    pub password: dunlin_model::Secret,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Chooses one of the server's mechanisms. `private`: nobody can listen to the connection.
pub(super) fn choose(offered: &str, private: bool) -> Result<&'static str, SaslError> {
    let offers = |name: &str| offered.split([',', ' ']).any(|one| one.eq_ignore_ascii_case(name));
    match () {
        () if offers(SCRAM) => Ok(SCRAM),
        () if offers(PLAIN) && private => Ok(PLAIN),
        () => Err(SaslError::Mechanisms(offered.to_owned())),
    }
}

/// The only message of PLAIN.
pub(super) fn plain(login: &Login) -> Vec<u8> {
    format!("\0{}\0{}", login.user, login.password.expose()).into_bytes()
}

/// The state of a SCRAM exchange.
pub(super) struct Scram<'a> {
    login: &'a Login,
    first_bare: String,
    nonce: String,
    /// The key of a server that knows the password, and the text that it has to sign.
    server: Option<(hmac::Key, String)>,
}

impl<'a> Scram<'a> {
    /// Begins an exchange. `nonce` must be random.
    pub(super) fn new(login: &'a Login, nonce: &str) -> Self {
        let user = login.user.replace('=', "=3D").replace(',', "=2C");
        let first_bare = format!("n={user},r={nonce}");
        Self { login, first_bare, nonce: nonce.to_owned(), server: None }
    }

    /// The first message.
    pub(super) fn first(&self) -> Vec<u8> {
        format!("n,,{}", self.first_bare).into_bytes()
    }

    /// The answer to a message of the server. `None` once the server has proved that it knows the password.
    pub(super) fn answer(&mut self, said: &[u8]) -> Result<Option<Vec<u8>>, SaslError> {
        let said = str::from_utf8(said).map_err(|_| SaslError::Protocol("it is not text"))?;
        let Some((key, signed)) = &self.server else { return self.last(said).map(Some) };
        let proof = field(said, "v=").ok_or(SaslError::Protocol("no verifier"))?;
        let proof = STANDARD.decode(proof).map_err(|_| SaslError::Protocol("the verifier is not base64"))?;
        hmac::verify(key, signed.as_bytes(), &proof).map(|()| None).map_err(|_| SaslError::Impostor)
    }

    /// The message that proves that this client knows the password.
    fn last(&mut self, said: &str) -> Result<Vec<u8>, SaslError> {
        let nonce = field(said, "r=").ok_or(SaslError::Protocol("no nonce"))?;
        if !nonce.starts_with(&self.nonce) || nonce.len() == self.nonce.len() {
            return Err(SaslError::Protocol("wrong nonce"));
        }
        let salt = field(said, "s=").and_then(|salt| STANDARD.decode(salt).ok());
        let salt = salt.ok_or(SaslError::Protocol("no salt"))?;
        let rounds = field(said, "i=").and_then(|rounds| rounds.parse().ok());
        let rounds = rounds.filter(|rounds: &NonZeroU32| rounds.get() <= ROUNDS_MAX);
        let rounds = rounds.ok_or(SaslError::Protocol("invalid number of rounds"))?;
        let (password, mut salted) =
            (self.login.password.expose().as_bytes(), [0; digest::SHA256_OUTPUT_LEN]);
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, &salt, password, &mut salted);
        let client = hmac::sign(&key(&salted), b"Client Key");
        let stored = digest::digest(&digest::SHA256, client.as_ref());
        // "biws" is Base64 of "n,,": no channel binding.
        let without_proof = format!("c=biws,r={nonce}");
        let all = format!("{},{said},{without_proof}", self.first_bare);
        let signature = hmac::sign(&key(stored.as_ref()), all.as_bytes());
        let proof: Vec<u8> = client.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        self.server = Some((key(hmac::sign(&key(&salted), b"Server Key").as_ref()), all));
        Ok(format!("{without_proof},p={}", STANDARD.encode(proof)).into_bytes())
    }
}

fn key(bytes: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, bytes)
}

fn field<'a>(said: &'a str, name: &str) -> Option<&'a str> {
    said.split(',').find_map(|part| part.strip_prefix(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login() -> Login {
        Login { user: "user".into(), password: dunlin_model::Secret::new("pencil") }
    }

    /// The example exchange of RFC 7677, section 3. A server that does not know the password is noticed.
    #[test]
    fn the_rfc_s_own_exchange() {
        let login = login();
        let mut scram = Scram::new(&login, "rOprNGfwEbeRWgbNEkqO");
        assert_eq!(scram.first(), b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let said = b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        let answer = String::from_utf8(scram.answer(said).unwrap().unwrap()).unwrap();
        let expected = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(answer, expected);
        let forged = scram.answer(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G5=");
        assert!(matches!(forged, Err(SaslError::Impostor | SaslError::Protocol(_))));
        assert_eq!(scram.answer(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="), Ok(None));
    }

    /// A password with characters beyond ASCII is sent as UTF-8. The expected proofs were computed with Python's `hashlib` and `hmac`.
    #[test]
    fn a_password_of_any_script() {
        let login = Login { password: dunlin_model::Secret::new("Straße ²"), ..login() };
        let mut scram = Scram::new(&login, "rOprNGfwEbeRWgbNEkqO");
        let said = b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        let answer = String::from_utf8(scram.answer(said).unwrap().unwrap()).unwrap();
        assert!(answer.ends_with(",p=FWOF63VBvjSmDvWls7WlDhzganyTEF2lHg/adwc5CXY="), "{answer}");
        assert_eq!(scram.answer(b"v=po3vEa5oxU+4yxFpU5G2tv3iTz6P8XDMUYIjM1r0+qI="), Ok(None));
    }

    /// Invalid messages of a server are errors, and none makes the client compute for ever.
    #[test]
    fn odd_servers() {
        let login = login();
        for said in [
            "",
            "r=abc",
            "r=other,s=AAAA,i=1",
            "r=abcd,s=AAAA,i=0",
            "r=abcd,s=AAAA,i=4000000000",
            "r=abcd,s=*,i=1",
        ] {
            assert!(Scram::new(&login, "abc").answer(said.as_bytes()).is_err(), "{said}");
        }
        assert_eq!(choose("PLAIN,SCRAM-SHA-256", false), Ok(SCRAM));
        assert_eq!(choose("PLAIN", true), Ok(PLAIN));
        assert!(choose("PLAIN", false).is_err() && choose("GSSAPI", true).is_err());
        assert_eq!(plain(&login), b"\0user\0pencil");
        assert!(!format!("{login:?}").contains("pencil"));
    }
}
