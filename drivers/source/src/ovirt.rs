//! A session with oVirt's engine.

use dunlin_appliance::inventory::ovirt::{Reader, SURROUNDINGS, page_of_vms};
use dunlin_appliance::inventory::{Inventory, ResponseError};
use dunlin_model::source::SourceSpec;
use reqwest::header::ACCEPT;
use reqwest::{Method, StatusCode};
use serde::Deserialize;

use crate::server::{Response, Server};
use crate::{LOGINS_MAX, SourceError, refuse_excess};

pub(crate) async fn inventory(server: &Server, spec: &SourceSpec) -> Result<Inventory, SourceError> {
    let mut session = Session { server, spec, token: String::new() };
    session.log_in().await?;
    let inventory = session.read().await;
    // If this fails, the token expires by itself.
    let _ =
        session.post("/ovirt-engine/services/sso-logout", &[("scope", ""), ("token", &session.token)]).await;
    inventory
}

/// The response to a login. It has a token, or else says why not.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Grant {
    access_token: String,
    error: String,
    error_description: String,
}

struct Session<'a> {
    server: &'a Server,
    spec: &'a SourceSpec,
    token: String,
}

impl Session<'_> {
    async fn post(&self, path: &str, form: &[(&str, &str)]) -> Result<Response, SourceError> {
        self.server
            .send(self.server.request(Method::POST, path).header(ACCEPT, "application/json").form(form))
            .await
    }

    async fn log_in(&mut self) -> Result<(), SourceError> {
        let form = [
            ("grant_type", "password"),
            ("scope", "ovirt-app-api"),
            ("username", &self.spec.user),
            ("password", self.spec.password.expose()),
        ];
        let Response { status, body, .. } = self.post("/ovirt-engine/sso/oauth/token", &form).await?;
        let grant: Grant = serde_json::from_str(&body).map_err(|_| SourceError::Status(status.as_u16()))?;
        if grant.access_token.is_empty() {
            return Err(SourceError::Login(
                format!("{} {}", grant.error, grant.error_description).trim().to_owned(),
            ));
        }
        self.token = grant.access_token;
        Ok(())
    }

    /// Pages do not belong to a token, so a new one goes on where the last has expired.
    async fn get(&mut self, path: &str) -> Result<String, SourceError> {
        for _ in 0..LOGINS_MAX {
            let request = self.server.request(Method::GET, &format!("/ovirt-engine/api{path}"));
            let request =
                request.bearer_auth(&self.token).header("Version", "4").header(ACCEPT, "application/xml");
            let Response { status, body, .. } = self.server.send(request).await?;
            match status {
                StatusCode::UNAUTHORIZED => self.log_in().await?,
                _ if status.is_success() || body.contains("<fault>") => return Ok(body),
                _ => return Err(SourceError::Status(status.as_u16())),
            }
        }
        Err(ResponseError::Expired.into())
    }

    async fn read(&mut self) -> Result<Inventory, SourceError> {
        let (mut reader, mut page) = (Reader::default(), 1);
        for path in SURROUNDINGS {
            reader.read(&self.get(path).await?)?;
        }
        while reader.read(&self.get(&page_of_vms(page)).await?)? {
            page += 1;
            refuse_excess(&reader.inventory, page)?;
        }
        Ok(reader.inventory)
    }
}
