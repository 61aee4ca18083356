//! Commands for users, roles, bindings, projects and API tokens.

mod columns;
pub mod two_factor;
pub mod user_create;

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use dunlin_model::project::{Project, ProjectSpec, Quota};
use dunlin_model::rights::{Binding, BindingSpec, Role, RoleRule, RoleSpec, Verb};
use dunlin_model::{Invalid, Kind, Name, Object};
use dunlin_proto::v1;

use self::two_factor::TwoFactorVerb;
use self::user_create::CreateArgs;
use super::Session;
use super::access::login_link::{self, LinkArgs};
use super::access::{self};
use super::shared::objects::{self, create, delete_and_print, new_object};
use super::shared::{flags, isolation_flags, listing, size};
use crate::args::{Format, ListArgs, key_value, once, whole};
use crate::failure::Failure;
use crate::output;

#[derive(Debug, Subcommand)]
pub enum UserVerb {
    /// Create a user; the password is prompted for, or read from standard input
    Create(CreateArgs),
    /// List users
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one user
    Show { name: String },
    /// Change the password of a user, or your own if no name is given; ends the user's sessions
    ///
    /// From standard input, the first line is the new password. To change your own, give the current one as the second line.
    Passwd {
        name: Option<String>,
        /// Remove the password: the user can no longer log in
        #[arg(long)]
        none: bool,
    },
    /// Create a single-use link with which a user sets a password: for a new colleague, or a forgotten password
    #[command(aliases = ["invite", "reset-password"])]
    Link(LinkArgs),
    /// Set up, require or reset two-factor login
    #[command(subcommand, visible_alias = "2fa", aliases = ["totp", "tfa", "mfa"])]
    TwoFactor(TwoFactorVerb),
    /// Disable a user immediately; the user can no longer do anything
    Disable { name: String },
    /// Enable a disabled user again, with the same bindings
    Enable { name: String },
    /// Delete a user and their tokens, and remove them from bindings
    Delete { name: String },
}

#[derive(Debug, Subcommand)]
pub enum RoleVerb {
    /// Create a role
    Create {
        name: Name,
        /// What the role allows: VERBS:KINDS, e.g. read,operate:Vm,Task; `any` for every verb or kind
        #[arg(long = "allow", value_name = "VERBS:KINDS", required = true)]
        allow: Vec<String>,
    },
    /// List roles
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one role
    Show { name: String },
    /// Delete a role that no binding uses
    Delete { name: String },
}

#[derive(Debug, Subcommand)]
pub enum BindingVerb {
    /// Grant a role to users or groups, in a project or in the whole cluster
    Create {
        name: Name,
        /// Role to grant
        #[arg(long)]
        role: Name,
        /// User who gets the role
        #[arg(long = "user")]
        users: Vec<Name>,
        /// Group that gets the role
        #[arg(long = "group")]
        groups: Vec<String>,
        /// Project in which the role is granted [default: the whole cluster]
        #[arg(long)]
        project: Option<Name>,
    },
    /// List bindings
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one binding
    Show { name: String },
    /// Delete a binding and revoke the rights that it grants
    Delete { name: String },
}

#[derive(Debug, Subcommand)]
pub enum ProjectVerb {
    /// Create a project
    Create {
        name: Name,
        #[command(flatten)]
        quota: QuotaArgs,
    },
    /// Change the quota, grants or description of a project
    Set {
        name: String,
        #[command(flatten)]
        quota: QuotaArgs,
    },
    /// List projects, and how much of its quota each one uses
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one project
    Show { name: String },
    /// Delete a project that no VM, volume, binding or token uses
    Delete { name: String },
}

