//! Redfish: the resource `ComputerSystem`, and its action `Reset` (DMTF DSP0268).

use std::time::Duration;

use dunlin_model::bmc::{Bmc, is_same_machine};
use dunlin_model::causes::chain;
use dunlin_pki::OutsideTrust;
use reqwest::{Client, Response, StatusCode, Url};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{BmcError, Power, PowerRequest};

/// How long a connection may take, with its handshake. A BMC that has lost its power with its host is given up after this.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one request may take. A busy BMC needs tens of seconds; OpenStack's client allows as much.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Most redirects of one request. BMCs need one, to the same path with or without a slash at its end.
const REDIRECTS_MAX: usize = 3;
/// Largest response that is read, bytes. A system has some ten thousand.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Most systems of one BMC that are searched. A chassis has 16 blades; of more, the address has to name one.
const SYSTEMS_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Redfish {
    http: Client,
    bmc: Bmc,
    origin: String,
    /// Path of the system.
    system: String,
}

impl Redfish {
    /// Finds the system, and returns its UUID too. Without a path it is the one that is expected, or else the last one.
    pub(super) async fn find(
        bmc: &Bmc,
        origin: &str,
        system: &str,
        expected: Option<Uuid>,
    ) -> Result<(Self, Uuid), BmcError> {
        let mut redfish =
            Self { http: client(bmc)?, bmc: bmc.clone(), origin: origin.to_owned(), system: String::new() };
        let mut reported = None;
        for path in redfish.systems(system).await? {
            let found = redfish.send(&path, None).await?;
            reported = found["UUID"].as_str().and_then(|text| text.parse().ok());
            redfish.system = path;
            if expected.zip(reported).is_some_and(|(expected, reported)| is_same_machine(expected, reported))
            {
                break;
            }
        }
        Ok((redfish, reported.ok_or_else(|| BmcError::failed("it reports no system with a UUID"))?))
    }

    async fn systems(&self, named: &str) -> Result<Vec<String>, BmcError> {
        if !["", "/redfish", "/redfish/v1"].contains(&named) {
            return Ok(vec![named.to_owned()]);
        }
        let all = self.send("/redfish/v1/Systems", None).await?;
        let members =
            all["Members"].as_array().into_iter().flatten().filter_map(|member| member["@odata.id"].as_str());
        Ok(members.take(SYSTEMS_MAX).map(str::to_owned).collect())
    }

    pub(super) async fn read(&self) -> Result<Power, BmcError> {
        Ok(match self.send(&self.system, None).await?["PowerState"].as_str() {
            Some("On") => Power::On,
            Some("Off") => Power::Off,
            _ => Power::Changing,
        })
    }

    pub(super) async fn request(&self, request: PowerRequest) -> Result<(), BmcError> {
        let system = self.send(&self.system, None).await?;
        let action = &system["Actions"]["#ComputerSystem.Reset"];
        let target =
            action["target"].as_str().ok_or_else(|| BmcError::failed("its system has no Reset action"))?;
        let wanted: &[&str] = match request {
            PowerRequest::On => &["On", "ForceOn"],
            PowerRequest::Off => &["ForceOff"],
            PowerRequest::Shutdown => &["GracefulShutdown", "PushPowerButton"],
        };
        let allowed = action["ResetType@Redfish.AllowableValues"].as_array();
        let kind =
            wanted.iter().find(|kind| allowed.is_none_or(|allowed| allowed.iter().any(|one| one == **kind)));
        let kind = kind
            .ok_or_else(|| BmcError::failed(format!("its system does not allow reset type {}", wanted[0])))?;
        self.send(target, Some(&json!({ "ResetType": kind }))).await.map(drop)
    }

    /// Sends a POST if there is a body, or else a GET. Returns the response as JSON, or null if it has none.
    async fn send(&self, path: &str, body: Option<&Value>) -> Result<Value, BmcError> {
        let mut response = self.follow(path, body).await?;
        if !response.status().is_success() {
            return Err(BmcError::failed(format!("{path}: HTTP {}", response.status())));
        }
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| failed(&error))? {
            bytes.extend(chunk);
            if bytes.len() > RESPONSE_BYTES_MAX {
                return Err(BmcError::failed(format!("{path}: the response is larger than 1 MiB")));
            }
        }
        Ok(serde_json::from_slice(&bytes).unwrap_or_default())
    }

    /// Follows redirects. The library would turn a POST into a GET at 301 and 302, and the reset would seem accepted.
    async fn follow(&self, path: &str, mut body: Option<&Value>) -> Result<Response, BmcError> {
        let mut url = Url::parse(&self.origin).map_err(|error| BmcError::failed(error.to_string()))?;
        let mut target = path.to_owned();
        for _ in 0..=REDIRECTS_MAX {
            // Paths and redirects come from the BMC, and the password must not follow one to another server.
            let next = url.join(&target).ok().filter(|next| next.origin() == url.origin());
            url = next.ok_or_else(|| {
                BmcError::failed(format!("it refers to {target:?}, outside of {}", self.origin))
            })?;
            let request = match body {
                Some(body) => self.http.post(url.clone()).json(body),
                None => self.http.get(url.clone()),
            };
            let request = request
                .basic_auth(&self.bmc.user, Some(self.bmc.password.expose()))
                .header("accept", "application/json");
            let response = request.send().await.map_err(|error| failed(&error))?;
            match response.headers().get("location").and_then(|location| location.to_str().ok()) {
                Some(location) if response.status().is_redirection() => location.clone_into(&mut target),
                _ => return Ok(response),
            }
            // That status says that the action is done, and names its result.
            body = body.filter(|_| response.status() != StatusCode::SEE_OTHER);
        }
        Err(BmcError::failed(format!("{path}: more than {REDIRECTS_MAX} redirects")))
    }
}

fn client(bmc: &Bmc) -> Result<Client, BmcError> {
    let builder = Client::builder().redirect(reqwest::redirect::Policy::none()).no_proxy();
    let builder = builder.connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT);
    let builder = if bmc.insecure {
        builder.tls_danger_accept_invalid_certs(true)
    } else {
        let tls = OutsideTrust::new(&bmc.ca).and_then(OutsideTrust::client_config);
        builder.tls_backend_preconfigured(tls.map_err(|error| BmcError::failed(error.to_string()))?)
    };
    builder.build().map_err(|error| failed(&error))
}

fn failed(error: &reqwest::Error) -> BmcError {
    let text = chain(error);
    // The error of the TLS library is wrapped so that only its text is left.
    if text.contains("invalid peer certificate") {
        return BmcError::failed(format!("{text}; give its certificate or issuing CA as --bmc-ca"));
    }
    BmcError::failed(text)
}
