//! A fake controller that says what the test wants, and records what agents report.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use dunlin_model::desired::{ActOrder, Assignment, DesiredSet};
use dunlin_model::identity::Authority;
use dunlin_model::observed::{ActReport, ObservedVm};
use dunlin_model::{ControllerId, ErrorCode, Fault, HostId, Identity, Role, Secret, TaskId, Timestamp, VmId};
use dunlin_pki::{
    CertificateDer, Clock, Dialer, End, Grant, JoinToken, KeyPair, Keyring, PublicKey, Ring, Shown, Trust,
    fingerprint, pem_certificates, sign, sign_end,
};
use dunlin_proto::v1::agent_gate_server::{AgentGate, AgentGateServer};
use dunlin_proto::v1::fleet_server::FleetServer;
use dunlin_proto::v1::from_agent::Message as Up;
use dunlin_proto::v1::identities_server::{Identities, IdentitiesServer};
use dunlin_proto::v1::to_agent::Message as Down;
use dunlin_proto::{GrpcFault as _, v1};
use futures_util::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, watch};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::blobs::Blobs;
use super::desired_set;

/// How long anything may take before the test fails.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);

/// The secret of the only token that is accepted.
const SECRET: &str = "0ce0ce0ce0ce0ce0ce0ce0ce0ce0ce0ce0ce0ce0ce0ce0ce0ce0ce0ce0ce0ce0";

/// The certificate authority of all fake controllers in this process.
fn authority() -> &'static Authority {
    static MADE: OnceLock<Authority> = OnceLock::new();
    MADE.get_or_init(|| dunlin_pki::make(Clock::system().now()).unwrap())
}

fn roots() -> Vec<CertificateDer<'static>> {
    pem_certificates(&authority().certificate).unwrap()
}

fn certificate(identity: Identity, key: &PublicKey, issued: Timestamp, expires: Timestamp) -> String {
    sign(authority(), key, &Grant { identity, serial: 1, issued, expires, names: Vec::new() }).unwrap()
}

fn ring(identity: Identity) -> Ring {
    let key = KeyPair::generate().unwrap();
    let issued = Clock::system().now();
    let expires = Timestamp(issued.0 + 3_600_000);
    let certificate = certificate(identity, &key.public(), issued, expires);
    let shown = Shown { key: key.to_pem(), certificate, issued, expires };
    Ring { shown: Some(shown), trust: Trust::Roots(roots()), beside: roots() }
}

/// A token with this secret. If it is empty: the token that is accepted.
pub(super) fn token(secret: &str) -> Secret {
    let secret = if secret.is_empty() { SECRET } else { secret };
    let fingerprint = fingerprint(&roots()[0]);
    Secret::new(JoinToken::new(Role::Host, Secret::new(secret), fingerprint).text())
}

/// Opens connections as a host that has joined.
pub(crate) fn dialer() -> Dialer {
    let host = Identity::Host(HostId(uuid::Uuid::from_u128(99)));
    Keyring::new(ring(host), Clock::system()).unwrap().dialer()
}

/// A TLS connection, in the form that tonic accepts.
struct Secured(tokio_rustls::server::TlsStream<tokio::net::TcpStream>);

impl tonic::transport::server::Connected for Secured {
    type ConnectInfo = ();
    fn connect_info(&self) {}
}

