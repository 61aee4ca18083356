//! `vm list`, with shorthands for the usual field selectors.

use clap::{Args, ValueEnum};
use dunlin_model::{ErrorCode, Kind, Name};

use super::adoption;
use crate::args::ListArgs;
use crate::failure::Failure;
use crate::verbs::Session;
use crate::verbs::shared::listing;

#[derive(Debug, Args)]
pub struct VmListArgs {
    /// Only VMs on this host
    #[arg(long, conflicts_with = "unmanaged")]
    host: Option<Name>,
    /// Only VMs in these phases; separate several with commas
    #[arg(
        long,
        visible_alias = "phase",
        value_delimiter = ',',
        ignore_case = true,
        conflicts_with = "unmanaged"
    )]
    state: Vec<Phase>,
    #[command(flatten)]
    list: ListArgs,
    /// List guests that run on the hosts but are not managed by the cluster
    #[arg(long)]
    unmanaged: bool,
}

/// The names are those of `VmPhase`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Phase {
    #[value(aliases = ["off", "shutoff", "poweredoff", "inactive"])]
    Stopped,
    Pending,
    Starting,
    #[value(aliases = ["on", "poweredon", "active"])]
    Running,
    Paused,
    Saved,
    #[value(alias = "crashed")]
    Failed,
    Deleting,
}

pub(super) async fn run(session: &Session, args: VmListArgs) -> Result<(), Failure> {
    let VmListArgs { host, state, mut list, unmanaged } = args;
    if unmanaged {
        return adoption::list(session).await;
    }
    let mut terms = vec![list.field_selector];
    if let Some(host) = host {
        // A misspelt host must not look like an empty one. Members may not read hosts, and go without this check.
        if !list.stale
            && let Err(fault) = session.fleet.get(Kind::Host, host.as_str()).await
            && fault.code != ErrorCode::Forbidden
        {
            return Err(fault.into());
        }
        terms.push(format!("status.host_name={host}"));
    }
    if !state.is_empty() {
        let phases: Vec<_> = state.iter().map(|phase| format!("{phase:?}")).collect();
        terms.push(format!("status.phase in ({})", phases.join(",")));
    }
    terms.retain(|term| !term.trim().is_empty());
    list.field_selector = terms.join(",");
    listing::run(session, Kind::Vm, &list).await
}
