//! The certificate of this controller, the authorities it trusts, and the files that hold them.

use std::fs::Permissions;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dunlin_model::identity::{Authority, Issued};
use dunlin_model::refusal::RefusalCause;
use dunlin_model::{ControllerId, Fault, Identity, Role, Timestamp};
use dunlin_pki::{
    CertificateDer, FileError, Grant, KeyPair, Keyring, PkiError, PublicCertificate, Refusal, Ring, Shown,
    Trust, Usage, Verified, claimed_identity, pem_certificates, read_roots, read_shown, sign, verify,
    write_roots, write_shown,
};
use dunlin_state::Trust as Believed;
use tokio::sync::watch;

use super::Refusals;
use super::bundle::{self, Founding};
use crate::caller::{Caller, Peer, Via};
use crate::clock::ClusterTime;
use crate::config::Config;

/// The folder for these files, in the data directory.
pub const FOLDER: &str = "tls";
/// Key and certificate of this controller.
pub const IDENTITY: &str = "identity.pem";
/// Certificates of the authorities.
pub const AUTHORITIES: &str = "ca.pem";
/// The authority with its key, until the cluster is founded.
pub(super) const FOUNDING: &str = "founding.json";
/// Mode of the data directory: whoever can read the keys in it can act as anybody.
const DATA_DIR_MODE: u32 = 0o700;
/// How long a certificate is valid that a controller signs for itself because its own has expired, ms: a day, enough to find a quorum and
/// get a proper one.
const MENDED_LIFE_MS: u64 = 24 * 3600 * 1000;

/// How long after its end the last certificate of a host still lets it in, ms: a year. It is renewed in the first session.
const HOST_GRACE_MS: u64 = 365 * 24 * 3600 * 1000;
/// How often an expired certificate is judged again while its connection lasts. Other controllers keep theirs for ever.
const REJUDGE_INTERVAL: Duration = Duration::from_secs(2);

/// Why a controller has no usable identity.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// One of its files cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// The data directory cannot be used.
    #[error("{}: {source}", path.display())]
    Folder {
        /// The folder or file.
        path: PathBuf,
        /// What went wrong.
        #[source]
        source: io::Error,
    },
    /// A certificate cannot be made or read.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// It was never given an identity.
    #[error(
        "controller {me} has no identity in {}: for a new cluster, create it with `dunlin ca init` and copy its tls folder \
         there; to join a cluster, give --controller and a token from `dunlin token create --role controller`",
        path.display()
    )]
    None {
        /// This controller.
        me: ControllerId,
        /// The data directory, where it should be.
        path: PathBuf,
    },
    /// There is a log, but no identity.
    #[error(
        "{} has a log but no identity (tls/{IDENTITY}): it was made by a release without certificates, or the identity was \
         removed; put it back, or start with an empty folder",
        path.display()
    )]
    Lost {
        /// The data directory.
        path: PathBuf,
    },
    /// The identity belongs to another host, controller or admin.
    #[error("{} belongs to {}, but this is {}", path.display(), spoken(is), spoken(&Identity::Controller(*me)))]
    Other {
        /// The data directory.
        path: PathBuf,
        /// To whom it belongs.
        is: Identity,
        /// This controller.
        me: ControllerId,
    },
    /// The authorities beside the identity have not signed it.
    #[error("the identity in {} is not valid: {refusal}", path.display())]
    Worthless {
        /// The data directory.
        path: PathBuf,
        /// Why it is not valid.
        refusal: Refusal,
    },
    /// No controller let it join.
    #[error("joining failed: {0}")]
    Join(#[source] Fault),
}

/// An identity as people write it.
fn spoken(identity: &Identity) -> String {
    identity.to_string().replace('/', " ")
}

/// The certificate of a controller, and whom it trusts.
#[derive(Debug)]
pub struct Keys {
    folder: PathBuf,
    me: ControllerId,
    pub keyring: Arc<Keyring>,
    /// The operator's own certificate, if there is one.
    pub public: Option<PublicCertificate>,
    pub time: Arc<ClusterTime>,
    pub refusals: Refusals,
    founding: Mutex<Option<Founding>>,
    /// Whom the cluster trusts, by the newest state that this controller has seen.
    believed: watch::Sender<Believed>,
}

impl Keys {
    /// Reads the files.
    pub fn open(config: &Config, time: Arc<ClusterTime>) -> Result<Arc<Self>, KeysError> {
        let folder = config.data_dir.join(FOLDER);
        let none = || KeysError::None { me: config.id, path: config.data_dir.clone() };
        let shown = read_shown(&folder.join(IDENTITY))?.ok_or_else(none)?;
        let roots = read_roots(&folder.join(AUTHORITIES))?.ok_or_else(none)?;
        let founding = read_founding(&folder.join(FOUNDING))?;
        let chain = [shown.certificate()?];
        // As of when it was issued: an expired certificate is replaced once the log is open.
        let is = verify(&chain, &roots, Usage::Server, shown.issued);
        let path = config.data_dir.clone();
        match is {
            Ok(Verified { identity: Identity::Controller(id), .. }) if id == config.id => {}
            Ok(Verified { identity: is, .. }) => return Err(KeysError::Other { path, is, me: config.id }),
            // An older release, after its clock was set back, signed certificates that end before they begin. They are replaced too.
            Err(Refusal::Expired) => {}
            Err(refusal) => return Err(KeysError::Worthless { path, refusal }),
        }
        let ring = Ring { shown: Some(shown), trust: Trust::Roots(roots.clone()), beside: roots };
        Ok(Arc::new(Self {
            folder,
            me: config.id,
            keyring: Keyring::new(ring, config.clock.clone())?,
            public: config.public_certificate.clone().map(PublicCertificate::open).transpose()?,
            time,
            refusals: Refusals::default(),
            founding: Mutex::new(founding),
            believed: watch::Sender::new(Believed::default()),
        }))
    }

