//! The identity provider: fetches its addresses and keys, redeems codes, and reads users from its tokens.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dunlin_model::login::ProviderRefusal as Refusal;
use dunlin_model::rights::{SET_MAX, UserSpec, WORDS_MAX};
use dunlin_model::{ErrorCode, Fault, Invalid, Name, Secret};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{RequestBuilder, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::code_flow::{CodeFlow, CodeGrant};
use super::id_token::{Claims, Expected, Keys, Proof, TokenError, verify};
use crate::clock;

/// Path of a provider's configuration, after the issuer (OpenID Connect Discovery 1.0).
const DISCOVERY: &str = "/.well-known/openid-configuration";
/// How long keys are used before they are fetched again. A key that the provider withdraws is accepted no longer than that.
const KEYS_TTL: Duration = Duration::from_secs(3_600);
/// How soon keys are fetched again because a token names an unknown one: made-up tokens must not cause many requests to the provider.
const ASK_AGAIN: Duration = Duration::from_secs(10);
/// How long the provider may take for an answer; a login waits for up to two.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// Largest answer that is read, bytes: enough for a dozen keys with their certificates.
const ANSWER_MAX: usize = 256 << 10;
/// What is escaped in the id and secret of a client for HTTP Basic (RFC 6749, 2.3.1).
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Which identity provider is trusted, and what its tokens contain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProviderConfig {
    /// Its issuer, exactly as in its tokens: `https://...`. Plain http only on the loopback.
    pub issuer: String,
    /// The client id of this cluster at the provider.
    pub client_id: String,
    /// The file with the client secret. None: the cluster is a public client.
    pub client_secret_file: Option<PathBuf>,
    /// The scopes that clients ask for: `openid`, and those that bring the claims below.
    pub scope: String,
    /// The claim with the name of the user.
    pub name_claim: String,
    /// The claim with the groups of the user, which bindings name.
    pub groups_claim: String,
}

impl ProviderConfig {
    /// Refuses an issuer whose answers could be changed on their way.
    pub fn validate(&self) -> Result<(), Invalid> {
        if self.client_id.is_empty() {
            return Err(Invalid::new(
                "oidc_client_id",
                "is empty",
                "the client id of this cluster at the provider",
            ));
        }
        self.client_secret()?;
        safe(&self.issuer).map(drop)
    }

    /// Read for each login, so that a new secret needs no restart.
    fn client_secret(&self) -> Result<Option<Secret>, Invalid> {
        let Some(path) = &self.client_secret_file else { return Ok(None) };
        let refuse = |problem: String| {
            Invalid::new("oidc_client_secret_file", problem, "a file with the client secret")
        };
        let text = std::fs::read_to_string(path).map_err(|e| refuse(format!("{}: {e}", path.display())))?;
        match text.trim_start_matches('\u{feff}').trim() {
            "" => Err(refuse(format!("{} is empty", path.display()))),
            secret => Ok(Some(Secret::new(secret))),
        }
    }
}

fn safe(text: &str) -> Result<Url, Invalid> {
    let wrong =
        |problem: String| Invalid::new("oidc_issuer", problem, "https://..., or http:// on the loopback");
    let url = Url::parse(text).map_err(|e| wrong(format!("{text:?}: {e}")))?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let near = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    match url.scheme() {
        "https" => Ok(url),
        "http" if near => Ok(url),
        _ => Err(wrong(format!("{text:?} is not allowed"))),
    }
}

/// The provider, and its keys as they were last fetched.
#[derive(Debug)]
pub struct Provider {
    pub config: ProviderConfig,
    http: reqwest::Client,
    known: Mutex<Known>,
    /// Lets one task fetch keys at a time.
    asking: Semaphore,
}

#[derive(Clone, Debug, Default)]
struct Known {
    endpoints: Arc<Discovered>,
    keys: Arc<Keys>,
    since: Option<Instant>,
}

#[derive(Debug, Default, Deserialize)]
struct Discovered {
    issuer: String,
    jwks_uri: String,
    #[serde(default)]
    authorization_endpoint: String,
    #[serde(default)]
    token_endpoint: String,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

/// How the cluster identifies itself at the token endpoint.
#[derive(Clone, Copy)]
enum ClientAuthentication<'a> {
    Public,
    Basic(&'a str),
    Post(&'a str),
}

impl Discovered {
    /// The methods to try. A provider that supports two may still allow a client only the one that it was registered with.
    fn client_authentication<'a>(&self, secret: Option<&'a Secret>) -> Vec<ClientAuthentication<'a>> {
        use ClientAuthentication::{Basic, Post, Public};
        let supports =
            |method: &str| self.token_endpoint_auth_methods_supported.iter().any(|name| name == method);
        match secret.map(Secret::expose) {
            None => vec![Public],
            Some(secret) if !supports("client_secret_post") => vec![Basic(secret)],
            Some(secret) if !supports("client_secret_basic") => vec![Post(secret)],
            Some(secret) => vec![Basic(secret), Post(secret)],
        }
    }
}

#[derive(Deserialize)]
struct Tokens {
    id_token: Secret,
}

/// A user as a token of the provider describes him.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vouched {
    pub name: Name,
    pub spec: UserSpec,
}

