//! Creates join tokens.

use std::io::IsTerminal as _;

use clap::{Args, Subcommand, ValueEnum};
use dunlin_client::{Fleet, idempotency_key};
use dunlin_model::{Invalid, Role, Timestamp};
use dunlin_pki::JoinToken;
use dunlin_proto::{Wire as _, v1};
use serde_json::json;

use crate::args::{Format, whole};
use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;

/// Life of a token if none is given, s: time to install a machine.
const TTL_S: u64 = 3_600;
/// The same for a token that makes a controller by itself, s: whoever has it can do all that an admin can.
const CONTROLLER_TTL_S: u64 = 900;
/// Its longest life, s.
const CONTROLLER_TTL_MAX_S: u64 = 3_600;

#[derive(Debug, Subcommand)]
pub enum TokenVerb {
    /// Create a token; it is shown only once, and works only once
    Create(CreateArgs),
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Create a `dunlin join` token for this type of machine; it includes the controller addresses
    #[arg(long = "for", value_name = "MACHINE", ignore_case = true, conflicts_with = "role")]
    machine: Option<MachineRole>,
    /// Seconds until the token expires, 1 to 604800 [default: 3600; with --for controller or both: 900, maximum 3600]
    #[arg(long, visible_alias = "ttl", allow_negative_numbers = true, value_parser = whole::<u64>("1 to 604800"))]
    ttl_s: Option<u64>,
    /// Create a token without addresses for this role: host, controller or admin
    #[arg(long, default_value = "host")]
    role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum MachineRole {
    /// Runs VMs
    Host,
    /// Stores the cluster state; the token is equivalent to admin access
    Controller,
    /// A controller that also runs VMs
    Both,
}

pub async fn run(session: &Session, verb: TokenVerb) -> Result<(), Failure> {
    let TokenVerb::Create(CreateArgs { machine, ttl_s, role }) = verb;
    let (token, expires) = match machine {
        Some(machine) => for_machine(&session.fleet, machine, ttl_s).await?,
        None => create(&session.fleet, role, ttl_s.unwrap_or(TTL_S)).await?,
    };
    if matches!(session.format, Format::Json | Format::Yaml) {
        return output::value(Format::Json, &json!({"token": token, "expires": expires}));
    }
    output::line(&token)?;
    if std::io::stdout().is_terminal() && role != Role::Admin {
        output::remark(&match machine {
            Some(_) => format!("before {expires}, run as root on the new machine: dunlin join TOKEN"),
            None => {
                "this token has no addresses; --for host, controller or both creates one for `dunlin join`"
                    .into()
            }
        });
    }
    Ok(())
}

/// A token without addresses, and when it expires.
pub async fn create(fleet: &Fleet, role: Role, ttl_s: u64) -> Result<(String, Timestamp), Failure> {
    let (idempotency_key, role) = (idempotency_key(), role.to_wire());
    let request = v1::CreateTokenRequest { idempotency_key, ttl_s, role, dry_run: false };
    let made = fleet.call(async |mut client| client.create_token(request.clone()).await).await?;
    Ok((made.token, Timestamp(made.expires_ms)))
}

async fn for_machine(
    fleet: &Fleet,
    machine: MachineRole,
    ttl_s: Option<u64>,
) -> Result<(String, Timestamp), Failure> {
    let (role, ttl_s) = match (machine, ttl_s) {
        (MachineRole::Host, _) => (Role::Host, ttl_s.unwrap_or(TTL_S)),
        (_, Some(ttl_s)) if ttl_s > CONTROLLER_TTL_MAX_S => {
            let problem = format!("{ttl_s} s is too long for a token that is as powerful as an admin");
            return Err(Invalid::new("--ttl-s", problem, format!("1 to {CONTROLLER_TTL_MAX_S}")).into());
        }
        _ => (Role::Controller, ttl_s.unwrap_or(CONTROLLER_TTL_S)),
    };
    let endpoints = super::controllers(fleet).await?;
    let controllers = endpoints.iter().map(|endpoint| endpoint.trim_start_matches("https://").to_owned());
    let (plain, expires) = create(fleet, role, ttl_s).await?;
    let also_host = machine == MachineRole::Both;
    Ok((JoinToken { also_host, controllers: controllers.collect(), ..plain.parse()? }.text(), expires))
}
