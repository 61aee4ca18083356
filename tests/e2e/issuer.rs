//! A small identity provider with discovery, keys, authorization with a proof key, and tokens signed with ES256. Every login is for the
//! user that the test has set.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};

/// The client ID of the test cluster.
pub(crate) const CLIENT: &str = "dunlin-test";
/// Its secret, if it has one.
pub(crate) const SECRET: &str = "planted+secret";

/// How the client is registered to authenticate.
#[derive(Clone, Copy)]
pub(crate) enum Client {
    Public,
    Basic,
    Post,
}

/// The provider. It runs until the test process ends.
pub(crate) struct Issuer {
    pub(crate) url: String,
    shared: Arc<Shared>,
}

struct Shared {
    url: String,
    key: EcdsaKeyPair,
    client: Client,
    /// Claims of the next user who logs in.
    person: Mutex<Value>,
    /// The request that each code belongs to.
    codes: Mutex<BTreeMap<String, BTreeMap<String, String>>>,
}

impl Issuer {
    pub(crate) fn start(client: Client) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let url = format!("http://{}", listener.local_addr()?);
        let random = SystemRandom::new();
        let made = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).ok();
        let made = made.context("a key")?;
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, made.as_ref(), &random);
        let key = key.ok().context("the key")?;
        let shared = Shared {
            url: url.clone(),
            key,
            client,
            person: Mutex::new(Value::Null),
            codes: Mutex::default(),
        };
        let shared = Arc::new(shared);
        let serves = Arc::clone(&shared);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // An error only means that the client has closed the connection.
                let _ = serves.serve(stream);
            }
        });
        Ok(Self { url, shared })
    }

    /// Sets the user for the next logins.
    pub(crate) fn person(&self, subject: &str, name: &str, groups: &[&str]) {
        let person = json!({"sub": subject, "preferred_username": name, "name": name, "groups": groups});
        *self.shared.person.lock().unwrap_or_else(PoisonError::into_inner) = person;
    }

    /// An ID token with this nonce for the current user.
    pub(crate) fn id_token(&self, nonce: &str) -> anyhow::Result<String> {
        self.shared.id_token(nonce)
    }
}

/// Reads the fields of a query or a form.
fn pairs(text: &str) -> BTreeMap<String, String> {
    let plain = |text: &str| {
        let (mut bytes, mut rest) = (Vec::new(), text.bytes());
        while let Some(byte) = rest.next() {
            let hex = |byte: Option<u8>| byte.and_then(|byte| char::from(byte).to_digit(16)).unwrap_or(0);
            bytes.push(match byte {
                b'%' => u8::try_from(hex(rest.next()) * 16 + hex(rest.next())).unwrap_or(b'?'),
                b'+' => b' ',
                other => other,
            });
        }
        String::from_utf8_lossy(&bytes).into_owned()
    };
    text.split('&')
        .filter_map(|pair| pair.split_once('='))
        .map(|(key, value)| (plain(key), plain(value)))
        .collect()
}

impl Shared {
    fn serve(&self, mut stream: TcpStream) -> anyhow::Result<()> {
        let mut reader = BufReader::new(stream.try_clone()?);
        let (mut first, mut length) = (String::new(), 0);
        reader.read_line(&mut first)?;
        let mut basic = Vec::new();
        loop {
            let mut line = String::new();
            if reader.read_line(&mut line)? <= 2 {
                break;
            }
            if let Some(value) = line.strip_prefix("authorization: Basic ") {
                basic = STANDARD.decode(value.trim())?;
            }
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse()?;
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body)?;
        let target = first.split(' ').nth(1).context("a target")?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (status, headers, said) = match path {
            "/.well-known/openid-configuration" => ("200 OK", String::new(), self.discovery()),
            "/keys" => ("200 OK", String::new(), self.keys()),
            "/authorize" => ("302 Found", self.authorize(pairs(query))?, Value::Null),
            "/token" if !self.knows_client(&basic, &pairs(std::str::from_utf8(&body)?)) => {
                let refusal =
                    json!({"error": "invalid_client", "error_description": "The secret has expired."});
                ("401 Unauthorized", String::new(), refusal)
            }
            "/token" => match self.token(&pairs(std::str::from_utf8(&body)?)) {
                Ok(tokens) => ("200 OK", String::new(), tokens),
                Err(_) => ("400 Bad Request", String::new(), json!({"error": "invalid_grant"})),
            },
            _ => ("404 Not Found", String::new(), Value::Null),
        };
        let said = said.to_string();
        let length = said.len();
        write!(
            stream,
            "HTTP/1.1 {status}\r\n{headers}content-type: application/json\r\ncontent-length: {length}\r\n\
             connection: close\r\n\r\n{said}"
        )?;
        Ok(())
    }

