//! Crosses how a VM was made, where its disk is and what state it is in with every verb on disks, and compares the bytes afterwards.
//! The guests are real, and run only their firmware.

mod filling;
mod offline;
mod subject;
mod verbs;

use anyhow::Context as _;
use dunlin_tests::ceph::Ceph;

use subject::Subject;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Origin {
    Flags,
    Template,
    Clone,
    Restore,
    Import,
    VirtInstall,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Storage {
    Local,
    Shared,
    Ceph,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    NeverStarted,
    Running,
    Stopped,
    /// Running, with a snapshot of other data.
    WithSnapshot,
    /// Started straight from a backup, with a disk that is not filled yet.
    CopyingBehind,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Verb {
    Migrate,
    Drain,
    Revert,
    Backup,
    Clone,
    Grow,
    Move,
    Export,
    Delete,
}

#[derive(Clone, Copy, Debug)]
struct Cell(Origin, Storage, State, Verb);

/// The cells that docs/disks.md lists as refused, with a part of the message.
const fn refusal(storage: Storage, state: State, verb: Verb) -> Option<&'static str> {
    match (storage, state, verb) {
        (Storage::Shared | Storage::Ceph, State::NeverStarted | State::Stopped, Verb::Migrate) => {
            Some("on no host")
        }
        (Storage::Local, State::WithSnapshot, Verb::Migrate | Verb::Drain) => {
            Some("stop the VM and migrate it")
        }
        (Storage::Ceph, State::WithSnapshot, Verb::Move) => Some("delete them first"),
        (_, State::WithSnapshot, Verb::Move) => Some("only move while the VM is off"),
        _ => None,
    }
}

fn run(cells: impl IntoIterator<Item = Cell>) -> anyhow::Result<()> {
    let (fleet, cells) = (subject::cluster()?, Vec::from_iter(cells));
    let ceph = cells.iter().any(|cell| cell.1 == Storage::Ceph).then(|| Ceph::start(&fleet)).transpose()?;
    ceph.iter().try_for_each(|ceph| ceph.create_pool(&fleet, "ceph", 2))?;
    for (number, cell @ Cell(origin, storage, state, verb)) in cells.into_iter().enumerate() {
        let check = || {
            let mut subject =
                Subject::create_with(&fleet, ceph.as_ref(), &format!("vm{number}"), origin, storage)?;
            subject.enter(state)?;
            if state == State::CopyingBehind {
                return filling::check(subject, storage, verb);
            }
            verbs::check(subject, state, verb, refusal(storage, state, verb))
        };
        check().with_context(|| format!("{cell:?}"))?;
    }
    Ok(())
}

#[test]
fn real_qemu_a_few_cells() -> anyhow::Result<()> {
    run([
        Cell(Origin::Import, Storage::Local, State::NeverStarted, Verb::Backup),
        Cell(Origin::Import, Storage::Local, State::Running, Verb::Drain),
        Cell(Origin::Flags, Storage::Local, State::WithSnapshot, Verb::Migrate),
        Cell(Origin::Flags, Storage::Shared, State::NeverStarted, Verb::Revert),
        Cell(Origin::Flags, Storage::Shared, State::CopyingBehind, Verb::Migrate),
    ])
}

mod long {
    use std::collections::BTreeSet;

    use super::*;

    const ORIGINS: [Origin; 6] = [
        Origin::Flags,
        Origin::Template,
        Origin::Clone,
        Origin::Restore,
        Origin::Import,
        Origin::VirtInstall,
    ];
    const STATES: [State; 5] =
        [State::NeverStarted, State::Running, State::Stopped, State::WithSnapshot, State::CopyingBehind];
    const VERBS: [Verb; 9] = [
        Verb::Migrate,
        Verb::Drain,
        Verb::Revert,
        Verb::Backup,
        Verb::Clone,
        Verb::Grow,
        Verb::Move,
        Verb::Export,
        Verb::Delete,
    ];

    /// Every verb on each kind of storage, with the origins in turn.
    fn cells(state: State) -> impl Iterator<Item = Cell> {
        let cell = move |verb: Verb, storage: Storage| {
            Cell(
                ORIGINS[(2 * state as usize + storage as usize + verb as usize) % ORIGINS.len()],
                storage,
                state,
                verb,
            )
        };
        VERBS.into_iter().flat_map(move |verb| {
            [cell(verb, Storage::Local), cell(verb, Storage::Shared), cell(verb, Storage::Ceph)]
        })
    }

    #[test]
    fn every_pair_of_values_has_a_cell() {
        let values =
            |Cell(origin, storage, state, verb)| [origin as u8, storage as u8, state as u8, verb as u8];
        let sizes = [ORIGINS.len(), 3, STATES.len(), VERBS.len()];
        for (a, b) in [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)] {
            let pairs: BTreeSet<_> =
                STATES.into_iter().flat_map(cells).map(values).map(|cell| (cell[a], cell[b])).collect();
            assert_eq!(pairs.len(), sizes[a] * sizes[b], "columns {a} and {b}");
        }
    }

    #[test]
    fn real_qemu_never_started() -> anyhow::Result<()> {
        run(cells(State::NeverStarted).filter(|cell| cell.1 != Storage::Ceph))
    }

    #[test]
    fn real_qemu_running() -> anyhow::Result<()> {
        run(cells(State::Running).filter(|cell| cell.1 != Storage::Ceph))
    }

    #[test]
    fn real_qemu_stopped() -> anyhow::Result<()> {
        run(cells(State::Stopped).filter(|cell| cell.1 != Storage::Ceph))
    }

    #[test]
    fn real_qemu_with_a_snapshot() -> anyhow::Result<()> {
        run(cells(State::WithSnapshot).filter(|cell| cell.1 != Storage::Ceph))
    }

    /// Each of these cells also makes two backups and a restore, so a test takes half as many of them.
    fn copying_behind(storage: Storage) -> impl Iterator<Item = Cell> {
        cells(State::CopyingBehind).filter(move |cell| cell.1 == storage)
    }

    #[test]
    fn real_qemu_copying_behind_on_a_host() -> anyhow::Result<()> {
        run(copying_behind(Storage::Local))
    }

    #[test]
    fn real_qemu_copying_behind_on_a_share() -> anyhow::Result<()> {
        run(copying_behind(Storage::Shared))
    }

    #[test]
    fn real_qemu_copying_behind_on_ceph_first_verbs() -> anyhow::Result<()> {
        run(copying_behind(Storage::Ceph).take(VERBS.len() / 2))
    }

    #[test]
    fn real_qemu_copying_behind_on_ceph_last_verbs() -> anyhow::Result<()> {
        run(copying_behind(Storage::Ceph).skip(VERBS.len() / 2))
    }

    #[test]
    fn real_qemu_never_started_on_ceph() -> anyhow::Result<()> {
        run(cells(State::NeverStarted).filter(|cell| cell.1 == Storage::Ceph))
    }

    #[test]
    fn real_qemu_running_on_ceph() -> anyhow::Result<()> {
        run(cells(State::Running).filter(|cell| cell.1 == Storage::Ceph))
    }

    #[test]
    fn real_qemu_stopped_on_ceph() -> anyhow::Result<()> {
        run(cells(State::Stopped).filter(|cell| cell.1 == Storage::Ceph))
    }

    #[test]
    fn real_qemu_with_a_snapshot_on_ceph() -> anyhow::Result<()> {
        run(cells(State::WithSnapshot).filter(|cell| cell.1 == Storage::Ceph))
    }
}
