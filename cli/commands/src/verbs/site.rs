//! Commands of a second site: its recovery plans, and the tasks that forecast, drill and carry out a failover.

mod report;

use clap::{ArgGroup, Args, Subcommand};
use dunlin_model::recovery_plan::{RecoveryPlan, RecoveryPlanSpec, RecoveryPlanStatus, SiteAction, SiteTask};
use dunlin_model::{Invalid, Kind, Name, Object, RecoveryPlanId, Timestamp};

use super::Session;
use super::shared::{listing, objects};
use crate::args::{ListArgs, key_value, once, time};
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads};
use crate::output::{self, Surroundings};

const KIND: Kind = Kind::RecoveryPlan;
const CUT_OFF: &str = "warning: if the other site is only cut off from the pool, these VMs go on running there until it reaches the pool again. \
    Nothing here can prevent that: switch them off there, or keep their clients away from them";

#[derive(Debug, Subcommand)]
pub enum SiteVerb {
    /// Create a recovery plan for VMs whose backups are in a followed pool
    Create {
        name: Name,
        /// Followed pool with the backups
        #[arg(long)]
        pool: Name,
        #[command(flatten)]
        settings: Settings,
    },
    /// Change a recovery plan
    Set {
        name: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// List recovery plans
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one recovery plan, with its last drills
    Show { name: String },
    /// Delete a recovery plan; VMs that it has taken over stay here
    Delete { name: String },
    /// Show what a forced failover would lose, and whether each VM can start here
    Forecast(PlanArgs),
    /// Start copies of the VMs where they reach nothing, record that they boot, and delete them
    Drill(PlanArgs),
    /// Take the VMs over from the first site
    Failover {
        #[command(flatten)]
        plan: PlanArgs,
        #[command(flatten)]
        way: Way,
    },
    /// At the first site: take back the VMs that another site has taken over
    Failback {
        /// Pool with the backups
        pool: String,
        #[command(flatten)]
        choice: Choice,
        #[command(flatten)]
        way: Way,
    },
}

#[derive(Debug, Args)]
pub struct Settings {
    /// Only VMs with these labels, e.g. tier=prod [default: all that are backed up to the pool]
    #[arg(long, value_name = "SELECTOR")]
    vms: Option<String>,
    /// Tolerated loss of data, e.g. 15m or 2h [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = minutes)]
    rpo: Option<u32>,
    /// Network here for one of the first site; repeatable. THERE= removes the entry
    #[arg(long = "map-network", value_name = "THERE=HERE", value_parser = key_value)]
    networks: Vec<(String, String)>,
    /// Storage pool here for one of the first site, or `local`; repeatable. THERE= removes the entry
    #[arg(long = "map-pool", value_name = "THERE=HERE", value_parser = key_value)]
    pools: Vec<(String, String)>,
    /// Limit for filling each disk after a failover, MiB/s; 0 for no limit [default: 0]
    #[arg(long, value_name = "MIB_S")]
    bandwidth_mib_s: Option<u64>,
}

#[derive(Debug, Args)]
pub struct PlanArgs {
    /// Name of the recovery plan
    plan: String,
    #[command(flatten)]
    choice: Choice,
}

#[derive(Debug, Args)]
pub struct Choice {
    /// Only these VMs, by their names at the first site [default: all]
    vms: Vec<Name>,
    /// Use the last backups up to this time, e.g. 2027-01-31T18:00:00Z [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = time)]
    at: Option<Timestamp>,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("how").required(true))]
pub struct Way {
    /// Lose nothing: the other site shuts the VMs down and backs them up first
    #[arg(long, group = "how", conflicts_with = "at")]
    planned: bool,
    /// Start from the backups that there are, and lose what was written since. A site that is only cut off goes on running the VMs
    #[arg(long, group = "how")]
    force: bool,
    /// Only show what --force would do
    #[arg(long, group = "how")]
    dry_run: bool,
}

fn minutes(text: &str) -> Result<u32, String> {
    crate::args::interval_min(text).ok_or_else(|| "allowed: minutes or hours, as in 15m or 2h".to_owned())
}

