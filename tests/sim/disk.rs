//! The disk with an agent's journal. It has only the guarantees of POSIX.
//!
//! ```text
//!   write --> content in memory --sync(file)--> durable      names --sync(folder)--> durable
//!   power lost: of the data that were not synced some are there, some are lost, and some are there partly
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_agent::environment::{Later, Timer as _};
use dunlin_agent::files::Files;

use crate::rng::Rng;
use crate::time::Time;

#[derive(Clone, Debug, Default)]
struct Node {
    content: Vec<u8>,
    /// Content after a power loss. None: nothing was ever synced.
    durable: Option<Vec<u8>>,
    dirty: bool,
}

/// A change of names that no sync of the folder has covered yet.
#[derive(Clone, Debug)]
enum Renaming {
    Link(PathBuf, u64),
    Move(PathBuf, PathBuf),
    Swap(PathBuf, PathBuf),
    Unlink(PathBuf),
}

#[derive(Clone, Debug)]
struct Inner {
    rng: Rng,
    nodes: BTreeMap<u64, Node>,
    next: u64,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    pending: Vec<Renaming>,
    full: bool,
    pace_ms: u64,
    /// The power fails during the operation after this many others.
    dies_in: Option<u64>,
    dead: bool,
    /// Reports a sync that it has not done. This fault proves that the tests find it.
    lies: bool,
}

/// See the module docs.
#[derive(Debug)]
pub(crate) struct Disk {
    inner: Mutex<Inner>,
    time: Time,
}

fn gone() -> io::Error {
    io::Error::other("the power is gone")
}

fn apply(names: &mut BTreeMap<PathBuf, u64>, change: &Renaming) {
    match change {
        Renaming::Link(path, node) => drop(names.insert(path.clone(), *node)),
        Renaming::Move(from, to) => {
            if let Some(node) = names.remove(from) {
                names.insert(to.clone(), node);
            }
        }
        Renaming::Swap(one, other) => {
            if let (Some(first), Some(second)) = (names.remove(one), names.remove(other)) {
                names.extend([(one.clone(), second), (other.clone(), first)]);
            }
        }
        Renaming::Unlink(path) => drop(names.remove(path)),
    }
}

impl Inner {
    /// Counts one more operation. False: the power fails during this one.
    fn works(&mut self) -> io::Result<bool> {
        if self.dead {
            return Err(gone());
        }
        match &mut self.dies_in {
            Some(0) => {
                self.dead = true;
                Ok(false)
            }
            Some(left) => {
                *left -= 1;
                Ok(true)
            }
            None => Ok(true),
        }
    }

    fn change(&mut self, change: Renaming) -> io::Result<()> {
        let works = self.works()?;
        apply(&mut self.names, &change);
        self.pending.push(change);
        if works { Ok(()) } else { Err(gone()) }
    }

