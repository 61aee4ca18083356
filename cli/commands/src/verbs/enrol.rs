//! Gets a certificate for a context, with a one-time token or through the local socket of a controller, and keeps the context up to date.

pub mod departure;
pub mod machine;
pub mod token;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use dunlin_client::{Contexts, Fleet, IdentityFiles, check_name, endpoint, renew};
use dunlin_model::{ControllerId, Fault, Invalid, Kind, Name, Object, Role};
use dunlin_pki::{JoinToken, KeyPair, Keyring};
use dunlin_proto::{Wire as _, v1};

use super::Session;
use crate::connect::connect;
use crate::failure::Failure;
use crate::output;

/// Lifetime of a token that is used at once, s.
const TOKEN_TTL_S: u64 = 60;
/// Name of the socket in a controller's data directory.
pub const SOCKET: &str = "admin.sock";
/// A context with so many controllers outlasts what a cluster of five outlasts. It looks for others only when its certificate is renewed.
const KNOWN_CONTROLLERS_MIN: usize = 3;
/// Longest time that looking for controllers adds to a command.
const LEARN_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Subcommand)]
pub enum AdminVerb {
    /// Become an admin through the local socket of a controller on this machine
    ///
    /// Works for root and for the owner of the controller's data directory.
    Enroll(EnrollArgs),
}

#[derive(Debug, Args)]
pub struct EnrollArgs {
    /// Data directory of the controller (its --data-dir)
    #[arg(long)]
    data_dir: PathBuf,
    /// Name of the admin
    #[arg(long, default_value = "admin")]
    name: Name,
    /// Name of the context to create
    #[arg(long = "as", value_name = "CONTEXT", default_value = "default")]
    context: String,
    /// Replace the context even if it belongs to another cluster
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub struct JoinArgs {
    /// Name of the context to create
    context: String,
    /// One or more controllers of the cluster
    #[arg(required = true)]
    endpoints: Vec<String>,
    /// Admin token, as created by `dunlin token create --role admin`
    #[arg(long, env = "DUNLIN_TOKEN", hide_env_values = true)]
    token: String,
    /// Name of the admin
    #[arg(long, default_value = "admin")]
    name: Name,
    /// Replace the context even if it belongs to another cluster
    #[arg(long)]
    force: bool,
}

/// The context for which a certificate is stored.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    /// Path of the context file.
    pub contexts: &'a Path,
    pub name: &'a str,
    /// The context may be replaced even if it belongs to another cluster.
    pub force: bool,
}

/// The local socket of the controller with this data directory, as an endpoint.
pub fn socket(data_dir: &Path) -> String {
    format!("unix:{}", data_dir.join(SOCKET).display())
}

pub async fn admin(verb: AdminVerb, contexts: &Path) -> Result<(), Failure> {
    let AdminVerb::Enroll(args) = verb;
    let fleet = connect(&[socket(&args.data_dir)], None)?;
    let place = Place { contexts, name: &args.context, force: args.force };
    enroll(&fleet, args.name.clone(), None, place).await?;
    output::remark(&format!("context {} created for admin {}", args.context, args.name));
    Ok(())
}

/// Creates a token over a connection that already has the rights of an admin, and exchanges it for a certificate of the context.
/// The certificate is revoked when the controller `machine` is removed.
pub async fn enroll(
    fleet: &Fleet,
    name: Name,
    machine: Option<ControllerId>,
    place: Place<'_>,
) -> Result<(), Failure> {
    check_name(place.name)?;
    let (made, _) = token::create(fleet, Role::Admin, TOKEN_TTL_S).await?;
    trade(fleet, &made.parse()?, (name, machine), place, None).await
}

