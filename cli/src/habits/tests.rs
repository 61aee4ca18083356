//! Holds the tables against the real commands, and checks what becomes of typical guesses.

use clap::CommandFactory as _;

use super::table::OPTIONS;
use super::*;
use crate::command::Cli;

/// `=`: the translation is run. `~`: it is suggested.
const GUESSES: &str = "\
version = --version
node list = host list
nodes = host list
storage status = pool list
cluster status = cluster show
cluster-info = cluster show
-o json get nodes = -o json host list
get vms -A = get vms
get node/a -o yaml = host show a -o yaml
describe vm web = vm show web
start web --wait = vm start web --wait
list --all = vm list
virsh dominfo web = vm show web
net-list --all = network list
vm.power -on web = vm start web
vm.info -json web = vm show web --output json
vm.clone copy -vm web = vm clone web copy
qm migrate web b --online 1 = vm migrate web --to b
vm migrate web --live = vm migrate web
vm move web --host b = vm migrate web --to b
vm set web --cores 2 --onboot 0 = vm set web --cpus 2 --no-autostart
label node a disk=SSD = host set a --label disk=SSD
vm snapshots web = snapshot list web
image rm old = image delete old
config use-context lab = context use lab
vm delete web --typo = vm delete web --typo
vm list --all-projects = vm list
project usage shop = project show shop
user reset-2fa ada ~ user two-factor reset ada
vm backup web --name x ~ vm backup web --description x
vm snapshot web before ~ snapshot create web before
snapshot web before ~ snapshot create web before
vm resize web vda +1G ~ vm set web --disk-size vda=+1G
setvcpus web ~ vm set web --cpus COUNT
vm create web --net0 virtio,bridge=br0 ~ vm create web --nic network=NETWORK
apply -f a --dry-run=client ~ apply -f a --dry-run
exec web -- ls -l ~ vm guest exec web -- ls -l
cordon node a = host cordon a
create web.xml ~ vm create web.xml
stop web ~ vm shutdown web
delete vm web ~ vm delete web
qm destroy web --skiplock 1 ~ vm delete web
vm.destroy web ~ vm delete web
vm stop web --force ~ vm destroy web
snapshot revert --vm web ~ snapshot revert web
snapshot-revert web before ~ snapshot revert web/before";

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

fn all_commands<'a>(program: &'a Command, path: &[&'a str]) -> Vec<Target<'a>> {
    let target = Target::of(program, path);
    let inner = target
        .command
        .get_subcommands()
        .flat_map(|inner| all_commands(program, &[path, &[inner.get_name()]].concat()));
    inner.chain([target]).collect()
}

#[test]
fn guesses_are_run_or_suggested() {
    let program = Cli::command();
    let outcome = |line: &str| {
        let (typed, _) = line.split_once(" = ").or_else(|| line.split_once(" ~ ")).unwrap();
        let unchanged = Translation { words: words(typed), is_exact: true, notes: Vec::new() };
        let found = translate(&program, &words(typed)).unwrap_or(unchanged);
        format!("{typed} {} {}", if found.is_exact { '=' } else { '~' }, found.words.join(" "))
    };
    let wrong: Vec<_> =
        GUESSES.lines().map(|line| (line, outcome(line))).filter(|(line, found)| line != found).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(translate(&program, &words("pause host a")).is_none());
}

#[test]
fn every_suggested_command_exists() {
    let program = Cli::command();
    let notes = COMMANDS.rows().chain(OPTIONS.rows()).filter_map(|row| row.note);
    let quoted =
        notes.flat_map(|note| note.split('`')).filter_map(|part| part.strip_prefix("dunlin ")).map(words);
    for line in COMMANDS.rows().map(|row| row.fill(&[])).filter(|line| !line.is_empty()).chain(quoted) {
        // Placeholders are no valid values, and the user's arguments are missing.
        let Some(error) = parse_error(&program, &line) else { continue };
        let expected =
            [ErrorKind::ValueValidation, ErrorKind::InvalidValue, ErrorKind::MissingRequiredArgument];
        let target = Target::of(&program, &line);
        let has_options = line.iter().all(|word| !is_option(word) || target.option(word).is_some());
        assert!(expected.contains(&error) && has_options, "{line:?}: {error:?}");
    }
}

#[test]
fn every_synonym_leads_somewhere() {
    let program = Cli::command();
    let commands = all_commands(&program, &[]);
    for row in NOUNS.rows().chain(VERBS.rows()) {
        assert!(commands.iter().any(|target| target.command.get_name() == row.target[0]), "{row:?}");
    }
    for row in OPTIONS.rows() {
        assert!(commands.iter().any(|target| target.takes(&row)), "{row:?}");
    }
}

#[test]
fn no_row_runs_a_placeholder_or_a_destructive_verb() {
    for row in COMMANDS.rows().chain(OPTIONS.rows()).filter(|row| row.is_exact) {
        let filled = row.fill(&vec![String::new(); row.placeholders.len()]);
        assert!(
            !filled.iter().any(|word| word.contains(char::is_uppercase) || is_destructive(word)),
            "{row:?}"
        );
    }
}

#[test]
fn odd_words_never_run_a_destructive_verb() {
    let program = Cli::command();
    let odd = ["", "-", "--", ".", "vm.", "vm-", "vm/", "-o", "--vm", "-é=", "virsh", "destroy", "rm"];
    for line in odd.iter().flat_map(|first| odd.map(|second| words(&format!("{first} {second}")))) {
        if let Some(found) = translate(&program, &line).filter(|found| found.is_exact) {
            assert!(!is_destructive(Target::of(&program, &found.words).command.get_name()), "{line:?}");
        }
    }
}

/// The words of all guesses in any order, with some that no table expects.
#[test]
fn no_line_becomes_a_deletion_that_it_did_not_name() {
    let (program, mut dice) = (Cli::command(), dunlin_model::dice::Dice::new(57));
    let lines: Vec<Vec<String>> = GUESSES
        .lines()
        .map(|line| words(line.split(" = ").flat_map(|guess| guess.split(" ~ ")).next().unwrap()))
        .collect();
    let all: Vec<&str> =
        lines.iter().flatten().map(String::as_str).chain(["", "-", "--=", ".", "/", "-é"]).collect();
    for _ in 0..300 {
        let mut line = lines[dice.below(lines.len())].clone();
        let at = dice.below(line.len());
        line.splice(at..at + dice.below(2), [all[dice.below(all.len())].to_owned()]);
        let Some(run) = translate(&program, &line).filter(|translation| translation.is_exact) else {
            continue;
        };
        let is_named = line.iter().any(|word| is_destructive(word));
        assert!(is_named || !run.words.iter().any(|word| is_destructive(word)), "{line:?}: {run:?}");
    }
}
