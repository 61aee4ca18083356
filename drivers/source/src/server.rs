//! HTTPS to the server of a source: its pinned certificate, and bounds on time and size.

use std::error::Error;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dunlin_model::source::SourceSpec;
use dunlin_pki::OutsideTrust;
use reqwest::header::SET_COOKIE;
use reqwest::{Method, RequestBuilder, StatusCode};

use crate::SourceError;

/// Longest time to connect: a server in the same data centre takes milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time for one request. A busy engine takes many seconds for a page of VMs.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Longest response, bytes: a page of VMs that all have the most devices, or VMware's simulator with 5,000 VMs in one page.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

pub(crate) struct Server {
    http: reqwest::Client,
    origin: String,
    refused: Arc<OnceLock<String>>,
}

pub(crate) struct Response {
    pub(crate) status: StatusCode,
    /// The cookies that it sets, as the value of a `Cookie` header.
    pub(crate) cookies: String,
    pub(crate) body: String,
}

impl Server {
    pub(crate) fn new(spec: &SourceSpec) -> Result<Self, SourceError> {
        let (host, port) = spec.server().map_err(|e| unreachable(&e))?;
        let trust = match spec.certificate_sha256().map_err(|e| unreachable(&e))? {
            Some(fingerprint) => OutsideTrust::only(vec![fingerprint]),
            // A machine without any authority trusts nobody, and the user still needs the fingerprint.
            None => OutsideTrust::new("").unwrap_or_else(|_| OutsideTrust::only(Vec::new())),
        };
        let refused = trust.refused();
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(trust.client_config().map_err(|e| unreachable(&e))?)
            .no_proxy()
            // A redirect would take the password elsewhere.
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT);
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        Ok(Self {
            http: http.build().map_err(|e| unreachable(&e))?,
            origin: format!("https://{host}:{port}"),
            refused,
        })
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.http.request(method, format!("{}{path}", self.origin))
    }

    pub(crate) async fn send(&self, request: RequestBuilder) -> Result<Response, SourceError> {
        let mut response = request.send().await.map_err(|error| match self.refused.get() {
            Some(digits) => SourceError::Untrusted { fingerprint: with_colons(digits) },
            None => unreachable(&error),
        })?;
        let set = response.headers().get_all(SET_COOKIE).iter();
        let cookies: Vec<&str> = set.filter_map(|cookie| cookie.to_str().ok()?.split(';').next()).collect();
        let (status, cookies, mut body) = (response.status(), cookies.join("; "), Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(|e| unreachable(&e))? {
            if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
                return Err(SourceError::TooMany(RESPONSE_BYTES_MAX >> 20, "MiB in one response"));
            }
            body.extend_from_slice(&chunk);
        }
        let body =
            String::from_utf8(body).unwrap_or_else(|e| String::from_utf8_lossy(e.as_bytes()).into_owned());
        Ok(Response { status, cookies, body })
    }
}

/// With the innermost cause, since the outer ones only say that a request has failed.
fn unreachable(error: &(dyn Error + 'static)) -> SourceError {
    let cause = std::iter::successors(Some(error), |error| (*error).source()).last().unwrap_or(error);
    SourceError::Unreachable(cause.to_string())
}

fn with_colons(digits: &str) -> String {
    let digits = digits.to_ascii_uppercase();
    Vec::from_iter(digits.as_bytes().chunks(2).map(String::from_utf8_lossy)).join(":")
}
