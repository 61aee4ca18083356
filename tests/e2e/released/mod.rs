//! Tests that everything in earlier releases still exists. `tests/released` lists it in sorted lines, in one file for each of three
//! interfaces. [`surface`] makes the same lines for the current version.

mod store;
mod surface;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use dunlin_tests::fleet;

type Lines = BTreeSet<String>;

/// The folder with a subfolder for each release.
fn released() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released")
}

/// The lines of this version. With `rest_then`, the schemas of the REST API have only the names that are in those lines.
fn today(commands: &Lines, rest_then: Option<&Lines>) -> anyhow::Result<[(&'static str, Lines); 3]> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let api = serde_json::from_str(&std::fs::read_to_string(root.join("docs/openapi.json"))?)?;
    let api = rest_then.map(|then| surface::with_names_of(then, &api)).unwrap_or(api);
    Ok([
        ("commands.txt", commands.clone()),
        ("rest.txt", surface::rest(&api)),
        ("protobuf.txt", surface::protobuf(&root.join("proto/dunlin/v1"))?),
    ])
}

/// Every command, option, route, field, value and protobuf number of every release still exists and means the same, and no request needs
/// more fields than before. With `DUNLIN_RELEASE=0.5` the current lines are written for that release.
#[test]
fn nothing_released_is_gone() -> anyhow::Result<()> {
    // Read once for all releases: it runs the program for every command.
    let commands = surface::commands(&fleet::binary()?)?;
    if let Some(name) = std::env::var_os("DUNLIN_RELEASE") {
        let folder = released().join(name);
        std::fs::create_dir_all(&folder)?;
        for (file, lines) in &today(&commands, None)? {
            std::fs::write(
                folder.join(file),
                lines.iter().fold(String::new(), |all, line| all + line + "\n"),
            )?;
        }
    }
    let mut broken = String::new();
    for folder in std::fs::read_dir(released())? {
        let folder = folder?.path();
        let release = folder.file_name().context("a name")?.display().to_string();
        let then = |file: &str| -> anyhow::Result<Lines> {
            let text =
                std::fs::read_to_string(folder.join(file)).with_context(|| format!("{release}/{file}"))?;
            Ok(text.lines().map(str::to_owned).collect())
        };
        for (file, lines) in &today(&commands, Some(&then("rest.txt")?))? {
            for line in broken_promises(&then(file)?, lines) {
                writeln!(broken, "{release}/{file}: {line}")?;
            }
        }
    }
    ensure!(broken.is_empty(), "programs written against a release would fail:\n{broken}");
    Ok(())
}

/// Lines that are missing now, and new fields that old requests do not have.
fn broken_promises(then: &Lines, now: &Lines) -> Vec<String> {
    let gone = then.difference(now).filter(|line| !line.starts_with(surface::NEEDS));
    let gone = gone.map(|line| format!("gone: {line}"));
    let is_old = |line: &&String| {
        let what = line.strip_prefix(surface::NEEDS)?;
        let (whole, _) = what.rsplit_once(['.', ' '])?;
        then.iter()
            .any(|line| line.strip_prefix(whole).is_some_and(|rest| rest.starts_with([':', ' ', '.'])))
            .then_some(())
    };
    let needed =
        now.difference(then).filter(|line| is_old(line).is_some()).map(|line| format!("new: {line}"));
    gone.chain(needed).collect()
}

/// The comparison finds both kinds of difference.
#[test]
fn broken_promises_are_found() {
    let lines = |all: &[&str]| all.iter().map(|line| (*line).to_owned()).collect::<Lines>();
    let then = lines(&["Vm: object", "Vm.cpus: integer", "needs Vm.name"]);
    let with = |more: &str| then.iter().cloned().chain([more.to_owned()]).collect::<Lines>();
    assert_eq!(broken_promises(&then, &with("Vm.color: string")), [""; 0]);
    assert_eq!(broken_promises(&then, &with("needs Host.name")), [""; 0]);
    assert_eq!(broken_promises(&then, &with("needs Vm.cpus")), ["new: needs Vm.cpus"]);
    assert_eq!(
        broken_promises(&then, &lines(&["Vm: object", "Vm.cpus: string"])),
        ["gone: Vm.cpus: integer"]
    );
}
