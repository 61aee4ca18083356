//! Leases and documents as the key-value pairs (omap) of RADOS objects, which are set atomically and listed in one request.
//!
//! ```text
//!  <owner uid>     vm.json, vm.firmware, ...
//!  lease.<host>    heartbeat, revoked.<epoch>
//! ```

use std::io::{self, ErrorKind};

use dunlin_model::HostId;
use dunlin_model::ceph::CephPool;
use uuid::Uuid;

use super::client::{Client, unless};
use crate::pools::metadata::{Folder, Leases};

const HEARTBEAT: &str = "heartbeat";

/// One object, which need not exist.
#[derive(Debug)]
pub(crate) struct Object {
    pool: CephPool,
    name: String,
}

impl Object {
    pub(crate) fn new(pool: &CephPool, name: String) -> Self {
        Self { pool: pool.clone(), name }
    }

    /// None: the object or the key is missing.
    fn run(&self, verb: &str, args: &[&str]) -> io::Result<Option<Vec<u8>>> {
        let request = Client::of(&self.pool).rados(&[&[verb, &self.name], args].concat());
        unless(ErrorKind::NotFound, request.run_blocking())
    }
}

impl Folder for Object {
    fn locate(&self, name: &str) -> String {
        format!("key {name} of RADOS object {}/{}/{}", self.pool.pool, self.pool.meta_namespace(), self.name)
    }

    fn read(&self, name: &str, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
        let Some(mut content) = self.run("getomapval", &[name, "-"])? else { return Ok(None) };
        content.truncate(usize::try_from(bytes_max).unwrap_or(usize::MAX));
        Ok(Some(content))
    }

    fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        Client::of(&self.pool)
            .rados(&["setomapval", &self.name, name])
            .reading(dunlin_program::input(content)?)
            .run_blocking()
            .map(drop)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.run("rmomapkey", &[name]).map(drop)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let keys = self.run("listomapkeys", &[])?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&keys).lines().map(str::to_owned).collect())
    }
}

/// The UIDs that have an object. Ceph scans the whole pool for this.
pub(crate) fn owners(pool: &CephPool) -> io::Result<Vec<Uuid>> {
    let names = Client::of(pool).rados(&["ls"]).run_blocking()?;
    Ok(String::from_utf8_lossy(&names).lines().filter_map(|name| name.parse().ok()).collect())
}

/// The leases in a pool.
#[derive(Debug)]
pub(crate) struct LeaseObjects(pub(crate) CephPool);

impl LeaseObjects {
    fn of(&self, host: HostId) -> Object {
        Object::new(&self.0, format!("lease.{host}"))
    }
}

impl Leases for LeaseObjects {
    fn beat(&self, host: HostId, heartbeat: u64) -> io::Result<()> {
        self.of(host).write(HEARTBEAT, &heartbeat.to_le_bytes())
    }

    fn heartbeat(&self, host: HostId) -> io::Result<u64> {
        let content = self.of(host).read(HEARTBEAT, u64::MAX)?.unwrap_or_default();
        Ok(content.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)))
    }

    fn revoke(&self, host: HostId, epoch: u64) -> io::Result<()> {
        self.of(host).write(&revocation(epoch), b"1")
    }

    fn is_revoked(&self, host: HostId, epoch: u64) -> io::Result<bool> {
        let keys = self.of(host).names()?;
        if keys.is_empty() {
            return Err(io::Error::other("the heartbeat of this host is missing"));
        }
        Ok(keys.contains(&revocation(epoch)))
    }
}

fn revocation(epoch: u64) -> String {
    format!("revoked.{epoch}")
}
