//! Which cluster and controller a store belongs to, and which messages it accepts.
//!
//! ```text
//!   blank ──init (mints an id) or first contact (takes the caller's)──> member of that cluster, for ever
//! ```
//! The identity is in the store and, as plain text, in a file beside it. The file tells people whose directory this is. It
//! also tells this code that an empty store was lost, and not new.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

use dunlin_model::{ClusterId, ControllerId};
use dunlin_pki::replace_private;
use dunlin_proto::v1 as wire;
use tokio::sync::{OnceCell, watch};
use tonic::Status;
use uuid::Uuid;

use super::engine::{LogEngine, MetaKey};
use super::log_store::LogStore;
use super::types::Membership;
use super::{Config, Member, StoreError, record};

/// The layout of the data directory. 1: sled `log` and `meta` trees, snapshot files. 2: the log in `wal`, the rest as before.
const FORMAT: u32 = 2;

/// The format that every release opens. A store keeps it as long as somebody may want to go back to an older release.
const FORMAT_OLDEST: u32 = 1;

/// The version of the transport's messages.
const WIRE_VERSION: u32 = 1;

/// Name of the plain-text file.
const FILE: &str = "IDENTITY";

/// Identity of this controller and of its store.
pub(super) struct Identity {
    pub(super) me: ControllerId,
    pub(super) advertised: Member,
    /// Random number of the store, drawn when it was created.
    pub(super) store: u64,
    format: AtomicU32,
    /// The other controllers expect another store of this one.
    lost: AtomicBool,
    path: PathBuf,
    cluster: OnceCell<ClusterId>,
    /// Id of the cluster as text, empty while unknown.
    text: watch::Sender<String>,
    /// The log through which changes are stored. None before `attach`, and after `release`.
    log: Mutex<Option<LogStore>>,
}

impl Identity {
    /// Reads the identity of the store, or creates one. Blocks.
    pub(super) fn open(engine: &dyn LogEngine, config: &Config) -> Result<Self, StoreError> {
        let path = config.data_dir.clone();
        let file = path.join(FILE);
        let damaged = |what: String| StoreError::Damaged { path: path.clone(), what };
        let stored = engine.get(MetaKey::Identity)?.map(record::decode_identity).transpose();
        let stored = stored.map_err(|error| damaged(format!("its identity is unreadable: {error}")))?;
        let (identity, cluster) = match stored {
            Some(identity) => {
                let cluster = check(&identity, config)?;
                (identity, cluster)
            }
            None if file.exists() => {
                return Err(damaged(format!(
                    "{} says the store was in use, but the store is empty",
                    file.display()
                )));
            }
            None => (blank(config), None),
        };
        let this = Self {
            me: config.id,
            advertised: config.advertised.clone(),
            store: identity.store,
            format: AtomicU32::new(identity.format),
            lost: AtomicBool::new(false),
            path: path.clone(),
            cluster: OnceCell::new(),
            text: watch::Sender::new(String::new()),
            log: Mutex::new(None),
        };
        if let Some(cluster) = cluster.or(config.cluster) {
            if identity.cluster_id.is_empty() {
                engine.put(MetaKey::Identity, &record::encode_identity(&this.message(Some(cluster))))?;
            }
            this.set(cluster);
        } else {
            engine.put(MetaKey::Identity, &record::encode_identity(&identity))?;
        }
        engine.sync()?;
        replace_private(&path.join(FILE), this.text_of(this.cluster()).as_bytes())
            .map_err(|source| io_error("write IDENTITY in", &path, source))?;
        Ok(this)
    }

    /// Sets the log. From now on a blank store can join a cluster.
    pub(super) fn attach(&self, log: LogStore) {
        *self.log.lock().unwrap_or_else(PoisonError::into_inner) = Some(log);
    }

    /// Drops the log, so that the store can close.
    pub(super) fn release(&self) {
        self.log.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.cluster.get().copied()
    }

    /// Id of the cluster as text, empty while unknown.
    pub(super) fn text(&self) -> watch::Receiver<String> {
        self.text.subscribe()
    }

    /// Makes a blank store a member of `cluster`; returns the cluster it is a member of then. Durable on return.
    pub(super) async fn join(&self, cluster: ClusterId) -> Result<ClusterId, String> {
        let joined = self.cluster.get_or_try_init(|| async {
            let log = self.log.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let log = log.ok_or("the store is closed")?;
            let record = record::encode_identity(&self.message(Some(cluster)));
            log.put(MetaKey::Identity, record).await.map_err(|error| error.to_string())?;
            let (path, text) = (self.path.clone(), self.text_of(Some(cluster)));
            let written =
                tokio::task::spawn_blocking(move || replace_private(&path.join(FILE), text.as_bytes())).await;
            written.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
            self.text.send_replace(cluster.to_string());
            tracing::info!(%cluster, controller = %self.me, "joined the cluster");
            Ok::<_, String>(cluster)
        });
        joined.await.copied()
    }

    /// Whether the store has the newest layout.
    pub(super) fn is_newest(&self) -> bool {
        self.format.load(Ordering::Relaxed) == FORMAT
    }

