//! Makes docs/commands.md from the help, and holds the committed page against it.

use clap::{Arg, Command};

use super::{GROUPS, command};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/commands.md");
const INTRODUCTION: &str = "# Command reference

Every command with its options, generated from `dunlin --help`. Many commands of virsh, Proxmox VE, govc and kubectl
[work too](habits.md). [Errors](errors.md) lists the exit statuses.";

#[test]
fn the_committed_document_is_the_help() {
    let page = page();
    if std::env::var_os("DUNLIN_BLESS").is_some() {
        std::fs::write(PAGE, &page).unwrap();
    }
    let committed = std::fs::read_to_string(PAGE).unwrap_or_default();
    assert!(committed == page, "docs/commands.md is out of date: run this test with DUNLIN_BLESS=1");
}

fn page() -> String {
    let mut program = command().disable_help_subcommand(true);
    program.build();
    let index = GROUPS.map(|(title, nouns)| {
        let links: Vec<_> = nouns.split(' ').map(|noun| format!("[{noun}](#dunlin-{noun})")).collect();
        format!("\n| {title} | {} |", links.join(", "))
    });
    let mut blocks = vec![
        INTRODUCTION.to_owned(),
        format!("| group | commands |\n| --- | --- |{}", index.concat()),
        "## Global options".to_owned(),
    ];
    blocks.extend(table(program.get_arguments().filter(|argument| argument.is_global_set())));
    for noun in GROUPS.iter().flat_map(|(_, nouns)| nouns.split(' ')) {
        section(program.find_subcommand_mut(noun).unwrap(), "##", &mut blocks);
    }
    blocks.join("\n\n") + "\n"
}

fn section(command: &mut Command, level: &str, blocks: &mut Vec<String>) {
    blocks.push(format!("{level} {}", command.get_bin_name().unwrap()));
    blocks.extend(command.get_long_about().or(command.get_about()).map(|about| escaped(&about.to_string())));
    blocks.extend(command.get_visible_aliases().map(|alias| format!("Alias: `{alias}`")));
    let arguments = table(command.get_arguments().filter(|argument| !argument.is_global_set()));
    if arguments.is_some() || !command.has_subcommands() {
        let examples = command.get_after_help().map(|examples| format!("\n\n{examples}")).unwrap_or_default();
        blocks.push(format!("```text\n{}{examples}\n```", command.render_usage()));
    }
    blocks.extend(arguments);
    for verb in command.get_subcommands_mut().filter(|verb| !verb.is_hide_set()) {
        section(verb, "###", blocks);
    }
}

fn table<'a>(arguments: impl Iterator<Item = &'a Arg>) -> Option<String> {
    let rows: String =
        arguments.filter(|one| !one.is_hide_set() && one.get_id() != "help").map(row).collect();
    (!rows.is_empty()).then(|| format!("| argument | meaning |\n| --- | --- |{rows}"))
}

fn row(argument: &Arg) -> String {
    let short = argument.get_short().map(|short| format!("-{short}"));
    let aliases = argument.get_visible_aliases().into_iter().flatten().map(|alias| format!("--{alias}"));
    let names: Vec<_> = short.into_iter().chain([argument.to_string()]).chain(aliases).collect();
    let mut help = vec![argument.get_long_help().or(argument.get_help()).unwrap().to_string()];
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values: Vec<_> = values
            .iter()
            .filter(|value| !value.is_hide_set())
            .map(clap::builder::PossibleValue::get_name)
            .collect();
        help.extend(
            (!values.is_empty() && !argument.is_hide_possible_values_set())
                .then(|| format!("[values: {}]", values.join(", "))),
        );
        let defaults = argument.get_default_values().iter().filter(|_| !argument.is_hide_default_value_set());
        help.extend(defaults.map(|value| format!("[default: {}]", value.display())));
    }
    help.extend(argument.get_env().map(|name| format!("[env: {}]", name.display())));
    let help = escaped(&help.join(" "))
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect::<Vec<_>>()
        .join("<br>");
    format!("\n| `{}` | {} |", names.join("`, `").replace('|', r"\|"), help.replace('|', r"\|"))
}

/// Escapes what Markdown would take for markup, outside of code spans.
fn escaped(text: &str) -> String {
    let parts = text.split('`').enumerate();
    let parts = parts.map(|(index, part)| {
        if index % 2 == 0 { part.replace('<', "&lt;").replace('*', r"\*") } else { part.to_owned() }
    });
    parts.collect::<Vec<_>>().join("`")
}
