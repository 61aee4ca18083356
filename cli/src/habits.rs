//! Translates command lines in the style of virsh, Proxmox VE, govc and kubectl. Only lines that have failed to parse get here.
//!
//! ```text
//!   readings: as typed, noun first, verb first, about a VM --> a row of commands.txt, or our own verb --> its options --> run, or suggest
//! ```
//! An exact equivalent is run. A rough one is only suggested, and so is one that stops guests or loses data unless it was plainly named.

mod arguments;
mod table;
#[cfg(test)]
mod tests;

use clap::error::ErrorKind;
use clap::{Arg, Command};

use self::arguments::{Arguments, Target, is_option};
use self::table::{COMMANDS, NOUNS, Row, VERBS};

/// Programs whose names may be left in front of a pasted command.
const TOOLS: [&str; 6] = ["virsh", "govc", "kubectl", "virtctl", "pveum", "sso"];
/// Verbs that lose data or stop guests.
const DESTRUCTIVE: &str = "delete rm delete-backup destroy power-off stop shutdown reset discard-disk remove revert restore revoke fence off \
                           confirm-off down leave";

pub(crate) fn is_destructive(verb: &str) -> bool {
    DESTRUCTIVE.split(' ').any(|destructive| destructive == verb)
}

/// A command line in our own words.
#[derive(Debug, Default)]
pub(crate) struct Translation {
    /// Empty: there is no such command.
    pub(crate) words: Vec<String>,
    /// It may be run without asking.
    pub(crate) is_exact: bool,
    pub(crate) notes: Vec<&'static str>,
}

/// How the first words of a line are understood.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reading {
    /// `node rm a`
    NounFirst,
    /// `vm.info`, `pool-list`, `describe vm web`, `start web`
    Rearranged,
    /// `snapshot web`: about a VM, although the first word is a command of its own.
    Doubtful,
}

/// Translates the arguments after the name of the program. None: no habit explains them.
pub(crate) fn translate(program: &Command, typed: &[String]) -> Option<Translation> {
    let (globals, line) = typed.split_at(leading_options(program, typed));
    let resolved =
        readings(program, line).into_iter().filter_map(|(reading, words)| resolve(program, reading, &words));
    let mut found: Vec<_> = resolved.collect();
    let best = found.iter().position(|one| !one.is_exact || parse_error(program, &one.words).is_none());
    // Otherwise the first that got anywhere: its error shows the usage of the right command.
    let mut translation = found.swap_remove(best.or_else(|| found.iter().position(|one| one.words != line))?);
    if !translation.words.is_empty() {
        translation.words.splice(..0, globals.iter().cloned());
    }
    Some(translation)
}

fn parse_error(program: &Command, words: &[String]) -> Option<ErrorKind> {
    let error = program.clone().no_binary_name(true).try_get_matches_from(words).err();
    error.filter(clap::Error::use_stderr).map(|error| error.kind())
}

/// How many words are global options and their values.
fn leading_options(program: &Command, words: &[String]) -> usize {
    let (root, mut count) = (Target::of(program, &words[..0]), 0);
    while let Some(word) = words.get(count)
        && let Some(option) = word.split('=').next().and_then(|name| root.option(name))
    {
        count += if option.get_action().takes_values() && !word.contains('=') { 2 } else { 1 };
    }
    count.min(words.len())
}

/// Our name for a noun, in the singular or plural.
fn noun(program: &Command, word: &str) -> Option<String> {
    let word = word.to_lowercase();
    [Some(&*word), word.strip_suffix('s')].into_iter().flatten().find_map(|word| {
        let name = NOUNS.rows().find(|row| row.begins(&[word])).map_or(word, |row| row.target[0]);
        program
            .find_subcommand(name)
            .filter(|noun| noun.has_subcommands())
            .map(|noun| noun.get_name().to_owned())
    })
}

/// The ways to read a line, the most literal first.
fn readings(program: &Command, line: &[String]) -> Vec<(Reading, Vec<String>)> {
    let Some((first, rest)) = line.split_first() else { return Vec::new() };
    let before = |head: &[&str], tail: &[String]| {
        head.iter().map(|word| (*word).to_owned()).chain(tail.iter().cloned()).collect::<Vec<_>>()
    };
    let is_ours = program.find_subcommand(first).is_some();
    let mut all = vec![(Reading::NounFirst, line.to_vec())];
    let inner = match first.split_once('-').filter(|(head, _)| noun(program, head).is_some()) {
        _ if TOOLS.contains(&first.as_str()) => Some(rest.to_vec()),
        _ if first.contains('.') => Some(before(&first.split('.').collect::<Vec<_>>(), rest)),
        Some((head, verb)) if noun(program, first).is_none() => Some(before(&[head, verb], rest)),
        _ => None,
    };
    if let Some(inner) = inner {
        let sure = readings(program, &inner).into_iter().filter(|(reading, _)| *reading != Reading::Doubtful);
        all.extend(sure.map(|(_, words)| (Reading::Rearranged, words)));
        return all;
    }
    if let Some(ours) = noun(program, first) {
        if ours != *first
            && rest.first().is_none_or(|next| is_option(next) && !["-h", "--help"].contains(&next.as_str()))
        {
            all.push((Reading::NounFirst, before(&[&ours, "list"], rest)));
        }
        all.push((Reading::NounFirst, before(&[&ours], rest)));
    } else if let Some((second, rest)) = rest.split_first() {
        // kubectl also takes `vm/web`.
        let mut object = second.splitn(2, '/');
        if let Some(ours) = object.next().and_then(|kind| noun(program, kind)) {
            all.push((
                Reading::Rearranged,
                before(&[&*ours, first].into_iter().chain(object).collect::<Vec<_>>(), rest),
            ));
            // In `drain node a`, the noun is not the name of an object.
            if !is_ours {
                all.reverse();
            }
            return all;
        }
    }
    let is_name = |word: &String| !is_option(word) && !word.contains(['.', '/']);
    if !is_ours || rest.first().is_some_and(is_name) && Target::of(program, line).path.len() == 1 {
        all.push((if is_ours { Reading::Doubtful } else { Reading::Rearranged }, before(&["vm"], line)));
    }
    all
}

