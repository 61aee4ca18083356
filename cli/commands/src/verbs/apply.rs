//! The commands `apply`, `diff` and `delete` for files.
//!
//! Prints the result for each document. The requests are sent by `applying`.

mod applying;
pub mod files;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dunlin_model::rights::Verb;
use dunlin_model::{ErrorCode, Invalid, Kind, Object};
use serde_json::{Value, json};
use similar::TextDiff;
use tokio::time::Instant;

use self::applying::{How, each, in_turn, is_needed};
use self::files::Document;
use super::Session;
use super::shared::objects;
use super::vm::set;
use crate::args::Format;
use crate::failure::Failure;
use crate::output;
use crate::output::progress::Progress;

/// Lines of context around a difference.
const CONTEXT_LINES: usize = 3;
/// Most VMs that are deleted at the same time: enough to keep the controllers busy, and far below the number of calls that they accept.
const DELETED_AT_ONCE: usize = 128;
/// How long images and volumes are tried again if VMs that are being deleted still use them. The host has to end the guest and to remove
/// its disks first.
const LET_GO_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between these attempts.
const LET_GO_PAUSE: Duration = Duration::from_millis(200);

/// Files, and how they are laid over what is stored.
#[derive(Debug, Args)]
pub struct DocumentArgs {
    /// File, directory of .yaml, .yml and .json files, or - for standard input
    #[arg(long = "filename", short = 'f', required = true)]
    files: Vec<PathBuf>,
    /// Name of the manager that owns the applied fields from now on
    #[arg(long, default_value = "dunlin-apply")]
    field_manager: String,
    /// Take over fields that other managers own
    #[arg(long)]
    force: bool,
    /// Only check the files and show what would be done
    #[arg(long)]
    dry_run: bool,
}

impl DocumentArgs {
    fn how(&self, dry_run: bool) -> How<'_> {
        How { manager: &self.field_manager, force: self.force, dry_run }
    }
}

#[derive(Debug, Args)]
pub struct ApplyArgs {
    #[command(flatten)]
    documents: DocumentArgs,
    /// If an object is rejected, apply the rest and list every error
    #[arg(long, conflicts_with = "all_or_none")]
    keep_going: bool,
    /// Check every object first, and apply none if one would be refused
    #[arg(long)]
    all_or_none: bool,
}

#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// File, directory of .yaml, .yml and .json files, or - for standard input
    #[arg(long = "filename", short = 'f', required = true)]
    files: Vec<PathBuf>,
}

pub async fn run(session: &Session, asked: &ApplyArgs) -> Result<(), Failure> {
    let args = &asked.documents;
    let documents = files::read(&args.files).await?;
    if asked.all_or_none && !args.dry_run {
        each(session, &documents, args.how(true), |_, settled| settled.map(drop)).await?;
    }
    let table = matches!(session.format, Format::Table | Format::Wide);
    // If each object has a line in the output, no separate progress is needed.
    let mut progress = (!table && documents.len() > 1).then(|| Progress::new("applied"));
    let (mut applied, mut refused) = (Vec::new(), Vec::new());
    let end = each(session, &documents, args.how(args.dry_run), |at, settled| {
        if let Some(progress) = &mut progress {
            progress.at((at as u64 + 1) * 100 / documents.len() as u64, "");
        }
        let (before, after) = match settled {
            Err(failure) if asked.keep_going => {
                refused.push(failure);
                return Ok(());
            }
            settled => settled?,
        };
        if table {
            let rehearsed = if args.dry_run { " (dry run)" } else { "" };
            output::done(session.format, &format!("{}{rehearsed}", did(before.as_ref(), &after)), &after)?;
        }
        applied.push(after);
        Ok(())
    })
    .await;
    drop(progress);
    set::tell_restarts(session, &applied).await;
    if matches!(session.format, Format::Table | Format::Wide) {
        applied.iter().for_each(output::missing_networks);
    }
    // Objects that were applied before an error are printed too.
    match (session.format, applied.as_slice()) {
        (Format::Table | Format::Wide, _) => {}
        (_, []) if end.is_err() => {}
        (_, [object]) if documents.len() == 1 => output::object(session.format, object)?,
        (_, objects) => output::value(session.format, &json!({"kind": "List", "items": objects}))?,
    }
    end?;
    let count = refused.len();
    let Some(last) = refused.pop() else { return Ok(()) };
    refused.iter().for_each(|failure| output::remark(&failure.to_string()));
    output::remark(&format!("{count} of {} objects were refused, the last one with:", documents.len()));
    Err(last)
}