    /// The identity of this controller, and the number of its certificate.
    pub fn me(&self) -> Peer {
        let ring = self.keyring.ring();
        let serial = ring.shown.as_ref().and_then(|shown| serial_of(shown, &ring.trust)).unwrap_or_default();
        Peer { identity: Identity::Controller(self.me), serial, via: None }
    }

    /// The authority and the certificates that a cluster begins with, if this is one of its founders.
    pub fn founding(&self) -> Option<(Authority, Vec<(Identity, Issued)>)> {
        let founding = self.founding.lock().unwrap_or_else(PoisonError::into_inner);
        founding.as_ref().map(|founding| (founding.authority.clone(), founding.issued.clone()))
    }

    /// Who called, by the certificate that the caller has proved to own in the handshake.
    ///
    /// A certificate that has expired by the machine's clock, but not by the cluster's time, is accepted: the clock was set forward a
    /// moment ago (see `clock`), and the certificate was signed while it was behind. So its holder can get another. Certificates that have
    /// expired stay expired, because the cluster's time never goes back, and revoked ones are refused by their number at any time.
    ///
    /// The last certificate of a host is accepted for [`HOST_GRACE_MS`] longer, so that a site that was off comes back by itself.
    pub fn judge(&self, chain: &[CertificateDer<'_>]) -> Result<Verified, Refusal> {
        let judged = self.keyring.judge(chain);
        if judged != Err(Refusal::Expired) {
            return judged;
        }
        let Trust::Roots(roots) = self.keyring.ring().trust else { return judged };
        let now = self.time.now();
        verify(chain, &roots, Usage::Client, now).or_else(|refusal| {
            let lapsed = verify(chain, &roots, Usage::Client, Timestamp(now.0.saturating_sub(HOST_GRACE_MS)));
            lapsed
                .ok()
                .filter(|peer| self.believed.borrow().is_last_of_host(&peer.identity, peer.serial))
                .ok_or(refusal)
        })
    }

    /// Records that a machine of this cluster was refused for its certificate.
    pub fn note_refusal(&self, chain: &[CertificateDer<'_>], refusal: &Refusal, from: IpAddr) {
        let cause = match refusal {
            Refusal::Expired => RefusalCause::Expired,
            Refusal::Revoked(_) => RefusalCause::Revoked,
            Refusal::Foreign => RefusalCause::OtherAuthority,
            _ => return,
        };
        let identity = chain.first().and_then(claimed_identity).filter(|who| who.role() != Role::Admin);
        if identity.as_ref().is_some_and(|identity| self.believed.borrow().knows(identity)) {
            self.refusals.note(identity, from.to_string(), cause);
        }
    }

    /// Refuses a caller whose certificate was revoked.
    pub fn admit(&self, peer: &Verified) -> Result<(), Refusal> {
        if self.believed.borrow().admits(&peer.identity, peer.serial) {
            return Ok(());
        }
        Err(Refusal::Revoked(peer.identity.clone()))
    }

    /// Refuses a caller whose certificate was revoked since the call began.
    pub fn admit_caller(&self, caller: &Caller) -> Result<(), Fault> {
        let Some(peer) = caller.peer.as_ref().filter(|_| caller.via == Via::Certificate) else {
            return Ok(());
        };
        let shown = Verified { identity: peer.identity.clone(), serial: peer.serial, anchor: String::new() };
        self.admit(&shown).map_err(|refusal| crate::fault::unauthenticated(&refusal))
    }

    /// Returns when the certificate of a connected caller is revoked.
    pub async fn revoked(&self, peer: &Verified) {
        let mut believed = self.believed.subscribe();
        let out = believed.wait_for(|believed| !believed.admits(&peer.identity, peer.serial)).await.map(drop);
        if out.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns when a certificate no longer counts as expired, because a clock was set right. Its holder has to connect again then.
    pub async fn valid_again(&self, chain: &[CertificateDer<'_>]) {
        while self.judge(chain) == Err(Refusal::Expired) {
            tokio::time::sleep(REJUDGE_INTERVAL).await;
        }
    }

    /// Has connections trust whom the cluster trusts now, and stores that for the next start.
    pub fn follow(&self, believed: &Believed) -> Result<(), KeysError> {
        if believed.authorities().is_empty() {
            return Ok(());
        }
        let roots = certificates(believed.authorities().iter().map(|known| known.certificate.as_str()))?;
        let mut ring = self.keyring.ring();
        // First the certificates that lead from the signing authority to older ones, then the authorities, for clients that know only the
        // fingerprint of one.
        let endorsed = believed.authorities().iter().filter_map(|known| known.endorsement.as_deref());
        let mut beside = certificates(endorsed)?;
        beside.extend(roots.iter().cloned());
        if ring.trust != Trust::Roots(roots.clone()) || ring.beside != beside {
            write_roots(&self.folder.join(AUTHORITIES), &roots)?;
            (ring.trust, ring.beside) = (Trust::Roots(roots), beside);
            self.keyring.replace(ring)?;
        }
        self.believed.send_replace(believed.clone());
        if self.founding.lock().unwrap_or_else(PoisonError::into_inner).take().is_some() {
            let path = self.folder.join(FOUNDING);
            std::fs::remove_file(&path).map_err(|source| KeysError::Folder { path, source })?;
        }
        Ok(())
    }

    /// Takes in the certificates that were issued since. Open connections need not be checked again for that.
    pub fn note_issued(&self, believed: &Believed) {
        self.believed.send_if_modified(|known| {
            if known.epoch() == believed.epoch() {
                known.clone_from(believed);
            }
            false
        });
    }

    /// Whether this controller should get a new certificate.
    pub fn is_due(&self) -> bool {
        self.is_due_at(self.keyring.clock().now())
    }

    /// The same, by a clock that shows `now`.
    pub fn is_due_at(&self, now: Timestamp) -> bool {
        let ring = self.keyring.ring();
        let signer = self.believed.borrow().signer().map(|signer| signer.certificate.clone());
        let (Some(shown), Some(signer)) = (ring.shown, signer) else { return false };
        let by_signer = pem_certificates(&signer).ok().zip(shown.certificate().ok()).is_some_and(
            |(signer, certificate)| {
                !matches!(verify(&[certificate], &signer, Usage::Client, shown.issued), Err(Refusal::Foreign))
            },
        );
        !by_signer || shown.is_due(now)
    }

    /// Stores a new certificate, and uses it from now on.
    pub fn show(&self, shown: Shown) -> Result<(), KeysError> {
        write_shown(&self.folder.join(IDENTITY), &shown)?;
        let ring = self.keyring.ring();
        self.keyring.replace(Ring { shown: Some(shown), ..ring })?;
        Ok(())
    }

    /// If the certificate of this controller has expired, because it was off or its clock was set, it signs another one with the
    /// authority's key, which is in its own log. Otherwise a cluster that was off for long could never find a quorum again.
    pub fn mend(&self, believed: &Believed) -> Result<(), KeysError> {
        let now = self.keyring.clock().now();
        let ended = self.keyring.ring().shown.is_some_and(|shown| shown.expires <= now.max(shown.issued));
        // By a clock that is years ahead the authority has expired too, and nothing that it signs would be valid.
        let signer = believed.signer().filter(|signer| ended && now < signer.expires);
        let Some(signer) = signer else { return Ok(()) };
        let key = KeyPair::generate()?;
        let identity = Identity::Controller(self.me);
        let serial = believed.newest(&identity).map_or(self.me().serial, |issued| issued.serial);
        let expires = Timestamp(now.0 + MENDED_LIFE_MS);
        let grant = Grant { identity, serial, issued: now, expires, names: Vec::new() };
        let certificate = sign(signer, &key.public(), &grant)?;
        tracing::warn!("the certificate of this controller had expired; it signed a new one for one day");
        self.show(Shown { key: key.to_pem(), certificate, issued: now, expires })
    }
}

/// Number of a certificate, even if it has expired.
fn serial_of(shown: &Shown, trust: &Trust) -> Option<u64> {
    let Trust::Roots(roots) = trust else { return None };
    let verified = verify(&[shown.certificate().ok()?], roots, Usage::Client, shown.issued);
    verified.ok().map(|verified| verified.serial)
}

fn certificates<'a>(pems: impl Iterator<Item = &'a str>) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    pems.map(pem_certificates).collect::<Result<Vec<_>, _>>().map(|found| found.concat())
}

fn read_founding(path: &Path) -> Result<Option<Founding>, KeysError> {
    let text = match std::fs::read(path) {
        Ok(text) => text,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(KeysError::Folder { path: path.to_owned(), source }),
    };
    let wrong = |problem: String| {
        let source = PkiError::Unreadable { what: "the founding authority", problem };
        FileError::Content { path: path.to_owned(), source }
    };
    let founding: Founding = serde_json::from_slice(&text).map_err(|e| wrong(e.to_string()))?;
    if founding.version != bundle::VERSION {
        return Err(wrong(format!("it has version {}", founding.version)).into());
    }
    Ok(Some(founding))
}

/// Creates a folder if needed, and lets only its owner use it.
pub fn make_private(folder: &Path) -> Result<(), KeysError> {
    let at = |source| KeysError::Folder { path: folder.to_owned(), source };
    std::fs::create_dir_all(folder).map_err(at)?;
    std::fs::set_permissions(folder, Permissions::from_mode(DATA_DIR_MODE)).map_err(at)
}
