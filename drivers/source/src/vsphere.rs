//! A session with a vCenter or an ESXi host.

use dunlin_appliance::inventory::vsphere::{self, Reader, SURROUNDINGS, Service, VMS};
use dunlin_appliance::inventory::{Inventory, ResponseError};
use dunlin_model::source::SourceSpec;
use reqwest::header::{CONTENT_TYPE, COOKIE};
use reqwest::{Method, StatusCode};

use crate::server::{Response, Server};
use crate::{LOGINS_MAX, SourceError, refuse_excess};

/// The version of the API that govmomi 0.24 requests of older and newer servers alike.
const SOAP_ACTION: &str = "urn:vim25/7.0";

/// Begins again when a session expires, since views and the tokens of pages end with it.
pub(crate) async fn inventory(server: &Server, spec: &SourceSpec) -> Result<Inventory, SourceError> {
    let service = Service::read(&call(server, "", vsphere::service_request()).await?.body)?;
    for _ in 0..LOGINS_MAX {
        let session = Session::begin(server, &service, spec).await?;
        let inventory = session.read().await;
        session.end().await;
        if !matches!(inventory, Err(SourceError::Response(ResponseError::Expired))) {
            return inventory;
        }
    }
    Err(ResponseError::Expired.into())
}

/// A fault has the status 500, and is left to the reader of the response.
async fn call(server: &Server, cookies: &str, body: String) -> Result<Response, SourceError> {
    let request = server.request(Method::POST, "/sdk").header(CONTENT_TYPE, "text/xml; charset=\"utf-8\"");
    let request = if cookies.is_empty() { request } else { request.header(COOKIE, cookies) };
    let response = server.send(request.header("SOAPAction", SOAP_ACTION).body(body)).await?;
    match response.status {
        StatusCode::OK | StatusCode::INTERNAL_SERVER_ERROR => Ok(response),
        other => Err(SourceError::Status(other.as_u16())),
    }
}

struct Session<'a> {
    server: &'a Server,
    service: &'a Service,
    cookies: String,
}

impl<'a> Session<'a> {
    async fn begin(server: &'a Server, service: &'a Service, spec: &SourceSpec) -> Result<Self, SourceError> {
        let Response { cookies, body, .. } =
            call(server, "", service.login(&spec.user, spec.password.expose())).await?;
        match vsphere::check(&body) {
            Ok(()) => Ok(Self { server, service, cookies }),
            Err(ResponseError::Refused(message)) => Err(SourceError::Login(message)),
            Err(other) => Err(other.into()),
        }
    }

    async fn call(&self, body: String) -> Result<String, SourceError> {
        Ok(call(self.server, &self.cookies, body).await?.body)
    }

    async fn read(&self) -> Result<Inventory, SourceError> {
        let mut reader = Reader::default();
        reader.inventory.product.clone_from(&self.service.product);
        for properties in [SURROUNDINGS, VMS] {
            let view = vsphere::returned_id(&self.call(self.service.create_view(properties)).await?)?;
            let (mut request, mut pages) = (Some(self.service.first_page(&view, properties)), 0);
            while let Some(next) = request {
                request =
                    reader.read_page(&self.call(next).await?)?.map(|token| self.service.next_page(&token));
                pages += 1;
                refuse_excess(&reader.inventory, pages)?;
            }
        }
        Ok(reader.inventory)
    }

    /// If this fails, the session expires by itself.
    async fn end(self) {
        let _ = self.call(self.service.logout()).await;
    }
}
