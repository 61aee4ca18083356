//! The identity of this host: its UID, its cluster, and the lock on its data folder. Its key and certificate are in `keys`.
//!
//! ```text
//! (nothing) --make uid and key, durably--> New --Join answered--> Enrolled --revoked, and a new token--> Enrolled
//! ```
//! UID and key are stored before the call, so a join whose answer was lost is repeated with the same ones.

use std::fs::OpenOptions;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_model::{ClusterId, ErrorCode, Fault, HostId, Invalid, Role, Secret};
use dunlin_pki::{Clock, CopiedMachine, JoinToken, KeyPair, Keyring, Machine, Ring, Sha256, Trust};
use dunlin_proto::{OrFault as _, v1};
use dunlin_storage::DirLock;
use dunlin_storage::durable;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::config::Config;
use crate::controllers::Controllers;
use crate::keys::{self, Keys, KeysError};

/// Layout of `identity.json`.
const VERSION: u32 = 2;

/// Why the host has no identity.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// Another agent uses the data folder: both would manage the same guests.
    #[error("another agent (process {pid}) is using {path}")]
    InUse {
        /// The data folder.
        path: PathBuf,
        /// The process id of that agent, as it is in the lock file.
        pid: String,
    },
    /// A file cannot be read or written.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The error of the file system.
        #[source]
        source: io::Error,
    },
    /// The identity cannot be read.
    #[error("{path} is not a valid identity of version {VERSION}: {problem}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        problem: String,
    },
    /// A host that has not joined needs a token.
    #[error("this host has not joined a cluster yet: a one-time token is needed (`dunlin token create`)")]
    NoToken,
    /// The controllers refused the token.
    #[error("the token was refused: {message}")]
    Token {
        /// What the controllers said: the token is unknown, used or expired.
        message: String,
    },
    /// The name belongs to another host.
    #[error("this host cannot join as {name}: {message}")]
    NameTaken {
        /// The name asked for.
        name: String,
        /// What the controllers said.
        message: String,
    },
    /// The controllers belong to another cluster than this host.
    #[error(
        "this host belongs to cluster {ours} ({path}), but these controllers refuse it: {message}; with a new token in DUNLIN_TOKEN it joins again and keeps its VMs, and `dunlin leave` takes it out of that cluster for good"
    )]
    OtherCluster {
        /// The cluster this host is enrolled in.
        ours: ClusterId,
        /// The file of the identity.
        path: PathBuf,
        /// What the controllers said.
        message: String,
    },
    /// Another agent with the same identity is connected.
    #[error(
        "{message}; {path} was copied: each host needs its own identity. Stop the agent on the copy, and delete nothing before you know which machine runs the VMs"
    )]
    Rival {
        /// The file of the identity.
        path: PathBuf,
        /// What the controllers said.
        message: String,
    },
    /// The data folder was copied from another machine.
    #[error(transparent)]
    Copy(#[from] CopiedMachine),
    /// The host's key or certificate cannot be used.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The key or certificate of a host that has joined is gone.
    #[error(
        "{path} belongs to a host that has joined, but its identity.pem or ca.pem is missing: put them back, or give a new token"
    )]
    NoKeys {
        /// The data folder.
        path: PathBuf,
    },
    /// No controller answered, or one failed otherwise.
    #[error("joining failed: {0}")]
    Join(#[source] Fault),
}

/// The identity of a host that has joined.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) path: PathBuf,
    pub(crate) host: HostId,
    pub(crate) keys: Arc<Keys>,
    pub(crate) cluster: ClusterId,
    pub(crate) controllers: Vec<String>,
    pub(crate) has_rejoined: bool,
    used_token: String,
}

#[derive(Clone, Serialize, Deserialize)]
struct OnDisk {
    version: u32,
    host: HostId,
    cluster: Option<ClusterId>,
    controllers: Vec<String>,
    /// SHA-256 of the token that it joined with, hex. A unit file may go on giving that token at every start.
    #[serde(default)]
    used_token: String,
    /// It had already joined this cluster when it used that token.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_rejoined: bool,
}

/// Locks a data folder against other agents.
pub(crate) fn lock(folder: &Path) -> Result<DirLock, IdentityError> {
    let path = folder.join("lock");
    let at = |source| IdentityError::Io { path: path.clone(), source };
    std::fs::create_dir_all(folder).map_err(at)?;
    let mut file =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path).map_err(at)?;
    if let Err(e) = flock(&file, FlockOperation::NonBlockingLockExclusive) {
        if e != rustix::io::Errno::WOULDBLOCK {
            return Err(at(e.into()));
        }
        let mut pid = String::new();
        file.read_to_string(&mut pid).map_err(at)?;
        return Err(IdentityError::InUse { path: folder.to_owned(), pid: pid.trim().to_owned() });
    }
    // The process id is only for people to read: a full disk must not keep the agent from starting.
    let noted =
        file.set_len(0).and_then(|()| file.rewind()).and_then(|()| writeln!(file, "{}", std::process::id()));
    if let Err(error) = noted {
        tracing::warn!(%error, path = %path.display(), "could not write the process id to the lock file");
    }
    Ok(DirLock::holding(file))
}