impl AsyncRead for Secured {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Secured {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
pub(super) const CLUSTER: &str = "00000000-0000-0000-0000-0000000000c1";

/// What one host has reported, as the leader would hold it.
#[derive(Clone, Debug, Default)]
pub(super) struct Reported {
    pub(super) vms: BTreeMap<VmId, ObservedVm>,
    pub(super) gone: Vec<VmId>,
    pub(super) acts: BTreeMap<TaskId, ActReport>,
    pub(super) generation: u64,
    pub(super) completes: u32,
    /// The generation in the first report of the latest session.
    pub(super) resumed_at: u64,
    pub(super) pongs: u64,
    /// Disks that the host reports as set aside.
    pub(super) set_aside: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) hosts: BTreeMap<HostId, Reported>,
    pub(super) to_agents: BTreeMap<HostId, mpsc::Sender<Result<v1::ToAgent, Status>>>,
    pub(super) joins: Vec<v1::JoinRequest>,
    pub(super) hellos: Vec<v1::Hello>,
    /// The leader to redirect agents to. None: they are welcome.
    pub(super) redirect: Option<String>,
    /// For how many seconds an agent waits for its turn, with a ping after each.
    pub(super) queue_s: u32,
    /// Rejects every agent as unauthenticated.
    pub(super) dismisses: bool,
    /// The same, with the reason that the host's certificate has expired.
    pub(super) takes_for_ended: bool,
    /// Issues certificates with half of their life over.
    pub(super) stale: bool,
    /// Issues certificates that have already expired.
    pub(super) behind: bool,
    /// The public keys for which certificates were renewed.
    pub(super) renewals: Vec<Vec<u8>>,
    /// Migrations for which one end has its certificate.
    pub(super) certified: BTreeSet<String>,
    /// How many answers to Join are still to be lost.
    pub(super) lose_answers: u32,
    pub(super) tunnels: BTreeMap<String, (String, Vec<u8>, bool)>,
    pub(super) to_tunnels: BTreeMap<String, mpsc::Sender<Result<v1::TunnelChunk, Status>>>,
    pub(super) blobs: Blobs,
    sessions: u64,
}

#[derive(Debug, Default)]
struct Server(Mutex<Option<tokio::runtime::Runtime>>);

impl Drop for Server {
    fn drop(&mut self) {
        // Waiting for the end of a runtime is not allowed inside another one.
        self.0.lock().unwrap().take().into_iter().for_each(tokio::runtime::Runtime::shutdown_background);
    }
}

#[derive(Clone, Debug)]
pub(super) struct Fake {
    pub(super) endpoint: String,
    pub(super) state: Arc<Mutex<State>>,
    changed: Arc<watch::Sender<u64>>,
    /// Has a runtime of its own, so that `kill` also ends every connection.
    server: Arc<Server>,
}

impl Fake {
    pub(super) async fn start() -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let endpoint = format!("https://{}", listener.local_addr().unwrap());
        let changed = Arc::new(watch::channel(0).0);
        let fake = Self { endpoint, state: Arc::default(), changed, server: Arc::default() };
        let serving = fake.clone();
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.spawn(async move {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            let (done, secured) = mpsc::channel(16);
            tokio::spawn(async move {
                let one = ring(Identity::Controller(ControllerId(1)));
                let acceptor = tokio_rustls::TlsAcceptor::from(dunlin_pki::acceptor(&one, None).unwrap());
                while let Ok((stream, _)) = listener.accept().await {
                    let (acceptor, done) = (acceptor.clone(), done.clone());
                    tokio::spawn(async move {
                        if let Ok(stream) = acceptor.accept(stream).await {
                            let _ = done.send(Ok::<_, io::Error>(Secured(stream))).await;
                        }
                    });
                }
            });
            let server = tonic::transport::Server::builder()
                .add_service(AgentGateServer::new(serving.clone()))
                .add_service(IdentitiesServer::new(serving.clone()))
                .add_service(FleetServer::new(serving));
            server.serve_with_incoming(ReceiverStream::new(secured)).await.unwrap();
        });
        *fake.server.0.lock().unwrap() = Some(runtime);
        fake
    }

    /// Ends the controller at once, with every connection.
    pub(super) fn kill(&self) {
        self.server.0.lock().unwrap().take().unwrap().shutdown_background();
    }

    /// Forgets the session of a host whose agent was killed, and what that agent reported.
    pub(super) fn lost(&self, host: HostId) {
        self.with(|state| {
            state.to_agents.remove(&host);
            if let Some(heard) = state.hosts.get_mut(&host) {
                *heard = Reported { completes: heard.completes, ..Reported::default() };
            }
        });
    }

    pub(super) fn with<T>(&self, look: impl FnOnce(&mut State) -> T) -> T {
        let seen = look(&mut self.state.lock().unwrap());
        self.changed.send_modify(|count| *count += 1);
        seen
    }