impl Settings {
    fn change(&self, spec: &mut RecoveryPlanSpec) -> Result<(), Invalid> {
        for (flag, entries, map) in [
            ("--map-network", &self.networks, &mut spec.networks),
            ("--map-pool", &self.pools, &mut spec.pools),
        ] {
            for (there, here) in once(flag, entries)? {
                match here.as_str() {
                    "" => map.remove(&there.parse::<Name>()?),
                    here => map.insert(there.parse()?, here.parse()?),
                };
            }
        }
        spec.vms = self.vms.clone().unwrap_or_else(|| spec.vms.clone());
        spec.rpo_min = self.rpo.unwrap_or(spec.rpo_min);
        spec.bandwidth_mib_s = self.bandwidth_mib_s.unwrap_or(spec.bandwidth_mib_s);
        Ok(())
    }
}

impl Way {
    fn action(&self) -> SiteAction {
        match (self.planned, self.force) {
            (true, _) => SiteAction::Planned,
            (_, true) => SiteAction::Forced,
            _ => SiteAction::Forecast,
        }
    }
}

pub async fn run(session: &Session, verb: SiteVerb) -> Result<(), Failure> {
    let new_spec = |pool| RecoveryPlanSpec {
        pool,
        vms: String::new(),
        rpo_min: 60,
        networks: [].into(),
        pools: [].into(),
        bandwidth_mib_s: 0,
    };
    let (kind, name, action, Choice { vms, at }) = match verb {
        SiteVerb::Create { name, pool, settings } => {
            let mut spec = new_spec(pool);
            settings.change(&mut spec)?;
            let new = objects::new_object(name, RecoveryPlanId, spec, RecoveryPlanStatus::default());
            return output::done(session.format, "created", &objects::create(session, new).await?);
        }
        SiteVerb::Set { name, settings } => {
            settings.change(&mut new_spec(dunlin_model::local_pool::local_pool()))?;
            let edit = |object: &mut Object| {
                if let Object::RecoveryPlan(plan) = object {
                    settings.change(&mut plan.spec).expect("the flags were tried above");
                }
            };
            return output::done(session.format, "changed", &session.fleet.update(KIND, &name, edit).await?);
        }
        SiteVerb::List(args) => return listing::run(session, KIND, &args).await,
        SiteVerb::Show { name } => return objects::show(session, KIND, &name).await,
        SiteVerb::Delete { name } => return objects::delete_and_print(session, KIND, &name).await,
        SiteVerb::Forecast(PlanArgs { plan, choice }) => (KIND, plan, SiteAction::Forecast, choice),
        SiteVerb::Drill(PlanArgs { plan, choice }) => (KIND, plan, SiteAction::Drill, choice),
        SiteVerb::Failover { plan: PlanArgs { plan, choice }, way } => (KIND, plan, way.action(), choice),
        SiteVerb::Failback { pool, choice, way } => (Kind::Pool, pool, way.action(), choice),
    };
    if action == SiteAction::Forced {
        output::remark(CUT_OFF);
    }
    report::run_task(session, (kind, &name), SiteTask { action, vms: vms.into_iter().collect(), at }).await
}

impl Columns for RecoveryPlan {
    fn heads(&self) -> Heads {
        (&["NAME", "POOL", "VMS", "RPO", "MISSED BY", "LAST DRILL"], &[])
    }

    fn cells(&self, around: &Surroundings) -> Cells {
        let Self { metadata, spec, status } = self;
        let failed = status.drills.values().filter(|drill| drill.took_s.is_none()).count();
        let drill = status.drills.values().map(|drill| drill.at).max().map_or_else(
            || "never".to_owned(),
            |at| {
                format!("{} ago, {failed} of {} failed", output::table::age(at, around), status.drills.len())
            },
        );
        let vms = if spec.vms.is_empty() { "all" } else { &spec.vms }.to_owned();
        let (rpo, missed) = (format!("{} min", spec.rpo_min), format!("{} VMs", status.missed.len()));
        (vec![metadata.name.to_string(), spec.pool.to_string(), vms, rpo, missed, drill], Vec::new())
    }
}
