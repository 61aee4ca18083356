//! Uploads pieces in the background, while the next ones are read and encrypted.

use std::collections::HashSet;
use std::sync::Mutex;

use tokio::task::JoinSet;

use super::inventory::PieceObject;
use super::{Bucket, REQUESTS_AT_ONCE, lock, random_tag};
use crate::backups::BackupError;
use crate::backups::backend::Batch;
use crate::backups::piece::Digest;
use crate::s3::{S3Error, TRANSFERS};

type Running = JoinSet<Result<(), S3Error>>;

pub(super) struct Uploads<'a> {
    bucket: &'a Bucket,
    begun: Mutex<HashSet<Digest>>,
    running: Mutex<Running>,
}

impl<'a> Uploads<'a> {
    pub(super) fn new(bucket: &'a Bucket) -> Self {
        Self { bucket, begun: Mutex::default(), running: Mutex::default() }
    }
}

impl Batch for Uploads<'_> {
    fn has(&self, digest: &Digest) -> bool {
        lock(&self.begun).contains(digest)
    }

    fn add(&self, digest: &Digest, bytes: Vec<u8>) -> Result<u64, BackupError> {
        if !lock(&self.begun).insert(*digest) {
            return Ok(0);
        }
        let key = PieceObject { digest: *digest, tag: random_tag() }.key();
        let (client, added_bytes) = (self.bucket.client.clone(), bytes.len() as u64);
        let until = lock(&self.bucket.retention).until;
        let mut running = lock(&self.running);
        wait_until(&mut running, REQUESTS_AT_ONCE - 1)?;
        running.spawn_on(async move { client.put_locked(&key, bytes, until).await }, TRANSFERS.handle());
        Ok(added_bytes)
    }

    /// Each upload is durable by itself.
    fn is_full(&self) -> bool {
        false
    }

    fn settle(self: Box<Self>) -> Result<(), BackupError> {
        wait_until(&mut lock(&self.running), 0)?;
        lock(&self.bucket.inventory).uploaded.extend(lock(&self.begun).drain());
        Ok(())
    }
}

/// Waits until only so many uploads are `left`.
fn wait_until(running: &mut Running, left: usize) -> Result<(), BackupError> {
    while running.len() > left
        && let Some(ended) = TRANSFERS.block_on(running.join_next())
    {
        ended.map_err(|_| BackupError::Panicked)??;
    }
    Ok(())
}
