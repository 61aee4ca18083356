//! The local socket in the data directory, for root and for the owner of that directory. The kernel says who connects (SO_PEERCRED,
//! unix(7)), so no other proof is needed, and the first admin needs no password.

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::Router;
use futures_util::future::BoxFuture;
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::gate::Arrival;
use super::{Stamped, serve_connection};

/// File name of the socket, in the data directory.
const NAME: &str = "admin.sock";
/// Connections at once: a few people on one machine.
const CONNECTIONS_MAX: usize = 64;
/// Pause after the system could not accept a connection.
const REFUSED_PAUSE: std::time::Duration = std::time::Duration::from_millis(50);

/// The local socket cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {}", path.display())]
pub struct LocalError {
    path: PathBuf,
    #[source]
    source: io::Error,
}

/// The local socket.
#[derive(Debug)]
pub struct Local {
    listener: UnixListener,
    /// User id of the owner of the data directory.
    owner: u32,
}

impl Local {
    /// Creates the socket, in place of one that an earlier process has left. No other process may use the data directory by now.
    pub fn open(data_dir: &Path) -> Result<Self, LocalError> {
        Self::open_named(data_dir, NAME)
    }

    /// The same for a socket with another name, in any directory.
    pub fn open_named(data_dir: &Path, name: &str) -> Result<Self, LocalError> {
        let path = data_dir.join(name);
        let open = || {
            match std::fs::remove_file(&path) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => {}
            }
            // The address of a socket has at most 107 bytes, and paths may be longer, so it is given relative to the open folder.
            let folder = std::fs::File::open(data_dir)?;
            let near = Path::new("/proc/self/fd").join(folder.as_raw_fd().to_string()).join(name);
            let listener = UnixListener::bind(near)?;
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
            Ok(Self { listener, owner: folder.metadata()?.uid() })
        };
        open().map_err(|source| LocalError { path: path.clone(), source })
    }

    /// Serves until `closing`. Boxed for the same reason as `serve` of the port.
    pub fn serve(self, router: Router, closing: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.take_all(router, closing))
    }

    async fn take_all(self, router: Router, closing: CancellationToken) {
        let connections = TaskTracker::new();
        let services = Stamped { router, arrival: Arrival::Local, info: None, spoke: Arc::default() };
        while let Some(stream) = closing.run_until_cancelled(self.accept()).await {
            if connections.len() < CONNECTIONS_MAX {
                connections.spawn(serve_connection(
                    services.clone(),
                    stream,
                    std::future::pending(),
                    closing.clone(),
                ));
            }
        }
    }

    /// The next connection of a user who may connect.
    pub async fn accept(&self) -> UnixStream {
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) if self.may(&stream) => return stream,
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%error, "a local connection was not taken");
                    tokio::time::sleep(REFUSED_PAUSE).await;
                }
            }
        }
    }

    fn may(&self, stream: &UnixStream) -> bool {
        let caller = stream.peer_cred().map(|caller| caller.uid());
        let may = caller.as_ref().is_ok_and(|uid| admitted(*uid, self.owner));
        if !may {
            tracing::warn!(uid = ?caller.ok(), "refused a connection on the local socket");
        }
        may
    }
}

/// Whether a user may connect: root and the owner of the data directory, since both could read the authority's key there.
const fn admitted(uid: u32, owner: u32) -> bool {
    uid == 0 || uid == owner
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Root and the owner are let in, and nobody else.
    #[test]
    fn root_and_the_owner_are_let_in() {
        assert!(admitted(0, 1000) && admitted(1000, 1000) && admitted(0, 0));
        assert!(!admitted(1001, 1000) && !admitted(1000, 0));
    }
}
