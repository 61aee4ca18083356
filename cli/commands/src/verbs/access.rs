//! Commands for logins and passwords, and `whoami`.

use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::path::Path;

use clap::Args;
use dunlin_client::{Contexts, Fleet, IdentityFiles, check_name};
use dunlin_model::invalid::in_range;
use dunlin_model::{Invalid, Secret, Timestamp};
use dunlin_pki::{Clock, Keyring, Ring, Trust};
use dunlin_proto::v1;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde_json::json;

use super::{Session, provider};
use crate::args::Format;
use crate::connect::connect;
use crate::failure::Failure;
use crate::output;

/// Allowed length of a password, bytes.
const PASSWORD_BYTES: std::ops::RangeInclusive<u64> = 8..=1_024;

#[derive(Debug, Args)]
pub struct LoginArgs {
    /// User to log in as, with a password; without it, log in through the identity provider
    user: Option<String>,
    /// Controllers to log in to, if there is no context yet; needs --authority
    #[arg(long = "controller", value_name = "URL", requires = "authority")]
    pub controllers: Vec<String>,
    /// Fingerprint of the controllers' certificate authority, as `dunlin ca show` prints it; the password is sent to nobody else
    #[arg(long, value_name = "FINGERPRINT", requires = "controllers")]
    authority: Option<String>,
    /// Name of the context to create
    #[arg(long = "as", value_name = "CONTEXT", default_value = "default", requires = "controllers")]
    save_as: String,
    /// Replace the context even if it belongs to another cluster
    #[arg(long, requires = "controllers")]
    force: bool,
}

/// Logs in with a password or through the identity provider, and stores the session in the context file.
pub async fn login(session: &Session, args: LoginArgs) -> Result<(), Failure> {
    // An expired token would prevent the login.
    let anonymous = session.fleet.clone().with_token(None);
    let begun = begin(&anonymous, args.user.as_deref()).await?;
    let mut contexts = Contexts::read(&session.contexts)?;
    let (token, until) = (Secret::new(begun.token), Timestamp(begun.expires_ms));
    let name = contexts.log_in(session.context.as_deref(), &session.endpoints, &begun.user, token);
    contexts.write(&session.contexts)?;
    output::line(&format!("logged in as {} until {until}, in the context {name}", begun.user))
}

/// Logs in at controllers of which only the fingerprint of the authority is known, and creates a context.
pub async fn login_at(args: LoginArgs, path: &Path) -> Result<(), Failure> {
    check_name(&args.save_as)?;
    let trust = Trust::Pinned(args.authority.unwrap_or_default());
    let ring = Ring { shown: None, trust, beside: Vec::new() };
    let fleet = connect(&args.controllers, Some(&Keyring::new(ring, Clock::system())?))?;
    let begun = begin(&fleet, args.user.as_deref()).await?;
    let mut contexts = Contexts::read(path)?;
    contexts.vacant(&args.save_as, &begun.controllers, args.force)?;
    let files = IdentityFiles::of(path, &args.save_as);
    // A certificate of the same cluster is kept. One of another cluster is useless here.
    if !files.are_of(&begun.authorities)? {
        files.remove();
    }
    files.believe(&begun.authorities)?;
    contexts.set(&args.save_as, begun.controllers.clone());
    let (token, until) = (Secret::new(begun.token), Timestamp(begun.expires_ms));
    contexts.log_in(Some(&args.save_as), &begun.controllers, &begun.user, token);
    contexts.write(path)?;
    output::line(&format!("logged in as {} until {until}, in the context {}", begun.user, args.save_as))
}

async fn begin(fleet: &Fleet, user: Option<&str>) -> Result<v1::Session, Failure> {
    let Some(user) = user else { return provider::begin(fleet).await };
    let password = prompted(&format!("password of {user}: "))?;
    let request = || v1::LoginRequest { user: user.to_owned(), password: password.expose().to_owned() };
    Ok(fleet.access(async |mut client| client.login(request()).await).await?)
}

