//! Chooses the controllers, the identity and the project of a command or of the Terraform provider.
//!
//! The Python SDK has the same rules. `tests/python/connecting.py` holds every client to one table of cases.

use std::path::PathBuf;
use std::sync::Arc;

use dunlin_client::{ConnectOptions, Connection, Contexts, Fleet, IdentityFiles, endpoint, strictness};
use dunlin_model::{Invalid, Level, Name, Secret};
use dunlin_pki::{Clock, Keyring, Ring, Trust};

use crate::args::Format;
use crate::connect::of_this_command;
use crate::failure::Failure;
use crate::output;

/// What every command gets.
#[derive(Clone, Debug)]
pub struct Session {
    pub fleet: Fleet,
    pub format: Format,
    /// The user's certificate and its files. None on a local socket, and without a context.
    pub own: Option<(Arc<Keyring>, IdentityFiles)>,
    /// The context file, the name of the context from the command line, and the endpoints of `fleet`. A login is stored there.
    pub contexts: PathBuf,
    pub context: Option<String>,
    pub endpoints: Vec<String>,
    /// See [`strictness`].
    is_strict: bool,
}

/// Where the controllers are if the command line does not say it. Read by `main`.
#[derive(Clone, Debug)]
pub struct Surroundings {
    /// Path of the context file.
    pub contexts: PathBuf,
    /// Endpoints from the environment, separated by commas.
    pub endpoint: Option<String>,
    /// Fingerprint of the cluster's authority, which stands in for a context.
    pub authority: Option<String>,
    /// Token from the environment, even an empty one.
    pub token: Option<Secret>,
    /// Whether the environment names a display or a browser.
    pub has_desktop: bool,
}

impl Session {
    /// Limits all requests to a project.
    pub async fn select(mut self, project: Option<&Name>) -> Result<Self, Failure> {
        if let Some(project) = project {
            // Older controllers would ignore it, and act on all projects.
            self.fleet.refuse_newer(Level::NAMESPACES).await?;
            self.fleet = self.fleet.in_project(project);
        }
        Ok(self)
    }

    /// Refuses a likely mistake that release 0.5 accepted. With an older context it only warns.
    pub(super) fn refuse_if_strict(&self, mistake: Invalid) -> Result<(), Invalid> {
        if self.is_strict {
            return Err(mistake);
        }
        output::remark(&format!("warning: {mistake}. `dunlin context strict` makes this an error"));
        Ok(())
    }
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
        ([], None, Some(list)) => list.split(',').map(|text| text.trim().to_owned()).collect(),
        _ => typed.to_vec(),
    };
    // A token that was read from a file ends with a newline.
    let token = around.token.as_ref().map(|token| Secret::new(token.expose().trim()));
    let options = ConnectOptions {
        contexts: around.contexts.clone(),
        context: context.map(str::to_owned),
        endpoints,
        token: token.clone().filter(|token| !token.is_empty()),
    };
    let (Connection { fleet, endpoints, own }, is_strict) = match (&around.authority, context) {
        (Some(authority), None) => (pinned(&options, authority)?, true),
        _ => {
            let name = options.context.clone().or(Contexts::read(&options.contexts)?.current);
            (options.connect()?, name.is_some_and(|name| strictness::is_strict(&options.contexts, &name)))
        }
    };
    let ConnectOptions { contexts, context, .. } = options;
    let session =
        Session { fleet: of_this_command(fleet), format, own, contexts, context, endpoints, is_strict };
    // A pipeline whose secret is missing must not get the rights of the context.
    if token.is_some_and(|token| token.is_empty()) {
        let allowed = "an API token, or no such variable to use the context's identity";
        session.refuse_if_strict(Invalid::new("DUNLIN_API_TOKEN", "is empty", allowed))?;
    }
    Ok(session)
}

/// A connection that needs no context: it trusts the authority with this fingerprint.
fn pinned(options: &ConnectOptions, authority: &str) -> Result<Connection, Failure> {
    if options.endpoints.is_empty() {
        return Err(
            Invalid::new("endpoints", "is missing", "the controllers that have this authority").into()
        );
    }
    let endpoints = options.endpoints.iter().map(|text| endpoint(text)).collect::<Result<Vec<_>, _>>()?;
    let trust = Trust::Pinned(authority.trim().to_ascii_lowercase());
    let keyring = Keyring::new(Ring { shown: None, trust, beside: Vec::new() }, Clock::system())?;
    let fleet = Fleet::new(&endpoints, Some(&keyring))?.with_token(options.token.clone());
    Ok(Connection { fleet, endpoints, own: None })
}
