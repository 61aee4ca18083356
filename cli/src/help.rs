//! What the command line prints when it runs no command: its help in groups, examples, and suggestions.

#[cfg(test)]
mod reference_tests;
mod tips;

use std::ffi::OsString;

use clap::error::ContextKind;
use clap::{Command, CommandFactory as _, FromArgMatches as _};

use crate::command::Cli;
use crate::habits;

const GROUPS: [(&str, &str); 8] = [
    ("Guests", "vm snapshot template image migration timed-action source"),
    ("Storage and networks", "pool volume site network security-group floating-address"),
    ("Hosts and cluster", "host device-class cluster ha balance driver backup restore simulate"),
    ("Monitoring", "portal doctor selftest top alarm advice event task explain notifier support-bundle"),
    ("Users and rights", "login logout whoami user role binding project directory api-token audit"),
    ("Automation", "get apply diff delete libvirt terraform completions"),
    (
        "Installation",
        "init token join leave set-address up down controller agent lease-daemon admin ca context",
    ),
    ("Documentation", "manual errors"),
];

/// The options of `vm create` that `-h` shows, by their long names. It has over a hundred, and `--help` shows them all.
const COMMON_OF_VM_CREATE: &str = "mem-mib cpus disk nic template count user ssh-key user-data os uefi secure-boot tpm \
    vnc guest-agent driver ha host label project start wait";

/// Each is shown in the help of the command that it begins with.
const EXAMPLES: &[&str] = &[
    "init",
    "init --check",
    "init --address 10.0.0.1 --cluster lab",
    "token create --for both",
    "token create --for host --ttl 600",
    "join TOKEN",
    "join --token-file token.txt --check",
    "join TOKEN --name rack1-07 -- --network lan=bridge:br0 --label disk=ssd",
    "leave --check",
    "set-address 10.0.1.5",
    "set-address --controller 10.0.1.5:7400",
    "vm create web --memory 2G --cpus 2 --disk image=debian --nic network=default --start",
    "vm create web-2 --template web --start",
    "vm set web --memory 4G --disk-size vda=+10G",
    "vm list -l tier=front --sort -memory",
    "vm list --host host-2 --state running",
    "vm shutdown web --wait",
    "vm reboot -l tier=front",
    "vm migrate web --to host-2 --wait",
    "vm clone web web-2",
    "snapshot create web before-upgrade --wait",
    "image import debian debian-12-genericcloud-amd64.qcow2",
    "volume create data --pool share --size 100G",
    "network create blue --subnet 10.90.0.0/24",
    "host drain host-2 --wait",
    "event list --vm web --since 2h",
    "manual networks",
];

/// Parses the command line, also in the style of other tools. The error is the help or the refusal.
pub(crate) fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    // Everything else is done only after a failure, so that commands do not pay for it.
    let error = match parse_exactly(arguments) {
        Ok(cli) => return Ok(cli),
        Err(error) => message(arguments).unwrap_or(error),
    };
    if let Some(arguments) = selecting_project(arguments, &error) {
        return parse(&arguments);
    }
    let typed: Option<Vec<_>> =
        arguments.iter().skip(1).map(|word| word.to_str().map(str::to_owned)).collect();
    match typed.filter(|_| error.use_stderr()).and_then(|typed| habits::translate(&Cli::command(), &typed)) {
        Some(translation) if translation.is_exact => {
            let words = translation.words.into_iter().map(Into::into);
            let arguments: Vec<_> = arguments.iter().take(1).cloned().chain(words).collect();
            parse_exactly(&arguments).or_else(|error| match selecting_project(&arguments, &error) {
                Some(selecting) => parse(&selecting).inspect(|_| remark_on_move(&arguments)),
                None => Err(message(&arguments).unwrap_or(error)),
            })
        }
        Some(translation) => Err(tips::suggest(error, &translation)),
        None => Err(error),
    }
}

fn parse_exactly(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let matches = Cli::command().try_get_matches_from(arguments)?;
    let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut Cli::command()))?;
    Ok(Cli { matches, ..cli })
}

/// Turns `--project` into `--in-project` where the command lacks it. It cannot be an alias, because `vm set --project` moves a VM.
fn selecting_project(arguments: &[OsString], error: &clap::Error) -> Option<Vec<OsString>> {
    error.get(ContextKind::InvalidArg).filter(|unknown| unknown.to_string() == "--project")?;
    let mut arguments = arguments.to_vec();
    let option =
        arguments.iter_mut().find(|one| one.to_string_lossy().split('=').next() == Some("--project"))?;
    *option = option.to_str()?.replacen("--", "--in-", 1).into();
    Some(arguments)
}

/// `vm move --project` migrates within that project, as it did in release 0.5.
fn remark_on_move(translated: &[OsString]) {
    if translated.windows(2).any(|words| words == ["vm", "migrate"]) {
        dunlin_commands::output::remark(
            "note: this moves a VM to another host; for another project, run `dunlin vm transfer VM --to PROJECT`",
        );
    }
}

fn message(arguments: &[OsString]) -> Option<clap::Error> {
    command().try_get_matches_from(arguments).err().map(tips::without_misleading)
}

