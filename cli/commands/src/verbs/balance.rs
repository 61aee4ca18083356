//! Commands for the balancer.

use clap::Subcommand;
use dunlin_client::{Listed, idempotency_key};
use dunlin_model::decision::Effect;
use dunlin_model::migration::{Migration, MigrationCause};
use dunlin_model::recommendation::Recommendation;
use dunlin_model::{Kind, Name, Object};
use dunlin_proto::v1;

use super::Session;
use super::shared::listing;
use crate::args::{Format, ListArgs, whole};
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads, age, columns, pain};
use crate::output::{self, Surroundings};

#[derive(Debug, Subcommand)]
pub enum BalanceVerb {
    /// Show what the balancer would move now, or why no move is worth it
    Plan {
        /// Balancing level, 1 to 5: higher levels migrate VMs for smaller gains [default: the cluster's setting]
        #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("1 to 5"))]
        level: Option<u32>,
        /// Evacuate hosts so that they can be switched off, instead of balancing the load
        #[arg(long)]
        consolidate: bool,
    },
    /// Approve recommendations; without names, plan now and start every move
    Apply {
        /// Names of the recommendations
        names: Vec<String>,
        /// Balancing level, 1 to 5: higher levels migrate VMs for smaller gains [default: the cluster's setting]
        #[arg(long, conflicts_with = "names", allow_negative_numbers = true, value_parser = whole::<u32>("1 to 5"))]
        level: Option<u32>,
        /// Evacuate hosts so that they can be switched off, instead of balancing the load
        #[arg(long, conflicts_with = "names")]
        consolidate: bool,
    },
    /// Dismiss recommendations: the same moves are not recommended again for an hour
    Dismiss {
        /// Names of the recommendations
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// List recommendations
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// List past balancing moves with their reason, predicted gain and actual result
    History,
}

pub async fn run(session: &Session, verb: BalanceVerb) -> Result<(), Failure> {
    match verb {
        BalanceVerb::Plan { level, consolidate } => {
            let request = v1::PlanBalanceRequest { level, consolidate };
            let plan = session.fleet.advise(async |mut client| client.plan_balance(request).await).await?;
            output::advice::balance(session.format, &plan.try_into()?)
        }
        BalanceVerb::Apply { names, level, consolidate } if names.is_empty() => {
            apply(session, level, consolidate).await
        }
        BalanceVerb::Apply { names, .. } => decide(session, names, true).await,
        BalanceVerb::Dismiss { names } => decide(session, names, false).await,
        BalanceVerb::List(args) => listing::run(session, Kind::Recommendation, &args).await,
        BalanceVerb::History => history(session).await,
    }
}

async fn apply(session: &Session, level: Option<u32>, consolidate: bool) -> Result<(), Failure> {
    let request = v1::ApplyBalanceRequest { idempotency_key: idempotency_key(), level, consolidate };
    let made = session.fleet.advise(async |mut client| client.apply_balance(request.clone()).await).await?;
    let plan = made.plan.ok_or_else(|| Failure::Local("the cluster returned no plan".into()))?;
    output::advice::balance(session.format, &plan.try_into()?)?;
    if let (Format::Table | Format::Wide, count @ 1..) = (session.format, made.migrations.len()) {
        output::remark(&format!(
            "{count} migrations started; follow them with: dunlin migration list --watch"
        ));
    }
    Ok(())
}

async fn decide(session: &Session, names: Vec<String>, approve: bool) -> Result<(), Failure> {
    for name in names {
        let request = v1::DecideRequest { idempotency_key: idempotency_key(), name, approve, dry_run: false };
        let decided = session.fleet.object(async |mut client| client.decide(request.clone()).await).await?;
        output::done(session.format, if approve { "approved" } else { "dismissed" }, &decided)?;
    }
    Ok(())
}

async fn history(session: &Session) -> Result<(), Failure> {
    let around = listing::surroundings(session, Kind::Migration).await?;
    let Listed { revision, objects: mut items, .. } = session.fleet.list(Kind::Migration, false).await?;
    items.retain(|item| matches!(item, Object::Migration(m) if m.spec.cause == MigrationCause::Balance));
    items.sort_by_key(|item| match item {
        Object::Migration(migration) => migration.metadata.created,
        _ => dunlin_model::Timestamp(0),
    });
    match session.format {
        Format::Table | Format::Wide => {
            output::line(&past_moves(&items, session.format == Format::Wide, &around))
        }
        Format::Json | Format::Yaml => listing::print(session, revision, &items, &around),
    }
}

impl Columns for Recommendation {
    fn heads(&self) -> Heads {
        (&["NAME", "VM", "FROM", "TO", "WAVE", "PHASE", "AGE", "GAIN"], &["WHY", "MESSAGE"])
    }

    fn cells(&self, around: &Surroundings) -> Cells {
        let spec = &self.spec;
        let narrow = vec![
            self.metadata.name.to_string(),
            spec.vm_name.to_string(),
            spec.from_name.to_string(),
            spec.to_name.to_string(),
            spec.wave.to_string(),
            self.status.phase.to_string(),
            age(self.metadata.created, around),
            pain(spec.grounds.predicted.pain_before_milli, spec.grounds.predicted.pain_after_milli),
        ];
        (narrow, vec![spec.grounds.reason.clone(), self.status.message.clone()])
    }
}

/// A table of migrations that the balancer has made.
fn past_moves(items: &[Object], wide: bool, around: &Surroundings) -> String {
    let moves = items.iter().filter_map(|item| match item {
        Object::Migration(migration) => Some(migration),
        _ => None,
    });
    let dash = || "-".to_owned();
    let gain = |effect: &Effect| pain(effect.pain_before_milli, effect.pain_after_milli);
    let row = |migration: &Migration| {
        let (spec, status) = (&migration.spec, &migration.status);
        let name = |name: &Option<Name>| name.as_ref().map_or_else(dash, ToString::to_string);
        let mut cells = vec![
            migration.metadata.name.to_string(),
            spec.vm_name.to_string(),
            name(&status.from_name),
            name(&status.to_name),
            status.phase.to_string(),
            age(migration.metadata.created, around),
            spec.grounds.as_ref().map_or_else(dash, |grounds| gain(&grounds.predicted)),
            status.effect.as_ref().map_or_else(dash, gain),
        ];
        if wide {
            cells.push(spec.grounds.as_ref().map_or_else(dash, |grounds| grounds.reason.clone()));
        }
        cells
    };
    let head = ["NAME", "VM", "FROM", "TO", "PHASE", "AGE", "PREDICTED", "OBSERVED", "WHY"];
    let shown = if wide { head.len() } else { head.len() - 1 };
    let rows: Vec<Vec<String>> = moves.map(row).collect();
    if rows.is_empty() { "none".to_owned() } else { columns(&head[..shown], rows) }
}
