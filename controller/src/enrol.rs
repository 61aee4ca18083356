//! Gets an identity for a controller that has none yet, before it opens anything: one that founds a cluster alone makes its own, others
//! join with a token.

use std::path::Path;

use dunlin_model::{ErrorCode, Fault, Identity, Labels, Secret};
use dunlin_pki::{
    JoinToken, KeyPair, Keyring, Ring, Shown, Trust, pem_certificates, read_shown, write_private,
    write_roots, write_shown,
};

use crate::Config;
use dunlin_faces::grpc::join_at;
use dunlin_service::calls::certificates::{Credentials, Joining};
use dunlin_service::trust::{AUTHORITIES, FOLDER, IDENTITY, KeysError, bundle, make_private};

/// File with the key that a join was begun with. If the answer is lost, the join is repeated with the same key, and counts as the same one.
const JOINING: &str = "joining.pem";

/// Makes sure that the controller has an identity.
pub(crate) async fn enrol(config: &Config) -> Result<(), KeysError> {
    make_private(&config.data_dir)?;
    let folder = config.data_dir.join(FOLDER);
    if read_shown(&folder.join(IDENTITY))?.is_some() {
        return Ok(());
    }
    if config.data_dir.join("raft/IDENTITY").exists() {
        return Err(KeysError::Lost { path: config.data_dir.clone() });
    }
    let none = || KeysError::None { me: config.id, path: config.data_dir.clone() };
    if let Some(token) = &config.token {
        return join(config, token, &folder).await;
    }
    if config.init != [config.id] {
        return Err(none());
    }
    let bundles = bundle(config.clock.now(), &[(config.id, config.api_host().to_owned())].into())?;
    Ok(bundles.get(&config.id).ok_or_else(none)?.write(&folder)?)
}

async fn join(config: &Config, token: &Secret, folder: &Path) -> Result<(), KeysError> {
    let token: JoinToken =
        token.expose().parse().map_err(|e: dunlin_model::Invalid| KeysError::Join(e.into()))?;
    let path = folder.join(JOINING);
    let key = match std::fs::read_to_string(&path) {
        Ok(text) => KeyPair::from_pem(&text)?,
        Err(_) => {
            let key = KeyPair::generate()?;
            write_private(&path, key.to_pem().expose().as_bytes())?;
            key
        }
    };
    let ring = Ring { shown: None, trust: Trust::Pinned(token.fingerprint.clone()), beside: Vec::new() };
    let keyring = Keyring::new(ring, config.clock.clone())?;
    let mut last = Fault::new(ErrorCode::Unavailable, "no other controller was given");
    let named = config.join_at.iter().chain(config.peers.iter().map(|peer| &peer.api_endpoint));
    let joining = Joining {
        token: token.secret.expose().to_owned(),
        identity: Identity::Controller(config.id),
        name: config.id.to_string(),
        labels: Labels::new(),
        key: key.public(),
        controller: None,
    };
    for endpoint in named {
        match join_at(keyring.dialer(), endpoint, joining.clone()).await {
            Ok(Credentials { certificate, issued, expires, authorities, .. }) => {
                write_roots(&folder.join(AUTHORITIES), &pem_certificates(&authorities)?)?;
                let shown = Shown { key: key.to_pem(), certificate, issued, expires };
                write_shown(&folder.join(IDENTITY), &shown)?;
                // The identity has the key now. If this file is left behind, it is of no use to anybody.
                let _ = std::fs::remove_file(&path);
                return Ok(());
            }
            Err(fault) if !fault.code.retryable() => return Err(KeysError::Join(fault)),
            Err(fault) => last = fault,
        }
    }
    Err(KeysError::Join(last))
}
