//! Commands for controllers: list, add and remove them, and transfer the leadership.

use clap::Subcommand;
use dunlin_client::{AuthorizedChannel, Fleet, endpoint};
use dunlin_model::{ErrorCode, Fault};
use dunlin_proto::{GrpcFault as _, v1};
use tonic::Streaming;

use super::Session;
use crate::args::{Format, whole};
use crate::failure::Failure;
use crate::output;

/// How often adding a controller is repeated after the leader has changed.
const AGAIN_MAX: usize = 5;

#[derive(Debug, Subcommand)]
pub enum ControllerVerb {
    /// List the controllers as the leader sees them
    #[command(visible_alias = "ls")]
    List,
    /// Add a controller that was started with --join
    ///
    /// The controller first copies the state as a learner, and then becomes a voter. Repeat the command to continue
    /// after an interruption.
    Add {
        /// ID of the new controller, never used before
        #[arg(value_parser = whole::<u64>("1 and up"))]
        id: u64,
        /// Address for clients and agents: host:port
        api: String,
        /// Address for the other controllers: host:port
        raft: String,
    },
    /// Replace a lost controller with a new one, in one step
    Replace {
        /// ID of the lost controller
        #[arg(value_parser = whole::<u64>("1 and up"))]
        lost: u64,
        /// ID of the new controller, never used before
        #[arg(value_parser = whole::<u64>("1 and up"))]
        id: u64,
        /// New controller's address for clients and agents: host:port
        api: String,
        /// New controller's address for the other controllers: host:port
        raft: String,
        /// Replace it even if it still responds or too few of the others do
        #[arg(long)]
        force: bool,
    },
    /// Remove a controller; if it is the leader, it transfers leadership first
    Remove {
        /// ID of the controller
        #[arg(value_parser = whole::<u64>("1 and up"))]
        id: u64,
        /// Remove it even if too few of the others respond
        #[arg(long)]
        force: bool,
    },
    /// Transfer leadership to another controller
    Transfer {
        /// ID of the new leader [default: the controller with the most complete log]
        #[arg(value_parser = whole::<u64>("1 and up"))]
        to: Option<u64>,
    },
}

pub async fn run(session: &Session, verb: ControllerVerb) -> Result<(), Failure> {
    let fleet = &session.fleet;
    match verb {
        ControllerVerb::List => list(session).await,
        ControllerVerb::Add { id, api, raft } => add(fleet, addition(id, &api, raft)?).await,
        ControllerVerb::Replace { lost, id, api, raft, force } => {
            if let Some(v1::ListControllersResponse { leader, .. }) =
                state(fleet).await.ok().filter(|s| s.leader == lost)
            {
                transfer(fleet, leader, 0).await?;
            }
            add(fleet, v1::AddControllerRequest { replaces: lost, force, ..addition(id, &api, raft)? }).await
        }
        ControllerVerb::Remove { id, force } => follow(remove(fleet, id, force).await?).await,
        ControllerVerb::Transfer { to } => {
            let leader = state(fleet).await?.leader;
            transfer(fleet, leader, to.unwrap_or(0)).await
        }
    }
}

pub(super) type Client = v1::operator_client::OperatorClient<AuthorizedChannel>;

pub(super) async fn state(fleet: &Fleet) -> Result<v1::ListControllersResponse, Fault> {
    let call = async |mut client: Client| client.list_controllers(v1::ListControllersRequest {}).await;
    fleet.operate(call).await
}

pub(super) fn addition(id: u64, api: &str, raft: String) -> Result<v1::AddControllerRequest, Failure> {
    Ok(v1::AddControllerRequest {
        id,
        api_endpoint: endpoint(api)?,
        raft_endpoint: raft,
        ..Default::default()
    })
}

/// Begins the removal of a controller, which hands over its leadership first. Returns the progress.
pub(super) async fn remove(
    fleet: &Fleet,
    id: u64,
    force: bool,
) -> Result<Streaming<v1::OperationNews>, Failure> {
    if state(fleet).await?.leader == id {
        transfer(fleet, id, 0).await?;
    }
    let request = v1::RemoveControllerRequest { id, force };
    Ok(fleet.operate(async |mut client: Client| client.remove_controller(request).await).await?)
}

pub(super) async fn add(fleet: &Fleet, request: v1::AddControllerRequest) -> Result<(), Failure> {
    let call = async |mut client: Client| client.add_controller(request.clone()).await;
    for _ in 0..AGAIN_MAX {
        match follow(fleet.operate(call).await?).await {
            // The leader has changed. The next one continues where this one has stopped.
            Err(Failure::Fleet(fault)) if fault.code == ErrorCode::Unavailable => {
                output::remark(&fault.message);
            }
            told => return told,
        }
    }
    follow(fleet.operate(call).await?).await
}

/// Transfers the leadership. The old leader may be gone before it reports success, so the present leader decides.
async fn transfer(fleet: &Fleet, leader: u64, to: u64) -> Result<(), Failure> {
    let call =
        async |mut client: Client| client.transfer_leadership(v1::TransferLeadershipRequest { to }).await;
    let told = follow(fleet.operate(call).await?).await;
    match told {
        Err(Failure::Fleet(fault)) if fault.code == ErrorCode::Unavailable => {
            let now = state(fleet).await?.leader;
            if now == leader {
                Err(fault.into())
            } else {
                output::line(&format!("controller {now} is the leader"))
            }
        }
        told => told,
    }
}

/// Prints messages until the work has ended or failed.
pub(super) async fn follow(mut news: Streaming<v1::OperationNews>) -> Result<(), Failure> {
    loop {
        match news.message().await {
            Ok(Some(told)) => output::line(&told.text)?,
            Ok(None) => return Ok(()),
            Err(status) => return Err(Fault::from_status(&status).into()),
        }
    }
}

async fn list(session: &Session) -> Result<(), Failure> {
    let state = state(&session.fleet).await?;
    if matches!(session.format, Format::Json | Format::Yaml) {
        let each = |one: &v1::ControllerState| {
            serde_json::json!({
                "id": one.id, "api": one.api_endpoint, "raft": one.raft_endpoint, "votes": one.votes,
                "leads": one.id == state.leader, "answers": one.answers, "behind": one.behind,
            })
        };
        let items: Vec<_> = state.controllers.iter().map(each).collect();
        return output::value(session.format, &serde_json::json!({ "term": state.term, "items": items }));
    }
    let row = |one: &v1::ControllerState| {
        let role = match (one.id == state.leader, one.votes) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        };
        let behind = one.behind.map_or_else(|| "-".to_owned(), |behind| behind.to_string());
        let answers = if one.answers { "yes" } else { "no" };
        let (api, raft) = (one.api_endpoint.clone(), one.raft_endpoint.clone());
        vec![one.id.to_string(), role.to_owned(), answers.to_owned(), behind, api, raft]
    };
    let rows: Vec<_> = state.controllers.iter().map(row).collect();
    output::line(output::table::columns(&["ID", "ROLE", "ANSWERS", "BEHIND", "API", "RAFT"], rows).trim_end())
}