/// Exchanges a token that the user was given for a certificate.
pub async fn join(args: JoinArgs, contexts: &Path) -> Result<(), Failure> {
    check_name(&args.context)?;
    let token: JoinToken = args.token.parse()?;
    if token.role != Role::Admin {
        return Err(Invalid::new("--token", format!("it is {token}"), "an admin token").into());
    }
    let endpoints: Vec<_> = args.endpoints.iter().map(|text| endpoint(text)).collect::<Result<_, _>>()?;
    // Checked before the token is used up.
    Contexts::vacant(contexts, &args.context, &endpoints, args.force)?;
    let fleet = connect(&endpoints, Some(&machine::pinned(&token)?))?;
    let place = Place { contexts, name: &args.context, force: args.force };
    trade(&fleet, &token, (args.name, None), place, Some(endpoints)).await
}

async fn trade(
    fleet: &Fleet,
    token: &JoinToken,
    (name, machine): (Name, Option<ControllerId>),
    place: Place<'_>,
    endpoints: Option<Vec<String>>,
) -> Result<(), Failure> {
    let key = KeyPair::generate()?;
    let request = v1::JoinRequest {
        token: token.secret.expose().to_owned(),
        role: Role::Admin.to_wire(),
        name: name.to_string(),
        public_key: key.public().as_bytes().to_vec(),
        controller: machine.map_or(0, |id| id.0),
        ..v1::JoinRequest::default()
    };
    let given = fleet.identities(async |mut client| client.join(request.clone()).await).await?;
    let mut known = Contexts::read(place.contexts)?;
    let endpoints = endpoints.unwrap_or_else(|| given.controllers.clone());
    Contexts::vacant(place.contexts, place.name, &endpoints, place.force)?;
    IdentityFiles::of(place.contexts, place.name).keep(&key, &given)?;
    known.set(place.name, endpoints);
    known.write(place.contexts)?;
    Ok(())
}

/// Gets a new certificate if half of the lifetime has passed, or if another authority now signs certificates. A failure is only reported,
/// because the command itself has succeeded.
pub async fn renew_when_due(fleet: &Fleet, keyring: &Keyring, files: &IdentityFiles) {
    if !keyring.is_due() {
        return;
    }
    if let Err(error) = renew(fleet, keyring, files).await {
        output::remark(&format!(
            "the certificate in {} could not be renewed yet: {error}",
            files.shown.display()
        ));
    }
}

/// The endpoints of the cluster's controllers.
pub async fn controllers(fleet: &Fleet) -> Result<Vec<String>, Fault> {
    let Object::Cluster(cluster) = fleet.get(Kind::Cluster, "").await? else { return Ok(Vec::new()) };
    Ok(cluster.status.controllers.iter().map(|controller| controller.endpoint.clone()).collect())
}

/// Adds controllers that have joined to the context of an admin, so that it still works when the first one is lost. A context that names
/// none by the cluster's own addresses, such as one for a load balancer, stays as it is. A failure is left to the next command.
pub async fn learn_controllers(session: &Session) -> Option<()> {
    let (keyring, files) = session.own.as_ref()?;
    let unreachable = session.fleet.unreachable();
    let is_due =
        session.endpoints.len() < KNOWN_CONTROLLERS_MIN || !unreachable.is_empty() || keyring.is_due();
    if !is_due || session.fleet.token().is_some() || !files.shown.exists() {
        return None;
    }
    let mut known = Contexts::read(&session.contexts).ok()?;
    let name = session.context.clone().or_else(|| known.current.clone())?;
    let context = known.contexts.get_mut(&name).filter(|context| context.endpoints == session.endpoints)?;
    let all = tokio::time::timeout(LEARN_TIMEOUT, controllers(&session.fleet)).await.ok()?.ok()?;
    let (old, new): (Vec<_>, Vec<_>) = all.into_iter().partition(|one| context.endpoints.contains(one));
    if old.is_empty() || new.is_empty() {
        return None;
    }
    // These were controllers that have moved or were replaced.
    context.endpoints.retain(|endpoint| old.contains(endpoint) || !unreachable.contains(&endpoint));
    context.endpoints.extend(new);
    known.write(&session.contexts).ok()
}
