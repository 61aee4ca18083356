//! How `init` ends: with the address of the portal, and a way to log in to it.

use std::net::SocketAddr;

use dunlin_client::Fleet;
use dunlin_commands::output;
use dunlin_commands::verbs::access::login_link;
use dunlin_model::ErrorCode;
use dunlin_model::login::{LoginLink, NewLoginLink};

/// The way into the portal.
pub(super) struct Portal {
    url: String,
    /// None once the cluster has an admin.
    link: Option<LoginLink>,
}

impl Portal {
    /// Creates a link for the first admin. The cluster works without one, so a failure is only a warning.
    pub(super) async fn invite(fleet: &Fleet, api: SocketAddr) -> Self {
        let link = login_link::create(fleet, NewLoginLink::default()).await;
        if let Some(fault) = link.as_ref().err().filter(|fault| fault.code != ErrorCode::AlreadyExists) {
            output::remark(&format!("warning: no login link was created: {fault}"));
        }
        Self { url: format!("https://{api}"), link: link.ok() }
    }

    pub(super) fn json(&self) -> serde_json::Value {
        serde_json::json!({"url": self.url, "login_link": self.link})
    }

    pub(super) fn text(&self) -> String {
        let login = match &self.link {
            Some(LoginLink { url, expires }) => format!(
                "to create the first admin, open this link on any machine; the browser will warn of the cluster's own certificate:\n    {}\n\
                 the link works once, until {expires}; `dunlin user link` prints another",
                url.expose()
            ),
            None => "if you have forgotten your password, run `dunlin user link NAME`".to_owned(),
        };
        format!("the portal is at {}\n{login}", self.url)
    }
}
