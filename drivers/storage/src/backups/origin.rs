//! A disk in a backup, as the origin of one that is filled while its guest runs.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use dunlin_drivers::hypervisor::Origin;
use dunlin_drivers::qemu::DiskFile;
use dunlin_model::Name;
use dunlin_model::desired::{BackupPlace, PoolOrder};
use uuid::Uuid;

use super::piece::PIECE_BYTES;
use super::{BackupError, Like, RandomAccess, Store};

/// Returns the present settings of a pool.
type OrderOf = Box<dyn Fn(&Name) -> Option<PoolOrder> + Send + Sync>;

/// It opens the backup at the first request, and again whenever the settings of the pool change.
pub(crate) struct BackupOrigin {
    pub(crate) order_of: OrderOf,
    pub(crate) place: BackupPlace,
    pub(crate) disk: Name,
    pub(crate) hold: Option<Uuid>,
    pub(crate) skips_damage: bool,
    /// An older version of the disk, and the folder for the socket of its server.
    pub(crate) like: Option<(DiskFile, PathBuf)>,
    pub(crate) opened: Mutex<Option<(PoolOrder, Arc<RandomAccess>)>>,
    pub(crate) has_reported_damage: AtomicBool,
}

impl std::fmt::Debug for BackupOrigin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "disk {} of backup {}", self.disk, self.place.uid)
    }
}

impl BackupOrigin {
    fn access(&self) -> io::Result<Arc<RandomAccess>> {
        let order = (self.order_of)(&self.place.pool).filter(|order| !order.maintenance);
        let order = order
            .ok_or_else(|| io::Error::other(format!("pool {} is gone or in maintenance", self.place.pool)))?;
        let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        let is_current = |had: &PoolOrder| {
            (&had.path, &had.s3, &had.backup_key) == (&order.path, &order.s3, &order.backup_key)
        };
        if let Some((_, access)) = opened.as_ref().filter(|(had, _)| is_current(had)) {
            return Ok(Arc::clone(access));
        }
        let access = Arc::new(self.open(&order).map_err(io::Error::other)?);
        *opened = Some((order, Arc::clone(&access)));
        Ok(access)
    }

    fn open(&self, order: &PoolOrder) -> Result<RandomAccess, BackupError> {
        let (store, uid) = (Store::open(order)?, self.place.uid);
        let missing = || BackupError::Missing(format!("the backup is not in pool {}", self.place.pool));
        let manifest = match self.hold.map(|hold| store.held(hold, uid)).transpose()?.flatten() {
            Some(held) => held,
            None => store.find_outline(uid)?.ok_or_else(missing)?,
        };
        let mut disk = manifest.disks.into_iter().find(|disk| disk.name == self.disk).ok_or_else(missing)?;
        store.load_map(&mut disk)?;
        let like = self.like.as_ref().and_then(|(file, sockets)| Like::open(file, sockets));
        Ok(RandomAccess::new(store, vec![disk]).with_like(like).skipping_damage(self.skips_damage))
    }

    /// Reports only once, since the failed read is repeated for ever, and each report has the pool checked.
    fn report_damage(&self, store: &Store) {
        let is_new = store.has_met_damage() && !self.has_reported_damage.load(Ordering::Relaxed);
        if is_new && !store.is_read_only() && store.report_damage().is_ok() {
            self.has_reported_damage.store(true, Ordering::Relaxed);
        }
    }
}

impl Origin for BackupOrigin {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.access()?.disks[0].size_bytes)
    }

    fn read(&self, offset: u64, length: u32) -> io::Result<Vec<u8>> {
        let access = self.access()?;
        access
            .read(0, offset, length)
            .inspect_err(|_| self.report_damage(&access.store))
            .map_err(io::Error::other)
    }

    fn skips_damage(&self) -> bool {
        self.skips_damage
    }

    fn data(&self) -> io::Result<Vec<Range<u64>>> {
        let access = self.access()?;
        let (disk, start) = (&access.disks[0], |piece: &(u32, _)| u64::from(piece.0) * PIECE_BYTES);
        let runs = disk.pieces.chunk_by(|one, next| one.0 + 1 == next.0);
        Ok(runs
            .map(|run| start(&run[0])..disk.size_bytes.min(start(&run[run.len() - 1]) + PIECE_BYTES))
            .collect())
    }
}
