//! Tests with files that the firmware passes to a guest.

use dunlin_model::Secret;

use super::{LENIENT, dump, read, remarked};
use crate::{Loss, Options, Parsed, files, parse};

const IGNITION: &str = "opt/com.coreos/config";

/// A VM with raw arguments for QEMU.
fn raw(args: &[&str]) -> String {
    let args: String = args.iter().map(|arg| format!("<q:arg value='{arg}'/>")).collect();
    let namespace = "xmlns:q='http://libvirt.org/schemas/domain/qemu/1.0'";
    dump("q35", "", &format!("<q:commandline {namespace}>{args}</q:commandline>"), "")
}

/// A VM with such a file, in both forms that documents have. `words` says where its content is.
fn both(name: &str, words: &str) -> [String; 2] {
    let (key, value) = words.split_once('=').unwrap();
    let entry = match key {
        "string" => format!("<entry name='{name}'>{value}</entry>"),
        _ => format!("<entry name='{name}' {key}='{value}'/>"),
    };
    let entry = format!("<sysinfo type='fwcfg'>{entry}</sysinfo>");
    [dump("q35", "", &entry, ""), raw(&["-fw_cfg", &format!("name={name},{words}")])]
}

/// Reads the document as if `/srv/a` existed on this machine with this content.
fn read_here(document: &str, content: &str) -> Parsed {
    let here = [("/srv/a".to_owned(), Secret::new(content))];
    parse(document.as_bytes(), Options { files: &here, ..Options::default() }).unwrap()
}

/// The configuration for Ignition is read from the document, or from the file that it names. If the file is missing, a remark says what to
/// do.
#[test]
fn ignition_is_told_as_before() {
    let config = r#"{"ignition":{"version":"3.4.0"}}"#;
    let told = |parsed: &Parsed| parsed.spec.ignition.as_ref().map(|text| text.expose().to_owned());
    for document in both(IGNITION, &format!("string={config}")) {
        let parsed = read(&document);
        assert_eq!(told(&parsed).as_deref(), Some(config), "{document}");
        remarked(&parsed, &[]);
    }
    for document in both(IGNITION, "file=/srv/a") {
        assert_eq!(files(document.as_bytes()).into_iter().collect::<Vec<_>>(), ["/srv/a"]);
        let parsed = read_here(&document, config);
        assert_eq!(told(&parsed).as_deref(), Some(config));
        remarked(&parsed, &["the contents of /srv/a on this machine"]);

        let elsewhere = read(&document);
        assert_eq!((told(&elsewhere), elsewhere.remarks[0].loss), (None, Loss::Change));
        remarked(&elsewhere, &["/srv/a is not on this machine"]);
        assert!(elsewhere.remarks[0].message.contains("--ignition FILE"));
        let given = Options { has_ignition: true, ..Options::default() };
        remarked(&parse(document.as_bytes(), given).unwrap(), &[]);
    }
}

/// Other files are kept with their names. If the content of one is missing, the domain is refused.
#[test]
fn files_keep_their_names() {
    let name = "opt/org.example/a";
    let check = |parsed: &Parsed, content: &str| {
        let has: Vec<_> =
            parsed.spec.fw_cfg.iter().map(|(name, text)| (name.as_str(), text.expose())).collect();
        assert_eq!(has, [(name, content)]);
    };
    for document in both(name, "string=one two") {
        check(&read(&document), "one two");
    }
    for document in both(name, "file=/srv/a") {
        check(&read_here(&document, "three\n"), "three\n");
        let refused = parse(document.as_bytes(), Options::default()).unwrap_err().to_string();
        assert!(refused.contains("/srv/a is not on this machine"), "{refused}");
        assert!(parse(document.as_bytes(), LENIENT).unwrap().spec.fw_cfg.is_empty());
    }
    // Two commas in a value stand for one, and the key of the name is optional.
    let parsed =
        read(&raw(&["-fw_cfg", "opt/ovmf/X-PciMmio64Mb,string=65536", "-fw_cfg", "opt/b,string=c,,d"]));
    let has: Vec<_> = parsed.spec.fw_cfg.values().map(Secret::expose).collect();
    assert_eq!(has, ["c,d", "65536"]);
    remarked(&parsed, &[]);
    // Only the firmware itself reads this file.
    for document in both("opt/org.tianocore/IPv4PXESupport", "file=/srv/a") {
        remarked(&read(&document), &["the firmware uses its default settings"]);
    }
}

/// The author of a document chooses the paths, so files of this machine are passed to a guest only if the user allows it.
#[test]
fn files_are_not_given_away() {
    let withheld = Options { withholds_files: true, ..Options::default() };
    for name in [IGNITION, "opt/a", "opt/ovmf/a"] {
        for document in both(name, "file=/srv/a") {
            let refused = parse(document.as_bytes(), withheld).unwrap_err().to_string();
            assert!(refused.contains("add --trust to give it the contents of /srv/a"), "{refused}");
        }
    }
}

/// There is a remark on files that exceed the limits or have reserved names.
#[test]
fn not_every_file_is_handed_over() {
    let entry = |name: &str, text: &str| format!("<entry name='{name}'>{text}</entry>");
    let check = |entries: &str, count: usize, remarks: &[&str]| {
        let document = dump("q35", "", &format!("<sysinfo type='fwcfg'>{entries}</sysinfo>"), "");
        let parsed = parse(document.as_bytes(), LENIENT).unwrap();
        assert_eq!(parsed.spec.fw_cfg.len(), count);
        remarked(&parsed, remarks);
    };
    check(&entry("etc/boot-menu-wait", "9"), 0, &["begin with opt/"]);
    check(&entry("opt/a", ""), 0, &["an empty file is left out"]);
    let nine: String = (0..9).map(|number| entry(&format!("opt/{number}"), "x")).collect();
    check(&nine, 8, &["at most 8 files"]);
    check(&(entry("opt/a", "x") + &entry("opt/b", &"x".repeat(64 << 10))), 1, &["64 KiB in total"]);
}

/// Other raw arguments are refused, also beside valid ones.
#[test]
fn raw_arguments_are_refused() {
    let file = format!("name={IGNITION},file=/srv/a");
    let has_ignition = true;
    for args in [&["-snapshot", "-fw_cfg", &file][..], &["-fw_cfg", &file, "-snapshot"], &["-fw_cfg"]] {
        let document = raw(args);
        let refused = parse(document.as_bytes(), Options { has_ignition, ..Options::default() });
        let refused = refused.unwrap_err().to_string();
        assert!(refused.contains("raw arguments are not passed"), "{refused}");
        let parsed = parse(document.as_bytes(), Options { has_ignition, ..LENIENT }).unwrap();
        remarked(&parsed, &["q:commandline at"]);
    }
}
