//! A client library for programs that automate a cluster. The command line uses it too.
//!
//! ```text
//! let options = ConnectOptions { contexts: "contexts.yaml".into(), ..ConnectOptions::default() };
//! let fleet = options.connect()?.fleet;
//! let spec = json!({"mem_mib": 256, "power": "running"});
//! let vm = document::object(Kind::Vm, &json!({"metadata": {"name": "web"}, "spec": spec}))?;
//! One key for one VM, even if the request is sent several times.
//! let vm = fleet.create(vm, &idempotency_key()).await?;
//! let vm = fleet.wait(vm, Duration::from_secs(60), wait::vm_phase(&[VmPhase::Running]), |_, _| {}).await?;
//! ```
//! A request goes to any controller that responds. If none does, or if there is no leader, it is repeated for 20 s. A watch that loses its
//! controller continues at another one. The futures of calls are not `Send`; `join!` runs several at once.
//!
//! Contains connections, retries and the context file. It uses no terminal and no environment variables, and leaves all decisions to the
//! cluster.

#![allow(clippy::large_futures)] // A call crosses a network: what its future takes to copy is nothing beside that.

mod connect;
mod contexts;
mod endpoint;
mod error;
mod fleet;
mod identity;
mod last_restore;
mod objects;
mod older;
pub mod strictness;
pub mod wait;
mod watch;

pub use connect::{ConnectOptions, Connection};
pub use contexts::{Context, ContextError, Contexts, check_name, neighbours_with};
pub use dunlin_model as model;
pub use dunlin_model::{Fault, document};
pub use dunlin_pki as pki;
pub use dunlin_proto::v1;
pub use endpoint::endpoint;
pub use error::Error;
pub use fleet::{AuthorizedChannel, Credentials, Fleet, OnDelay};
pub use identity::{IdentityFiles, identity_of, renew};
pub use objects::{Listed, idempotency_key};
pub use watch::{Change, ObjectWatch, Watch, watch_request};
