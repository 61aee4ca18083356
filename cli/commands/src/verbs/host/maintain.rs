//! `host maintain`: shows the plan of a rolling maintenance, and starts it.

use clap::Args;
use dunlin_model::maintenance::{DEFAULT_TIMEOUT_S, Maintenance, MaintenancePlan, TIMEOUT_S, WAVE_MAX};
use dunlin_model::task::Act;
use dunlin_model::{ErrorCode, Fault, Kind, Level, Name};
use dunlin_proto::v1;

use crate::args::{WaitArgs, whole};
use crate::failure::Failure;
use crate::output;
use crate::verbs::shared::{confirmation, tasks};
use crate::verbs::{Session, ha};

#[derive(Debug, Args)]
pub struct MaintainArgs {
    /// Host names
    #[arg(required_unless_present_any = ["selector", "all"])]
    names: Vec<Name>,
    /// Select hosts with these labels, e.g. rack=r1; rack and zone count as labels
    #[arg(long, short = 'l', value_parser = clap::builder::NonEmptyStringValueParser::new())]
    selector: Option<String>,
    /// All hosts
    #[arg(long, conflicts_with_all = ["names", "selector"])]
    all: bool,
    /// Maximum number of hosts per wave; waves are smaller if capacity or high availability requires it
    #[arg(long, default_value_t = WAVE_MAX, allow_negative_numbers = true, value_parser = whole::<u32>("1 to 100"))]
    width: u32,
    /// Time allowed for a host to become healthy after its maintenance program starts, e.g. 30m [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = timeout_s)]
    timeout: Option<u64>,
    /// Include machines that the controllers need for quorum, or that a healthy Ceph cannot do without
    #[arg(long)]
    force: bool,
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

fn timeout_s(text: &str) -> Result<u64, &'static str> {
    ha::seconds(text).filter(|seconds| TIMEOUT_S.contains(seconds)).ok_or("allowed: 1s to 24h")
}

pub(super) async fn run(session: &Session, args: MaintainArgs) -> Result<(), Failure> {
    let request = Maintenance {
        hosts: args.names.into_iter().collect(),
        selector: args.selector.unwrap_or_default(),
        width: args.width,
        timeout_s: args.timeout.unwrap_or(DEFAULT_TIMEOUT_S),
        force: args.force,
    };
    session.fleet.refuse_newer(Level::MAINTENANCE).await?;
    let wire = v1::Maintenance::from(request.clone());
    let plan = session.fleet.advise(async |mut client| client.plan_maintenance(wire.clone()).await).await?;
    let plan: MaintenancePlan = plan.try_into()?;
    if args.dry_run {
        return output::advice::maintenance(session.format, &plan);
    }
    if !plan.obstacles.is_empty() {
        return Err(Fault::new(ErrorCode::WrongState, plan.obstacles.join("; ")).into());
    }
    confirmation::confirm(output::advice::waves(&plan).trim_end(), args.yes, "hosts")?;
    tasks::start_task(session, Kind::Cluster, String::new(), Act::Maintain(request.into()), args.wait).await
}
