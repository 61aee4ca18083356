//! Recovers VMs, volumes, images and templates from a storage pool, and shows what can be recovered.

use std::collections::BTreeSet;

use clap::Args;
use dunlin_client::idempotency_key;
use dunlin_model::recovery::FoundObject;
use dunlin_model::task::Act;
use dunlin_model::{Kind, Name, Object};

use crate::args::{Format, WaitArgs};
use crate::failure::Failure;
use crate::output::table::columns;
use crate::verbs::Session;
use crate::{output, wait};

#[derive(Debug, Args)]
pub struct RecoverArgs {
    name: String,
    /// Recover only this VM (name or UID) and its volumes; can be repeated
    #[arg(long = "vm", value_name = "VM")]
    vms: Vec<Name>,
    /// New name for the recovered VM, if the original is taken
    #[arg(long = "as", value_name = "NAME", requires = "vms")]
    rename: Option<Name>,
    /// Also recover incomplete VMs and templates, skipping missing disks and template versions whose images are missing
    #[arg(long)]
    without_missing_disks: bool,
    /// Only list what was found and any problems, without recovering anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn run(session: &Session, args: RecoverArgs) -> Result<(), Failure> {
    let RecoverArgs { name, vms, rename, without_missing_disks, dry_run, wait } = args;
    let act = Act::Recover { vms: vms.into_iter().collect(), rename, without_missing_disks, dry_run };
    let what = act.as_str();
    let task = session.fleet.start_task(Kind::Pool, &name, act, &idempotency_key()).await?;
    if !wait.wait && !dry_run {
        return output::done(session.format, &format!("({what}) started"), &task);
    }
    let task = wait::until(&session.fleet, wait, task, wait::task_done).await?;
    let Object::Task(task) = task else {
        return Err(Failure::Local("the cluster returned an object of the wrong kind".into()));
    };
    let found = task.status.recovery.map(|recovery| recovery.into_inner().found).unwrap_or_default();
    match session.format {
        Format::Json | Format::Yaml => output::value(session.format, &found),
        Format::Table | Format::Wide => {
            if !found.is_empty() {
                output::line(&table(&found))?;
            }
            output::line(&task.status.message)
        }
    }
}

/// The project is the last column, if the objects have several.
fn table(found: &[FoundObject]) -> String {
    let projects: BTreeSet<_> = found.iter().filter_map(|one| one.project.as_ref()).collect();
    let mut head = vec!["KIND", "NAME", "SIZE", "COMES WITHOUT", "PROBLEM", "UID"];
    head.extend((projects.len() > 1).then_some("PROJECT"));
    let project = |one: &FoundObject| one.project.as_ref().map_or("-", Name::as_str).to_owned();
    columns(
        &head,
        found.iter().map(|one| row(one).into_iter().chain([project(one)]).take(head.len()).collect()),
    )
}

fn row(found: &FoundObject) -> Vec<String> {
    vec![
        found.kind.to_string(),
        found.name.clone(),
        format!("{} MiB", found.size_mib),
        found.lacks.join(", "),
        found.problem.clone(),
        if found.uid.is_nil() { String::new() } else { found.uid.to_string() },
    ]
}
