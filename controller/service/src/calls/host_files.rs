//! Finds out whether hosts have a file, such as an ISO that a VM is to boot from, and which files are in the directory of a pool.

use std::path::Path;
use std::time::Duration;

use dunlin_model::host::Host;
use dunlin_model::pool::Pool;
use dunlin_model::pool_files::{PoolFiles, PoolFilesRequest};
use dunlin_model::rights::Verb;
use dunlin_model::{ErrorCode, Fault, Kind, Level};
use dunlin_state::rights::Scope;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::access;
use super::node::Node;
use super::used_paths::{self, Data};
use super::volume_content::host_with;
use crate::audit::Entry;
use crate::caller::Caller;
use crate::fault;

/// Most hosts that are asked. A VM that is tied to no host needs the file on all of them anyway.
const ASKED_MAX: usize = 16;
/// How long a host may take: its disk may have to spin up.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Which file to look for, and where.
#[derive(Clone, Debug)]
pub struct FileQuery {
    pub path: String,
    /// Name of the host; empty: any.
    pub host: String,
}

/// The size of a file, bytes. None: it was not found.
#[derive(Clone, Copy, Debug)]
pub struct FileSize(pub Option<u64>);

pub(super) async fn find_here(node: &Node, caller: &Caller, query: &FileQuery) -> Result<FileSize, Fault> {
    let view = node.replica.read();
    access::authorise(node, caller, &view, (Verb::Operate, Kind::Host, Scope::Fleet), &query.host)?;
    let is_asked = |host: &&Host| {
        (query.host.is_empty() || host.metadata.name.as_str() == query.host)
            && node.sessions.level(host.metadata.uid).is_some_and(|level| level >= Level::HOST_FILES)
    };
    let mut answers: FuturesUnordered<_> =
        view.hosts().filter(is_asked).take(ASKED_MAX).map(|host| measure(node, host, &query.path)).collect();
    while let Some(size_bytes) = answers.next().await {
        if size_bytes.is_some() {
            return Ok(FileSize(size_bytes));
        }
    }
    Ok(FileSize(None))
}

async fn measure(node: &Node, host: &Host, path: &str) -> Option<u64> {
    let name = host.metadata.name.as_str();
    let agent = node.sessions.agent(&(host.metadata.uid, name.to_owned())).ok()?;
    tokio::time::timeout(ANSWER_TIMEOUT, agent.measure_file(name, path)).await.ok()?.ok()?
}

/// Has a host list the files in the directory of a pool, and delete one of them.
pub(super) async fn of_pool_here(
    node: &Node,
    caller: &Caller,
    request: &PoolFilesRequest,
) -> Result<PoolFiles, Fault> {
    let (view, name) = (node.replica.read(), request.pool.as_str());
    access::authorise(node, caller, &view, (Verb::Operate, Kind::Host, Scope::Fleet), name)?;
    let pool = view.find::<Pool>(&request.pool).map_err(fault::rejected)?;
    if pool.spec.path.is_empty() {
        return Err(Fault::new(ErrorCode::Unsupported, format!("pool {name} has no shared directory")));
    }
    let mut used = Vec::new();
    if let Some(file) = &request.delete {
        access::authorise(node, caller, &view, (Verb::Delete, Kind::Volume, Scope::Fleet), file)?;
        let file = Path::new(&pool.spec.path).join(file);
        used = used_paths::refuse_reached(node, &view, Data::File(&file)).await?;
    }
    let host = host_with(&view, &request.pool, 0)?;
    let agent = node.sessions.agent(&host)?;
    let late = |_| Err(Fault::new(ErrorCode::Deadline, format!("host {} does not answer", host.1)));
    let files = tokio::time::timeout(ANSWER_TIMEOUT, agent.list_pool(&host.1, request.clone(), used))
        .await
        .unwrap_or_else(late);
    if let Some(file) = &request.delete {
        let entry =
            Entry::of(caller, "delete").about(&Kind::Volume.to_string(), &format!("{name}/{file}"), None);
        node.audit
            .note(entry.with_outcome(files.as_ref().map_or_else(|fault| fault.code.as_str(), |_| "ok")))
            .await;
    }
    files
}
