//! `user create`: a user, with a password or a login link, and a role.

use clap::Args;
use dunlin_client::idempotency_key;
use dunlin_model::login::{LoginLink, NewLoginLink};
use dunlin_model::rights::{BindingSpec, BindingStatus, UserSpec, UserStatus};
use dunlin_model::{BindingId, ErrorCode, Kind, Name, Secret, UserId};

use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;
use crate::verbs::access::{self, login_link};
use crate::verbs::shared::objects::{create, new_object};

#[derive(Debug, Args)]
pub struct CreateArgs {
    name: Name,
    /// Full name, for display
    #[arg(long, default_value = "")]
    display_name: String,
    /// Group to add the user to, for use in bindings
    #[arg(long = "group")]
    groups: Vec<String>,
    /// Create the user without a password; the user cannot log in, but can have tokens
    #[arg(long)]
    no_password: bool,
    /// Print a single-use link with which the user sets a password, instead of asking for one
    #[arg(long)]
    link: bool,
    /// Role to grant the user, e.g. viewer, operator or admin
    #[arg(long)]
    role: Option<Name>,
    /// Project in which the role is granted [default: the whole cluster]
    #[arg(long, requires = "role")]
    project: Option<Name>,
    /// Require the user to set up two-factor login
    #[arg(long)]
    require_two_factor: bool,
}

pub(super) async fn run(session: &Session, args: CreateArgs) -> Result<(), Failure> {
    let password = if args.no_password || args.link { None } else { Some(access::new_password()?) };
    let spec = UserSpec {
        display_name: args.display_name.clone(),
        groups: args.groups.iter().cloned().collect(),
        require_two_factor: args.require_two_factor,
        ..UserSpec::default()
    };
    spec.validate()?;
    let user = create(session, new_object(args.name.clone(), UserId, spec, UserStatus::default())).await?;
    match equip(session, &args, UserId(user.uid()), password).await {
        Ok(Some(link)) => login_link::print(session.format, &link),
        Ok(None) => output::done(session.format, "created", &user),
        Err(failure) => {
            // So that the corrected command can be run again.
            if session
                .fleet
                .delete(Kind::User, &user.uid().to_string(), false, &idempotency_key())
                .await
                .is_err()
            {
                output::remark(&format!("warning: user {} was created, but is not fully set up", args.name));
            }
            Err(failure)
        }
    }
}

async fn equip(
    session: &Session,
    args: &CreateArgs,
    uid: UserId,
    password: Option<Secret>,
) -> Result<Option<LoginLink>, Failure> {
    if let Some(password) = password {
        access::set_password(session, args.name.as_str(), &password, &Secret::default()).await?;
    }
    let new = NewLoginLink { user: Some(args.name.clone()), ttl_s: None };
    let link = if args.link { Some(login_link::create(&session.fleet, new).await?) } else { None };
    if let Some(role) = &args.role {
        bind(session, uid, BindingSpec::of_user(args.name.clone(), role.clone(), args.project.clone()))
            .await?;
    }
    Ok(link)
}

async fn bind(session: &Session, user: UserId, spec: BindingSpec) -> Result<(), Failure> {
    let mut result = Ok(());
    for name in spec.names(user) {
        result = create(session, new_object(name, BindingId, spec.clone(), BindingStatus {})).await.map(drop);
        if result.as_ref().err().and_then(Failure::code) != Some(ErrorCode::AlreadyExists) {
            break;
        }
    }
    result
}
