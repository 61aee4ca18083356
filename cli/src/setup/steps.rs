//! The steps that make this machine a controller or a host. Each finds out what is done already, so all can be repeated.
//!
//! A daemon's options are written before its certificate, and never after it. No token is written anywhere.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use dunlin_agent::IdentityError;
use dunlin_client::{Contexts, Fleet, IdentityFiles};
use dunlin_commands::connect::connect;
use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_commands::verbs::enrol::machine::{self, Admission, Seat};
use dunlin_commands::verbs::enrol::{self, Place};
use dunlin_model::{ControllerId, ErrorCode, Fault, Kind, Name, Secret};
use dunlin_pki::{Clock, JoinToken, KeyPair, Shown, read_roots, read_shown, write_private};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::service::Service;
use crate::daemon;

/// Longest time for an agent on this machine to say whether it is ready.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) const FOUNDER: ControllerId = ControllerId(1);
pub(super) const NAME_TAKEN: &str = "pass --name with another name; if that host is an earlier installation of this machine, run `dunlin host remove NAME` first";

/// The options of a controller with its API at this address.
pub(super) fn controller_options(id: ControllerId, api: SocketAddr) -> Vec<String> {
    let raft = raft_address(api);
    let line = format!("--id {id} --listen {api} --raft-listen {raft} --member {id}={api}/{raft}");
    line.split(' ').map(str::to_owned).collect()
}

pub(super) fn raft_address(api: SocketAddr) -> SocketAddr {
    SocketAddr::new(api.ip(), api.port() + 1)
}

/// The file with the key of a join that has no response yet.
pub(super) fn pending_key(service: &Service) -> std::path::PathBuf {
    service.identity.shown.with_file_name("joining.pem")
}

/// Exchanges the token for the number and the certificate of a controller.
pub(super) async fn admit_controller(
    service: &Service,
    token: &JoinToken,
    api: SocketAddr,
) -> Result<(), Failure> {
    // Stored first: if the response is lost, the same key gets it again.
    let key_file = pending_key(service);
    if !key_file.exists() {
        write_private(&key_file, KeyPair::generate()?.to_pem().expose().as_bytes())?;
    }
    let in_key_file = || Failure::io(key_file.display().to_string());
    let key = KeyPair::from_pem(&std::fs::read_to_string(&key_file).map_err(in_key_file())?)?;
    let admission = Admission::request(token, &key).await?;
    service.write_options(&[controller_options(admission.id, api), vec!["--join".to_owned()]].concat())?;
    admission.store(&key, &service.identity)?;
    std::fs::remove_file(&key_file).map_err(in_key_file())
}

/// Starts the controller, and has the cluster at these endpoints add it.
pub(super) async fn add_controller(
    service: &Service,
    endpoints: &[String],
    seat: Seat,
) -> Result<(), Failure> {
    let own = service.member()?;
    service.start()?;
    service.wait(async || socket_of(service).exists()).await?;
    let fleet = connect(endpoints, service.identity.open()?.as_ref())?;
    machine::add(&fleet, &own, seat).await.map_err(|failure| {
        let Failure::Fleet(fault) = failure else { return failure };
        let advice = match fault.code {
            ErrorCode::Unauthenticated => {
                "if it was removed, run `dunlin leave` before joining again".to_owned()
            }
            ErrorCode::Deadline => {
                format!("firewalls must let the other controllers reach {} and {}", own.api, own.raft)
            }
            _ => "run this command again to continue".to_owned(),
        };
        Fault { message: format!("{}; {advice}", fault.message), ..fault }.into()
    })
}

fn socket_of(service: &Service) -> std::path::PathBuf {
    service.data_dir.join(enrol::SOCKET)
}

/// A connection to the controller of this machine, as an admin, once that knows its cluster and the leader.
pub(super) async fn local_fleet(service: &Service) -> Result<Fleet, Failure> {
    let socket = [enrol::socket(&service.data_dir)];
    let silent = Fleet::new(&socket, None)?;
    let is_founded =
        async || silent.list(Kind::Cluster, false).await.is_ok_and(|all| !all.objects.is_empty());
    service.wait(is_founded).await?;
    connect(&socket, None)
}

/// Whether the context has the authorities of the controller's cluster.
pub(super) fn is_context_of(service: &Service, place: Place<'_>) -> Result<bool, Failure> {
    let known = read_roots(&IdentityFiles::of(place.contexts, place.name).authorities)?.unwrap_or_default();
    let ours = read_roots(&service.identity.authorities)?.unwrap_or_default();
    Ok(known.iter().any(|authority| ours.contains(authority)))
}

