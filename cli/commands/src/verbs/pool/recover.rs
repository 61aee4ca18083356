//! Recovers VMs, volumes, images and templates from a storage pool, and shows what can be recovered.

use std::collections::BTreeSet;
use std::str::FromStr;

use clap::Args;
use dunlin_client::idempotency_key;
use dunlin_model::recovery::FoundObject;
use dunlin_model::task::Act;
use dunlin_model::{ErrorCode, Fault, Kind, Name, Object};

use crate::args::{Format, WaitArgs};
use crate::failure::Failure;
use crate::output::table::columns;
use crate::verbs::Session;
use crate::{output, wait};

#[derive(Debug, Args)]
pub struct RecoverArgs {
    name: String,
    /// Recover only this VM (NAME, PROJECT/NAME or UID) and its volumes; can be repeated
    #[arg(long = "vm", value_name = "VM", value_parser = lost_vm)]
    vms: Vec<LostVm>,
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

/// A VM that only the pool knows.
#[derive(Clone, Debug)]
struct LostVm {
    project: Option<Name>,
    name: Name,
}

fn lost_vm(text: &str) -> Result<LostVm, <Name as FromStr>::Err> {
    let (project, name) = text.split_once('/').map_or((None, text), |(project, name)| (Some(project), name));
    Ok(LostVm { project: project.map(str::parse).transpose()?, name: name.parse()? })
}

/// The names for the task, which knows no projects. A dry run finds the uids of those that have one.
async fn resolve(
    session: &Session,
    pool: &str,
    vms: Vec<LostVm>,
    wait: WaitArgs,
) -> Result<BTreeSet<Name>, Failure> {
    let in_projects: BTreeSet<_> =
        vms.iter().filter(|vm| vm.project.is_some()).map(|vm| vm.name.clone()).collect();
    let mut found = Vec::new();
    if !in_projects.is_empty() {
        let act =
            Act::Recover { vms: in_projects, rename: None, without_missing_disks: false, dry_run: true };
        let task = session.fleet.start_task(Kind::Pool, pool, act, &idempotency_key()).await?;
        (found, _) = result(session, task, wait).await?;
    }
    let mut names = BTreeSet::new();
    for LostVm { project, name } in vms {
        names.insert(match project {
            Some(project) => uid_of(session, &found, &project, &name).await?.parse()?,
            None => name,
        });
    }
    Ok(names)
}

/// The VM that the pool has in that project, or else the one that is back already.
async fn uid_of(
    session: &Session,
    found: &[FoundObject],
    project: &Name,
    name: &Name,
) -> Result<String, Fault> {
    let named = found.iter().filter(|one| one.kind == Kind::Vm && one.name == name.as_str());
    let uids = named.filter(|one| one.project.as_ref() == Some(project)).map(|one| one.uid.to_string());
    let text = format!("{project}/{name}");
    match &uids.collect::<Vec<_>>()[..] {
        [uid] => Ok(uid.clone()),
        [] => match session.fleet.get(Kind::Vm, &text).await {
            Ok(vm) => Ok(vm.uid().to_string()),
            Err(fault) if fault.code == ErrorCode::NotFound => {
                let message = format!("the pool lists no VM {text}; `--dry-run` shows names and UIDs");
                Err(Fault::new(ErrorCode::NotFound, message))
            }
            Err(fault) => Err(fault),
        },
        uids => {
            let message = format!("{text} names several VMs; choose one of {}", uids.join(", "));
            Err(Fault::new(ErrorCode::InvalidArgument, message))
        }
    }
}

/// Waits for a recovery, and returns its rows and its summary.
async fn result(
    session: &Session,
    task: Object,
    wait: WaitArgs,
) -> Result<(Vec<FoundObject>, String), Failure> {
    let Object::Task(task) = wait::until(&session.fleet, wait, task, wait::task_done).await? else {
        return Err(Failure::Local("the cluster returned an object of the wrong kind".into()));
    };
    Ok((
        task.status.recovery.map(|recovery| recovery.into_inner().found).unwrap_or_default(),
        task.status.message,
    ))
}

pub(super) async fn run(session: &Session, args: RecoverArgs) -> Result<(), Failure> {
    let RecoverArgs { name, vms, rename, without_missing_disks, dry_run, wait } = args;
    let act = Act::Recover {
        vms: resolve(session, &name, vms, wait).await?,
        rename,
        without_missing_disks,
        dry_run,
    };
    let what = act.as_str();
    let task = session.fleet.start_task(Kind::Pool, &name, act, &idempotency_key()).await?;
    if !wait.wait && !dry_run {
        return output::done(session.format, &format!("({what}) started"), &task);
    }
    let (found, summary) = result(session, task, wait).await?;
    match session.format {
        Format::Json | Format::Yaml => output::value(session.format, &found),
        Format::Table | Format::Wide => {
            if !found.is_empty() {
                output::line(&table(&found))?;
            }
            output::line(&summary)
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
