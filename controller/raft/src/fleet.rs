//! Connects the replicated core to the state of the cluster. No other file of this crate knows what is replicated.

use std::collections::VecDeque;
use std::io::{self, BufReader, Read, Write};
use std::{iter, panic, thread};

use dunlin_model::Level;
use dunlin_model::cluster::Controller;
use dunlin_state::{Command, Outcome, Rejected, State, apply, readable, snapshot};

use super::Machine;

/// Batches of a snapshot that are parsed at once. More would wait for the one thread that builds the state from them.
const PARSERS_MAX: usize = 4;

/// This controller's copy of the cluster's state.
pub type Replica = super::Replica<State>;
/// The state at one moment.
pub type View = super::View<State>;

impl Machine for State {
    type Command = Command;
    type Outcome = Result<Outcome, Rejected>;

    fn refuses(&self, command: &Command) -> Option<Self::Outcome> {
        readable(self, command).err().map(Err)
    }

    fn names_stores(&self) -> bool {
        self.level() >= Level::NAMED_STORES
    }

    fn apply(&mut self, stamp: super::Stamp, command: &Command) -> Self::Outcome {
        let stamp = dunlin_state::Stamp { index: stamp.index, time: stamp.time };
        apply(self, &stamp, command)
    }

    fn encode(&self, mut out: &mut dyn Write) -> io::Result<()> {
        snapshot::encode(self, &mut out).map_err(io::Error::other)
    }

    fn decode(input: &mut dyn Read) -> io::Result<Self> {
        read_snapshot(input)
    }
}

/// Reads a snapshot of the state, while other threads parse the lines ahead.
pub fn read_snapshot(input: &mut dyn Read) -> io::Result<State> {
    let mut input = BufReader::new(input);
    let mut batches = snapshot::batches(&mut input).fuse();
    thread::scope(|scope| {
        let mut parsers = VecDeque::new();
        let parsed = iter::from_fn(|| {
            let next = batches.by_ref().take(PARSERS_MAX - parsers.len());
            parsers.extend(next.map(|batch| scope.spawn(move || Ok(batch?.parse()))));
            Some(parsers.pop_front()?.join().unwrap_or_else(|cause| panic::resume_unwind(cause)))
        });
        snapshot::assemble(parsed).map_err(io::Error::other)
    })
}

/// The controllers of the cluster, as the state lists them. None before the cluster is founded.
#[must_use]
pub fn controllers(state: &State) -> &[Controller] {
    state.cluster().map_or(&[], |cluster| &cluster.status.controllers)
}
