//! Shows the files in the directory of a pool as volumes, to callers who see its real path.
//!
//! A connection lists a directory when it first needs it, and again at `pool-refresh`: clients make several calls for each volume.

use std::sync::{Arc, PoisonError};

use dunlin_libvirt_wire::types as wire;
use dunlin_model::Level;
use dunlin_model::capabilities::HostPool;
use dunlin_model::pool::Pool;
use dunlin_model::pool_files::{PoolFile, PoolFiles, PoolFilesRequest};
use dunlin_service::calls::{Question, ask};

use crate::error::{Error, Result};
use crate::session::Session;
use crate::view::{IMAGE_POOL, split_path};

/// Is this the handle of such a file?
pub(super) fn is_file(volume: &wire::Volume) -> bool {
    volume.pool != IMAGE_POOL && split_path(&volume.key).is_none()
}

pub(super) fn path_in(pool: &Pool, name: &str) -> String {
    format!("{}/{name}", pool.spec.path.trim_end_matches('/'))
}

fn reference(pool: &Pool, file: &PoolFile) -> wire::Volume {
    wire::Volume {
        pool: pool.metadata.name.to_string(),
        name: file.name.clone(),
        key: path_in(pool, &file.name),
    }
}

pub(super) async fn list(session: &Session, pool: &str) -> Result<Vec<wire::Volume>> {
    let Some(pool) = listable(session, pool)? else { return Ok(Vec::new()) };
    Ok(listing(session, &pool).await.files.iter().map(|file| reference(&pool, file)).collect())
}

pub(super) async fn find(
    session: &Session,
    pool: &str,
    name: &str,
) -> Result<Option<(wire::Volume, PoolFile)>> {
    let Some(pool) = listable(session, pool)? else { return Ok(None) };
    let listing = listing(session, &pool).await;
    Ok(listing.files.iter().find(|file| file.name == name).map(|file| (reference(&pool, file), file.clone())))
}

pub(super) async fn delete(session: &Session, volume: &wire::Volume) -> Result<()> {
    let pool = listable(session, &volume.pool)?.ok_or_else(|| {
        Error::failed(format_args!("the files of pool '{}' are not available", volume.pool))
    })?;
    fetch(session, &pool, Some(volume.name.clone())).await.map(drop)
}

pub(super) fn forget(session: &Session) {
    session.pool_files.lock().unwrap_or_else(PoisonError::into_inner).clear();
}

fn listable(session: &Session, pool: &str) -> Result<Option<Box<Pool>>> {
    let view = session.view()?;
    let pool = view.with_real_path(&pool.parse()?).filter(|pool| {
        view.inventory.level() >= Level::HOST_FILES && pool.status.hosts.values().any(HostPool::is_ready)
    });
    Ok(pool.map(|pool| Box::new(pool.into_owned())))
}

/// A host that fails must not hide the volumes of the pool, or fail a client's search through all pools.
async fn listing(session: &Session, pool: &Pool) -> Arc<PoolFiles> {
    let known =
        session.pool_files.lock().unwrap_or_else(PoisonError::into_inner).get(&pool.metadata.uid).cloned();
    if let Some(files) = known {
        return files;
    }
    fetch(session, pool, None).await.unwrap_or_else(|error| {
        tracing::warn!(pool = %pool.metadata.name, %error, "could not list the files of a pool");
        Arc::default()
    })
}

async fn fetch(session: &Session, pool: &Pool, delete: Option<String>) -> Result<Arc<PoolFiles>> {
    let question = Question::PoolFiles(PoolFilesRequest { pool: pool.metadata.name.clone(), delete });
    let files: Arc<PoolFiles> = Arc::new(Box::pin(ask(session.node(), &session.call(), &question)).await?);
    session
        .pool_files
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .insert(pool.metadata.uid, Arc::clone(&files));
    Ok(files)
}
