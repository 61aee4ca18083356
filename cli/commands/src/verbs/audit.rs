//! Commands for the audit log.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use dunlin_model::{Invalid, Kind, Level, Object, Timestamp};
use dunlin_proto::v1;
use serde_json::Value;

use super::Session;
use crate::args::{Format, whole};
use crate::failure::Failure;
use crate::output;
use crate::part::Part;

#[derive(Debug, Subcommand)]
pub enum AuditVerb {
    /// List audit log entries, oldest first
    #[command(visible_alias = "ls")]
    List(AuditListArgs),
    /// Export the audit logs of all controllers to a file, as JSON lines
    Export {
        /// The file to write
        file: PathBuf,
    },
    /// Check the audit log for entries that were changed or are missing
    Verify,
}

#[derive(Debug, Args)]
pub struct AuditListArgs {
    /// Only entries by this user; ada also matches the certificate admin/ada
    #[arg(long, default_value = "")]
    user: String,
    /// Only entries with this verb or action, e.g. create, login or power-off
    #[arg(long, default_value = "")]
    verb: String,
    /// Only entries with this outcome: ok, an error code, or missing
    #[arg(long, default_value = "")]
    outcome: String,
    /// Only entries about this VM, its snapshots, backups, migrations and tasks
    #[arg(long)]
    vm: Option<String>,
    /// Only entries since this time or within this period, e.g. 2026-11-23T10:00:00Z, 2h or 30m
    #[arg(long)]
    since: Option<String>,
    /// Maximum number of entries, 1 to 2000; the newest are listed
    #[arg(long, default_value_t = 200, allow_negative_numbers = true, value_parser = whole::<u32>("1 to 2000"))]
    limit: u32,
}

/// Names of the fields that the table shows, in the order of its columns.
const COLUMNS: [&str; 9] = ["at", "who", "via", "from", "verb", "kind", "name", "project", "outcome"];

pub async fn run(session: &Session, verb: AuditVerb) -> Result<(), Failure> {
    match verb {
        AuditVerb::List(args) => list(session, args).await,
        AuditVerb::Export { file } => export(session, &file).await,
        AuditVerb::Verify => verify(session).await,
    }
}

fn parsed(line: &str) -> Result<Value, Failure> {
    serde_json::from_str(line)
        .map_err(|e| Failure::Local(format!("a line of the audit log is not valid JSON: {e}")))
}

async fn list(session: &Session, args: AuditListArgs) -> Result<(), Failure> {
    if args.vm.is_some() {
        // A controller of an older release would ignore the filter.
        session.fleet.refuse_newer(Level::RENAMES).await?;
    }
    let request = v1::ListAuditRequest {
        vm: args.vm.clone().unwrap_or_default(),
        user: args.user,
        verb: args.verb,
        outcome: args.outcome,
        since_ms: args.since.as_deref().map(since).transpose()?.unwrap_or(0),
        limit: args.limit,
        controller: 0,
        after: 0,
    };
    let told = session.fleet.access(async |mut client| client.list_audit(request.clone()).await).await?;
    for id in &told.missing {
        output::remark(&format!("controller {id} did not answer; its lines are missing"));
    }
    match session.format {
        Format::Json => told.lines.iter().try_for_each(|line| output::line(line)),
        Format::Yaml => {
            let lines = told.lines.iter().map(|line| parsed(line)).collect::<Result<Vec<_>, _>>()?;
            output::value(Format::Yaml, &lines)
        }
        Format::Table | Format::Wide => {
            let cell = |line: &Value, column: &str| match line[column].as_str() {
                Some("") | None => "-".to_owned(),
                Some(text) => text.to_owned(),
            };
            let mut columns = COLUMNS.to_vec();
            if session.format == Format::Wide {
                columns.push("correlation");
            }
            // Last, so that scripts find the columns of earlier releases in their places.
            columns.extend(["act", "detail"]);
            let rows = told.lines.iter().map(|line| {
                let line = parsed(line)?;
                Ok(columns.iter().map(|column| cell(&line, column)).collect())
            });
            let rows = rows.collect::<Result<Vec<Vec<String>>, Failure>>()?;
            let head: Vec<String> = columns.iter().map(|column| column.to_uppercase()).collect();
            let head: Vec<&str> = head.iter().map(String::as_str).collect();
            output::line(output::table::columns(&head, rows).trim_end())
        }
    }
}