    /// Waits until `found` returns something. The test fails with `what` if it never does.
    pub(super) async fn until<T>(&self, what: &str, mut found: impl FnMut(&mut State) -> Option<T>) -> T {
        let mut changes = self.changed.subscribe();
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            if let Some(found) = found(&mut self.state.lock().unwrap()) {
                return found;
            }
            if tokio::time::timeout_at(deadline, changes.changed()).await.is_err() {
                panic!("never seen: {what}; last seen: {:#?}", self.state.lock().unwrap().hosts);
            }
        }
    }

    /// Waits until `host` reports `vm` in a way that `fits`.
    pub(super) async fn sees(
        &self,
        what: &str,
        host: HostId,
        vm: VmId,
        fits: impl Fn(&ObservedVm) -> bool,
    ) -> ObservedVm {
        self.until(what, |state| {
            state.hosts.get(&host)?.vms.get(&vm).filter(|observed| fits(observed)).cloned()
        })
        .await
    }

    /// Waits until `host` reports that `vm` is gone.
    pub(super) async fn sees_gone(&self, host: HostId, vm: VmId) {
        self.until("gone", |state| state.hosts.get(&host).filter(|heard| heard.gone.contains(&vm)).map(drop))
            .await;
    }

    /// Sends a message to a host, once it has a session.
    pub(super) async fn say(&self, host: HostId, message: Down) {
        let to_agent = self.until("a session", |state| state.to_agents.get(&host).cloned()).await;
        to_agent.send(Ok(v1::ToAgent { message: Some(message) })).await.unwrap();
    }

    /// Sends a desired set to a host.
    pub(super) async fn tell(
        &self,
        host: HostId,
        generation: u64,
        assignments: &[Assignment],
        acts: &[ActOrder],
    ) {
        let set = desired_set(host, generation, assignments.to_vec());
        let set = DesiredSet { acts: acts.to_vec(), ..set };
        self.say(host, Down::Desired(set.into())).await;
    }

    fn take(&self, host: HostId, message: Up) {
        self.with(|state| {
            let heard = state.hosts.entry(host).or_default();
            match message {
                Up::Report(report) => {
                    if report.complete {
                        let completes = heard.completes + 1;
                        let (resumed_at, pongs) = (report.generation, heard.pongs);
                        *heard = Reported { completes, resumed_at, pongs, ..Reported::default() };
                    }
                    heard.generation = report.generation;
                    for vm in report.vms {
                        let vm = ObservedVm::try_from(vm).unwrap();
                        heard.gone.retain(|gone| *gone != vm.vm);
                        heard.vms.insert(vm.vm, vm);
                    }
                    for vm in report.gone {
                        let vm = vm.parse().unwrap();
                        heard.vms.remove(&vm);
                        heard.gone.push(vm);
                    }
                    for act in report.acts {
                        let act = ActReport::try_from(act).unwrap();
                        heard.acts.insert(act.task, act);
                    }
                }
                Up::Lease(_)
                | Up::RenewLease(_)
                | Up::Witnessed(_)
                | Up::StopChecked(_)
                | Up::Flows(_)
                | Up::Probed(_)
                | Up::Inspected(_)
                | Up::PathsFollowed(_)
                | Up::PoolListed(_)
                | Up::DiskMeasured(_)
                | Up::FileMeasured(_) => {}
                Up::Pong(pong) => heard.pongs = pong.nonce,
                Up::Capabilities(capabilities) => {
                    heard.set_aside = capabilities.set_aside.into_keys().collect();
                }
                Up::Samples(_) | Up::Unmanaged(_) => {}
                Up::Hello(_) => panic!("a second Hello"),
            }
        });
    }
}

impl Fake {
    fn credentials(&self, identity: Identity, key: &[u8]) -> v1::Credentials {
        let now = Clock::system().now().0;
        let (stale, behind) = self.with(|state| (state.stale, state.behind));
        let now = if behind { now - 20 * 24 * 3_600_000 } else { now };
        let past = if stale { 3_600_000 } else { 0 };
        let (issued, expires) = (Timestamp(now - past), Timestamp(now + 3_600_000));
        let key = PublicKey::parse(key).unwrap();
        v1::Credentials {
            identity: identity.to_string(),
            certificate: certificate(identity, &key, issued, expires),
            issued_ms: issued.0,
            expires_ms: expires.0,
            authorities: authority().certificate.clone(),
            cluster_uid: CLUSTER.to_owned(),
            controllers: vec![self.endpoint.clone()],
        }
    }
}

#[tonic::async_trait]
impl Identities for Fake {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::Credentials>, Status> {
        let request = request.into_inner();
        if request.token != SECRET {
            return Err(Fault::new(ErrorCode::Unauthenticated, "the token is unknown").into_status());
        }
        self.with(|state| {
            if state.joins.iter().any(|join| join.host_uid != request.host_uid && join.name == request.name) {
                let taken = Fault::new(ErrorCode::AlreadyExists, "there is a host of that name");
                return Err(taken.into_status());
            }
            state.joins.push(request.clone());
            if state.lose_answers > 0 {
                state.lose_answers -= 1;
                return Err(Status::unavailable("the answer is lost"));
            }
            Ok(())
        })?;
        let identity = Identity::Host(request.host_uid.parse().unwrap());
        Ok(Response::new(self.credentials(identity, &request.public_key)))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::Credentials>, Status> {
        let key = request.into_inner().public_key;
        let host = self.with(|state| {
            state.stale = false;
            state.renewals.push(key.clone());
            state.joins[0].host_uid.parse().unwrap()
        });
        Ok(Response::new(self.credentials(Identity::Host(host), &key)))
    }

    async fn who_am_i(&self, _: Request<v1::WhoAmIRequest>) -> Result<Response<v1::WhoAmIResponse>, Status> {
        Err(Status::unimplemented("no agent asks for this"))
    }

    async fn revoke(&self, _: Request<v1::RevokeRequest>) -> Result<Response<v1::RevokeResponse>, Status> {
        Err(Status::unimplemented("no agent asks for this"))
    }