fn resolve(program: &Command, reading: Reading, words: &[String]) -> Option<Translation> {
    let by_table = |words: &[String]| COMMANDS.rows().find_map(|row| by_row(program, &row, reading, words));
    if let Some(found) = by_table(words) {
        return Some(found);
    }
    let (mut words, mut is_exact) = (words.to_vec(), reading != Reading::Doubtful);
    let mut target = Target::of(program, &words);
    let depth = target.path.len();
    let has = |verb: &str| depth > 0 && target.command.find_subcommand(verb).is_some();
    if let Some(row) = VERBS.rows().find(|row| row.begins(&words[depth..]) && has(row.target[0])) {
        row.target[0].clone_into(&mut words[depth]);
        is_exact &= row.is_exact;
        if let Some(found) = by_table(&words) {
            return Some(Translation { is_exact: is_exact && found.is_exact, ..found });
        }
        target = Target::of(program, &words);
    }
    if target.command.has_subcommands() {
        let is_noun = depth > 0 && reading == Reading::NounFirst;
        return is_noun.then_some(Translation { words, is_exact, notes: Vec::new() });
    }
    let rest = &words[target.path.len()..];
    let arguments = Arguments::read(&target, rest);
    let is_synonym = target.path.len() > depth || reading == Reading::Rearranged;
    if is_synonym && target.command.get_name() == "show" && lacks_object(&target, &arguments) {
        let list = Target::of(program, &[&*target.path[0], "list"]);
        return Some(assemble(&list, list.path.clone(), Arguments::read(&list, rest), is_exact));
    }
    let is_plain = reading == Reading::NounFirst && !arguments.is_translated;
    is_exact &= is_plain || !is_destructive(target.command.get_name());
    Some(assemble(&target, target.path.clone(), arguments, is_exact))
}

fn lacks_object(target: &Target<'_>, arguments: &Arguments) -> bool {
    arguments.positionals.is_empty() && target.command.get_positionals().any(Arg::is_required_set)
}

fn by_row(program: &Command, row: &Row, reading: Reading, words: &[String]) -> Option<Translation> {
    let mut rest = row.begins(words).then(|| words[row.words.len()..].to_vec())?;
    if row.option.is_some() {
        rest.remove(rest.iter().position(|word| row.has_option(word.trim_end_matches("=true")))?);
    }
    if row.target.is_empty() {
        return Some(Translation { notes: row.note.into_iter().collect(), ..Translation::default() });
    }
    let target = Target::of(program, &row.target);
    let mut arguments = Arguments::read(&target, &rest);
    arguments.notes.extend(row.note);
    let takes_positionals =
        row.target.len() == target.path.len() && target.command.get_positionals().next().is_some();
    let values = if takes_positionals { Vec::new() } else { std::mem::take(&mut arguments.positionals) };
    let fits = values.len() == row.placeholders.len();
    let repeats_option =
        arguments.options.iter().any(|word| is_option(word) && row.target.contains(&word.as_str()));
    // A command of our own is reinterpreted only if it has just the shape of the row.
    if Target::of(program, words).path.len() == row.words.len() && (!fits || repeats_option) {
        return None;
    }
    // `status web` is not about the cluster.
    if row.is_exact && row.placeholders.is_empty() && !fits {
        return None;
    }
    let is_exact = row.is_exact && fits && reading != Reading::Doubtful;
    if repeats_option && !is_exact {
        arguments.options.clear();
    }
    Some(assemble(&target, row.fill(&values), arguments, is_exact))
}

/// A suggestion leaves out what the command does not take. In a line that is run it stays, and is refused.
fn assemble(target: &Target<'_>, head: Vec<String>, arguments: Arguments, is_exact: bool) -> Translation {
    let Arguments { mut positionals, options, mut unknown, trailing, is_rough, notes, .. } = arguments;
    let is_exact = is_exact && !is_rough;
    if !is_exact {
        unknown.clear();
        if !target.command.get_positionals().any(|one| matches!(one.get_action(), clap::ArgAction::Append)) {
            positionals.truncate(target.command.get_positionals().count());
        }
    }
    Translation { words: [head, positionals, options, unknown, trailing].concat(), is_exact, notes }
}
