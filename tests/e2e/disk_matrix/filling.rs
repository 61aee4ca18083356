//! A VM that is copying behind. One chunk of its backup is hidden, so that the state lasts as long as the test wants.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use dunlin_model::vm::Vm;
use dunlin_tests::{eventually, pool};

use super::subject::{CLEANUP_LIMIT, Subject};
use super::{State, Storage, Verb, verbs};

fn chunks(pool: &Path) -> anyhow::Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    for folder in std::fs::read_dir(pool.join("backups/pieces"))? {
        files.extend(std::fs::read_dir(folder?.path())?.flatten().map(|file| file.path()));
    }
    Ok(files)
}

fn await_vm(subject: &Subject<'_>, what: &str, holds: impl Fn(&Vm) -> bool) -> anyhow::Result<()> {
    eventually(what, CLEANUP_LIMIT, || {
        let vm = subject.fleet.vm(&subject.name).map_err(|e| e.to_string())?;
        if holds(&vm) { Ok(()) } else { Err(format!("{:?}", vm.status)) }
    })
}

/// Checks that the verb is refused for now.
fn meet(subject: &Subject<'_>, storage: Storage, verb: Verb) -> anyhow::Result<()> {
    let [from, to] = verbs::hosts(subject)?;
    let line = match verb {
        Verb::Migrate => format!("vm migrate @ --to {to} --wait"),
        Verb::Drain => format!("host drain {from} --wait"),
        Verb::Revert => "snapshot create @ @-early".to_owned(),
        Verb::Backup => "vm backup @ --to share --wait".to_owned(),
        Verb::Clone => "vm clone @ @-early".to_owned(),
        Verb::Grow => "vm set @ --disk-size vda=+4M".to_owned(),
        Verb::Move => {
            format!("vm migrate @ --pool {}", if storage == Storage::Local { "share" } else { "local" })
        }
        Verb::Export => format!("vm export @ {}", subject.fleet.scratch().join("early.ova").display()),
        Verb::Delete => return Ok(()),
    };
    subject.is_refused(&line, "still being copied")?;
    subject.run(&format!("host uncordon {from}"))
}

/// Replaces the stopped VM by one that starts from its backup, and carries the verb out with that.
pub(super) fn check(mut subject: Subject<'_>, storage: Storage, verb: Verb) -> anyhow::Result<()> {
    let (fleet, name) = (subject.fleet, format!("{}-instant", subject.name));
    let (folder, back_up) = (pool::share(fleet, &name, 2)?, format!("vm backup @ --to {name} --wait"));
    subject.run(&back_up)?;
    let earlier = chunks(&folder)?;
    subject.write(5)?;
    subject.run(&back_up)?;
    // A disk in Ceph is written before the start.
    let hidden = if storage == Storage::Ceph { BTreeSet::new() } else { &chunks(&folder)? - &earlier };
    hidden.iter().try_for_each(|chunk| std::fs::rename(chunk, folder.join("hidden")))?;
    subject.run(&format!("vm restore @ --backup latest --as {name} --instant --start --wait"))?;
    let restored = subject.twin(&name);
    subject.delete()?;

    if let Some(chunk) = hidden.first() {
        ensure!(hidden.len() == 1, "{hidden:?}");
        await_vm(&restored, "the copy stalls", |vm| {
            vm.status.fills.values().any(|fill| !fill.progress.problem.is_empty())
        })?;
        meet(&restored, storage, verb)?;
        if verb == Verb::Delete {
            return restored.delete();
        }
        std::fs::rename(folder.join("hidden"), chunk)?;
    }
    await_vm(&restored, "the disk is filled", |vm| vm.status.fills.is_empty())?;
    verbs::check(restored, State::Running, verb, None)
}