    async fn show_authorities(
        &self,
        _: Request<v1::ShowAuthoritiesRequest>,
    ) -> Result<Response<v1::Authorities>, Status> {
        Err(Status::unimplemented("no agent asks for this"))
    }

    async fn rotate(&self, _: Request<v1::RotateRequest>) -> Result<Response<v1::Authorities>, Status> {
        Err(Status::unimplemented("no agent asks for this"))
    }
}

#[tonic::async_trait]
impl AgentGate for Fake {
    type SessionStream = ReceiverStream<Result<v1::ToAgent, Status>>;
    type TunnelStream = Pin<Box<dyn Stream<Item = Result<v1::TunnelChunk, Status>> + Send>>;

    async fn find_leftovers(
        &self,
        _: Request<v1::FindLeftoversRequest>,
    ) -> Result<Response<v1::FindLeftoversResponse>, Status> {
        Ok(Response::new(v1::FindLeftoversResponse::default()))
    }

    async fn certify_migration(
        &self,
        request: Request<v1::CertifyMigrationRequest>,
    ) -> Result<Response<v1::MigrationCertificate>, Status> {
        let v1::CertifyMigrationRequest { migration, public_key } = request.into_inner();
        // The destination asks first: it has to listen before the source connects.
        let end = self.with(|state| match state.certified.insert(migration.clone()) {
            true => End::Destination,
            false => End::Source,
        });
        let id = migration.parse().unwrap();
        let now = Clock::system().now();
        let times = (now, Timestamp(now.0 + 3_600_000));
        let key = PublicKey::parse(&public_key).unwrap();
        Ok(Response::new(v1::MigrationCertificate {
            certificate: sign_end(authority(), &key, (end, id), times).unwrap(),
            authorities: authority().certificate.clone(),
            peer: end.peer().name(id),
            name: end.name(id),
        }))
    }

    async fn session(
        &self,
        request: Request<Streaming<v1::FromAgent>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let mut from_agent = request.into_inner();
        let (to_agent, answers) = mpsc::channel(64);
        let fake = self.clone();
        tokio::spawn(async move {
            let Ok(Some(v1::FromAgent { message: Some(Up::Hello(hello)) })) = from_agent.message().await
            else {
                return;
            };
            let host: HostId = hello.host_uid.parse().unwrap();
            let answer = fake.with(|state| {
                state.hellos.push(hello);
                if state.dismisses || state.takes_for_ended {
                    let code = ErrorCode::Unauthenticated.to_string();
                    let ended = state.takes_for_ended.then(|| dunlin_pki::Refusal::Expired.to_string());
                    let message = ended.unwrap_or_else(|| "no such host".to_owned());
                    return Down::Goodbye(v1::Goodbye { code, message });
                }
                if let Some(leader) = state.redirect.clone() {
                    return Down::Redirect(v1::Redirect { leader });
                }
                state.sessions += 1;
                Down::Welcome(v1::Welcome { session: state.sessions, ..v1::Welcome::default() })
            });
            for _ in 0..fake.with(|state| state.queue_s) {
                tokio::time::sleep(Duration::from_secs(1)).await;
                let ping = v1::ToAgent { message: Some(Down::Ping(v1::Ping::default())) };
                let Ok(()) = to_agent.send(Ok(ping)).await else { return };
            }
            let welcome = matches!(answer, Down::Welcome(_));
            to_agent.send(Ok(v1::ToAgent { message: Some(answer) })).await.unwrap();
            if !welcome {
                return;
            }
            fake.with(|state| state.to_agents.insert(host, to_agent.clone()));
            while let Ok(Some(message)) = from_agent.message().await {
                fake.take(host, message.message.unwrap());
            }
            fake.with(|state| state.to_agents.retain(|_, other| !other.same_channel(&to_agent)));
        });
        Ok(Response::new(ReceiverStream::new(answers)))
    }

    async fn tunnel(
        &self,
        request: Request<Streaming<v1::TunnelChunk>>,
    ) -> Result<Response<Self::TunnelStream>, Status> {
        let mut from_agent = request.into_inner();
        let first = from_agent.message().await?.unwrap();
        let (to_tunnel, answers) = mpsc::channel(4);
        let fake = self.clone();
        fake.with(|state| {
            state.tunnels.insert(first.tunnel.clone(), (first.error, first.data, false));
            state.to_tunnels.insert(first.tunnel.clone(), to_tunnel);
        });
        tokio::spawn(async move {
            while let Ok(Some(chunk)) = from_agent.message().await {
                fake.with(|state| {
                    let (error, data, _) = state.tunnels.get_mut(&first.tunnel).unwrap();
                    data.extend(chunk.data);
                    error.push_str(&chunk.error);
                });
            }
            fake.with(|state| state.tunnels.get_mut(&first.tunnel).unwrap().2 = true);
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(answers).map(|chunk| chunk))))
    }
}