/// Bounds of a project; `none` takes one away.
#[derive(Debug, Args)]
pub struct QuotaArgs {
    /// Maximum number of VMs, running or not; none for no limit
    #[arg(long)]
    vms: Option<String>,
    /// Maximum number of vCPUs across all its VMs; none for no limit
    #[arg(long)]
    vcpus: Option<String>,
    /// Maximum memory across all its VMs, in MiB or with a unit as in 128G; none for no limit
    #[arg(long, visible_alias = "memory")]
    mem_mib: Option<String>,
    /// Maximum storage for its disks, volumes, images, snapshots and backups, in MiB or with a unit; none for no limit
    #[arg(long, visible_alias = "storage")]
    storage_mib: Option<String>,
    /// Maximum storage in one pool, e.g. share=500G; share=none for no limit
    #[arg(long = "quota-pool", value_name = "POOL=SIZE", value_parser = key_value)]
    quota_pools: Vec<(String, String)>,
    /// Maximum number of networks; none for no limit
    #[arg(long)]
    networks: Option<String>,
    /// Maximum number of floating addresses across all its VMs; none for no limit
    #[arg(long)]
    floating_addresses: Option<String>,
    #[command(flatten)]
    grants: isolation_flags::GrantFlags,
    /// Description of the project
    #[arg(long)]
    description: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum ApiTokenVerb {
    /// Create a token that acts as a user; it is shown only once
    Create {
        name: Name,
        /// User that the token acts as [default: yourself]
        #[arg(long)]
        user: Option<Name>,
        /// Allow only what these roles allow
        #[arg(long = "role")]
        roles: Vec<Name>,
        /// Allow access to this project only
        #[arg(long)]
        project: Option<Name>,
        /// Seconds until the token expires, 1 to 31622400
        #[arg(long, default_value_t = 2_592_000, allow_negative_numbers = true, value_parser = whole::<u64>("1 to 31622400"))]
        ttl_s: u64,
    },
    /// List tokens and sessions
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Revoke a token or session immediately
    Delete { name: String },
}

pub async fn user(session: &Session, verb: UserVerb) -> Result<(), Failure> {
    match verb {
        UserVerb::Create(args) => user_create::run(session, args).await,
        UserVerb::Link(args) => login_link::run(session, args).await,
        UserVerb::TwoFactor(verb) => two_factor::run(session, verb).await,
        UserVerb::List(args) => listing::run(session, Kind::User, &args).await,
        UserVerb::Show { name } => objects::show(session, Kind::User, &name).await,
        UserVerb::Passwd { name, none } => access::passwd(session, name, none).await,
        UserVerb::Disable { name } => set_disabled(session, &name, true, "disabled").await,
        UserVerb::Enable { name } => set_disabled(session, &name, false, "enabled").await,
        UserVerb::Delete { name } => delete_and_print(session, Kind::User, &name).await,
    }
}

async fn set_disabled(session: &Session, name: &str, disabled: bool, what: &str) -> Result<(), Failure> {
    let edit = |object: &mut Object| {
        if let Object::User(user) = object {
            user.spec.disabled = disabled;
        }
    };
    output::done(session.format, what, &session.fleet.update(Kind::User, name, edit).await?)
}

pub async fn role(session: &Session, verb: RoleVerb) -> Result<(), Failure> {
    match verb {
        RoleVerb::Create { name, allow } => {
            let rules = allow.iter().map(|text| rule(text)).collect::<Result<_, Invalid>>()?;
            let role: Role = new_object(name, dunlin_model::RoleId, RoleSpec { rules }, Default::default());
            output::done(session.format, "created", &create(session, role).await?)
        }
        RoleVerb::List(args) => listing::run(session, Kind::Role, &args).await,
        RoleVerb::Show { name } => objects::show(session, Kind::Role, &name).await,
        RoleVerb::Delete { name } => delete_and_print(session, Kind::Role, &name).await,
    }
}

/// Reads a rule, written as `VERBS:KINDS`.
fn rule(text: &str) -> Result<RoleRule, Invalid> {
    let wrong =
        || Invalid::new("--allow", format!("{text:?} is not a rule"), "VERBS:KINDS, as in read,operate:Vm");
    let (verbs, kinds) = text.split_once(':').ok_or_else(wrong)?;
    let verbs = verbs.split(',').map(str::parse).collect::<Result<BTreeSet<Verb>, _>>()?;
    let any_kind = kinds == "any";
    let kinds = match any_kind {
        true => BTreeSet::new(),
        false => kinds.split(',').map(str::parse).collect::<Result<BTreeSet<Kind>, _>>()?,
    };
    Ok(RoleRule { verbs, kinds, any_kind })
}

pub async fn binding(session: &Session, verb: BindingVerb) -> Result<(), Failure> {
    match verb {
        BindingVerb::Create { name, role, users, groups, project } => {
            if users.is_empty() && groups.is_empty() {
                return Err(
                    Invalid::new("binding create", "no user or group is given", "--user or --group").into()
                );
            }
            let (users, groups) = (users.into_iter().collect(), groups.into_iter().collect());
            let spec = BindingSpec { role, users, groups, project };
            let binding: Binding = new_object(name, dunlin_model::BindingId, spec, Default::default());
            output::done(session.format, "created", &create(session, binding).await?)
        }
        BindingVerb::List(args) => listing::run(session, Kind::Binding, &args).await,
        BindingVerb::Show { name } => objects::show(session, Kind::Binding, &name).await,
        BindingVerb::Delete { name } => delete_and_print(session, Kind::Binding, &name).await,
    }
}

impl QuotaArgs {
    /// Reads all flags first, and returns the change that they make.
    fn change(self) -> Result<impl Fn(&mut ProjectSpec), Invalid> {
        let bound = |flag: &str, text: Option<&String>| match text.map(String::as_str) {
            None => Ok(None),
            Some("none") => Ok(Some(None)),
            Some(text) => match text.parse::<u64>() {
                Ok(most) => Ok(Some(Some(most))),
                Err(_) => Err(Invalid::new(flag, format!("{text:?} is not a number"), "0 and up, or none")),
            },
        };
        let vms = bound("--vms", self.vms.as_ref())?;
        let vcpus = bound("--vcpus", self.vcpus.as_ref())?;
        let size = |flag: &str, text: Option<&String>| match text.and_then(|text| size::mib(text)) {
            Some(mib) => Ok(Some(Some(mib))),
            None => bound(flag, text),
        };
        let mem_mib = size("--mem-mib", self.mem_mib.as_ref())?;
        let storage_mib = size("--storage-mib", self.storage_mib.as_ref())?;
        let networks = bound("--networks", self.networks.as_ref())?;
        let floating = bound("--floating-addresses", self.floating_addresses.as_ref())?;
        let pools_mib = bounds_of_pools(&self.quota_pools)?;
        let grants = self.grants.change()?;
        Ok(move |spec: &mut ProjectSpec| {
            grants(&mut spec.grants);
            let Quota {
                vms: a,
                vcpus: b,
                mem_mib: c,
                storage_mib: d,
                pools_mib: pools,
                networks: e,
                floating_addresses: f,
            } = &mut spec.quota;
            for (field, given) in
                [(a, vms), (b, vcpus), (c, mem_mib), (d, storage_mib), (e, networks), (f, floating)]
            {
                flags::set(field, given);
            }
            for (pool, most_mib) in &pools_mib {
                pools.remove(pool);
                pools.extend(most_mib.map(|most_mib| (pool.clone(), most_mib)));
            }
            flags::set(&mut spec.description, self.description.clone());
        })
    }
}

/// Reads the limit for each pool. None removes a limit.
fn bounds_of_pools(given: &[(String, String)]) -> Result<Vec<(Name, Option<u64>)>, Invalid> {
    let read = |(pool, size): (String, String)| -> Result<(Name, Option<u64>), Invalid> {
        let most_mib = size::mib(&size);
        if most_mib.is_none() && size != "none" {
            let problem = format!("{size:?} is not a size");
            return Err(Invalid::new("--quota-pool", problem, "a size as in 500G, or none"));
        }
        Ok((flags::named("--quota-pool", &pool)?, most_mib))
    };
    once("--quota-pool", given)?.into_iter().map(read).collect()
}

pub async fn project(session: &Session, verb: ProjectVerb) -> Result<(), Failure> {
    match verb {
        ProjectVerb::Create { name, quota } => {
            let mut spec = ProjectSpec::default();
            quota.change()?(&mut spec);
            let project: Project = new_object(name, dunlin_model::ProjectId, spec, Default::default());
            output::done(session.format, "created", &create(session, project).await?)
        }
        ProjectVerb::Set { name, quota } => {
            let change = quota.change()?;
            let edit = |object: &mut Object| {
                if let Object::Project(project) = object {
                    change(&mut project.spec);
                }
            };
            output::done(session.format, "changed", &session.fleet.update(Kind::Project, &name, edit).await?)
        }
        ProjectVerb::List(args) => listing::run(session, Kind::Project, &args).await,
        ProjectVerb::Show { name } => objects::show(session, Kind::Project, &name).await,
        ProjectVerb::Delete { name } => delete_and_print(session, Kind::Project, &name).await,
    }
}

pub fn new_token() -> Result<String, Failure> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|e| Failure::Local(format!("generating a random number: {e}")))?;
    Ok(format!("dlt_{}", dunlin_model::hex::encode(&bytes)))
}

pub async fn api_token(session: &Session, verb: ApiTokenVerb) -> Result<(), Failure> {
    match verb {
        ApiTokenVerb::Create { name, user, roles, project, ttl_s } => {
            let user = match user {
                Some(user) => user.to_string(),
                None => access::me(session).await?,
            };
            let request = v1::CreateApiTokenRequest {
                name: name.to_string(),
                user,
                roles: roles.iter().map(ToString::to_string).collect(),
                project: project.map(|project| project.to_string()),
                ttl_s,
                // Made here, so that every retry creates the same token, and none is lost with an answer.
                token: new_token()?,
            };
            let made = session
                .fleet
                .access(async |mut client| client.create_api_token(request.clone()).await)
                .await?;
            match session.format {
                Format::Table | Format::Wide => output::line(&made.token),
                format => output::value(format, &serde_json::json!({"token": made.token, "name": name})),
            }
        }
        ApiTokenVerb::List(args) => listing::run(session, Kind::ApiToken, &args).await,
        ApiTokenVerb::Delete { name } => delete_and_print(session, Kind::ApiToken, &name).await,
    }
}
