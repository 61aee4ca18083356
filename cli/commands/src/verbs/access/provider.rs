//! Login through an identity provider: the authorization code flow with a proof key, on the loopback address (RFC 8252, RFC 7636).
//!
//! ```text
//!  controllers: which provider? --> its addresses --> a link, opened in a browser --> 127.0.0.1:PORT?code
//!                                     code + verifier --> ID token --> controllers: a session
//! ```
//! If the client has a secret, the controllers get code and verifier, and fetch the ID token themselves.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dunlin_client::Fleet;
use dunlin_model::causes::chain;
use dunlin_model::login::ProviderRefusal;
use dunlin_model::{Fault, Secret};
use dunlin_pki::{Sha256, login_nonce};
use dunlin_proto::v1;
use reqwest::{RequestBuilder, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::failure::Failure;
use crate::output;

/// Time that users have to log in at their provider.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(300);
/// Limit for one answer of the provider.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest head of the browser's request, bytes. It holds the code and what browsers add.
const HEAD_MAX: usize = 32 << 10;
/// Path that OpenID Connect Discovery 1.0 adds to the issuer.
const DISCOVERY: &str = "/.well-known/openid-configuration";

#[derive(Deserialize)]
struct Discovered {
    authorization_endpoint: String,
    token_endpoint: String,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
}

fn random() -> Result<String, Failure> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|e| Failure::Local(format!("generating a random number: {e}")))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

/// Starts a session through the provider that the controllers trust.
pub(super) async fn begin(fleet: &Fleet, redirect_port: Option<u16>) -> Result<v1::Session, Failure> {
    let ask = async |mut client: v1::access_client::AccessClient<dunlin_client::AuthorizedChannel>| {
        client.show_provider(v1::ShowProviderRequest {}).await
    };
    let provider = fleet.access(ask).await?;
    let http = reqwest::Client::builder().timeout(ANSWER_TIMEOUT).build().map_err(|e| unreachable(&e))?;
    let discovery = http.get(format!("{}{DISCOVERY}", provider.issuer.trim_end_matches('/')));
    let found: Discovered = fetch(discovery).await?;
    let grant = authorize(&provider, &found, redirect_port.unwrap_or(0)).await?;
    if provider.confidential {
        return Ok(fleet.access(async |mut client| client.login_by_code(grant.clone()).await).await?);
    }
    let form = [
        ("grant_type", "authorization_code"),
        ("code", &grant.code),
        ("redirect_uri", &grant.redirect_uri),
        ("client_id", &provider.client_id),
        ("code_verifier", &grant.code_verifier),
    ];
    let Tokens { id_token } = fetch(http.post(&found.token_endpoint).form(&form)).await?;
    let request = v1::LoginByProviderRequest {
        id_token,
        nonce: login_nonce(&grant.nonce_secret),
        nonce_secret: grant.nonce_secret,
    };
    Ok(fleet.access(async |mut client| client.login_by_provider(request.clone()).await).await?)
}

fn unreachable(error: &reqwest::Error) -> Failure {
    Failure::Local(format!("the identity provider: {}", chain(error)))
}

fn refused(refusal: ProviderRefusal) -> Failure {
    Failure::Local(Fault::from(refusal).message)
}

async fn fetch<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, Failure> {
    let response = request.send().await.map_err(|e| unreachable(&e))?;
    match response.error_for_status_ref().err() {
        Some(status) => Err(response.json().await.map_or_else(|_| unreachable(&status), refused)),
        None => response.json().await.map_err(|e| unreachable(&e)),
    }
}

/// Has the user log in at the provider, and returns the code with what redeems it.
async fn authorize(
    provider: &v1::Provider,
    found: &Discovered,
    port: u16,
) -> Result<v1::LoginByCodeRequest, Failure> {
    // Anyone who sees the token can read its nonce. Only the controllers get the secret that the nonce is made from.
    let nonce_secret = random()?;
    let nonce = login_nonce(&nonce_secret);
    let listener =
        TcpListener::bind(("127.0.0.1", port)).await.map_err(Failure::io("listening for the browser"))?;
    let port = listener.local_addr().map_err(Failure::io("listening for the browser"))?.port();
    let redirect = format!("http://127.0.0.1:{port}/");
    let (state, verifier) = (random()?, random()?);
    let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(verifier.as_bytes()));
    let asked = [
        ("response_type", "code"),
        ("client_id", &provider.client_id),
        ("redirect_uri", &redirect),
        ("scope", &provider.scope),
        ("state", &state),
        ("nonce", &nonce),
        ("code_challenge", &challenge),
        ("code_challenge_method", "S256"),
    ];
    let strange = |e| Failure::Local(format!("invalid address from the identity provider: {e}"));
    let link = Url::parse_with_params(&found.authorization_endpoint, asked).map_err(strange)?;
    output::remark(&format!("open this in a browser on this machine, and log in:\n{link}"));
    let code = tokio::time::timeout(BROWSER_TIMEOUT, code(&listener, &state)).await;
    let code =
        code.map_err(|_| Failure::Local("the login in the browser was not completed in time".into()))??;
    Ok(v1::LoginByCodeRequest {
        code: code.expose().to_owned(),
        redirect_uri: redirect,
        code_verifier: verifier,
        nonce_secret,
    })
}

/// The code that the browser brings for this login.
async fn code(listener: &TcpListener, state: &str) -> Result<Secret, Failure> {
    loop {
        let (stream, _) = listener.accept().await.map_err(Failure::io("waiting for the browser"))?;
        // A browser also requests icons, and may close a connection. Only the redirect of the provider counts.
        let Ok(Some(url)) = brought(stream).await else { continue };
        let said =
            |name: &str| url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned());
        if said("state").as_deref() != Some(state) {
            continue;
        }
        let [error, error_description] =
            ["error", "error_description"].map(|name| said(name).unwrap_or_default());
        return said("code")
            .map(Secret::new)
            .ok_or_else(|| refused(ProviderRefusal { error, error_description }));
    }
}

/// Reads the URL that a browser requests, and answers it in any case.
async fn brought(mut stream: TcpStream) -> std::io::Result<Option<Url>> {
    let mut head = Vec::new();
    while !head.windows(4).any(|end| end == b"\r\n\r\n") && head.len() < HEAD_MAX {
        let mut bytes = [0; 4_096];
        let count = tokio::time::timeout(ANSWER_TIMEOUT, stream.read(&mut bytes)).await??;
        if count == 0 {
            break;
        }
        head.extend_from_slice(&bytes[..count]);
    }
    let text = String::from_utf8_lossy(&head);
    let path = text.strip_prefix("GET ").and_then(|rest| rest.split(' ').next());
    let url = path.and_then(|path| Url::parse(&format!("http://127.0.0.1{path}")).ok());
    let page = "You may close this page and go back to the terminal.\n";
    let answer = format!(
        "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{page}",
        page.len()
    );
    stream.write_all(answer.as_bytes()).await?;
    Ok(url)
}