    fn node(&self, path: &Path) -> io::Result<u64> {
        self.names.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Overwrites the first `room` bytes, which the file already has, and writes the rest if there is free space.
    fn put(&mut self, path: &Path, content: &[u8], room: usize) -> io::Result<()> {
        let works = self.works()?;
        let whole = works && (!self.full || content.len() <= room);
        let length = if whole { content.len() } else { content.len() / 2 };
        let number = match self.node(path) {
            Ok(number) => number,
            Err(_) => {
                self.next += 1;
                let (number, path) = (self.next, path.to_owned());
                self.names.insert(path.clone(), number);
                self.pending.push(Renaming::Link(path, number));
                number
            }
        };
        let node = self.nodes.entry(number).or_default();
        let rest = node.content.get(length..room).unwrap_or_default().to_vec();
        node.content = [content.get(..length).unwrap_or_default(), &rest].concat();
        node.dirty = true;
        match (works, whole) {
            (true, true) => Ok(()),
            (true, false) => Err(io::ErrorKind::StorageFull.into()),
            (false, _) => Err(gone()),
        }
    }
}

impl Disk {
    pub(crate) fn new(seed: u64, time: Time) -> Self {
        let inner = Mutex::new(Inner {
            rng: Rng::new(seed),
            nodes: BTreeMap::new(),
            next: 0,
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            pending: Vec::new(),
            full: false,
            pace_ms: 0,
            dies_in: None,
            dead: false,
            lies: false,
        });
        Self { inner, time }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_full(&self, full: bool) {
        self.lock().full = full;
    }

    /// Every write takes this long from now on.
    pub(crate) fn set_pace_ms(&self, ms: u64) {
        self.lock().pace_ms = ms;
    }

    pub(crate) fn set_lies(&self) {
        self.lock().lies = true;
    }

    /// The power fails during one of the next operations.
    pub(crate) fn die_soon(&self) {
        let mut inner = self.lock();
        inner.dies_in = Some(inner.rng.below(6));
    }

    /// The power does not fail any more.
    pub(crate) fn stop_dying(&self) {
        self.lock().dies_in = None;
    }

    /// Has the power failed during an operation?
    pub(crate) fn is_dead(&self) -> bool {
        self.lock().dead
    }

    /// The power is lost. Data that were not synced are there completely, partly, or not at all.
    pub(crate) fn lose_power(&self) {
        let mut inner = self.lock();
        let inner = &mut *inner;
        // Renames reach the disk in their order, or not at all.
        let landed = usize::try_from(inner.rng.below(inner.pending.len() as u64 + 1)).expect("it is small");
        inner.names = inner.durable_names.clone();
        for change in inner.pending.drain(..).take(landed) {
            apply(&mut inner.names, &change);
        }
        inner.durable_names = inner.names.clone();
        for node in inner.nodes.values_mut().filter(|node| node.dirty) {
            let torn = usize::try_from(inner.rng.below(node.content.len() as u64 + 1)).expect("it is small");
            node.content = match (inner.rng.below(4), &node.durable) {
                (0, _) => node.content.clone(),
                (1, Some(durable)) => durable.clone(),
                (2, _) => vec![0; node.content.len()],
                _ => node.content.get(..torn).unwrap_or_default().to_vec(),
            };
            node.durable = Some(node.content.clone());
            node.dirty = false;
        }
        (inner.dead, inner.dies_in) = (false, None);
    }

    /// A snapshot of the disk, as the hypervisor below its machine takes it.
    pub(crate) fn image(&self) -> Self {
        Self { inner: Mutex::new(self.lock().clone()), time: self.time.clone() }
    }

    /// Goes back to a snapshot, which has only what a loss of power would have left.
    pub(crate) fn roll_back(&self, image: &Self) {
        let inner = image.lock().clone();
        *self.lock() = inner;
        self.lose_power();
    }

    /// Replaces the disk with a new one.
    pub(crate) fn wipe(&self) {
        let mut inner = self.lock();
        inner.nodes.clear();
        inner.names.clear();
        inner.durable_names.clear();
        inner.pending.clear();
        (inner.dead, inner.dies_in) = (false, None);
    }
}

impl Files for Disk {
    fn make_folder(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        let inner = self.lock();
        if inner.dead {
            return Err(gone());
        }
        Ok(inner.names.keys().filter(|path| path.parent() == Some(folder)).cloned().collect())
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let inner = self.lock();
        if inner.dead {
            return Err(gone());
        }
        let node = inner.node(path)?;
        Ok(inner.nodes[&node].content.clone())
    }

    fn write(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.lock().put(path, content, 0)
    }

    fn overwrite(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let mut inner = self.lock();
        let room = inner.node(path).map_or(0, |node| inner.nodes[&node].content.len());
        inner.put(path, content, room)
    }

    fn length(&self, path: &Path) -> io::Result<usize> {
        Ok(self.read(path)?.len())
    }

    fn sync(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.lock();
        if !inner.works()? {
            return Err(gone());
        }
        let number = inner.node(path)?;
        if !inner.lies
            && let Some(node) = inner.nodes.get_mut(&number)
        {
            node.durable = Some(node.content.clone());
            node.dirty = false;
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.lock();
        inner.node(from)?;
        inner.change(Renaming::Move(from.to_owned(), to.to_owned()))
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        let mut inner = self.lock();
        inner.node(one).and(inner.node(other))?;
        inner.change(Renaming::Swap(one.to_owned(), other.to_owned()))
    }

    fn sync_folder(&self, _: &Path) -> io::Result<()> {
        let mut inner = self.lock();
        if !inner.works()? {
            return Err(gone());
        }
        if !inner.lies {
            inner.durable_names = inner.names.clone();
            inner.pending.clear();
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.lock();
        inner.node(path)?;
        inner.change(Renaming::Unlink(path.to_owned()))
    }

    fn pace(&self) -> Later {
        let mut inner = self.lock();
        let pace_ms = inner.pace_ms;
        let wait = Duration::from_millis(inner.rng.below(pace_ms + 1));
        drop(inner);
        self.time.sleep(wait)
    }
}