fn unavailable(what: impl std::fmt::Display) -> Fault {
    Fault::new(ErrorCode::Unavailable, format!("the request to the identity provider failed: {what}"))
}

impl Provider {
    pub fn new(config: ProviderConfig) -> Result<Self, reqwest::Error> {
        let http = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
        let http = http.timeout(ANSWER_TIMEOUT).build()?;
        Ok(Self { config, http, known: Mutex::default(), asking: Semaphore::new(1) })
    }

    /// Checks a token, and returns the user that it is for.
    pub async fn identify(&self, token: &Secret, proof: Proof<'_>) -> Result<Vouched, Fault> {
        let (issuer, client_id) = (&self.config.issuer, &self.config.client_id);
        let expected = Expected { issuer, client_id, proof, now: clock::now() };
        let mut checked = verify(token.expose(), &self.known(KEYS_TTL).await?.keys, &expected);
        if checked == Err(TokenError::UnknownKey) {
            // The provider may have new keys.
            checked = verify(token.expose(), &self.known(ASK_AGAIN).await?.keys, &expected);
        }
        let refused = |e: TokenError| {
            Fault::new(ErrorCode::Unauthenticated, format!("the identity provider's token is not valid: {e}"))
        };
        self.vouched(&checked.map_err(refused)?)
    }

    fn vouched(&self, claims: &Claims) -> Result<Vouched, Fault> {
        let claim = self.config.name_claim.as_str();
        let called = claims.text(claim).ok_or_else(|| {
            let message = format!("the identity provider's token has no claim {claim:?} with the user name");
            Fault::new(ErrorCode::Unauthenticated, message)
        })?;
        if claims.is_distributed(&self.config.groups_claim) {
            let remedy = "in Entra ID, limit the claim to the groups that are assigned to the application";
            tracing::warn!(
                user = called,
                remedy,
                "the identity provider has left out the groups of a user who has too many"
            );
        }
        let short = |text: &&String| !text.is_empty() && text.len() as u64 <= WORDS_MAX;
        let groups: BTreeSet<String> =
            claims.texts(&self.config.groups_claim).iter().filter(short).cloned().collect();
        if groups.len() as u64 > SET_MAX {
            let message =
                format!("the identity provider sent {} groups; {SET_MAX} are allowed", groups.len());
            return Err(Fault::new(ErrorCode::Unauthenticated, message));
        }
        let display_name = claims.text("name").unwrap_or_default().to_owned();
        let subject = claims.text("sub").unwrap_or_default();
        let spec = UserSpec {
            display_name,
            groups,
            disabled: false,
            require_two_factor: false,
            vouched_by: format!("{}#{subject}", self.config.issuer),
        };
        Ok(Vouched { name: user_name(called)?, spec })
    }

    /// The page of the provider on which a browser logs in.
    pub async fn authorization_url(&self, flow: &CodeFlow) -> Result<String, Fault> {
        let mut url =
            safe(&self.known(KEYS_TTL).await?.endpoints.authorization_endpoint).map_err(unavailable)?;
        url.query_pairs_mut()
            .extend_pairs(flow.authorization_request(&self.config.client_id, &self.config.scope));
        Ok(url.into())
    }