fn command() -> Command {
    let program = Cli::command();
    // Programs read the commands from `Commands:` to the next empty line, so the groups have none between them.
    let groups = GROUPS.map(|(title, nouns)| format!(" {title}\n{}", list(&program, nouns))).concat();
    program
        .help_template(format!(
            "{{about}}\n\n{{usage-heading}} {{usage}}\n\nCommands:\n{groups}\n{{all-args}}"
        ))
        .override_usage("dunlin [OPTIONS] <COMMAND>")
        .mut_subcommands(|noun| {
            let name = noun.get_name().to_owned();
            let noun = noun.hide(true).mut_subcommands(|verb| described(verb, &name));
            if noun.has_subcommands() { noun } else { with_examples(noun, &name) }
        })
}

/// These commands, as clap lists them.
fn list(program: &Command, nouns: &str) -> String {
    let nouns = nouns.split(' ').filter_map(|name| program.find_subcommand(name));
    let nouns = nouns.enumerate().map(|(place, noun)| noun.clone().display_order(place));
    Command::new("group")
        .subcommands(nouns)
        .disable_help_subcommand(true)
        .help_template("{subcommands}")
        .render_help()
        .to_string()
}

/// Adds the examples of a verb, and describes the argument that names its object.
fn described(verb: Command, noun: &str) -> Command {
    let object = noun.replace("vm", "VM").replace("api", "API").replace('-', " ");
    let path = format!("{noun} {}", verb.get_name());
    let verb = verb.mut_subcommands(|inner| described(inner, noun)).mut_args(|argument| {
        match (argument.get_id().as_str(), argument.get_help()) {
            ("name", None) => argument.help(format!("Name of the {object}")),
            ("names", None) => argument.help(format!("Names of the {object}s")),
            _ => argument,
        }
    });
    let verb = if path == "vm create" { with_only_common(verb, COMMON_OF_VM_CREATE) } else { verb };
    with_examples(verb, &path)
}

/// Leaves all other options out of `-h`, whose own line points to `--help`.
fn with_only_common(verb: Command, common: &str) -> Command {
    verb.mut_args(|argument| {
        let is_rare = argument.get_long().is_some_and(|long| !common.split(' ').any(|name| name == long));
        if is_rare { argument.hide_short_help(true) } else { argument }
    })
}

/// Adds the examples that begin with these words.
fn with_examples(command: Command, path: &str) -> Command {
    let begins = |line: &&&str| format!("{line} ").starts_with(&format!("{path} "));
    let examples: String = EXAMPLES.iter().filter(begins).flat_map(|line| ["\n  dunlin ", line]).collect();
    if examples.is_empty() { command } else { command.after_help(format!("Examples:{examples}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output(line: &str) -> Option<String> {
        parse(&format!("dunlin {line}").split(' ').map(Into::into).collect::<Vec<_>>())
            .err()
            .map(|error| error.to_string())
    }

    #[test]
    fn every_command_is_in_one_group() {
        let help = output("--help").unwrap();
        for noun in Cli::command().get_subcommands().filter(|noun| !noun.is_hide_set()).map(Command::get_name)
        {
            assert_eq!(help.matches(&format!("\n  {noun} ")).count(), 1, "{noun}: {help}");
        }
    }

    #[test]
    fn the_short_help_of_vm_create_fits_on_two_screens() {
        let [short, long] = ["-h", "--help"].map(|flag| output(&format!("vm create {flag}")).unwrap());
        assert!(short.lines().count() <= 100, "{short}");
        for option in COMMON_OF_VM_CREATE.split(' ') {
            assert!(short.contains(&format!("--{option}")), "{option}: {short}");
        }
        assert!(!short.contains("--numa-nodes") && long.contains("--numa-nodes"));
    }

    #[test]
    fn every_argument_is_described() {
        fn undescribed(command: &Command) -> Vec<String> {
            let own = command
                .get_arguments()
                .filter(|argument| argument.get_help().is_none())
                .map(|argument| argument.get_id().to_string());
            own.chain(command.get_subcommands().flat_map(undescribed))
                .map(|rest| format!("{} {rest}", command.get_name()))
                .collect()
        }
        assert_eq!(undescribed(&command()), [""; 0]);
    }

    #[test]
    fn examples_parse_and_are_shown() {
        for example in EXAMPLES {
            assert_eq!(output(example), None);
            let before_trailing = example.split(" -- ").next().unwrap();
            assert!(output(&format!("{before_trailing} --help")).unwrap().contains(example), "{example}");
        }
    }

    #[test]
    fn tips_name_the_right_command_or_nothing() {
        for (line, expected) in [
            ("vm snapshot web a;b", &["use `dunlin snapshot create web 'a;b'`"][..]),
            ("snapshot craete web", &["a similar subcommand exists: 'create'"]),
            ("vm set web --memroy 1G", &["a similar argument exists: '--memory'"]),
            ("vm replicate web", &[]),
            ("vm start web --paused", &[]),
        ] {
            let refusal = output(line).unwrap();
            let tips: Vec<_> = refusal.lines().filter_map(|line| line.strip_prefix("  tip: ")).collect();
            assert_eq!(tips, expected, "{refusal}");
        }
    }

    #[test]
    fn no_destructive_verb_is_suggested() {
        let refusal = output("vm restrat web").unwrap();
        assert!(
            refusal.contains("'restart'") && !refusal.contains("'destroy'") && !refusal.contains("'reset'"),
            "{refusal}"
        );
    }
}