/// Ends the session in the cluster, and removes it from the context file.
pub async fn logout(session: &Session) -> Result<(), Failure> {
    let mut contexts = Contexts::read(&session.contexts)?;
    // Ends the session of the context, even if an environment variable contains another token.
    let own = contexts.token(session.context.as_deref(), &session.endpoints);
    let fleet = session.fleet.clone().with_token(own);
    let ended = fleet.access(async |mut client| client.logout(v1::LogoutRequest {}).await).await;
    // The session is removed in any case, because the cluster may have ended it long ago.
    contexts.log_out(session.context.as_deref(), &session.endpoints);
    contexts.write(&session.contexts)?;
    ended?;
    output::line("logged out")
}

async fn identity(session: &Session) -> Result<v1::Account, Failure> {
    Ok(session.fleet.access(async |mut client| client.show_account(v1::ShowAccountRequest {}).await).await?)
}

/// Name of the user.
pub async fn me(session: &Session) -> Result<String, Failure> {
    Ok(identity(session).await?.name)
}

pub async fn whoami(session: &Session) -> Result<(), Failure> {
    let v1::Account { name, via, groups, bound, expires_ms, .. } = identity(session).await?;
    let expires = expires_ms.map(Timestamp);
    match session.format {
        Format::Table | Format::Wide => {
            let mut text = format!("{name}, authenticated by {via}\n");
            if !groups.is_empty() {
                text.push_str(&format!("groups: {}\n", groups.join(", ")));
            }
            bound.iter().for_each(|role| text.push_str(&format!("role: {role}\n")));
            expires.iter().for_each(|at| text.push_str(&format!("expires: {at}\n")));
            output::line(text.trim_end())
        }
        format => {
            let told =
                json!({"name": name, "via": via, "groups": groups, "bound": bound, "expires": expires});
            output::value(format, &told)
        }
    }
}

/// The command `user passwd`.
pub async fn passwd(session: &Session, name: Option<String>, none: bool) -> Result<(), Failure> {
    let name = match name {
        Some(name) => name,
        None => me(session).await?,
    };
    let password = if none { Secret::new("") } else { new_password()? };
    set_password(session, &name, password).await?;
    output::line(&format!("user {name} has {} password", if none { "no" } else { "a new" }))
}

pub async fn set_password(session: &Session, user: &str, password: Secret) -> Result<(), Failure> {
    let request = || v1::SetPasswordRequest { user: user.to_owned(), password: password.expose().to_owned() };
    session.fleet.access(async |mut client| client.set_password(request()).await).await?;
    Ok(())
}

/// Reads a new password, in a terminal twice.
pub fn new_password() -> Result<Secret, Failure> {
    let password = prompted("new password: ")?;
    if std::io::stdin().is_terminal() && prompted("repeat the new password: ")? != password {
        return Err(Invalid::new("password", "the two passwords differ", "the same password twice").into());
    }
    // Checked before anything else is done.
    in_range("password (bytes)", password.expose().len() as u64, PASSWORD_BYTES)?;
    Ok(password)
}

/// Reads a line from standard input. In a terminal it shows the prompt and hides the input.
fn prompted(prompt: &str) -> Result<Secret, Failure> {
    let failed = || Failure::io("reading the password");
    let stdin = std::io::stdin();
    let mut line = String::new();
    if !stdin.is_terminal() {
        stdin.lock().read_line(&mut line).map_err(failed())?;
    } else {
        let before = tcgetattr(&stdin).map_err(|e| failed()(e.into()))?;
        let mut quiet = before.clone();
        quiet.local_modes.remove(LocalModes::ECHO);
        let _ = write!(std::io::stderr(), "{prompt}");
        tcsetattr(&stdin, OptionalActions::Now, &quiet).map_err(|e| failed()(e.into()))?;
        let read = stdin.lock().read_line(&mut line);
        // If the terminal is gone, its settings do not matter.
        let _ = tcsetattr(&stdin, OptionalActions::Now, &before);
        output::remark("");
        read.map_err(failed())?;
    }
    Ok(Secret::new(line.trim_end_matches(['\n', '\r'])))
}