    /// Changes the store to the newest layout. The new format is written first, because a release that does not know it
    /// must not open a store that is half moved.
    pub(super) async fn use_newest_layout(&self) -> Result<(), String> {
        if self.is_newest() {
            return Ok(());
        }
        let log = self.log.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let log = log.ok_or("the store is closed")?;
        self.format.store(FORMAT, Ordering::Relaxed);
        let record = record::encode_identity(&self.message(self.cluster()));
        log.put(MetaKey::Identity, record).await.map_err(|error| error.to_string())?;
        log.use_newest_layout().await.map_err(|error| error.to_string())
    }

    /// The header of a message to controller `to`. `store` is the one that the membership names for it. None while this
    /// store is blank, and so has nothing to say.
    pub(super) fn header(&self, to: u64, store: Option<u64>) -> Option<wire::RaftHeader> {
        let cluster_id = self.cluster()?.to_string();
        let store = store.unwrap_or(0);
        Some(wire::RaftHeader { version: WIRE_VERSION, cluster_id, from: self.me.0, to, store })
    }

    /// Do the other controllers expect a store that this one no longer has?
    pub(super) fn is_lost(&self) -> bool {
        self.lost.load(Ordering::Relaxed)
    }

    /// Refuses messages of another version, for another controller or an earlier store of it, or from another cluster. Returns the sender.
    pub(super) async fn admit(&self, header: Option<wire::RaftHeader>) -> Result<u64, Status> {
        let header = header.ok_or_else(|| Status::invalid_argument("the message has no header"))?;
        if header.version != WIRE_VERSION {
            let text =
                format!("the message has version {}; this controller speaks {WIRE_VERSION}", header.version);
            return Err(Status::failed_precondition(text));
        }
        if header.to != self.me.0 {
            let text =
                format!("the message is for controller {}, but this is controller {}", header.to, self.me);
            return Err(Status::failed_precondition(text));
        }
        let theirs = Uuid::parse_str(&header.cluster_id).map(ClusterId);
        let theirs =
            theirs.map_err(|_| Status::invalid_argument("the message's cluster id is not a UUID"))?;
        let mine = self.join(theirs).await.map_err(Status::unavailable)?;
        if mine != theirs {
            return Err(Status::failed_precondition(format!(
                "controller {} of cluster {theirs} called controller {} of cluster {mine}: one of them has the data \
                 directory of another cluster or a wrong peer address",
                header.from, self.me
            )));
        }
        // A sender that does not know the store sends 0.
        if header.store != 0 {
            let lost = header.store != self.store;
            self.lost.store(lost, Ordering::Relaxed);
            if lost {
                return Err(Status::failed_precondition(lost_store(self.me.0)));
            }
        }
        Ok(header.from)
    }

    fn set(&self, cluster: ClusterId) {
        self.text.send_replace(cluster.to_string());
        // Only `open` calls this, once, on a fresh cell.
        drop(self.cluster.set(cluster));
    }

    fn message(&self, cluster: Option<ClusterId>) -> wire::StoreIdentity {
        wire::StoreIdentity {
            format: self.format.load(Ordering::Relaxed),
            cluster_id: cluster.map_or_else(String::new, |cluster| cluster.to_string()),
            controller_id: self.me.0,
            store: self.store,
        }
    }

    fn text_of(&self, cluster: Option<ClusterId>) -> String {
        let cluster = cluster.map_or_else(|| "none yet".into(), |cluster| cluster.to_string());
        format!("Dunlin controller {}, cluster {cluster}. Do not edit, do not copy.\n", self.me)
    }
}

/// May controller `me` vote and stand for election with this store, as far as its own copy of the membership says?
pub(super) fn may_vote(membership: &Membership, me: u64, store: u64) -> bool {
    membership.get_node(&me).and_then(|member| member.store).is_none_or(|named| named == store)
}

/// The error for a controller whose store is not the one that the others expect, with advice.
pub(super) fn lost_store(controller: u64) -> String {
    format!(
        "controller {controller} has lost its store or was set back to an older copy, without writes that it had acknowledged: stop it, and replace it with a \
         new one (dunlin controller replace)"
    )
}

fn blank(config: &Config) -> wire::StoreIdentity {
    wire::StoreIdentity {
        format: FORMAT_OLDEST,
        cluster_id: String::new(),
        controller_id: config.id.0,
        store: nonce(),
    }
}

/// Refuses a store of another controller, another cluster, or a newer format.
fn check(identity: &wire::StoreIdentity, config: &Config) -> Result<Option<ClusterId>, StoreError> {
    let path = config.data_dir.clone();
    if identity.format > FORMAT {
        return Err(StoreError::Newer { path, found: identity.format, known: FORMAT });
    }
    if identity.controller_id != config.id.0 {
        let found = ControllerId(identity.controller_id);
        return Err(StoreError::ForeignController { path, found, wanted: config.id });
    }
    if identity.cluster_id.is_empty() {
        return Ok(None);
    }
    let Ok(found) = Uuid::parse_str(&identity.cluster_id).map(ClusterId) else {
        return Err(StoreError::Damaged { path, what: "its cluster id is not a UUID".into() });
    };
    match config.cluster {
        Some(wanted) if wanted != found => Err(StoreError::ForeignCluster { path, found, wanted }),
        _ => Ok(Some(found)),
    }
}

fn io_error(act: &'static str, path: &Path, source: std::io::Error) -> StoreError {
    StoreError::Io { act, path: path.to_owned(), source }
}

/// A random number, which no other store has.
pub(super) fn nonce() -> u64 {
    getrandom::u64().expect("the kernel's random source works on every system a controller runs on")
}
