//! Backups of the cluster: writes the whole state to one file with a checksum, and restores it into an empty data directory.
//!
//! Owns the header of that file, and the identity of the restored controller. A backup is of the past: hosts may run guests that it does
//! not contain, and guests may have moved since. So a restored state starts nothing by itself; see `State::restored`.
//!
//! A backup contains the private key of the cluster's authority, because agents would not trust a restored controller without it: it is as
//! secret as a controller's data directory.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use dunlin_model::backup_key::BackupKey;
use dunlin_model::causes::chain;
use dunlin_model::cluster::Controller;
use dunlin_model::cluster_backup::FILE_BYTES_MAX;
use dunlin_model::{ClusterId, ControllerId, Kind, Timestamp};
use dunlin_pki::{
    CertificateDer, Cipher, FileError, Machine, PkiError, Shown, write_private, write_roots, write_shown,
};
use dunlin_state::{State, snapshot};
use rustix::fs::{CWD, MemfdFlags, RenameFlags, memfd_create, renameat_with};
use serde::{Deserialize, Serialize};

use crate::config::host_of;
use crate::trust::{self, Bundle};
use crate::{clock, mint};
use dunlin_raft::fleet::View;
use dunlin_raft::sealed::{self, BUFFER_BYTES, Format};
use dunlin_raft::{Member, StoreError};

const BACKUP: Format = Format { magic: b"DUNLBKUP", version: 1, noun: "Dunlin backup" };

/// The folder of the log in a data directory, and that of a log which is about to replace it.
const STORE: &str = "raft";
const DRAFT: &str = "raft.new";

/// The header of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Uid of the cluster.
    pub cluster: ClusterId,
    /// Name of the cluster.
    pub name: String,
    /// When it was taken.
    pub taken: Timestamp,
    /// Index in the log of the last command that it contains.
    pub index: u64,
    /// The time of that command.
    pub time: Timestamp,
    /// The version of Dunlin that wrote it.
    pub version: String,
    /// Number of VMs in it, for people.
    pub vms: usize,
    /// Number of hosts in it.
    pub hosts: usize,
}

/// The controllers in a backup, and when it was restored. It is stored beside the log of the restored controller.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Predecessors {
    pub(crate) restored: Timestamp,
    pub(crate) controllers: Vec<Controller>,
}

impl Predecessors {
    const FILE: &str = "PREDECESSORS";

    pub(crate) fn read(data_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(data_dir.join(STORE).join(Self::FILE)).ok()?).ok()
    }
}

