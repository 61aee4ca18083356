//! Clients of the systems whose VMs are to come to a cluster: vCenter, ESXi and oVirt's engine. They send requests and keep sessions;
//! [`dunlin_appliance::inventory`] reads the responses.

mod ovirt;
mod server;
mod vsphere;

use dunlin_appliance::inventory::{Inventory, ResponseError};
use dunlin_model::source::{SourceProduct, SourceSpec};

use self::server::Server;

/// Most VMs of a source: a vCenter takes 45,000.
const VMS_MAX: usize = 50_000;
/// Most pages of one list, so that a server which never sends the last one is given up.
const PAGES_MAX: usize = 10_000;
/// Most sessions in a row that may expire before a request succeeds.
const LOGINS_MAX: usize = 3;

/// A source cannot be read. The messages follow its name.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// There is no response.
    #[error("it cannot be reached: {0}")]
    Unreachable(String),
    /// Its certificate is neither pinned nor issued by a trusted authority. Nothing was sent to it.
    #[error("its certificate is not trusted, and has the SHA-256 fingerprint {fingerprint}")]
    Untrusted {
        /// Pairs of hex digits with colons, as vSphere and browsers show them.
        fingerprint: String,
    },
    /// With the server's message.
    #[error("it has refused the login: {0}")]
    Login(String),
    /// A response that no server of the product sends.
    #[error("it has responded with HTTP status {0}; check its address and its product")]
    Status(u16),
    /// It is past a limit.
    #[error("it has more than {0} {1}")]
    TooMany(usize, &'static str),
    /// A response is a refusal, or cannot be read.
    #[error(transparent)]
    Response(#[from] ResponseError),
}

/// Reads the hosts and VMs of a source, in a session that it ends afterwards. It changes nothing there.
pub async fn inventory(spec: &SourceSpec) -> Result<Inventory, SourceError> {
    let server = Server::new(spec)?;
    match spec.product {
        SourceProduct::Vsphere => vsphere::inventory(&server, spec).await,
        SourceProduct::Ovirt => ovirt::inventory(&server, spec).await,
    }
}

fn refuse_excess(inventory: &Inventory, pages: usize) -> Result<(), SourceError> {
    match (inventory.vm_count() > VMS_MAX, pages > PAGES_MAX) {
        (true, _) => Err(SourceError::TooMany(VMS_MAX, "VMs")),
        (_, true) => Err(SourceError::TooMany(PAGES_MAX, "pages in one list")),
        _ => Ok(()),
    }
}
