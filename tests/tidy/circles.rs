//! The top modules of a crate must depend on each other in only one direction. Then each can be read and changed without those that depend
//! on it.
//!
//! A module is a file or folder of `src` with everything in it. Dependencies of `lib.rs` and `main.rs`, and those of tests, do not count.

use std::collections::{BTreeMap, BTreeSet};

use crate::Finding;
use crate::facts::{self, Kind};
use crate::rules::Subject;
use crate::tree::File;

pub(crate) const CIRCLE: &str = "circle";

/// The file to correct if the list of known circles is out of date.
const THIS_FILE: &str = "tests/tidy/circles.rs";

/// Top modules whose own modules must depend on each other in one direction too.
const NESTED: [(&str, &str); 1] = [("cli/commands", "verbs")];

/// An accepted circle with all of its modules. No other module may join it.
pub(crate) struct Known {
    /// Folder of the crate.
    pub(crate) folder: &'static str,
    pub(crate) modules: &'static [&'static str],
}

/// Accepted circles: none so far. An entry needs a reason, and must be removed when the circle no longer exists.
pub(crate) const KNOWN: &[Known] = &[];

/// Other modules of the crate that a module uses, each with the position of its first use.
type Names = BTreeMap<String, (String, usize)>;

pub(crate) fn check(files: &[File], known: &[Known]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (folder, modules) in &crates(files) {
        let reached: BTreeMap<&str, BTreeSet<&str>> =
            modules.keys().map(|module| (module.as_str(), reached(modules, module))).collect();
        let leads = |from: &str, to: &str| reached.get(from).is_some_and(|reached| reached.contains(to));
        let known: Vec<&Known> = known.iter().filter(|known| known.folder == folder).collect();
        for (from, names) in modules {
            for (to, (file, line)) in names {
                let has = |known: &&Known, name: &str| known.modules.contains(&name);
                let stays = known.iter().any(|known| has(known, from) && has(known, to));
                if leads(to, from) && !stays {
                    let what = format!("{from} names {to}, and {to} leads back to {from}");
                    findings.push(Finding { file: file.clone(), line: *line, rule: CIRCLE, what });
                }
            }
        }
        for module in known.iter().flat_map(|known| known.modules).filter(|module| !leads(module, module)) {
            let what = format!("{module} of {folder} is in no circle any more: take it out of `KNOWN`");
            findings.push(Finding { file: THIS_FILE.to_owned(), line: 1, rule: CIRCLE, what });
        }
    }
    findings
}

/// Everything that a module depends on, also indirectly.
fn reached<'m>(modules: &'m BTreeMap<String, Names>, from: &str) -> BTreeSet<&'m str> {
    let mut found = BTreeSet::new();
    let mut open = vec![from];
    while let Some(module) = open.pop() {
        for next in modules.get(module).into_iter().flat_map(Names::keys) {
            if found.insert(next.as_str()) {
                open.push(next);
            }
        }
    }
    found
}

/// The modules of each crate, by its folder.
fn crates(files: &[File]) -> BTreeMap<String, BTreeMap<String, Names>> {
    let mut crates: BTreeMap<String, BTreeMap<String, Names>> = BTreeMap::new();
    let mut only_tested = Vec::new();
    for file in files {
        let subject = Subject { path: &file.path, text: &file.text };
        let Some((folder, module)) = place(&file.path).filter(|_| !subject.is_test()) else { continue };
        // Another rule reports files that cannot be parsed.
        let Ok(facts) = facts::read(&file.text) else { continue };
        if matches!(module[..], ["lib" | "main"]) {
            let tests = facts.facts.into_iter().filter(|fact| fact.kind == Kind::Module && fact.in_test);
            only_tested.extend(tests.map(|fact| (folder.to_owned(), fact.name)));
            continue;
        }
        let is_nested = NESTED.contains(&(folder, module[0]));
        for (depth, own) in module.iter().enumerate().take(1 + usize::from(is_nested)) {
            let parent = &module[..depth];
            let siblings = crates.entry([&[folder], parent].concat().join("/src/")).or_default();
            let names = siblings.entry((*own).to_owned()).or_default();
            for fact in subject.shipped(&facts).filter(|fact| fact.kind == Kind::Path) {
                if let Some(to) = leads_to(&fact.name, &module, parent).filter(|to| to != own) {
                    names.entry(to.to_owned()).or_insert_with(|| (file.path.clone(), fact.line));
                }
            }
        }
    }
    for (folder, module) in &only_tested {
        if let Some(modules) = crates.get_mut(folder) {
            modules.remove(module);
        }
    }
    crates
}

/// The folder of a file's crate, and its module there: `agent/src/session/live.rs` is `session::live` of `agent`.
fn place(path: &str) -> Option<(&str, Vec<&str>)> {
    let (folder, file) = path.strip_suffix(".rs")?.split_once("/src/")?;
    Some((folder, file.strip_suffix("/mod").unwrap_or(file).split('/').collect()))
}

/// The module directly below `parent` that a path in `module` leads to.
fn leads_to<'a>(path: &'a str, module: &[&'a str], parent: &[&str]) -> Option<&'a str> {
    let parts: Vec<&str> = path.split("::").collect();
    let absolute = match parts.iter().take_while(|part| **part == "super").count() {
        0 if parts[0] == "crate" => parts[1..].to_vec(),
        0 => return None,
        ups => [&module[..module.len().checked_sub(ups)?], &parts[ups..]].concat(),
    };
    absolute.get(parent.len()).copied().filter(|_| absolute.starts_with(parent))
}
