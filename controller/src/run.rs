//! One controller, from start to end: opens its data, serves, and closes everything in the right order.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::Invalid;
use dunlin_model::causes::chain;
use dunlin_pki::{CopiedMachine, Machine};
use futures_util::future::{LocalBoxFuture, join_all};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::drive::drive;
use crate::enrol::enrol;
use crate::foreign_data_dir::{self, ForeignDataDir};
use crate::{Config, renewal, timekeeping};
use dunlin_faces::front::{self, Local, LocalError};
use dunlin_faces::grpc::Peers;
use dunlin_faces::libvirt;
use dunlin_raft::{MembershipError, OpenError, StopReason, Threads, Wire};
use dunlin_service::audit::{Audit, AuditError, Files};
use dunlin_service::blob::{BlobError, BlobStore};
use dunlin_service::calls::succession::{self, Superseded};
use dunlin_service::calls::upgrade::{TooOld, outgrown, readable, renew_store};
use dunlin_service::calls::{self, Node, Opening, Others, keep_blobs, keep_image_sizes, keep_uploads};
use dunlin_service::clock::ClusterTime;
use dunlin_service::login;
use dunlin_service::trust::{FOLDER, Keys, KeysError};

/// How long calls under way may take to end when the controller stops. Streams are told to end at once.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a controller did not start, or could not go on.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The configuration contradicts itself.
    #[error("invalid controller configuration")]
    Config(#[source] Invalid),
    /// Its data directory is damaged, in use, or belongs to another cluster or controller; or it cannot listen for its
    /// peers. The source says which and what to do.
    #[error("cannot open the replicated core")]
    Open(#[source] OpenError),
    /// The cluster could not be formed.
    #[error("cannot create the cluster")]
    Init(#[source] MembershipError),
    /// It has no identity, or that of another controller.
    #[error("this controller has no valid identity")]
    Keys(#[from] KeysError),
    /// Its data directory was copied from another machine.
    #[error(transparent)]
    Copy(#[from] CopiedMachine),
    /// A restored cluster has replaced it.
    #[error(transparent)]
    Superseded(#[from] Superseded),
    /// The local socket cannot be opened.
    #[error(transparent)]
    Local(#[from] LocalError),
    /// A port or socket for libvirt's clients cannot be opened.
    #[error(transparent)]
    Libvirt(#[from] libvirt::ListenError),
    /// The folder of image data cannot be used.
    #[error("cannot open the image store: {0}")]
    Blobs(String),
    /// The audit log cannot be used.
    #[error("cannot open the audit log: {0}")]
    Audit(String),
    /// The client for the identity provider cannot be set up.
    #[error("cannot set up the connection to the identity provider")]
    Provider(#[source] reqwest::Error),
    /// The address is taken, or is not this machine's.
    #[error("cannot listen for clients and agents on {address}")]
    Listen {
        /// The address asked for.
        address: SocketAddr,
        /// What went wrong.
        #[source]
        source: io::Error,
    },
    /// The system has refused further threads.
    #[error("cannot start the threads for hosts")]
    Threads(#[source] io::Error),
    /// Its data directory is intact, but belongs to another cluster.
    #[error("the data directory does not belong to this controller")]
    ForeignDataDir(#[source] ForeignDataDir),
    /// The cluster uses a feature level that this release does not read.
    #[error(transparent)]
    TooOld(#[from] TooOld),
    /// The replicated core cannot go on safely. After a restart it reads again what is on disk.
    #[error("the controller had to stop")]
    Stopped(#[source] StopReason),
}

impl From<Opening> for RunError {
    fn from(opening: Opening) -> Self {
        match opening {
            Opening::Open(error) => Self::Open(error),
            Opening::Init(error) => Self::Init(error),
        }
    }
}

impl From<AuditError> for RunError {
    fn from(error: AuditError) -> Self {
        Self::Audit(chain(&error))
    }
}

impl From<BlobError> for RunError {
    fn from(error: BlobError) -> Self {
        Self::Blobs(chain(&error))
    }
}

/// Runs one controller until `shutdown` resolves, or until it cannot go on.
pub async fn run(config: Config, shutdown: impl Future<Output = ()>) -> Result<(), RunError> {
    whole(config, Box::pin(shutdown)).await
}

/// Puts all of a controller behind one type of future, so that it is compiled here, and not again in the program that runs one.
fn whole(config: Config, shutdown: LocalBoxFuture<'_, ()>) -> LocalBoxFuture<'_, Result<(), RunError>> {
    Box::pin(until(config, shutdown))
}

async fn until(config: Config, mut shutdown: LocalBoxFuture<'_, ()>) -> Result<(), RunError> {
    loop {
        let controller = tokio::select! {
            started = Controller::start(config.clone()) => started?,
            // A controller that joins may wait for others here.
            () = &mut shutdown => return Ok(()),
        };
        let end = tokio::select! {
            () = &mut shutdown => Some(Ok(())),
            error = controller.failed() => Some(Err(error)),
            () = timekeeping::corrected(&controller.node) => None,
        };
        controller.stop().await;
        match end {
            Some(end) => return end,
            // All that it has in memory counts from times that are in the future now.
            None => tracing::warn!("starting anew, because the cluster's time was set back"),
        }
    }
}

/// A running controller.
#[derive(Debug)]
pub struct Controller {
    pub(crate) node: Arc<Node>,
    loops: JoinSet<()>,
    server: tokio::task::JoinHandle<()>,
    served: CancellationToken,
    _threads: [Threads; 2],
}

impl Controller {
    /// Opens the data directory and begins to serve. Returns as soon as it listens; a leader may not be known yet.
    pub async fn start(config: Config) -> Result<Self, RunError> {
        config.validate().map_err(RunError::Config)?;
        succession::refuse_superseded(&config.data_dir)?;
        let address = config.api_listen;
        // First of all, so that a port in use leaves no trace on disk.
        let listener =
            TcpListener::bind(address).await.map_err(|source| RunError::Listen { address, source })?;
        let sessions = Threads::for_sessions().map_err(RunError::Threads)?;
        let leader = Threads::for_leader().map_err(RunError::Threads)?;
        let (blobs, audit) = open_files(&config).await?;
        let provider = config.provider.clone().map(login::Provider::new).transpose();
        let provider = provider.map_err(RunError::Provider)?;
        let time = ClusterTime::new(config.clock.clone(), timekeeping::saved(&config.data_dir));
        enrol(&config).await?;
        let keys = Keys::open(&config, Arc::clone(&time))?;
        let others: Arc<dyn Others> = Arc::new(Peers::new(keys.keyring.dialer()));
        refuse_copy(&config, &*others).await?;
        let replica = calls::open(&config, time.for_stamps(), wire(&keys), keys.founding().is_some()).await?;
        time.begin(replica.read().time_set_back_ms());
        time.follow(replica.read().time());
        if let Err(old) = readable(replica.read().level(), config.level) {
            replica.shutdown().await;
            return Err(old.into());
        }
        keys.mend(replica.read().trust())?;
        // Before anybody is let in, so that revoked callers are refused from the first moment.
        keys.follow(replica.read().trust())?;
        // Only this process uses the store by now, and so the socket beside it as well.
        let local = Local::open(&config.data_dir)?;
        let listeners = libvirt::Listeners::open(&config).await?;
        let (id, endpoint) = (config.id, config.api_endpoint.clone());
        let node =
            Node::new(config, replica, blobs, (Arc::clone(&keys), others), (Audit::start(audit), provider));
        let node = Arc::new(node);
        let mut loops = start_loops(&node, &leader);
        let served = CancellationToken::new();
        let libvirt = libvirt::Face::new(&node, &listeners);
        let router = dunlin_faces::router(&node, &libvirt);
        loops.spawn(libvirt.serve(listeners));
        loops.spawn(local.serve(router.clone(), served.clone()));
        let server =
            tokio::spawn(front::serve(router, listener, keys, sessions.handle().clone(), served.clone()));
        tracing::info!(controller = %id, endpoint, "controller started");
        Ok(Self { node, loops, server, served, _threads: [sessions, leader] })
    }

    /// Returns when the controller cannot go on, with the reason.
    pub async fn failed(&self) -> RunError {
        let mut superseded = self.node.superseded.subscribe();
        tokio::select! {
            Some(superseded) = async { superseded.wait_for(Option::is_some).await.ok()?.clone() } => superseded.into(),
            reason = self.node.replica.stopped() => RunError::Stopped(reason),
            old = outgrown(&self.node) => RunError::TooOld(old),
            foreign = foreign_data_dir::detect(&self.node) => RunError::ForeignDataDir(foreign),
        }
    }

    /// Ends all streams (agents are sent to another controller), waits for calls under way, and closes the store. The data directory can be
    /// opened again when this returns.
    pub async fn stop(mut self) {
        self.node.closing.cancel();
        self.served.cancel();
        let drained = async {
            while self.loops.join_next().await.is_some() {}
            (&mut self.server).await
        };
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::debug!("calls under way were cut off");
            self.server.abort();
            self.loops.shutdown().await;
        }
        self.node.audit.written().await;
        self.node.replica.shutdown().await;
    }
}

/// Refuses a data directory of another machine, before it can vote, and tells the other controllers and the original.
async fn refuse_copy(config: &Config, others: &dyn Others) -> Result<(), CopiedMachine> {
    let folder = config.data_dir.join(FOLDER);
    let machine = Machine::this(&config.data_dir, &config.api_endpoint);
    if let Err(copy) = machine.check(&folder) {
        let endpoints = config.peers.iter().map(|peer| &peer.api_endpoint).chain([&copy.original]);
        join_all(endpoints.map(|endpoint| others.report_copy(endpoint, &config.api_endpoint))).await;
        return Err(copy);
    }
    machine.store(&folder);
    Ok(())
}

/// Opens what the data directory has besides the replicated log: image data, and the audit log.
async fn open_files(config: &Config) -> Result<(BlobStore, Files), RunError> {
    let data_dir = config.data_dir.clone();
    let blobs = tokio::task::spawn_blocking(move || BlobStore::open(&data_dir)).await;
    let blobs = blobs.map_err(|error| RunError::Blobs(error.to_string()))??;
    let (data_dir, number) = (config.data_dir.clone(), config.id.0);
    let audit = tokio::task::spawn_blocking(move || Files::open(&data_dir, number)).await;
    let audit = audit.map_err(|error| RunError::Audit(error.to_string()))??;
    Ok((blobs, audit))
}

/// Starts all tasks that a controller runs by itself.
fn start_loops(node: &Arc<Node>, leader: &Threads) -> JoinSet<()> {
    let mut loops = JoinSet::new();
    loops.spawn_on(drive(Arc::clone(node)), leader.handle());
    loops.spawn(keep_blobs(Arc::clone(node)));
    loops.spawn(keep_uploads(Arc::clone(node)));
    loops.spawn(keep_image_sizes(Arc::clone(node)));
    loops.spawn(calls::load_history::keep(Arc::clone(node)));
    loops.spawn(calls::bmc_names::keep(Arc::clone(node)));
    loops.spawn(renewal::keep(Arc::clone(node)));
    loops.spawn(timekeeping::keep(Arc::clone(node)));
    loops.spawn(succession::announce(Arc::clone(node)));
    loops.spawn(renew_store(Arc::clone(node)));
    loops
}

/// How the replicated core connects to other controllers: the certificates for that, and who is let in.
fn wire(keys: &Arc<Keys>) -> Wire {
    let (admits, revoked) = (Arc::clone(keys), Arc::clone(keys));
    Wire {
        keyring: Arc::clone(&keys.keyring),
        admits: Arc::new(move |peer| admits.admit(peer)),
        revoked: Arc::new(move |peer| {
            let keys = Arc::clone(&revoked);
            Box::pin(async move { keys.revoked(&peer).await })
        }),
    }
}
