//! Commands for security groups.

use clap::{Args, Subcommand};
use dunlin_model::network::{SecurityGroup, SecurityGroupSpec, SecurityGroupStatus, SecurityRule};
use dunlin_model::{Invalid, Kind, Name, Object, SecurityGroupId};

use super::Session;
use super::shared::{listing, objects};
use crate::args::ListArgs;
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads};
use crate::output::{self, Surroundings};

/// Most rules in one cell or message. `show` has all.
const RULES_SHOWN: usize = 4;

const RULES: &str = "A rule is PROTOCOL[/PORTS] [from|to GROUP|SUBNET|anywhere]:
  tcp/22                        inbound, from anywhere
  'tcp/80,443 from 10.0.0.0/8'
  'any from web'                from the network cards in the group web
  'udp/123 to anywhere'         outbound; all other outbound connections are then refused";

#[derive(Debug, Subcommand)]
pub enum SecurityGroupVerb {
    /// Create a security group; network cards in it accept only the traffic that its rules allow
    #[command(after_help = RULES)]
    Create {
        /// Name of the group
        name: Name,
        /// Project whose VMs can use the group
        #[arg(long, default_value = "default")]
        project: Name,
        /// Allow these connections
        #[arg(long = "allow", value_name = "RULE")]
        rules: Vec<SecurityRule>,
    },
    /// List security groups
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one security group
    Show { name: String },
    /// Add rules; they also apply to running VMs
    Allow(RuleArgs),
    /// Remove rules; established connections stay open
    Revoke(RuleArgs),
    /// Delete a security group that no network card uses
    Delete { name: String },
}

#[derive(Debug, Args)]
#[command(after_help = RULES)]
pub struct RuleArgs {
    /// Name of the group
    name: String,
    /// Rules; quote any that contain spaces
    #[arg(required = true, value_name = "RULE")]
    rules: Vec<SecurityRule>,
}

pub async fn run(session: &Session, verb: SecurityGroupVerb) -> Result<(), Failure> {
    match verb {
        SecurityGroupVerb::Create { name, project, rules } => {
            let group = objects::new_object(
                name,
                SecurityGroupId,
                SecurityGroupSpec { project, rules },
                SecurityGroupStatus::default(),
            );
            output::done(session.format, "created", &objects::create(session, group).await?)
        }
        SecurityGroupVerb::List(args) => listing::run(session, Kind::SecurityGroup, &args).await,
        SecurityGroupVerb::Show { name } => objects::show(session, Kind::SecurityGroup, &name).await,
        SecurityGroupVerb::Allow(RuleArgs { name, rules }) => {
            change(session, &name, |has| {
                has.iter().chain(rules.iter().filter(|rule| !has.contains(rule))).cloned().collect()
            })
            .await
        }
        SecurityGroupVerb::Revoke(RuleArgs { name, rules }) => {
            // Otherwise a typing error would leave a port open, and report success.
            if let Object::SecurityGroup(group) = session.fleet.get(Kind::SecurityGroup, &name).await?
                && let Some(absent) = rules.iter().find(|rule| !group.spec.rules.contains(rule))
            {
                return Err(Invalid::new(
                    "rule",
                    format!("{name} has no rule \"{absent}\""),
                    summary(&group.spec.rules),
                )
                .into());
            }
            change(session, &name, |has| has.iter().filter(|rule| !rules.contains(rule)).cloned().collect())
                .await
        }
        SecurityGroupVerb::Delete { name } => {
            objects::delete_and_print(session, Kind::SecurityGroup, &name).await
        }
    }
}

async fn change(
    session: &Session,
    name: &str,
    rules: impl Fn(&[SecurityRule]) -> Vec<SecurityRule>,
) -> Result<(), Failure> {
    let edit = |object: &mut Object| {
        if let Object::SecurityGroup(group) = object {
            group.spec.rules = rules(&group.spec.rules);
        }
    };
    output::done(session.format, "changed", &session.fleet.update(Kind::SecurityGroup, name, edit).await?)
}

fn summary(rules: &[SecurityRule]) -> String {
    let shown = rules.iter().take(RULES_SHOWN).map(ToString::to_string).collect::<Vec<_>>().join("; ");
    match rules.len() {
        0 => "none".to_owned(),
        1..=RULES_SHOWN => shown,
        count => format!("{shown} and {} more", count - RULES_SHOWN),
    }
}

impl Columns for SecurityGroup {
    fn heads(&self) -> Heads {
        (&["NAME", "PROJECT", "VMS", "RULES"], &[])
    }

    fn cells(&self, _: &Surroundings) -> Cells {
        let Self { metadata, spec, status } = self;
        (
            vec![
                metadata.name.to_string(),
                spec.project.to_string(),
                status.vms.to_string(),
                summary(&spec.rules),
            ],
            Vec::new(),
        )
    }
}