/// Why a backup could not be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is not a complete backup of a known version.
    #[error("{} cannot be restored: {what}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// No certificate could be made for the restored controller.
    #[error("cannot create the identity of the restored controller")]
    Pki(#[from] PkiError),
    /// Its certificate and key could not be written.
    #[error("cannot write the identity of the restored controller")]
    File(#[from] FileError),
    /// The log of the controller that is to become the cluster could not be read.
    #[error("cannot read the log of this controller")]
    Survivor(#[source] StoreError),
    /// The data directory could not be filled.
    #[error("cannot fill the data directory")]
    Store(#[source] StoreError),
}

fn head_of(view: &View) -> io::Result<Head> {
    let cluster = view.cluster().ok_or_else(|| io::Error::other("the cluster is still being created"))?;
    Ok(Head {
        cluster: cluster.metadata.uid,
        name: cluster.metadata.name.to_string(),
        taken: clock::now(),
        index: view.index,
        time: view.time(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        vms: view.objects_of(Kind::Vm).count(),
        hosts: view.objects_of(Kind::Host).count(),
    })
}

/// Writes a backup of the state in `view`.
pub fn write(view: &View, out: impl Write) -> io::Result<()> {
    let head = serde_json::to_vec(&head_of(view)?)?;
    let state = &view.machine;
    let body = |mut out: &mut dyn Write| snapshot::encode(state, &mut out).map_err(io::Error::other);
    sealed::write(BACKUP, out, &head, body).map(drop)
}

/// The same backup, encrypted.
pub(crate) fn encrypted(view: &View, key: &BackupKey) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    write(view, &mut plain)?;
    Cipher::new(key).seal(BACKUP.magic, &plain)
}

/// Opens a backup. One that is encrypted is decrypted into memory, so that its keys reach no disk.
fn open(path: &Path, key: Option<&BackupKey>) -> io::Result<File> {
    let mut file = File::open(path)?;
    let mut start = [0; 4];
    if file.read_exact_at(&mut start, 0).is_err() || !Cipher::is_sealed(&start) {
        return Ok(file);
    }
    let key = key.ok_or_else(|| io::Error::other("it is encrypted; give its key with --key-file"))?;
    let mut sealed = Vec::new();
    (&mut file).take(FILE_BYTES_MAX).read_to_end(&mut sealed)?;
    let mut plain = File::from(memfd_create("backup", MemfdFlags::CLOEXEC)?);
    plain.write_all(&Cipher::new(key).unseal(BACKUP.magic, sealed).map_err(io::Error::other)?)?;
    plain.rewind().map(|()| plain)
}

/// Reads a backup, and checks it from its first byte to its last.
pub fn read(path: &Path, key: Option<&BackupKey>) -> Result<(Head, State), BackupError> {
    let unreadable = |what: String| BackupError::Unreadable { path: path.to_owned(), what };
    let mut file = open(path, key).map_err(|error| unreadable(error.to_string()))?;
    let decode = |input: &mut dyn io::Read| {
        snapshot::decode(&mut io::BufReader::new(input)).map_err(|error| io::Error::other(chain(&error)))
    };
    let (head, state) =
        sealed::read(BACKUP, &mut file, decode).map_err(|error| unreadable(error.to_string()))?;
    let head = serde_json::from_slice(&head)
        .map_err(|error| unreadable(format!("its header is invalid: {error}")))?;
    Ok((head, state))
}

/// The controller that a backup is restored to.
#[derive(Clone, Debug)]
pub struct Target {
    /// The first controller of the restored cluster.
    pub id: ControllerId,
    /// Its data directory: none yet, or empty.
    pub data_dir: PathBuf,
    /// Where clients and agents will reach it: `https://host:port`.
    pub api_endpoint: String,
    /// Where the other controllers will reach it: `host:port`.
    pub raft_endpoint: String,
    /// Begin another cluster with the backup, to which no agent of the old one belongs.
    pub new_identity: bool,
}

/// Restores a backup into the data directory of the first controller. Returns the header, and the uid of the cluster.
pub fn restore(
    path: &Path,
    key: Option<&BackupKey>,
    target: &Target,
) -> Result<(Head, ClusterId), BackupError> {
    let (head, state) = read(path, key)?;
    let cluster = if target.new_identity { ClusterId(mint::uuid()) } else { head.cluster };
    write_store(state, cluster, target, STORE)?.write(target)?;
    Ok((head, cluster))
}

/// Makes a stopped controller the only one of its cluster, with its whole log. The rest of its data directory stays. Returns a description of
/// what it has, and where its old log is kept.
///
/// That is a restore like any other, since the other controllers may only be cut off, and know more.
pub fn promote(target: &Target) -> Result<(Head, PathBuf), BackupError> {
    let [store, draft] = [STORE, DRAFT].map(|name| target.data_dir.join(name));
    let failed = |source| FileError::Io { path: target.data_dir.clone(), source };
    let view =
        dunlin_raft::replay(&store_config(target, STORE), State::new()).map_err(BackupError::Survivor)?;
    let head = head_of(&view).map_err(failed)?;
    if draft.exists() {
        std::fs::remove_dir_all(&draft).map_err(failed)?;
    }
    // The old log accepts the new certificate too, so an interruption from here on leaves a controller that starts, as old or as new.
    write_store(view.machine, head.cluster, target, DRAFT)?.write(target)?;
    renameat_with(CWD, &draft, CWD, &store, RenameFlags::EXCHANGE).map_err(|errno| failed(errno.into()))?;
    let kept = target.data_dir.join(format!("{STORE}.before-{}", head.taken.0));
    std::fs::rename(&draft, &kept).and_then(|()| File::open(&target.data_dir)?.sync_all()).map_err(failed)?;
    Ok((head, kept))
}

/// Writes the store of the first controller into this folder of its data directory. Returns its identity.
fn write_store(
    state: State,
    cluster: ClusterId,
    target: &Target,
    folder: &str,
) -> Result<Restored, BackupError> {
    let controllers = dunlin_raft::fleet::controllers(&state).to_vec();
    let mut state = state.restored(target.new_identity.then_some(cluster), clock::now());
    let identity = identity(&mut state, target)?;
    let config = store_config(target, folder);
    let (raft, api) = (target.raft_endpoint.clone(), target.api_endpoint.clone());
    let member = Member { raft, api, store: None };
    let (index, time) = (state.index(), state.time());
    dunlin_raft::restore(&config, cluster, member, &state, index, time).map_err(BackupError::Store)?;
    if !target.new_identity {
        let text =
            serde_json::to_vec(&Predecessors { restored: clock::now(), controllers }).expect("it is JSON");
        write_private(&config.data_dir.join(Predecessors::FILE), &text)?;
    }
    Ok(identity)
}

fn store_config(target: &Target, folder: &str) -> dunlin_raft::Config {
    // An address to listen on is required, but nothing listens here. The store gets the endpoints of `target`.
    let nowhere = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
    dunlin_raft::Config::new(target.id, target.data_dir.join(folder), nowhere)
}

/// Certificates for the first controller: of a new authority, or signed by the authority in the backup, which the agents trust.
fn identity(state: &mut State, target: &Target) -> Result<Restored, BackupError> {
    if target.new_identity || state.trust().signer().is_none() {
        state.believe_nobody();
        let host = host_of(&target.api_endpoint).unwrap_or_default().to_owned();
        let mut bundles = trust::bundle(clock::now(), &[(target.id, host)].into())?;
        let bundle = bundles.remove(&target.id).expect("a bundle was asked for this one");
        return Ok(Restored::Founder(Box::new(bundle)));
    }
    let (shown, authorities) = trust::certify_restored(state, target.id, &target.api_endpoint, clock::now())?;
    Ok(Restored::Certified(shown, authorities))
}

enum Restored {
    Founder(Box<Bundle>),
    Certified(Shown, Vec<CertificateDer<'static>>),
}

impl Restored {
    fn write(&self, target: &Target) -> Result<(), BackupError> {
        let folder = target.data_dir.join(trust::FOLDER);
        Machine::forget(&folder).map_err(|source| FileError::Io { path: folder.clone(), source })?;
        match self {
            Self::Founder(bundle) => bundle.write(&folder)?,
            Self::Certified(shown, authorities) => {
                write_roots(&folder.join(trust::AUTHORITIES), authorities)?;
                write_shown(&folder.join(trust::IDENTITY), shown)?;
            }
        }
        Ok(())
    }
}

/// Passes on what is written in chunks of one size.
pub struct Chunked<F> {
    full: Vec<u8>,
    send: F,
}

impl<F> std::fmt::Debug for Chunked<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Chunked").field("full_bytes", &self.full.len()).finish_non_exhaustive()
    }
}

impl<F: FnMut(Vec<u8>) -> io::Result<()>> Chunked<F> {
    pub fn new(send: F) -> Self {
        Self { full: Vec::with_capacity(BUFFER_BYTES), send }
    }
}

impl<F: FnMut(Vec<u8>) -> io::Result<()>> Write for Chunked<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let take = bytes.len().min(BUFFER_BYTES - self.full.len());
        self.full.extend_from_slice(&bytes[..take]);
        if self.full.len() == BUFFER_BYTES {
            self.flush()?;
        }
        Ok(take)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.full.is_empty() {
            return Ok(());
        }
        let full = std::mem::replace(&mut self.full, Vec::with_capacity(BUFFER_BYTES));
        (self.send)(full)
    }
}