/// What has happened to an object.
fn did(before: Option<&Object>, after: &Object) -> &'static str {
    match before {
        None => "created",
        Some(before) if before.same_intent(after) && !is_newer(after, before) => "unchanged",
        Some(_) => "configured",
    }
}

pub async fn diff(session: &Session, args: &DocumentArgs) -> Result<(), Failure> {
    let documents = files::read(&args.files).await?;
    let mut changed = 0;
    each(session, &documents, args.how(true), |at, settled| {
        let (before, after) = settled?;
        let old = before.as_ref().map(readable).unwrap_or_default();
        let new = readable(&after);
        let title = documents[at].title();
        match &before {
            Some(before) if old == new && is_newer(&after, before) => {
                changed += 1;
                return output::line(&format!("{title}: a secret would change; secrets are not shown"));
            }
            _ if old == new => return Ok(()),
            _ => changed += 1,
        }
        let difference = TextDiff::from_lines(&old, &new);
        let mut unified = difference.unified_diff();
        unified
            .context_radius(CONTEXT_LINES)
            .header(&format!("{title} (as it is)"), &format!("{title} (as applied)"));
        output::line(&unified.to_string())
    })
    .await?;
    match changed {
        0 => Ok(()),
        changed => Err(Failure::Differs(format!("{changed} of {} objects would change", documents.len()))),
    }
}

/// Has the spec changed? That is the only way to notice a changed secret, because secrets are redacted.
fn is_newer(after: &Object, before: &Object) -> bool {
    after.generation() > before.generation()
}

/// What users can write in the object, as YAML. Its host is not part of that, so a migration is no difference.
fn readable(object: &Object) -> String {
    let mut intent = object.intent();
    if intent.pointer("/metadata/labels").and_then(Value::as_object).is_some_and(serde_json::Map::is_empty) {
        intent["metadata"] = json!({});
    }
    let name = object.name().as_str();
    let metadata = intent["metadata"]["labels"].take();
    let metadata =
        if metadata.is_null() { json!({"name": name}) } else { json!({"name": name, "labels": metadata}) };
    output::yaml_text(&json!({"kind": object.kind(), "metadata": metadata, "spec": intent["spec"]}))
}

pub async fn delete(session: &Session, args: &DeleteArgs) -> Result<(), Failure> {
    let mut documents = files::read(&args.files).await?;
    if let Some(cluster) = documents.iter().find(|document| document.kind == Kind::Cluster) {
        let allowed = Kind::list(|kind| files::is_in_files(kind) && kind.takes(Verb::Delete));
        let field = format!("{}: kind", cluster.origin);
        return Err(Invalid::new(field, "the cluster cannot be deleted", allowed).into());
    }
    // Objects that refer to others are deleted before these.
    documents.reverse();
    let wait = if documents.iter().any(|document| matches!(document.kind, Kind::Vm | Kind::Volume)) {
        LET_GO_TIMEOUT
    } else {
        Duration::ZERO
    };
    for alike in documents.chunk_by(|one, other| one.kind == other.kind) {
        let at_once = if alike[0].kind == Kind::Vm { DELETED_AT_ONCE } else { 1 };
        let under_way =
            alike.iter().map(|document| async move { (document, gone(session, document, wait).await) });
        in_turn(under_way, at_once, |(document, outcome)| match outcome {
            Ok(object) => output::done(session.format, "deleted", &object),
            Err(Failure::Fleet(fault)) if fault.code == ErrorCode::NotFound => {
                output::remark(&format!("{} does not exist", document.title()));
                Ok(())
            }
            Err(failure) => Err(failure),
        })
        .await?;
    }
    Ok(())
}

/// Deletes an object. If VMs or volumes that were just deleted still use it, that is repeated.
async fn gone(session: &Session, document: &Document, wait: Duration) -> Result<Object, Failure> {
    let began = Instant::now();
    // Another project or pool may have an object of this name.
    let (path, project) = (document.path(), document.project());
    let fleet =
        project.as_ref().map_or_else(|| session.fleet.clone(), |project| session.fleet.in_project(project));
    let name = match project.is_some() || document.kind == Kind::Volume {
        true => objects::in_pool(fleet.get(document.kind, &path).await, &path)?.uid().to_string(),
        false => path,
    };
    loop {
        match objects::delete(session, document.kind, &name, false).await {
            Err(Failure::Fleet(fault))
                if fault.code == ErrorCode::InUse && is_needed(document.kind) && began.elapsed() < wait =>
            {
                tokio::time::sleep(LET_GO_PAUSE).await;
            }
            settled => return settled,
        }
    }
}
