//! Login through an identity provider: the authorization code flow with a proof key, on the loopback address (RFC 8252, RFC 7636).
//!
//! ```text
//!  controllers: which provider? --> its addresses --> a link, opened in a browser --> 127.0.0.1:PORT?code
//!                                     code + verifier --> ID token --> controllers: a session
//! ```

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dunlin_client::Fleet;
use dunlin_model::Secret;
use dunlin_model::causes::chain;
use dunlin_pki::Sha256;
use dunlin_proto::v1;
use reqwest::Url;
use serde::Deserialize;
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
pub(super) async fn begin(fleet: &Fleet) -> Result<v1::Session, Failure> {
    let ask = async |mut client: v1::access_client::AccessClient<dunlin_client::AuthorizedChannel>| {
        client.show_provider(v1::ShowProviderRequest {}).await
    };
    let provider = fleet.access(ask).await?;
    // Anyone who sees the token can read its nonce. Only the controllers get the secret that the nonce is made from.
    let secret = Secret::new(random()?);
    let nonce = dunlin_pki::login_nonce(secret.expose());
    let id_token = id_token(&provider, &nonce).await?;
    let request = || v1::LoginByProviderRequest {
        id_token: id_token.expose().to_owned(),
        nonce: nonce.clone(),
        nonce_secret: secret.expose().to_owned(),
    };
    Ok(fleet.access(async |mut client| client.login_by_provider(request()).await).await?)
}

/// Gets a token with this nonce from the provider.
async fn id_token(provider: &v1::Provider, nonce: &str) -> Result<Secret, Failure> {
    let talk = |e: reqwest::Error| Failure::Local(format!("the identity provider: {}", chain(&e)));
    let http = reqwest::Client::builder().timeout(ANSWER_TIMEOUT).build().map_err(talk)?;
    let issuer = provider.issuer.trim_end_matches('/');
    let found = http.get(format!("{issuer}{DISCOVERY}")).send().await;
    let found: Discovered =
        found.and_then(reqwest::Response::error_for_status).map_err(talk)?.json().await.map_err(talk)?;
    let listener =
        TcpListener::bind("127.0.0.1:0").await.map_err(Failure::io("listening for the browser"))?;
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
        ("nonce", nonce),
        ("code_challenge", &challenge),
        ("code_challenge_method", "S256"),
    ];
    let strange = |e| Failure::Local(format!("invalid address from the identity provider: {e}"));
    let link = Url::parse_with_params(&found.authorization_endpoint, asked).map_err(strange)?;
    output::remark(&format!("open this in a browser on this machine, and log in:\n{link}"));
    let code = tokio::time::timeout(BROWSER_TIMEOUT, code(&listener, &state)).await;
    let code =
        code.map_err(|_| Failure::Local("the login in the browser was not completed in time".into()))??;
    let fields = [
        ("grant_type", "authorization_code"),
        ("code", code.expose()),
        ("redirect_uri", &redirect),
        ("client_id", &provider.client_id),
        ("code_verifier", &verifier),
    ];
    // A form is encoded like the query of a URL.
    let form = Url::parse_with_params("http://form.invalid/", fields).map_err(strange)?;
    let request =
        http.post(&found.token_endpoint).header("content-type", "application/x-www-form-urlencoded");
    let answer = request.body(form.query().unwrap_or_default().to_owned()).send().await;
    let tokens: Tokens =
        answer.and_then(reqwest::Response::error_for_status).map_err(talk)?.json().await.map_err(talk)?;
    Ok(Secret::new(tokens.id_token))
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
        return match (said("code"), said("error")) {
            (Some(code), _) => Ok(Secret::new(code)),
            (None, error) => {
                let why = error.unwrap_or_else(|| "it sent no authorization code".to_owned());
                Err(Failure::Local(format!("the identity provider refused: {why}")))
            }
        };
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
