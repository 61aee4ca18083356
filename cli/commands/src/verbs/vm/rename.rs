//! `vm rename`: gives a VM another name.

use clap::Args;
use dunlin_client::idempotency_key;
use dunlin_model::{Level, Name};
use dunlin_proto::v1;
use serde_json::json;

use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;

#[derive(Debug, Args)]
pub struct RenameArgs {
    /// Current name of the VM
    name: String,
    /// New name
    new_name: Name,
}

pub(super) async fn run(session: &Session, args: RenameArgs) -> Result<(), Failure> {
    // A controller of an older release would only say that the name cannot be changed.
    session.fleet.refuse_newer(Level::RENAMES).await?;
    let request = v1::PatchRequest {
        idempotency_key: idempotency_key(),
        kind: v1::Kind::Vm.into(),
        name: args.name.clone(),
        patch: json!({"metadata": {"name": args.new_name}}).to_string(),
        ..v1::PatchRequest::default()
    };
    let vm = session.fleet.object(async |mut client| client.patch(request.clone()).await).await?;
    output::done(session.format, &format!("renamed from {}", args.name), &vm)
}
