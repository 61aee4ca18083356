//! Commands for migrations, tasks and events.

use clap::Subcommand;
use dunlin_client::{Change, idempotency_key};
use dunlin_model::event::Event;
use dunlin_model::migration::Migration;
use dunlin_model::task::Task;
use dunlin_model::{ErrorCode, HostId, Kind, Name};
use dunlin_proto::v1;

use super::shared::{listing, objects};
use super::{Session, audit};
use crate::args::{ListArgs, WaitArgs};
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads, age, bytes};
use crate::output::{self, Surroundings};
use crate::wait::{self, Verdict};

#[derive(Debug, Subcommand)]
pub enum RecordVerb {
    /// List current and past operations
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one operation
    Show { name: String },
    /// Request cancellation of an operation
    Cancel {
        name: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
}

#[derive(Debug, Subcommand)]
pub enum TaskVerb {
    #[command(flatten)]
    Record(RecordVerb),
    /// Pause a maintenance run after its current wave
    Pause { name: String },
    /// Resume a paused maintenance run
    Resume { name: String },
}

#[derive(Debug, Subcommand)]
pub enum EventVerb {
    /// List events, oldest first
    #[command(visible_alias = "ls")]
    List {
        /// Only events for this VM
        #[arg(long)]
        vm: Option<String>,
        /// Only events since this time or within this period, e.g. 2026-11-23T10:00:00Z, 2h or 30m
        #[arg(long, conflicts_with = "sort")]
        since: Option<String>,
        #[command(flatten)]
        list: ListArgs,
    },
}

pub async fn events(
    session: &Session,
    EventVerb::List { vm, since, mut list }: EventVerb,
) -> Result<(), Failure> {
    if let Some(vm) = vm {
        let more = if list.field_selector.is_empty() { "" } else { "," };
        list.field_selector =
            format!("spec.about.kind=Vm,{}{more}{}", about_vm(session, &vm).await?, list.field_selector);
    }
    let Some(since) = since else { return listing::run(session, Kind::Event, &list).await };
    list.since = dunlin_model::Timestamp(audit::since(&since)?);
    listing::run_in_order(session, Kind::Event, &list, Some(dunlin_model::Object::created)).await
}

/// Selects the events of a VM: by its uid if it exists, since it may have had another name.
async fn about_vm(session: &Session, text: &str) -> Result<String, Failure> {
    Ok(match (session.fleet.get(Kind::Vm, text).await, text.split_once('/')) {
        (Ok(vm), _) => format!("spec.about.uid={}", vm.uid()),
        (Err(fault), _) if fault.code == ErrorCode::InvalidArgument => return Err(fault.into()),
        (Err(_), Some((project, name))) => {
            let project = session.fleet.get(Kind::Project, project).await?.uid();
            format!("spec.about.project_uid={project},spec.about.name_in_project={}", name.parse::<Name>()?)
        }
        (Err(_), None) => match uuid::Uuid::try_parse(text) {
            Ok(uid) => format!("spec.about.uid={uid}"),
            Err(_) => format!("spec.about.name={}", text.parse::<Name>()?),
        },
    })
}

pub async fn tasks(session: &Session, verb: TaskVerb) -> Result<(), Failure> {
    let (name, paused, what) = match verb {
        TaskVerb::Record(verb) => return run(session, Kind::Task, verb).await,
        TaskVerb::Pause { name } => (name, true, "pauses after its current wave"),
        TaskVerb::Resume { name } => (name, false, "resumed"),
    };
    let request = v1::PauseTaskRequest { idempotency_key: idempotency_key(), name, paused, dry_run: false };
    let task = session.fleet.object(async |mut client| client.pause_task(request.clone()).await).await?;
    output::done(session.format, what, &task)
}

pub async fn run(session: &Session, kind: Kind, verb: RecordVerb) -> Result<(), Failure> {
    match verb {
        RecordVerb::List(args) => listing::run(session, kind, &args).await,
        RecordVerb::Show { name } => objects::show(session, kind, &name).await,
        RecordVerb::Cancel { name, wait } => {
            let request = v1::CancelRequest {
                idempotency_key: idempotency_key(),
                kind: v1::Kind::from(kind).into(),
                name,
                dry_run: false,
            };
            let object =
                session.fleet.object(async |mut client| client.cancel(request.clone()).await).await?;
            if !wait.wait {
                return output::done(session.format, "will be cancelled if possible", &object);
            }
            let ended = wait::until(&session.fleet, wait, object, ended).await?;
            output::done(session.format, "ended", &ended)
        }
    }
}

/// Has the migration or task ended, successfully or not?
fn ended(change: &Change) -> Verdict {
    let judge = if change.object.kind() == Kind::Task { wait::task_done } else { wait::migration_done };
    match judge(change) {
        Verdict::Missed(_) => Verdict::Reached,
        other => other,
    }
}

impl Columns for Migration {
    fn heads(&self) -> Heads {
        (
            &["NAME", "VM", "FROM", "TO", "PHASE", "DOWNTIME", "TOTAL", "OUTCOME"],
            &["CAUSE", "SENT", "INCARNATION", "MESSAGE"],
        )
    }

    fn cells(&self, around: &Surroundings) -> Cells {
        let status = &self.status;
        let host = |name: &Option<Name>, uid: Option<HostId>| {
            let known = || uid.and_then(|uid| around.hosts.get(&uid.0).cloned());
            name.as_ref().map(ToString::to_string).or_else(known).unwrap_or_else(|| "-".to_owned())
        };
        let figure = |value: Option<u64>| value.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms"));
        let narrow = vec![
            self.metadata.name.to_string(),
            self.spec.vm_name.to_string(),
            host(&status.from_name, status.from),
            host(&status.to_name, status.to),
            status.phase.to_string(),
            figure(status.figures.map(|f| f.downtime_ms)),
            figure(status.figures.map(|f| f.total_ms)),
            status.outcome.map_or_else(|| "-".to_owned(), |outcome| format!("{outcome:?}")),
        ];
        let sent =
            status.figures.map_or_else(|| "-".to_owned(), |f| bytes(f.transferred_bytes + f.disk_bytes));
        let cause = format!("{:?}", self.spec.cause).to_lowercase();
        (narrow, vec![cause, sent, status.incarnation.to_string(), status.message.clone()])
    }
}

impl Columns for Task {
    fn heads(&self) -> Heads {
        (&["NAME", "ACT", "ON", "PHASE", "PROGRESS", "AGE"], &["MESSAGE"])
    }

    fn cells(&self, around: &Surroundings) -> Cells {
        let narrow = vec![
            self.metadata.name.to_string(),
            self.spec.act.as_str().to_owned(),
            format!("{}/{}", self.spec.kind.to_string().to_lowercase(), self.spec.name),
            self.status.phase.to_string(),
            format!("{} %", self.status.progress_percent),
            age(self.metadata.created, around),
        ];
        (narrow, vec![self.status.message.clone()])
    }
}

impl Columns for Event {
    fn heads(&self) -> Heads {
        (&["TIME", "LEVEL", "REASON", "ABOUT", "MESSAGE"], &["REVISION"])
    }

    fn cells(&self, _: &Surroundings) -> Cells {
        let narrow = vec![
            self.metadata.created.to_string(),
            format!("{:?}", self.spec.level).to_lowercase(),
            self.spec.reason.clone(),
            format!("{}/{}", self.spec.about.kind.to_string().to_lowercase(), self.spec.about.name),
            self.spec.message.clone(),
        ];
        (narrow, vec![self.metadata.revision.to_string()])
    }
}