    fn knows_client(&self, basic: &[u8], form: &BTreeMap<String, String>) -> bool {
        let posted = form.get("client_secret").map(String::as_str);
        match self.client {
            Client::Public => basic.is_empty() && posted.is_none(),
            Client::Basic => {
                basic == format!("{CLIENT}:{}", SECRET.replace('+', "%2B")).as_bytes() && posted.is_none()
            }
            Client::Post => basic.is_empty() && posted == Some(SECRET),
        }
    }

    fn discovery(&self) -> Value {
        let at = |path: &str| format!("{}{path}", self.url);
        json!({"issuer": self.url, "jwks_uri": at("/keys"), "authorization_endpoint": at("/authorize"),
               "token_endpoint": at("/token"),
               "token_endpoint_auth_methods_supported": ["client_secret_basic", "client_secret_post"]})
    }

    fn keys(&self) -> Value {
        let point = self.key.public_key().as_ref();
        let (x, y) = (URL_SAFE_NO_PAD.encode(&point[1..33]), URL_SAFE_NO_PAD.encode(&point[33..]));
        json!({"keys": [{"kty": "EC", "crv": "P-256", "alg": "ES256", "use": "sig", "kid": "one", "x": x, "y": y}]})
    }

    fn authorize(&self, asked: BTreeMap<String, String>) -> anyhow::Result<String> {
        let said = |name: &str| asked.get(name).cloned().context("missing");
        anyhow::ensure!(
            said("client_id")? == CLIENT && said("code_challenge_method")? == "S256",
            "another client"
        );
        let location = said("redirect_uri")?;
        let mut codes = self.codes.lock().unwrap_or_else(PoisonError::into_inner);
        let code = format!("code-{}", codes.len());
        let header = format!("location: {location}?code={code}&state={}\r\n", said("state")?);
        codes.insert(code, asked);
        Ok(header)
    }

    fn token(&self, form: &BTreeMap<String, String>) -> anyhow::Result<Value> {
        let said = |name: &str| form.get(name).context("missing");
        let given = self.codes.lock().unwrap_or_else(PoisonError::into_inner).remove(said("code")?);
        let given = given.context("no such code")?;
        let digest = ring::digest::digest(&ring::digest::SHA256, said("code_verifier")?.as_bytes());
        anyhow::ensure!(
            given.get("code_challenge") == Some(&URL_SAFE_NO_PAD.encode(digest)),
            "another verifier"
        );
        anyhow::ensure!(given.get("redirect_uri") == form.get("redirect_uri"), "another address");
        let id_token = self.id_token(given.get("nonce").map_or("", String::as_str))?;
        Ok(json!({"access_token": "unused", "token_type": "Bearer", "id_token": id_token}))
    }

    fn id_token(&self, nonce: &str) -> anyhow::Result<String> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let mut claims = self.person.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for (claim, value) in [
            ("iss", json!(self.url)),
            ("aud", json!(CLIENT)),
            ("iat", json!(now)),
            ("exp", json!(now + 300)),
            ("nonce", json!(nonce)),
        ] {
            claims[claim] = value;
        }
        let head = json!({"alg": "ES256", "kid": "one"}).to_string();
        let signed =
            format!("{}.{}", URL_SAFE_NO_PAD.encode(head), URL_SAFE_NO_PAD.encode(claims.to_string()));
        let signature = self.key.sign(&SystemRandom::new(), signed.as_bytes()).ok().context("a signature")?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}

/// Requests a link and follows all redirects, like a browser.
pub(crate) fn browse(link: &str) -> anyhow::Result<String> {
    let mut link = link.to_owned();
    loop {
        let rest = link.strip_prefix("http://").context("plain http")?;
        let (address, path) = rest.split_once('/').context("a path")?;
        let mut stream = TcpStream::connect(address)?;
        write!(stream, "GET /{path} HTTP/1.1\r\nhost: {address}\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        match answer.lines().find_map(|line| line.strip_prefix("location: ")) {
            Some(next) => link = next.trim().to_owned(),
            None => return Ok(answer),
        }
    }
}
