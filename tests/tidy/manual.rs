//! Holds the manual's lists of kinds, checks, feature levels and pages against the code.

use std::collections::BTreeSet;

use dunlin_model::{Kind, Level};

use crate::tree;

fn read(path: &str) -> String {
    std::fs::read_to_string(tree::root().join(path)).expect(path)
}

/// The first cells of the table with this header.
fn first_cells(path: &str, header: &str) -> Vec<String> {
    let page = read(path);
    let rows =
        page.lines().skip_while(|line| *line != header).skip(2).map_while(|line| line.strip_prefix("| "));
    rows.filter_map(|row| Some(row.split_once(" |")?.0.replace('`', ""))).collect()
}

#[test]
fn the_glossary_has_every_kind() {
    let listed = BTreeSet::from_iter(first_cells("docs/glossary.md", "| kind | command | what it is |"));
    assert_eq!(listed, Kind::ALL.iter().map(|kind| format!("{kind:?}")).collect());
}

#[test]
fn troubleshooting_has_every_check_of_the_doctor() {
    let source = read("controller/service/src/doctor.rs");
    let (_, table) = source.split_once("const CHECKS").expect("the doctor has a table of checks");
    let (table, _) = table.split_once("\n];").expect("the table ends");
    // Each row is a name and a sentence.
    let checks: Vec<&str> = table.split('"').skip(1).step_by(4).collect();
    assert_eq!(first_cells("docs/troubleshooting.md", "| check | error | warning |"), checks);
}

#[test]
fn the_page_on_upgrades_has_every_feature_level() {
    let cells = first_cells("docs/upgrade-and-backup.md", "| level | adds |");
    let listed: BTreeSet<_> = cells.iter().filter_map(|cell| cell.split(':').next()?.parse().ok()).collect();
    assert_eq!(listed, (1..=Level::NEWEST.0).collect());
}

/// Its tables are the sidebar of the rendered manual.
#[test]
fn the_readme_lists_every_page() {
    let readme = read("README.md");
    let rows =
        readme.lines().filter_map(|line| line.strip_prefix("| [")?.split_once("](")?.1.split_once(')'));
    let listed: BTreeSet<String> = rows.map(|(path, _)| path.to_owned()).collect();
    let paths = tree::files().into_iter().map(|file| file.path);
    assert_eq!(listed, paths.filter(|path| path.starts_with("docs/") && path.ends_with(".md")).collect());
}

#[test]
fn messages_name_pages_that_exist() {
    let sources = tree::files().into_iter().filter(|file| file.path.ends_with(".rs"));
    let mut named = BTreeSet::new();
    for file in sources {
        let commands = file.text.split(concat!("`dunlin ", "manual ")).skip(1);
        named.extend(commands.filter_map(|rest| Some(format!("docs/{}.md", rest.split_once('`')?.0))));
    }
    assert!(named.contains("docs/troubleshooting.md"), "{named:?}");
    named.retain(|path| !tree::root().join(path).exists());
    assert_eq!(named, BTreeSet::new());
}
