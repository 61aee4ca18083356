//! Collects what a bug report needs into one JSON document. Any controller does it from its own copy of the state, without a quorum.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use dunlin_metrics::own_log;
use dunlin_model::inspection::{HostDetails, HostPart, InspectHostRequest, LOG_LINES_MAX};
use dunlin_model::invalid::in_range;
use dunlin_model::rights::Verb;
use dunlin_model::{ControllerId, ErrorCode, Fault, Kind, Timestamp};
use dunlin_program::{Deadline, command};
use dunlin_state::State;
use futures_util::future::join_all;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::call::Call;
use super::node::Node;
use super::question::Question;
use super::{access, diagnosis, leader, names, operations};
use crate::doctor::Finding;
use crate::support::{Censor, without_url_secrets};
use crate::{clock, fault};

/// How long the journal may take: less than a client waits.
const JOURNAL_DEADLINE: Deadline = Deadline::After(std::time::Duration::from_secs(20));
/// Most hosts whose logs are in one bundle. Each log has up to 1 MiB.
const HOSTS_MAX: u64 = 64;
/// How long a machine may take to send its log. One that does not must not hold up the bundle.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// A bundle without its objects, which follow one by one.
#[derive(Serialize)]
struct Head {
    /// The version of this format.
    support_bundle: u32,
    collected: Timestamp,
    collected_by: ControllerId,
    /// Of the last command in the state that the objects are from.
    index: u64,
    doctor: Vec<Finding>,
    controllers: BTreeMap<ControllerId, Machine>,
    hosts: BTreeMap<String, Machine>,
}

#[derive(Serialize)]
struct Machine {
    /// Empty if it does not respond.
    release: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    log: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    log_error: Option<String>,
}

impl Machine {
    fn new(release: String, log: Result<Vec<String>, Fault>) -> Self {
        let log_error = log.as_ref().err().map(|fault| without_url_secrets(&fault.message));
        let log = log.unwrap_or_default().iter().map(|line| without_url_secrets(line)).collect();
        Self { release, log, log_error }
    }
}

/// A bundle is about the VMs and users of all projects.
fn authorise(node: &Node, call: &Call) -> Result<(), Fault> {
    access::authorise_all(
        node,
        &call.caller,
        &node.replica.read(),
        Verb::Operate.as_str(),
        "a support bundle",
    )
}

/// Returns a bundle in chunks, with the logs of these hosts.
pub async fn collect(
    node: &Node,
    call: &Call,
    hosts: &[String],
) -> Result<mpsc::Receiver<Result<Vec<u8>, Fault>>, Fault> {
    authorise(node, call)?;
    in_range("hosts", hosts.len() as u64, 0..=HOSTS_MAX)?;
    let view = node.replica.read();
    let chosen = hosts.iter().map(|host| Ok(names::find(&view, Kind::Host, host)?.name().to_string()));
    let chosen = chosen.collect::<Result<Vec<_>, Fault>>()?;
    operations::note(node, &call.caller, "support bundle").await;
    let controllers = node
        .controllers()
        .into_iter()
        .map(async |one| (one.id, controller(node, call, one.id, &one.endpoint).await));
    let hosts = view.hosts().map(async |host| {
        let name = host.metadata.name.to_string();
        let log = if chosen.contains(&name) { host_log(node, call, &name).await } else { Ok(Vec::new()) };
        (name, Machine::new(host.status.agent_version.clone(), log))
    });
    let (doctor, controllers, hosts) =
        tokio::join!(diagnosis::diagnose(node, call, None), join_all(controllers), join_all(hosts));
    let clean = |one: Finding| Finding {
        found: without_url_secrets(&one.found),
        advice: without_url_secrets(&one.advice),
        ..one
    };
    let head = Head {
        support_bundle: 1,
        collected: clock::now(),
        collected_by: node.config.id,
        index: view.index,
        doctor: doctor?.into_iter().map(clean).collect(),
        controllers: controllers.into_iter().collect(),
        hosts: hosts.into_iter().collect(),
    };
    Ok(operations::in_chunks(move |out| write(&head, &view, out)))
}

/// Each object is on a line of its own, so that a large cluster is never in memory as a whole, and `grep` finds it.
fn write(head: &Head, state: &State, out: &mut dyn io::Write) -> io::Result<()> {
    let head = serde_json::to_string_pretty(head)?;
    write!(out, "{},\n  \"objects\": [", head.trim_end_matches('}').trim_end())?;
    let censor = Censor::new();
    for (count, object) in Kind::ALL.into_iter().flat_map(|kind| state.objects_of(kind)).enumerate() {
        write!(out, "{}\n    {}", if count == 0 { "" } else { "," }, censor.object(object))?;
    }
    out.write_all(b"\n  ]\n}\n")?;
    out.flush()
}

async fn controller(node: &Node, call: &Call, id: ControllerId, endpoint: &str) -> Machine {
    if id == node.config.id {
        return Machine::new(env!("CARGO_PKG_VERSION").to_owned(), in_time(log(node, call)).await);
    }
    let (status, log) =
        tokio::join!(node.others.inspect(endpoint, call), in_time(node.others.inspect_log(endpoint, call)));
    Machine::new(status.map(|status| status.version).unwrap_or_default(), log)
}

async fn host_log(node: &Node, call: &Call, host: &str) -> Result<Vec<String>, Fault> {
    let request = InspectHostRequest { host: host.to_owned(), part: HostPart::Log, lines: LOG_LINES_MAX };
    let details: HostDetails = in_time(leader::ask(node, call, &Question::InspectHost(request))).await?;
    Ok(details.log)
}

async fn in_time<T>(work: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    let late =
        || Fault::new(ErrorCode::Unavailable, format!("no response within {} s", LOG_TIMEOUT.as_secs()));
    timeout(LOG_TIMEOUT, Box::pin(work)).await.map_err(|_| late())?
}

/// The end of this controller's log.
pub async fn log(node: &Node, call: &Call) -> Result<Vec<String>, Fault> {
    authorise(node, call)?;
    let unreadable = |error: io::Error| {
        Fault::new(ErrorCode::WrongState, format!("its log is neither a file nor in the journal: {error}"))
    };
    let file = tokio::task::spawn_blocking(own_log::end_of_file).await.map_err(fault::internal)?;
    let end = match file.map_err(unreadable)? {
        Some(end) => end,
        None => {
            let arguments = own_log::journal_arguments(LOG_LINES_MAX, true);
            let journal = dunlin_program::run(command("journalctl").args(arguments), JOURNAL_DEADLINE).await;
            journal.map_err(|error| unreadable(error.into()))?
        }
    };
    Ok(own_log::last_lines(&end, LOG_LINES_MAX))
}