/// Parses a time, or a duration before now.
pub(super) fn since(text: &str) -> Result<u64, Invalid> {
    let wrong = || {
        Invalid::new(
            "--since",
            format!("{text:?} is not a time"),
            "2026-11-23T10:00:00Z, or 90s, 30m, 2h, 7d",
        )
    };
    let unit = |unit: char| match unit {
        's' => Some(1_000),
        'm' => Some(60_000),
        'h' => Some(3_600_000),
        'd' => Some(86_400_000),
        _ => None,
    };
    if let Some(ms) = text.chars().last().and_then(unit) {
        let count: u64 = text[..text.len() - 1].parse().map_err(|_| wrong())?;
        let now = output::Surroundings::at_this_moment().now;
        return Ok(now.0.saturating_sub(count.saturating_mul(ms)));
    }
    let at: Timestamp = serde_json::from_value(Value::String(text.to_owned())).map_err(|_| wrong())?;
    Ok(at.0)
}

async fn controllers(session: &Session) -> Result<Vec<u64>, Failure> {
    let listed = session.fleet.list(Kind::Cluster, false).await?;
    match listed.objects.first() {
        Some(Object::Cluster(cluster)) => Ok(cluster.status.controllers.iter().map(|one| one.id.0).collect()),
        _ => Err(Failure::Local("the cluster is not founded yet".into())),
    }
}

async fn export(session: &Session, path: &Path) -> Result<(), Failure> {
    let failed = || Failure::io(format!("writing {}", path.display()));
    let mut file = std::io::BufWriter::new(Part::begin(path)?);
    let mut count = 0;
    for controller in controllers(session).await? {
        let mut request = v1::ListAuditRequest { controller, ..v1::ListAuditRequest::default() };
        loop {
            let told =
                session.fleet.access(async |mut client| client.list_audit(request.clone()).await).await?;
            for line in &told.lines {
                writeln!(file, "{line}").map_err(failed())?;
            }
            count += told.lines.len();
            let last = told.lines.last().map(|line| parsed(line)).transpose()?;
            match last.and_then(|line| line["seq"].as_u64()) {
                Some(seq) if told.more => request.after = seq,
                _ => break,
            }
        }
    }
    file.into_inner().map_err(|e| failed()(e.into_error()))?.publish()?;
    output::line(&format!("{count} lines written to {}", path.display()))
}

async fn verify(session: &Session) -> Result<(), Failure> {
    let mut broken = 0;
    for controller in controllers(session).await? {
        let request = v1::VerifyAuditRequest { controller };
        let told = session.fleet.access(async |mut client| client.verify_audit(request).await).await?;
        if told.broken.is_empty() {
            output::line(&format!("controller {controller}: {} lines, none changed", told.lines))?;
        } else {
            broken += 1;
            output::line(&format!("controller {controller}: {} lines, then {}", told.lines, told.broken))?;
        }
        if told.missing > 0 {
            // This is no failure: nobody has changed the log. Its gap stays for months, and must not hide a change that comes later.
            let since = Timestamp(told.missing_since_ms);
            output::line(&format!(
                "controller {controller}: entries are missing since {since}, at least {}: the log could not be \
                 written; see `dunlin audit list --outcome missing`",
                told.missing
            ))?;
        }
    }
    match broken {
        0 => Ok(()),
        _ => Err(Failure::Local("the audit log was changed after it was written".into())),
    }
}
