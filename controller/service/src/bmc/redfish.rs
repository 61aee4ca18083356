//! Redfish: the resource `ComputerSystem`, and its action `Reset` (DMTF DSP0268).

use std::time::Duration;

use dunlin_model::bmc::{Bmc, is_same_machine};
use dunlin_model::causes::chain;
use reqwest::{Certificate, Client, Method};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{BmcError, Power, PowerRequest};

/// How long one request may take. Slow BMCs take several seconds for the first one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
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
            let found = redfish.send(Method::GET, &path, None).await?;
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
        let all = self.send(Method::GET, "/redfish/v1/Systems", None).await?;
        let members =
            all["Members"].as_array().into_iter().flatten().filter_map(|member| member["@odata.id"].as_str());
        Ok(members.take(SYSTEMS_MAX).map(str::to_owned).collect())
    }

    pub(super) async fn read(&self) -> Result<Power, BmcError> {
        Ok(match self.send(Method::GET, &self.system, None).await?["PowerState"].as_str() {
            Some("On") => Power::On,
            Some("Off") => Power::Off,
            _ => Power::Changing,
        })
    }

    pub(super) async fn request(&self, request: PowerRequest) -> Result<(), BmcError> {
        let system = self.send(Method::GET, &self.system, None).await?;
        let action = &system["Actions"]["#ComputerSystem.Reset"];
        let target =
            action["target"].as_str().ok_or_else(|| BmcError::failed("its system has no action Reset"))?;
        let wanted: &[&str] = match request {
            PowerRequest::On => &["On", "ForceOn"],
            PowerRequest::Off => &["ForceOff"],
            PowerRequest::Shutdown => &["GracefulShutdown", "PushPowerButton"],
        };
        let allowed = action["ResetType@Redfish.AllowableValues"].as_array();
        let kind =
            wanted.iter().find(|kind| allowed.is_none_or(|allowed| allowed.iter().any(|one| one == **kind)));
        let kind = kind
            .ok_or_else(|| BmcError::failed(format!("its system does not allow the reset {}", wanted[0])))?;
        self.send(Method::POST, target, Some(json!({ "ResetType": kind }))).await.map(drop)
    }

    /// The response as JSON. Null if it has none.
    async fn send(&self, method: Method, path: &str, body: Option<Value>) -> Result<Value, BmcError> {
        // Paths come from the BMC, and the password must not follow one to another server.
        if !path.starts_with('/') {
            return Err(BmcError::failed(format!("it names {path:?}, which is no path")));
        }
        let mut request = self.http.request(method, format!("{}{path}", self.origin));
        request = request
            .basic_auth(&self.bmc.user, Some(self.bmc.password.expose()))
            .header("accept", "application/json");
        if let Some(body) = &body {
            request = request.json(body);
        }
        let failed = |error: reqwest::Error| BmcError::failed(chain(&error));
        let mut response = request.send().await.map_err(failed)?;
        if !response.status().is_success() {
            return Err(BmcError::failed(format!("{path}: HTTP {}", response.status())));
        }
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            bytes.extend(chunk);
            if bytes.len() > RESPONSE_BYTES_MAX {
                return Err(BmcError::failed(format!("{path}: the response is larger than 1 MiB")));
            }
        }
        Ok(serde_json::from_slice(&bytes).unwrap_or_default())
    }
}

fn client(bmc: &Bmc) -> Result<Client, BmcError> {
    let mut builder =
        Client::builder().redirect(reqwest::redirect::Policy::none()).no_proxy().timeout(REQUEST_TIMEOUT);
    if bmc.insecure {
        builder = builder.tls_danger_accept_invalid_certs(true);
    } else if !bmc.ca.is_empty() {
        let authorities =
            Certificate::from_pem_bundle(bmc.ca.as_bytes()).ok().filter(|found| !found.is_empty());
        builder = builder.tls_certs_only(
            authorities.ok_or_else(|| BmcError::failed("spec.bmc.ca has no certificate in PEM"))?,
        );
    }
    builder.build().map_err(|error| BmcError::failed(chain(&error)))
}
