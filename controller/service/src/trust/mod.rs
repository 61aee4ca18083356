//! The identity of this controller, and whom it trusts: its certificate, the authorities, and the files that contain them.
//!
//! ```text
//!   tls/identity.pem, ca.pem --open--> Keys: certificate and authorities --> both ports, calls to other controllers
//!                                       ^ `renewal`: new certificates and authorities, revocations
//! ```
//! DECISION: founding controllers get their identities from a bundle that is made before there is a cluster (`dunlin ca init`,
//! or by a lone founder for itself), later ones join by a token. The alternative, one founder that the others join by
//! tokens, would need membership changes, and an order of starting, before a cluster of three has its first quorum. The
//! bundle holds the authority's key, which lies on every controller anyway once the cluster is founded (`dunlin_state::trust`).
//!
//! Does not know what a role may do: that is for `front` and for the service.

mod bundle;
mod issue;
mod keys;
mod refusals;

pub use bundle::{Bundle, bundle};
pub use issue::{certify_restored, life_ms};
pub use keys::KeysError;
pub use keys::{AUTHORITIES, FOLDER, IDENTITY, Keys, make_private};
pub use refusals::Refusals;
