//! Backs the cluster up to a storage pool when that is due. The leader encrypts the file, and a host that has the pool stores it.

use std::time::Duration;

use dunlin_model::cluster_backup::{ClusterBackup, ClusterBackupOrder};
use dunlin_model::{ErrorCode, Fault, Name};
use dunlin_raft::fleet::View;
use dunlin_state::Command;
use futures_util::stream;
use tokio::time::{sleep, timeout};

use super::node::Node;
use super::pool_images::finished;
use super::volume_content::hosts_with;
use crate::{backup, fault, mint};

/// Pause between two checks whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a failure. It doubles up to the longest one.
const RETRY_FIRST: Duration = Duration::from_secs(2);
/// Longest pause between two tries.
const RETRY_MAX: Duration = Duration::from_secs(300);
/// Failures in a row that are not reported: after an election, hosts take some seconds to connect.
const QUIET_FAILURES: u32 = 3;
/// How long a host may take to store the file. One whose share hangs would take forever.
const STORE_TIMEOUT: Duration = Duration::from_secs(900);
/// Size of the messages to the host.
const CHUNK_BYTES: usize = 256 << 10;

/// Makes backups as long as this controller leads in `term`: the caller drops it when that ends.
pub async fn run(node: &Node, term: u64) {
    let (mut failures, mut next_try, mut settings) = (0, tokio::time::Instant::now(), None);
    loop {
        sleep(CHECK_INTERVAL).await;
        let view = node.replica.read();
        let Some(pool) = view.cluster_backup_due(node.time.now()).cloned() else { continue };
        let present = view.cluster().map(|cluster| cluster.spec.backups.clone());
        if std::mem::replace(&mut settings, present) != settings {
            failures = 0;
        } else if next_try.elapsed().is_zero() {
            continue;
        }
        let result = back_up(node, view, &pool).await.map_err(|fault| fault.message);
        failures = if result.is_ok() { 0 } else { failures + 1 };
        next_try = tokio::time::Instant::now() + RETRY_MAX.min(RETRY_FIRST * (1 << failures.min(8)) / 2);
        if result.is_ok() || failures > QUIET_FAILURES {
            // Without an outcome the backup is made again.
            let _ = node.replica.propose_in_term(term, &Command::ClusterBackedUp { pool, result }).await;
        }
    }
}

async fn back_up(node: &Node, view: View, pool: &Name) -> Result<ClusterBackup, Fault> {
    let refusal = |message: &str| Fault::new(ErrorCode::WrongState, message);
    let cluster = view.cluster().ok_or_else(|| refusal("the cluster is not founded yet"))?;
    let key = cluster.spec.backups.parsed_key().ok_or_else(|| refusal("there is no key"))?;
    let hosts = hosts_with(&view, view.find(pool).map_err(fault::rejected)?);
    // Any of them, so that one host with a bad mount does not fail every try.
    let host = hosts.get(usize::try_from(mint::nonce() % hosts.len().max(1) as u64).unwrap_or(0));
    let host = host.ok_or_else(|| refusal("no online host has the pool"))?;
    let host = (host.metadata.uid, host.metadata.name.to_string());
    let (agent, copy) = (node.sessions.agent(&host)?, view.clone());
    let file = node.scan(move || backup::encrypted(&copy, &key)).await?.map_err(fault::internal)?;
    let backup = ClusterBackup {
        taken: node.time.now(),
        index: view.index,
        size_bytes: file.len() as u64,
        authority: view.trust().signer().map(|signer| signer.id.clone()).unwrap_or_default(),
    };
    let order = ClusterBackupOrder {
        pool: pool.clone(),
        cluster: cluster.metadata.uid,
        backup: backup.clone(),
        obsolete: view.obsolete_cluster_backups().to_vec(),
    };
    let starts = (0..file.len()).step_by(CHUNK_BYTES);
    let data = stream::iter(starts.map(move |at| Ok(file[at..file.len().min(at + CHUNK_BYTES)].to_vec())));
    let stored = async { finished(agent.store_cluster_backup(&host.1, order, Box::pin(data)).await?).await };
    let stored = timeout(STORE_TIMEOUT, stored).await.unwrap_or(Ok(None))?;
    stored.map(|_| backup).ok_or_else(|| refusal(&format!("host {} has not stored the file", host.1)))
}
