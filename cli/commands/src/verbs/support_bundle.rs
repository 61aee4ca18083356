//! Saves what a bug report needs to a file.

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_proto::v1;
use v1::operator_client::OperatorClient;

use super::Session;
use super::backup::copy;
use crate::failure::Failure;
use crate::output;
use crate::part::Part;

#[derive(Debug, Args)]
pub struct SupportBundleArgs {
    /// File to write, or - for standard output
    #[arg(default_value = "dunlin-support.json")]
    file: PathBuf,
    /// Include the agent logs of these hosts, up to 64
    #[arg(long = "host", alias = "hosts", value_name = "HOST", value_delimiter = ',')]
    hosts: Vec<String>,
}

pub async fn run(session: &Session, args: SupportBundleArgs) -> Result<(), Failure> {
    let request = v1::SupportBundleRequest { hosts: args.hosts };
    let call = async |mut client: OperatorClient<_>| client.collect_support_bundle(request.clone()).await;
    let mut chunks = session.fleet.operate(call).await?;
    if args.file == Path::new("-") {
        return copy(&mut chunks, &mut io::stdout().lock(), "standard output").await;
    }
    let (mut part, name) = (Part::begin(&args.file)?, args.file.display().to_string());
    copy(&mut chunks, &mut part, &name).await?;
    part.publish()?;
    output::remark(
        "note: it has no secrets or user data, but the names and addresses of your machines, VMs and users",
    );
    output::line(&format!("wrote {name}"))
}
