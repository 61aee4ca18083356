//! The commands. Each turns its arguments into a request, sends it, and prints the result. They make no decisions.

pub mod access;
pub mod apply;
pub mod audit;
pub mod authority;
pub mod backup;
pub mod balance;
pub mod boxed;
pub mod cluster;
pub mod context;
pub mod controller;
pub mod device_class;
pub mod doctor;
pub mod driver;
pub mod enrol;
pub mod explain;
pub mod get;
pub mod ha;
pub mod host;
pub mod image;
pub mod libvirt;
pub mod load;
pub mod network;
pub mod notifier;
pub mod pool;
pub mod portal;
pub mod record;
pub mod rights;
pub mod security_group;
mod shared;
pub mod simulate;
pub mod snapshot;
pub mod template;
pub mod vm;
pub mod volume;

use std::path::PathBuf;
use std::sync::Arc;

use dunlin_client::{ConnectOptions, Connection, Fleet, IdentityFiles};
use dunlin_model::{ErrorCode, Fault, Invalid, Secret};
use dunlin_pki::Keyring;
use dunlin_proto::{GrpcFault as _, is_unknown_call};

use crate::args::Format;
use crate::connect::of_this_command;
use crate::failure::Failure;

pub use self::shared::confirmation::confirm;

/// What every command gets.
#[derive(Debug)]
pub struct Session {
    pub fleet: Fleet,
    pub format: Format,
    /// The user's certificate and its files. None on a local socket.
    pub own: Option<(Arc<Keyring>, IdentityFiles)>,
    /// The context file, the name of the context from the command line, and the endpoints of `fleet`. A login is stored there.
    pub contexts: PathBuf,
    pub context: Option<String>,
    pub endpoints: Vec<String>,
}

/// Where the controllers are if the command line does not say it. Read by `main`.
#[derive(Clone, Debug)]
pub struct Surroundings {
    /// Path of the context file.
    pub contexts: PathBuf,
    /// Endpoints from the environment.
    pub endpoint: Option<String>,
    /// Token from the environment.
    pub token: Option<Secret>,
    /// Whether the environment names a display or a browser.
    pub has_desktop: bool,
}

/// Connects to the controllers. The command line comes before the environment, and that before the context file.
pub fn open(
    typed: &[String],
    context: Option<&str>,
    around: &Surroundings,
    format: Format,
) -> Result<Session, Failure> {
    let endpoints = match (typed, context, around.endpoint.as_deref()) {
        ([_, ..], Some(context), _) => {
            let problem = format!("{context:?} cannot be combined with --endpoint");
            return Err(Invalid::new("--context", problem, "only one of the two").into());
        }
        ([_, ..], None, _) => typed.to_vec(),
        // An empty variable counts as missing.
        ([], None, Some(told)) if !told.is_empty() => told.split(',').map(str::to_owned).collect(),
        // The endpoints of the context.
        ([], _, _) => Vec::new(),
    };
    let (contexts, context) = (around.contexts.clone(), context.map(str::to_owned));
    let options = ConnectOptions { contexts, context, endpoints, token: around.token.clone() };
    let Connection { fleet, endpoints, own } = options.connect()?;
    let ConnectOptions { contexts, context, .. } = options;
    Ok(Session { fleet: of_this_command(fleet), format, own, contexts, context, endpoints })
}

/// Explains the error of an older controller that does not know a call. Other errors stay as they are.
fn unless_older(status: tonic::Status, cannot: &str) -> tonic::Status {
    if !is_unknown_call(&status) {
        return status;
    }
    let message = format!("the controller has an older release, which cannot {cannot}: upgrade it");
    Fault::new(ErrorCode::Unsupported, message).into_status()
}
