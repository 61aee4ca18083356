//! Commands for logins and passwords, and `whoami`.

pub mod login_link;
mod provider;

use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::path::Path;

use clap::{ArgGroup, Args};
use dunlin_client::{Contexts, Fleet, IdentityFiles, check_name};
use dunlin_model::invalid::in_range;
use dunlin_model::login::LinkRedemption;
use dunlin_model::{Fault, Invalid, Secret, Timestamp};
use dunlin_pki::{Clock, Keyring, Ring, Trust};
use dunlin_proto::v1;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde_json::json;

use self::login_link::Link;
use super::Session;
use crate::args::Format;
use crate::connect::connect;
use crate::failure::Failure;
use crate::output;

/// Allowed length of a password, bytes.
const PASSWORD_BYTES: std::ops::RangeInclusive<u64> = 8..=1_024;
/// Name of the first admin, if none is given.
const FIRST_ADMIN: &str = "admin";

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("new_context").args(["controllers", "link"])))]
pub struct LoginArgs {
    /// User to log in as, with a password; without it, log in through the identity provider
    user: Option<String>,
    /// Controllers to log in to, if there is no context yet; needs --authority
    #[arg(long = "controller", value_name = "URL", requires = "authority")]
    controllers: Vec<String>,
    /// Fingerprint of the controllers' certificate authority, as `dunlin ca show` prints it; the password is sent to nobody else
    #[arg(long, value_name = "FINGERPRINT", requires = "controllers")]
    authority: Option<String>,
    /// Name of the context to create
    #[arg(long = "as", value_name = "CONTEXT", default_value = "default", requires = "new_context")]
    save_as: String,
    /// Replace the context even if it belongs to another cluster
    #[arg(long, requires = "new_context")]
    force: bool,
    /// Set your password with a link from `init` or `user link`, and create a context; the first admin is named USER [default: admin]
    #[arg(long, value_name = "URL")]
    link: Option<String>,
    /// Two-factor code or recovery code [default: prompted for if needed, or the second line of standard input]
    #[arg(long, aliases = ["otp", "totp"])]
    code: Option<String>,
    /// Port on 127.0.0.1 that the identity provider redirects to, if it accepts only a registered one [default: any free port]
    #[arg(long, value_name = "PORT", conflicts_with_all = ["user", "link"])]
    redirect_port: Option<u16>,
}

impl LoginArgs {
    /// Do they say where the cluster is, so that no context is needed?
    pub fn name_a_cluster(&self) -> bool {
        self.link.is_some() || !self.controllers.is_empty()
    }
}

/// Logs in with a password or through the identity provider, and stores the session in the context file.
pub async fn login(session: &Session, args: LoginArgs) -> Result<(), Failure> {
    // An expired token would prevent the login.
    let anonymous = session.fleet.clone().with_token(None);
    let begun = begin(&anonymous, &args).await?;
    let mut contexts = Contexts::read(&session.contexts)?;
    let (token, until) = (Secret::new(begun.token), Timestamp(begun.expires_ms));
    let name = contexts.log_in(session.context.as_deref(), &session.endpoints, &begun.user, token);
    contexts.write(&session.contexts)?;
    output::line(&format!("logged in as {} until {until}, in the context {name}", begun.user))
}

/// Logs in at controllers of which only the fingerprint of the authority is known, and creates a context.
pub async fn login_at(args: LoginArgs, path: &Path) -> Result<(), Failure> {
    check_name(&args.save_as)?;
    let link = args.link.as_deref().map(str::parse::<Link>).transpose()?;
    let (controllers, authority) = match &link {
        Some(link) => (vec![link.controller.clone()], link.authority.clone()),
        None => (args.controllers.clone(), args.authority.clone().unwrap_or_default()),
    };
    let trust = Trust::Pinned(authority);
    let ring = Ring { shown: None, trust, beside: Vec::new() };
    let fleet = connect(&controllers, Some(&Keyring::new(ring, Clock::system())?))?;
    let begun = match link {
        Some(link) => {
            // Before the link is used up.
            Contexts::vacant(path, &args.save_as, &controllers, args.force)?;
            redeem(&fleet, link, &args).await?
        }
        None => begin(&fleet, &args).await?,
    };
    let mut contexts = Contexts::read(path)?;
    Contexts::vacant(path, &args.save_as, &begun.controllers, args.force)?;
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

/// Sets a password with a link, and logs in with it.
async fn redeem(fleet: &Fleet, link: Link, args: &LoginArgs) -> Result<v1::Session, Failure> {
    let user = args.user.clone().or(link.user).unwrap_or_else(|| FIRST_ADMIN.to_owned());
    let password = new_password()?;
    let request = v1::LinkRedemption::from(LinkRedemption {
        token: link.token,
        user: user.parse()?,
        password: password.clone(),
    });
    fleet.access(async |mut client| client.redeem_login_link(request.clone()).await).await?;
    output::remark(&format!("the password of {user} is set"));
    by_password(fleet, &user, &password, args.code.as_deref()).await
}

async fn begin(fleet: &Fleet, args: &LoginArgs) -> Result<v1::Session, Failure> {
    let Some(user) = &args.user else { return provider::begin(fleet, args.redirect_port).await };
    by_password(fleet, user, &prompted(&format!("password of {user}: "))?, args.code.as_deref()).await
}

async fn by_password(
    fleet: &Fleet,
    user: &str,
    password: &Secret,
    code: Option<&str>,
) -> Result<v1::Session, Failure> {
    let attempt = async |code: &str| {
        let request = v1::LoginRequest {
            user: user.to_owned(),
            password: password.expose().to_owned(),
            code: code.to_owned(),
        };
        fleet.access(async |mut client| client.login(request.clone()).await).await
    };
    match attempt(code.unwrap_or_default()).await {
        Err(fault) if fault.is_about("code") => {
            let code = further_line(&fault, "two-factor code or recovery code")?;
            Ok(attempt(code.expose()).await?)
        }
        result => Ok(result?),
    }
}

/// Reads what the cluster has missed in a request. It is not read beforehand, because scripts that do not need it send only one line.
fn further_line(refusal: &Fault, what: &str) -> Result<Secret, Failure> {
    let line = prompted(&format!("{what}: "))?;
    if line.is_empty() {
        let message = format!(
            "your {what} is required: type it at the prompt, or give it as the second line of standard input"
        );
        return Err(Fault::new(refusal.code, message).into());
    }
    Ok(line)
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
    let v1::Account { name, via, groups, bound, expires_ms, must_enrol, .. } = identity(session).await?;
    let expires = expires_ms.map(Timestamp);
    if must_enrol {
        output::remark("two-factor login is required: run `dunlin user two-factor enable`");
    }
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
    match set_password(session, &name, &password, &Secret::default()).await {
        Err(fault) if fault.is_about("old_password") => {
            set_password(session, &name, &password, &further_line(&fault, "current password")?).await?;
        }
        result => result?,
    }
    output::line(&format!("user {name} has {} password", if none { "no" } else { "a new" }))
}

pub(super) async fn set_password(
    session: &Session,
    user: &str,
    new: &Secret,
    old: &Secret,
) -> Result<(), Fault> {
    let request = || v1::SetPasswordRequest {
        user: user.to_owned(),
        password: new.expose().to_owned(),
        old_password: old.expose().to_owned(),
    };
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
pub(super) fn prompted(prompt: &str) -> Result<Secret, Failure> {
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
