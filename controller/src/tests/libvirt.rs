//! Holds the table of procedures in the manual against the code. tests/e2e/libvirt.rs has the tests with clients.

const MANUAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/libvirt.md");
const HEADING: &str = "| subject | procedures |\n| --- | --- |\n";

#[test]
fn the_manual_ends_with_all_procedures() {
    let row = |(subject, entries): (&str, Vec<dunlin_libvirt_wire::Entry>)| {
        let mut names: Vec<_> =
            entries.iter().map(|entry| format!("`{}`", entry.name.to_lowercase())).collect();
        names.sort();
        format!("| {subject} | {} |\n", names.join(", "))
    };
    let (manual, rows) = (
        std::fs::read_to_string(MANUAL).unwrap(),
        dunlin_faces::libvirt::supported().map(row).collect::<String>(),
    );
    let (text, table) = manual.split_once(HEADING).unwrap();
    if std::env::var_os("DUNLIN_BLESS").is_some() {
        std::fs::write(MANUAL, [text, HEADING, &rows].concat()).unwrap();
    } else {
        assert_eq!(table, rows, "run this test with DUNLIN_BLESS=1");
    }
}