/// The host's identity. Joins the cluster if the host has none, or if there is a token that it has not used yet.
pub(crate) async fn enrol(config: &Config) -> Result<Identity, IdentityError> {
    let path = config.data_dir.join("identity.json");
    let known = match read(&path)? {
        Some(known) => known,
        None if config.token.is_none() => return Err(IdentityError::NoToken),
        None => {
            let host = HostId(uuid::Uuid::new_v4());
            let (cluster, controllers, used_token) = (None, Vec::new(), String::new());
            let new =
                OnDisk { version: VERSION, host, cluster, controllers, used_token, has_rejoined: false };
            write(&path, &new)?;
            new
        }
    };
    let keys = Keys::open(&config.data_dir)?;
    let machine = Machine::this(&config.data_dir, &config.address);
    if let Some(keys) = &keys
        && let Err(copy) = machine.check(&config.data_dir)
    {
        report_copy(config, &known, keys).await;
        return Err(copy.into());
    }
    machine.store(&config.data_dir);
    let known = match (&known.cluster, &config.token, &keys) {
        (Some(_), None, Some(_)) => known,
        // The token was used already, and works only once. A certificate that has expired may have done so only by a wrong clock.
        (Some(_), Some(token), Some(_)) if known.used_token == digest(token) => known,
        // A host that was revoked does not know it yet, and a new token lets it in again.
        (Some(_), Some(token), Some(keys)) if keys.holds() => rejoin(config, token, known, &path).await?,
        (_, Some(token), _) => {
            let joined = join(config, token, known).await?;
            write(&path, &joined)?;
            joined
        }
        (Some(_), None, None) => return Err(IdentityError::NoKeys { path: config.data_dir.clone() }),
        (None, None, _) => return Err(IdentityError::NoToken),
    };
    let OnDisk { host, cluster, controllers, used_token, has_rejoined, .. } = known;
    let cluster = cluster.ok_or(IdentityError::NoToken)?;
    let keys = Keys::open(&config.data_dir)?;
    let keys = keys.ok_or_else(|| IdentityError::NoKeys { path: config.data_dir.clone() })?;
    keys::joined(&config.data_dir);
    Ok(Identity { path, host, keys, cluster, controllers, has_rejoined, used_token })
}

/// Tells the first controller that listens that this machine is a copy, so that `doctor` names it.
async fn report_copy(config: &Config, known: &OnDisk, keys: &Keys) {
    let controllers =
        Controllers::new(known.controllers.iter().chain(&config.controllers).cloned(), keys.keyring.dialer());
    for endpoint in controllers.endpoints() {
        let Ok(channel) = controllers.dial(&endpoint).await else { continue };
        let request = v1::ReportCopyRequest { address: config.address.clone() };
        if v1::setup_client::SetupClient::new(channel).report_copy(request).await.is_ok() {
            return;
        }
    }
}

/// Joins again under the same UID. If that fails, the host keeps its identity.
async fn rejoin(
    config: &Config,
    token: &Secret,
    known: OnDisk,
    path: &Path,
) -> Result<OnDisk, IdentityError> {
    match join(config, token, known.clone()).await {
        Ok(joined) => {
            write(path, &joined)?;
            Ok(joined)
        }
        Err(error) => {
            tracing::warn!(%error, "the token was not used; this host keeps its identity");
            Ok(known)
        }
    }
}

fn digest(token: &Secret) -> String {
    Sha256::hex(token.expose().trim().as_bytes())
}

impl Identity {
    /// The error if the controllers of another cluster refuse this host.
    pub(crate) fn refused(&self, message: String) -> IdentityError {
        IdentityError::OtherCluster { ours: self.cluster, path: self.path.clone(), message }
    }

    /// The error if another agent with this identity is connected.
    pub(crate) fn rivalled(&self, message: String) -> IdentityError {
        IdentityError::Rival { path: self.path.clone(), message }
    }

    /// Stores the endpoints of the cluster's controllers, if they have changed.
    pub(crate) fn remember(&mut self, controllers: &[String]) -> Result<(), IdentityError> {
        if controllers.is_empty() || self.controllers == controllers {
            return Ok(());
        }
        self.controllers = controllers.to_vec();
        let on_disk = OnDisk {
            version: VERSION,
            host: self.host,
            cluster: Some(self.cluster),
            controllers: self.controllers.clone(),
            used_token: self.used_token.clone(),
            has_rejoined: self.has_rejoined,
        };
        write(&self.path, &on_disk)
    }
}

/// The controllers that the host with this data folder has last heard of.
pub(crate) fn stored_controllers(folder: &Path) -> Result<Vec<String>, IdentityError> {
    Ok(read(&folder.join("identity.json"))?.map(|stored| stored.controllers).unwrap_or_default())
}