    /// Exchanges an authorization code for an ID token.
    pub async fn redeem(&self, grant: &CodeGrant) -> Result<Secret, Fault> {
        let endpoints = self.known(KEYS_TTL).await?.endpoints;
        let url = safe(&endpoints.token_endpoint).map_err(unavailable)?;
        let secret = self.config.client_secret()?;
        let mut refusal = Refusal::default();
        for method in endpoints.client_authentication(secret.as_ref()) {
            let response =
                self.token_request(url.clone(), grant, method).send().await.map_err(unavailable)?;
            let status = response.status();
            if !status.is_client_error() {
                return Ok(read::<Tokens>(response).await?.id_token);
            }
            refusal = body(response)
                .await
                .unwrap_or_else(|_| Refusal { error: status.to_string(), ..Refusal::default() });
            if refusal.error != "invalid_client" {
                break;
            }
        }
        if let Some(secret) = secret {
            refusal.error_description = refusal.error_description.replace(secret.expose(), Secret::REDACTED);
        }
        Err(refusal.into())
    }

    fn token_request(&self, url: Url, grant: &CodeGrant, method: ClientAuthentication<'_>) -> RequestBuilder {
        let (mut request, mut form, id) =
            (self.http.post(url), grant.token_request(), self.config.client_id.as_str());
        match method {
            ClientAuthentication::Public => form.push(("client_id", id)),
            ClientAuthentication::Post(secret) => form.extend([("client_id", id), ("client_secret", secret)]),
            ClientAuthentication::Basic(secret) => {
                request = request.basic_auth(
                    utf8_percent_encode(id, RESERVED),
                    Some(utf8_percent_encode(secret, RESERVED)),
                );
            }
        }
        request.form(&form)
    }

    /// The provider's addresses and keys, fetched within the last `oldest`.
    async fn known(&self, oldest: Duration) -> Result<Known, Fault> {
        let remembered = || {
            let known = self.known.lock().unwrap_or_else(PoisonError::into_inner).clone();
            known.since.is_some_and(|since| since.elapsed() < oldest).then_some(known)
        };
        if let Some(known) = remembered() {
            return Ok(known);
        }
        let _turn = self.asking.acquire().await.map_err(unavailable)?;
        // Another task may have fetched them meanwhile.
        if let Some(known) = remembered() {
            return Ok(known);
        }
        let issuer = self.config.issuer.trim_end_matches('/');
        let found: Discovered = self.ask(&format!("{issuer}{DISCOVERY}")).await?;
        if found.issuer != self.config.issuer {
            return Err(unavailable(format!("it reports another issuer, {:?}", found.issuer)));
        }
        let set: serde_json::Value = self.ask(&found.jwks_uri).await?;
        let keys = Arc::new(Keys::read(set.to_string().as_bytes()).map_err(unavailable)?);
        let fresh = Known { endpoints: Arc::new(found), keys, since: Some(Instant::now()) };
        *self.known.lock().unwrap_or_else(PoisonError::into_inner) = fresh.clone();
        Ok(fresh)
    }

    async fn ask<T: DeserializeOwned>(&self, url: &str) -> Result<T, Fault> {
        let url = safe(url).map_err(unavailable)?;
        read(self.http.get(url).send().await.map_err(unavailable)?).await
    }
}

async fn read<T: DeserializeOwned>(response: reqwest::Response) -> Result<T, Fault> {
    body(response.error_for_status().map_err(unavailable)?).await
}

async fn body<T: DeserializeOwned>(mut response: reqwest::Response) -> Result<T, Fault> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(unavailable)? {
        if body.len() + chunk.len() > ANSWER_MAX {
            return Err(unavailable(format!("its answer has more than {ANSWER_MAX} bytes")));
        }
        body.extend_from_slice(&chunk);
    }
    serde_json::from_slice(&body).map_err(unavailable)
}

/// Makes a valid name of what the provider calls a user. Two of its users may get the same one. The second is refused then, because the
/// first is stored with the id that the provider has for him.
fn user_name(called: &str) -> Result<Name, Invalid> {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let text: String = called.chars().map(plain).collect();
    text.trim_matches('-').parse()
}
