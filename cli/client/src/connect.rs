//! Connects to a cluster with the controllers and the identity of a context.

use std::path::PathBuf;
use std::sync::Arc;

use dunlin_model::Secret;
use dunlin_pki::Keyring;

use crate::Error;
use crate::contexts::Contexts;
use crate::endpoint::endpoint;
use crate::fleet::Fleet;
use crate::identity::{IdentityFiles, renew};
use crate::last_restore::LastRestore;

/// Which cluster to connect to, and with which identity.
#[derive(Clone, Debug, Default)]
pub struct ConnectOptions {
    /// Path of the context file. The certificates are in the same folder.
    pub contexts: PathBuf,
    /// Name of a context. None: the current one.
    pub context: Option<String>,
    /// Controllers to use instead of those in the context. The certificate is still that of the context.
    pub endpoints: Vec<String>,
    /// Token to use instead of that of the context's login.
    pub token: Option<Secret>,
}

/// A connection with the data that it was made from.
#[derive(Clone, Debug)]
pub struct Connection {
    /// The connection.
    pub fleet: Fleet,
    /// The controllers.
    pub endpoints: Vec<String>,
    /// Certificate of the caller, and the files that it is stored in. None for a local socket.
    pub own: Option<(Arc<Keyring>, IdentityFiles)>,
}

impl Connection {
    /// Gets a new certificate if more than half of the lifetime has passed, or if another authority now signs certificates. A program that
    /// runs for several days should call this once a day.
    pub async fn renew_when_due(&self) -> Result<(), Error> {
        match &self.own {
            Some((keyring, files)) if keyring.is_due() => renew(&self.fleet, keyring, files).await,
            _ => Ok(()),
        }
    }
}

impl ConnectOptions {
    /// Has to be called within a Tokio runtime. The connection is opened by the first request.
    pub fn connect(&self) -> Result<Connection, Error> {
        let known = Contexts::read(&self.contexts)?;
        let context = self.context.as_deref();
        let endpoints = match &self.endpoints[..] {
            [] => known.endpoints(context)?,
            given => given.to_vec(),
        };
        // The identity is always that of the context, also with other endpoints.
        let name = context.or(known.current.as_deref());
        let own = match name.map(|name| IdentityFiles::of(&self.contexts, name)) {
            Some(files) => files.open()?.map(|keyring| (keyring, files)),
            None => None,
        };
        let endpoints = endpoints.iter().map(|text| endpoint(text)).collect::<Result<Vec<_>, _>>()?;
        // A session token is sent only to the controllers that issued it.
        let token = self.token.clone().or_else(|| known.token(context, &endpoints));
        let fleet = Fleet::new(&endpoints, own.as_ref().map(|(keyring, _)| keyring))?.with_token(token);
        // Whoever names the endpoints means those controllers.
        let last_restore =
            name.filter(|_| self.endpoints.is_empty()).map(|name| LastRestore::of(&self.contexts, name));
        let fleet = fleet.with_last_restore(last_restore);
        Ok(Connection { fleet, endpoints, own })
    }
}