fn read(path: &Path) -> Result<Option<OnDisk>, IdentityError> {
    let damaged = |problem: String| IdentityError::Damaged { path: path.to_owned(), problem };
    match std::fs::read(path) {
        Ok(bytes) => {
            let found: OnDisk = serde_json::from_slice(&bytes).map_err(|e| damaged(e.to_string()))?;
            if found.version != VERSION {
                return Err(damaged(format!("it has version {}", found.version)));
            }
            Ok(Some(found))
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(IdentityError::Io { path: path.to_owned(), source }),
    }
}

fn write(path: &Path, identity: &OnDisk) -> Result<(), IdentityError> {
    let bytes = serde_json::to_vec_pretty(identity).map_err(io::Error::from);
    bytes
        .and_then(|bytes| durable::replace(path, &bytes))
        .map_err(|source| IdentityError::Io { path: path.to_owned(), source })
}

async fn join(config: &Config, token: &Secret, own: OnDisk) -> Result<OnDisk, IdentityError> {
    let refused = |message: String| IdentityError::Token { message };
    let used_token = digest(token);
    let token: JoinToken = token.expose().parse().map_err(|e: Invalid| refused(e.to_string()))?;
    if token.role != Role::Host {
        return Err(refused(format!("it is {token}, not for a host")));
    }
    let key = keys::joining(&config.data_dir)?;
    let request = v1::JoinRequest {
        token: token.secret.expose().to_owned(),
        role: v1::IdentityRole::Host.into(),
        name: config.name.to_string(),
        labels: config.labels.clone(),
        host_uid: own.host.to_string(),
        public_key: key.public().as_bytes().to_vec(),
        ..v1::JoinRequest::default()
    };
    // The token has the fingerprint of the cluster's authority, and is sent only to a controller that this authority has certified.
    let ring = Ring { shown: None, trust: Trust::Pinned(token.fingerprint), beside: Vec::new() };
    let keyring = Keyring::new(ring, Clock::system()).map_err(KeysError::from)?;
    let endpoints = config.controllers.iter().chain(&own.controllers).cloned();
    let controllers = Controllers::new(endpoints, keyring.dialer());
    match ask_all(&controllers, &request).await {
        Ok(answer) => accept(config, &key, OnDisk { used_token, ..own }, answer),
        Err(fault) => Err(match fault.code {
            ErrorCode::Unauthenticated | ErrorCode::Forbidden => refused(fault.message),
            ErrorCode::AlreadyExists => {
                IdentityError::NameTaken { name: config.name.to_string(), message: fault.message }
            }
            _ => IdentityError::Join(fault),
        }),
    }
}

/// Asks one controller after the other to let this host join, until one has accepted or refused it.
async fn ask_all(controllers: &Controllers, request: &v1::JoinRequest) -> Result<v1::Credentials, Fault> {
    let mut last = Fault::new(ErrorCode::Unavailable, "no controller address was given");
    for endpoint in controllers.endpoints() {
        let answer = async {
            let channel = controllers.dial(&endpoint).await?;
            let mut client = v1::identities_client::IdentitiesClient::new(channel);
            Ok::<_, Fault>(client.join(request.clone()).await.or_fault()?.into_inner())
        };
        let decisions =
            [ErrorCode::Unauthenticated, ErrorCode::Forbidden, ErrorCode::AlreadyExists, ErrorCode::InUse];
        match answer.await {
            Err(fault) if !decisions.contains(&fault.code) => {
                let message = format!("{endpoint}: {}", fault.message);
                last = Fault { message, ..fault };
            }
            decided => return decided,
        }
    }
    Err(last)
}

fn accept(
    config: &Config,
    key: &KeyPair,
    own: OnDisk,
    answer: v1::Credentials,
) -> Result<OnDisk, IdentityError> {
    if answer.identity != dunlin_model::Identity::Host(own.host).to_string() {
        let fault = Fault::new(ErrorCode::Internal, "the controllers answered for another host");
        return Err(IdentityError::Join(fault));
    }
    let cluster = answer.cluster_uid.parse::<ClusterId>().map_err(|e| IdentityError::Join(e.into()))?;
    let shown = keys::shown(key, answer.certificate, answer.issued_ms, answer.expires_ms);
    keys::keep(&config.data_dir, &shown, &answer.authorities)?;
    let has_rejoined = own.cluster == Some(cluster);
    Ok(OnDisk { cluster: Some(cluster), controllers: answer.controllers, has_rejoined, ..own })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Everything in the identity of a host that joined with release 0.2 is read, and is written under the same names.
    #[test]
    fn an_identity_of_release_0_2_stays_the_same() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("identity.json");
        let then = serde_json::json!({
            "version": 2,
            "host": "6ecd1b2e-0000-4000-8000-000000000001",
            "cluster": "6ecd1b2e-0000-4000-8000-000000000002",
            "controllers": ["https://10.0.0.1:7400"],
            "used_token": "00ff",
        });
        std::fs::write(&path, then.to_string()).unwrap();
        let identity = read(&path).unwrap().unwrap();
        write(&path, &identity).unwrap();
        let now: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        assert_eq!(now, then);
    }
}