/// The names of the contexts for the cluster of this service.
pub(super) fn contexts_of(service: &Service, contexts: &Path) -> Result<Vec<String>, Failure> {
    let is_ours =
        |name: &String| is_context_of(service, Place { contexts, name, force: false }).unwrap_or(false);
    Ok(Contexts::read(contexts)?.contexts.into_keys().filter(is_ours).collect())
}

/// Creates the context of the admin `name`, unless it exists and is valid.
pub(super) async fn create_context(
    service: &Service,
    fleet: &Fleet,
    name: Name,
    place: Place<'_>,
) -> Result<(), Failure> {
    let is_ours = is_context_of(service, place)?;
    // A certificate that is older than that of the controller may have been revoked with an earlier controller on this machine.
    let joined = read_shown(&service.identity.shown)?.map(|controller| controller.issued).unwrap_or_default();
    let is_valid = |path: &Path| {
        let is_current = |own: Shown| own.expires > Clock::system().now() && own.issued >= joined;
        Ok::<_, Failure>(read_shown(path)?.is_some_and(is_current))
    };
    let exists = Contexts::read(place.contexts)?.contexts.contains_key(place.name);
    if is_ours && exists && is_valid(&IdentityFiles::of(place.contexts, place.name).shown)? {
        return Ok(());
    }
    let own = service.member()?;
    // Two machines with one admin would lose it together, when either is removed.
    let is_taken = !is_ours && own.id != FOUNDER && machine::has_admin(fleet, &name).await?;
    let name = if is_taken { format!("{name}-{}", own.id).parse()? } else { name };
    enrol::enroll(fleet, name.clone(), Some(own.id), Place { force: is_ours, ..place }).await?;
    // The controller of this machine comes first: no other is as likely to answer.
    let mut known = Contexts::read(place.contexts)?;
    let mut endpoints = known.endpoints(Some(place.name))?;
    let first = format!("https://{}", own.api);
    endpoints.retain(|endpoint| *endpoint != first);
    endpoints.insert(0, first);
    known.set(place.name, endpoints);
    known.write(place.contexts)?;
    output::remark(&format!(
        "context {} created for admin {name}, in {}",
        place.name,
        place.contexts.display()
    ));
    Ok(())
}

/// Joins as a host with these options, starts the agent, and waits until it has a session. `token` is called only if one is needed.
pub(super) async fn start_host(
    service: &Service,
    options: &[String],
    token: impl AsyncFnOnce() -> Result<String, Failure>,
) -> Result<(), Failure> {
    let config = daemon::agent_config(service.parse(options)?)?;
    let health = config.metrics_listen;
    if !service.has_joined() {
        service.write_options(options)?;
    }
    // A host that has joined and is not ready may have been revoked, or off until its certificate expired. The token lets it in again.
    if !service.has_joined() || !is_host_ready(health).await {
        service.stop()?;
        let config = dunlin_agent::Config { token: Some(Secret::new(token().await?)), ..config };
        match dunlin_agent::enrol(&config).await {
            Err(IdentityError::InUse { .. }) if service.has_joined() => {}
            enrolled => enrolled.map_err(|error| refusal(&error))?,
        }
    }
    service.start()?;
    service.wait(async || is_host_ready(health).await).await
}

fn refusal(error: &IdentityError) -> Failure {
    let (code, advice) = match error {
        IdentityError::Token { .. } => {
            (ErrorCode::Unauthenticated, "create another with `dunlin token create --for host`")
        }
        IdentityError::NameTaken { .. } => (ErrorCode::AlreadyExists, NAME_TAKEN),
        IdentityError::Join(fault) => (fault.code, "run this command again to continue"),
        _ => return Failure::Local(error.to_string()),
    };
    Fault::new(code, format!("{error}; {advice}")).into()
}

/// Whether the agent with this health port has a session. One that was set up by hand may have no such port, and counts as ready.
pub(super) async fn is_host_ready(health: Option<SocketAddr>) -> bool {
    let Some(address) = health else { return true };
    matches!(tokio::time::timeout(PROBE_TIMEOUT, has_session(address)).await, Ok(Ok(true)))
}

async fn has_session(address: SocketAddr) -> std::io::Result<bool> {
    const READY: &[u8; 12] = b"HTTP/1.1 200";
    let mut stream = tokio::net::TcpStream::connect(address).await?;
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
    let mut status = [0; READY.len()];
    stream.read_exact(&mut status).await?;
    Ok(status == *READY)
}
