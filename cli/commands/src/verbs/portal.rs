//! `portal`: opens the portal in a browser, with the identity of the current context.
//!
//! ```text
//!  browser --HTTP on loopback, with a cookie--> this command --TLS, with the certificate or token--> any controller
//! ```
//! So the browser needs neither a password nor the cluster's authority. It can switch to the other contexts.

mod clusters;
mod guard;
mod proxy;
mod upstream;

use std::net::Ipv4Addr;
use std::process::Stdio;

use clap::Args;
use dunlin_proto::v1;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::process::Command;

use super::Session;
use crate::args::Format;
use crate::failure::Failure;
use crate::output;
use clusters::Clusters;
use guard::Guard;

#[derive(Debug, Args)]
pub struct PortalArgs {
    /// Port on 127.0.0.1 to serve the portal on [default: any free one]
    #[arg(long)]
    port: Option<u16>,
    /// Print the link without opening a browser
    #[arg(long)]
    pub no_browser: bool,
}

pub(super) async fn run(session: &Session, args: &PortalArgs) -> Result<(), Failure> {
    // So that an expired login is the error of the command.
    session.fleet.access(async |mut client| client.show_account(v1::ShowAccountRequest {}).await).await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port.unwrap_or(0))).await;
    let listener = listener.map_err(Failure::io("opening the local port"))?;
    let address = listener.local_addr().map_err(Failure::io("opening the local port"))?;
    let guard = Guard::new(address.port(), &secret()?, &secret()?);
    let url = format!("http://{address}{}", guard.link());
    match session.format {
        Format::Json | Format::Yaml => output::value(session.format, &json!({"url": url}))?,
        Format::Table | Format::Wide => output::line(&url)?,
    }
    output::remark("the link can be used to log in once; the portal stays open until you press Ctrl-C");
    if args.no_browser || open_browser(&url).is_err() {
        output::remark("open it in a browser; from another machine, forward its port with `ssh -L`");
    }
    let first = Clusters::first(session, guard, address.port(), args.port.is_some_and(|port| port > 0)).await;
    first.serve(listener).await.map_err(Failure::io("waiting for the browser"))
}

fn secret() -> Result<String, Failure> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)
        .map_err(|e| Failure::Local(format!("cannot generate random numbers: {e}")))?;
    Ok(dunlin_model::hex::encode(&bytes))
}

/// In a process group of its own, so that Ctrl-C does not close the browser.
fn open_browser(url: &str) -> std::io::Result<()> {
    let mut command = Command::new("xdg-open");
    command.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.process_group(0).spawn().map(drop)
}
