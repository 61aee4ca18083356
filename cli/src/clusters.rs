//! Runs a command on several contexts: which commands may, and what the failure of one cluster means.

use std::path::Path;
use std::time::Duration;

use clap::{ArgMatches, FromArgMatches as _};
use dunlin_client::{ContextError, Contexts};
use dunlin_commands::failure::Failure;
use dunlin_commands::output::gathered::{self, Gathered};
use dunlin_commands::output::{self, terminal::one_line};
use dunlin_commands::verbs::context::ContextVerb;
use dunlin_commands::verbs::{Surroundings, doctor, enrol, open};
use dunlin_model::{ErrorCode, Fault, Invalid};
use serde_json::json;

use crate::command::{Cli, Noun};

/// Time that a cluster has for the whole command. It allows for one controller that hangs, and is half of what a single context gets,
/// because the results of the others wait for it.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);

/// The commands that take several contexts, besides each `list` of a cluster.
const OTHER_LISTS: [&str; 4] = ["get", "doctor", "vm backups", "pool schedules"];
/// Options with which such a command does not end, writes, or has other controllers.
const SINGLE_OPTIONS: [&str; 3] = ["watch", "acknowledge", "endpoint"];

/// The contexts, if the command line asks for several and the command can have them.
pub(crate) fn chosen(cli: &Cli, around: &Surroundings) -> Result<Option<Vec<String>>, Failure> {
    let Some(names) = named(cli, &around.contexts)? else { return Ok(None) };
    let flag = if cli.all_contexts { "--all-contexts" } else { "--context" };
    let refuse = |what: &str, allowed: &str| {
        Err(Invalid::new(flag, format!("{what} cannot be used with several contexts"), allowed).into())
    };
    let (command, arguments) = innermost(&cli.matches);
    let is_list = command.ends_with(" list") && command != "context list";
    if !is_list && !OTHER_LISTS.contains(&command.as_str()) {
        return refuse(&format!("`dunlin {command}`"), "one context; only lists and `doctor` take several");
    }
    let is_typed = |option: &str| {
        arguments.ids().any(|id| id == option)
            && arguments.value_source(option) == Some(clap::parser::ValueSource::CommandLine)
    };
    let single = SINGLE_OPTIONS.into_iter().find(|option| is_typed(option));
    // One cluster's token must not be sent to another.
    let token = around.token.as_ref().map(|_| "DUNLIN_API_TOKEN".to_owned());
    match single.map(|option| format!("--{option}")).or(token) {
        Some(what) => refuse(&what, "one context"),
        None => Ok(Some(names)),
    }
}

fn named(cli: &Cli, path: &Path) -> Result<Option<Vec<String>>, Failure> {
    // Their argument with the name of a new context has the id of `--context`.
    let creates = matches!(cli.noun, Noun::Admin(_) | Noun::Context(ContextVerb::Join(_)));
    let list = cli.context.as_deref().filter(|text| text.contains(',') && !creates);
    match (list, cli.all_contexts) {
        (None, false) => Ok(None),
        (Some(list), false) => Ok(Contexts::read(path)?.several(list)?),
        (_, true) if cli.context.is_some() && !creates => {
            Err(Invalid::new("--all-contexts", "cannot be combined with --context", "only one of the two")
                .into())
        }
        (_, true) => {
            let all: Vec<_> = Contexts::read(path)?.contexts.into_keys().collect();
            if all.is_empty() { Err(ContextError::Nowhere.into()) } else { Ok(Some(all)) }
        }
    }
}

/// The words of the command, and the arguments of the last one.
fn innermost(mut matches: &ArgMatches) -> (String, &ArgMatches) {
    let mut words = Vec::new();
    while let Some((word, inner)) = matches.subcommand() {
        words.push(word);
        matches = inner;
    }
    (words.join(" "), matches)
}

/// Runs the command on all clusters at once, and prints one result.
pub(crate) async fn run(cli: &Cli, names: &[String], around: &Surroundings) -> Result<(), Failure> {
    let is_doctor = matches!(cli.noun, Noun::Doctor(_));
    let each = names.iter().map(|name| {
        gathered::gather(name, async move {
            match run_on(cli, name, around).await {
                Err(failure) if is_doctor && !matches!(failure, Failure::Sick(_)) => {
                    doctor::report_unchecked(cli.output, &failure)
                }
                done => done,
            }
        })
    });
    let (results, all): (Vec<_>, Vec<Gathered>) = gathered::side_by_side(each).await.into_iter().unzip();
    let mut failures: Vec<_> =
        names.iter().zip(results).filter_map(|(name, done)| Some((name, done.err()?))).collect();
    let has_result = is_doctor || failures.len() < names.len();
    if is_doctor {
        gathered::print(cli.output, &all, json!({}), "findings")?;
    } else if has_result {
        let missing: Vec<_> = failures.iter().map(|(name, _)| name).collect();
        gathered::print(cli.output, &all, json!({"kind": "List", "missing": missing}), "items")?;
    }
    let decisive = failures.iter().position(|(_, failure)| !is_tolerated(failure));
    let decisive = decisive.or((!has_result).then_some(0)).map(|place| failures.remove(place));
    for (name, failure) in failures {
        output::remark(&format!("{name}: {}", one_line(&failure.to_string())));
    }
    decisive.map_or(Ok(()), |(name, failure)| Err(of_cluster(name, failure)))
}

async fn run_on(cli: &Cli, name: &str, around: &Surroundings) -> Result<(), Failure> {
    // A command consumes its arguments.
    let noun = Cli::from_arg_matches(&cli.matches).map_err(|error| Failure::Local(error.to_string()))?.noun;
    let session = open(&[], Some(name), around, cli.output)?;
    let command = async { noun.run(&session.clone().select(cli.in_project.as_ref()).await?).await };
    let done = tokio::time::timeout(CLUSTER_TIMEOUT, command).await.map_err(|_| {
        let why = gathered::delay().map(|why| format!(": {why}")).unwrap_or_default();
        Fault::new(ErrorCode::Unavailable, format!("unreachable for {} s{why}", CLUSTER_TIMEOUT.as_secs()))
    })?;
    if let Some((keyring, files)) = &session.own {
        enrol::renew_when_due(&session.fleet, keyring, files).await;
    }
    done
}

/// The cluster cannot be reached, or lacks the host, VM or project that the list is narrowed to.
fn is_tolerated(failure: &Failure) -> bool {
    failure.code().is_some_and(|code| code.retryable() || code == ErrorCode::NotFound)
}

/// Names the cluster in the message, and keeps the exit status.
fn of_cluster(name: &str, failure: Failure) -> Failure {
    match failure {
        Failure::Fleet(mut fault) => {
            fault.message = format!("{name}: {}", fault.message);
            fault.into()
        }
        Failure::Sick(message) => Failure::Sick(format!("{name}: {message}")),
        Failure::Local(message) => Failure::Local(format!("{name}: {message}")),
        other => other,
    }
}
