//! Why a network or a port cannot be set up.

use std::io;

/// A failure on this host.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A program is missing.
    #[error("the program {program} is missing: install the package {package}")]
    NotInstalled { program: &'static str, package: &'static str },
    /// A program has failed.
    #[error("{program}: {stderr}")]
    Failed { program: &'static str, stderr: String },
    /// A system call has failed.
    #[error("cannot {action}: {source}")]
    System { action: String, source: io::Error },
    /// The host lacks something that the network or the port needs.
    #[error("{0}")]
    Unusable(String),
}

impl Error {
    pub(crate) fn system(action: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::System { action: action.into(), source }
    }
}

/// Does work that blocks on a thread for that.
pub(crate) async fn blocking<T: Send + 'static>(
    action: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|failed| Err(failed.into()))
        .map_err(Error::system(action))
}
