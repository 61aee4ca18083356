//! Tests of the rules. For each rule there is one text that breaks it, and a similar one that does not.

use crate::circles::{self, CIRCLE, Known};
use crate::layering::{self, Edge};
use crate::metrics::{self, METRIC};
use crate::rules;
use crate::tree::File;

/// `bad` breaks exactly `rule` in a file with this path, and `good` breaks no rule.
struct Case {
    rule: &'static str,
    path: &'static str,
    bad: String,
    good: String,
}

fn case(rule: &'static str, path: &'static str, bad: impl Into<String>, good: impl Into<String>) -> Case {
    Case { rule, path, bad: bad.into(), good: good.into() }
}

/// A Rust case. Module docs and a final newline are added to both texts.
fn rust(rule: &'static str, path: &'static str, bad: &str, good: &str) -> Case {
    case(rule, path, format!("//! Doc.\n{bad}\n"), format!("//! Doc.\n{good}\n"))
}

fn function_of(lines: usize) -> String {
    format!("fn long() {{\n{}}}", "    call();\n    // Why.\n\n".repeat(lines - 2))
}

fn text_cases() -> Vec<Case> {
    let unfinished = concat!("a TO", "DO here\n");
    vec![
        case("trailing-space", "docs/a.md", "word \n", "word\n"),
        case("trailing-space", "docs/a.md", "word\r\n", "word\n"),
        case("last-line", "Makefile", "all:", "all:\n"),
        case(
            "machine-path",
            "docs/a.md",
            concat!("see `/wo", "rk/x`\n"),
            concat!("see `frame/wo", "rk/x`\n"),
        ),
        case("machine-path", "tests/x.sh", concat!("PATH=/ro", "ot/.cargo/bin\n"), "PATH=$HOME/.cargo/bin\n"),
        case("unfinished", "agent/src/a.proto", unfinished, "a TODOs here\n"),
        rust("unfinished", "agent/src/a.rs", concat!("// FIX", "ME: later"), "// FIXMEs are gone."),
        rust(
            "doc-example",
            "agent/src/a.rs",
            "//! ```\n//! f();\n//! ```",
            "//! ```text\n//! a --> b\n//! ```",
        ),
    ]
}

fn size_cases() -> Vec<Case> {
    vec![
        rust("file-length", "agent/src/a.rs", &"fn f() {}\n".repeat(700), &"fn f() {}\n".repeat(698)),
        rust(
            "file-length",
            "agent/src/a.rs",
            &"fn f() {}\n".repeat(701),
            &format!("{}#[cfg(test)]\nmod t {{\n{}}}", "fn f() {}\n".repeat(600), "fn f() {}\n".repeat(600)),
        ),
        rust("function-length", "agent/src/a.rs", &function_of(71), &function_of(70)),
        rust("function-length", "tests/sim/a.rs", &function_of(71), &function_of(70)),
        case("module-doc", "agent/src/a.rs", "fn f() {}\n", "//! Doc.\nfn f() {}\n"),
        rust(
            "bound-doc",
            "agent/src/a.rs",
            "pub const QUEUE_MAX: u8 = 1;",
            "/// Why.\npub const QUEUE_MAX: u8 = 1;",
        ),
        rust("bound-doc", "agent/src/a.rs", "const WAIT_MS: u8 = 1;", "pub const MIB: u8 = 1;"),
        rust(
            "bound-doc",
            "agent/src/a.rs",
            "impl A { const MAX_AGE: u8 = 1; }",
            "#[cfg(test)]\nconst WAIT_S: u8 = 1;",
        ),
    ]
}

fn name_cases() -> Vec<Case> {
    vec![
        rust("empty-name", "agent/src/vm_manager.rs", "", ""),
        rust("empty-name", "agent/src/a.rs", "struct VmManager;", "struct Managed;"),
        rust("empty-name", "agent/src/a.rs", "mod utils;", "mod utilisation;"),
        rust("empty-name", "agent/src/a.rs", "enum ErrorHandler {}", "enum Handle {}"),
        rust("empty-name", "agent/src/a.rs", "trait Common {}", "trait Commons {}"),
        rust("unfinished-macro", "agent/src/a.rs", "fn f() { todo!() }", "fn f() { unreachable!() }"),
        rust("unfinished-macro", "tests/e2e/a.rs", "fn f() { g(dbg!(1)) }", "fn f() { g(1) }"),
        rust("ignored-test", "agent/src/a.rs", "#[test]\n#[ignore]\nfn t() {}", "#[test]\nfn t() {}"),
        rust("ignored-test", "tests/e2e/a.rs", "#[ignore = \"slow\"]\nfn t() {}", "#[must_use]\nfn t() {}"),
        rust("parse", "agent/src/a.rs", "fn f( {}", "fn f() {}"),
    ]
}

fn purity_cases() -> Vec<Case> {
    let model = "proto/model/src/a.rs";
    let state = "controller/state/src/a.rs";
    let scheduler = "scheduler/src/a/b.rs";
    vec![
        rust("pure", state, "use std::time::Instant;", "use std::time::Duration;"),
        rust("pure", state, "fn f() { std::time::SystemTime::now(); }", "fn f(now_ms: u64) {}"),
        rust("pure", state, "fn f() { io::stdout(); }", "fn f(to: &mut impl std::io::Write) {}"),
        rust("pure", model, "use std::{fmt, fs};", "use std::{fmt, ops};"),
        rust("pure", model, "fn f(a: std::net::IpAddr) {}", "fn f(a: core::net::IpAddr) {}"),
        rust(
            "pure",
            scheduler,
            "use std::collections::{BTreeMap, HashMap};",
            "use std::collections::BTreeMap;",
        ),
        rust("pure", scheduler, "use rand::Rng;", "use crate::rank::Rank;"),
        rust("pure", scheduler, "fn f() { std::env::temp_dir(); }", "fn f() { env!(\"A\"); }"),
        rust("pure", model, "fn f() { Uuid::new_v4(); }", "fn f() { Uuid::from_u128(1); }"),
        rust("pure", model, "fn f() { vec![HashSet::new()]; }", "fn f() { vec![BTreeSet::new()]; }"),
        rust(
            "pure",
            model,
            "#[cfg(not(test))]\nuse std::fs;",
            "#[cfg(test)]\nmod t { use std::fs; #[test] fn t() { std::env::args(); } }",
        ),
        rust("async-in-pure", scheduler, "async fn f() {}", "fn f() {}"),
        rust("async-in-pure", state, "fn f() { async { 1 }; }", "fn f() { 1; }"),
        rust("float-in-state", state, "struct A { a: f64 }", "struct A { a: u64 }"),
        rust("float-in-state", state, "fn f() { 1.5; }", "fn f() { 15; }"),
        rust("float-in-state", state, "fn f(a: u8) { a as f32; }", "fn f(a: u8) { a as u32; }"),
    ]
}

fn place_cases() -> Vec<Case> {
    vec![
        rust("place", "controller/faces/grpc/src/a.rs", "use openraft::Raft;", "use crate::raft::Handle;"),
        rust("place", "controller/service/src/calls/a.rs", "use tonic::Status;", "use dunlin_model::Fault;"),
        rust(
            "place",
            "controller/faces/rest/src/a.rs",
            "use dunlin_grpc::Peers;",
            "use dunlin_service::calls::Node;",
        ),
        rust("place", "controller/src/raft_view.rs", "fn f(d: sled::Db) {}", "fn f(d: sledge::Db) {}"),
        rust(
            "place",
            "controller/service/src/hosts/a.rs",
            "use dunlin_proto::read;",
            "use dunlin_model::Fault;",
        ),
        rust("place", "cli/src/a.rs", "use dunlin_proto::{read, v1};", "use dunlin_proto::read;"),
        rust(
            "place",
            "drivers/src/a.rs",
            "use std::env;\nfn f() { env::var(\"A\"); }",
            "fn f() { env::temp_dir(); }",
        ),
        rust("place", "agent/src/a.rs", "use std::env::args;", "#[cfg(test)]\nmod t { use std::env::args; }"),
        rust(
            "place",
            "agent/src/a.rs",
            "fn f() -> anyhow::Result<()> { g() }",
            "fn f() -> Result<(), E> { g() }",
        ),
        rust("unsafe-outside-drivers", "agent/src/a.rs", "fn f() { unsafe { g() } }", "fn f() { g() }"),
        rust("unsafe-outside-drivers", "cli/src/a.rs", "unsafe impl Send for A {}", "impl Sent for A {}"),
    ]
}

fn rules_broken(path: &str, text: &str) -> Vec<&'static str> {
    let mut rules: Vec<&str> = rules::check(path, text).iter().map(|finding| finding.rule).collect();
    rules.dedup();
    rules
}

/// Each rule for files finds its bad text and nothing else, and accepts the good one.
#[test]
fn every_file_rule_can_fail() {
    let groups = [text_cases(), size_cases(), name_cases(), purity_cases(), place_cases()];
    let cases: Vec<Case> = groups.into_iter().flatten().collect();
    for case in &cases {
        assert_eq!(rules_broken(case.path, &case.bad), [case.rule], "at {}:\n{}", case.path, case.bad);
        let good_path = case.path.replace("vm_manager", "vm");
        assert!(rules_broken(&good_path, &case.good).is_empty(), "at {good_path}:\n{}", case.good);
    }
    for rule in rules::RULES {
        assert!(cases.iter().any(|case| case.rule == *rule), "no case breaks {rule}");
    }
}

/// A name that is forbidden elsewhere is allowed in its own place.
#[test]
fn names_pass_in_their_own_place() {
    let at = |path, text: &str| rules_broken(path, &format!("//! Doc.\n{text}\n"));
    assert!(at("controller/raft/src/store.rs", "use sled::Db;").is_empty());
    assert!(at("controller/raft/src/a/b.rs", "use openraft::Raft;").is_empty());
    assert!(at("controller/faces/grpc/src/vm.rs", "use dunlin_proto::v1::Vm;").is_empty());
    assert!(at("cli/src/main.rs", "use anyhow::Context;\nfn f() { std::env::args(); }").is_empty());
    assert!(at("drivers/src/kvm.rs", "fn f() { unsafe { g() } }").is_empty());
    assert!(at("scheduler/src/a.rs", "fn f() -> f64 { 1.5 }").is_empty());
    assert!(at("controller/state/src/apply_tests.rs", "use std::collections::HashMap;").is_empty());
}

/// Each layering rule finds a crate with a forbidden dependency.
#[test]
fn every_layering_rule_can_fail() {
    let package = |name, to: &str, shipped| {
        let edges = [Edge { to: to.to_owned(), shipped }];
        let text = format!("[package]\nname = \"{name}\"\n[dependencies]\n{to}.workspace = true\n");
        layering::check_package("a/Cargo.toml", &text, name, &edges)
            .iter()
            .map(|f| (f.rule, f.line))
            .collect::<Vec<_>>()
    };
    assert_eq!(package("dunlin-state", "dunlin-scheduler", true), [("layer", 4)]);
    assert_eq!(package("dunlin-state", "dunlin-scheduler", false), [("layer", 4)]);
    assert_eq!(package("dunlin-drivers", "dunlin-proto", true), [("layer", 4)]);
    assert_eq!(package("dunlin-service", "dunlin-proto", true), [("layer", 4)]);
    assert_eq!(package("dunlin-new", "serde", true), [("layer", 2)]);
    assert_eq!(package("dunlin-scheduler", "tokio", true), [("outside-dependency", 4)]);
    assert_eq!(package("dunlin-agent", "sled", true), [("outside-dependency", 4)]);
    assert_eq!(package("dunlin-service", "tonic", true), [("outside-dependency", 4)]);
    assert_eq!(package("dunlin-service", "axum", true), [("outside-dependency", 4)]);
    assert_eq!(package("dunlin-scheduler", "proptest", false), []);
    assert_eq!(package("dunlin-controller", "dunlin-state", true), []);

    let manifest = |text: &str| {
        let findings = layering::check_manifest("a/Cargo.toml", text);
        findings.iter().map(|f| (f.rule, f.line)).collect::<Vec<_>>()
    };
    let lints = "[lints]\nworkspace = true\n";
    assert_eq!(manifest(&format!("{lints}[dependencies]\nserde = \"1\"\n")), [("one-table", 4)]);
    assert_eq!(manifest("[dependencies]\nserde.workspace = true\n"), [("one-table", 1)]);
    assert_eq!(manifest(&format!("{lints}[dependencies]\nserde.workspace = true\n# a = b\n")), []);
    assert_eq!(layering::RULES, ["layer", "outside-dependency", "one-table"]);
}

/// Modules that depend on each other are found in every notation. A known circle is accepted as long as it exists.
#[test]
fn the_circle_rule_can_fail() {
    let found = |files: &[(&str, &str)], known: &[Known]| {
        let file = |(path, text): &(&str, &str)| File { path: (*path).to_owned(), text: (*text).to_owned() };
        let files: Vec<File> = files.iter().map(file).collect();
        let findings = circles::check(&files, known);
        assert!(findings.iter().all(|finding| finding.rule == CIRCLE));
        findings.into_iter().map(|finding| finding.file).collect::<Vec<_>>()
    };
    let (low, high) = (("a/src/low.rs", "fn f() {}"), ("a/src/high/mod.rs", "use crate::{low::f, other};"));
    let tested = "#[cfg(test)]\nmod tests { use crate::high::X; }";
    assert!(found(&[low, high, ("a/src/lib.rs", "use high::X;")], &[]).is_empty());
    assert!(found(&[("a/src/low.rs", tested), high], &[]).is_empty());
    assert!(found(&[("b/src/low.rs", "use crate::high::X;"), high], &[]).is_empty(), "another crate");

    let vm = ("cli/commands/src/verbs/vm/set.rs", "use crate::verbs::host::show;");
    let host = ("cli/commands/src/verbs/host.rs", "use super::vm::fetch;");
    assert_eq!(found(&[vm, host], &[]), [host.0, vm.0]);

    let back = ("a/src/low/deep.rs", "fn f() { super::super::high::g() }");
    assert_eq!(found(&[back, high], &[]), [high.0, back.0]);
    let known = |modules: &'static [&'static str]| [Known { folder: "a", modules }];
    assert!(found(&[back, high], &known(&["high", "low"])).is_empty());
    let third = ("a/src/third.rs", "use super::low;");
    let joins = ("a/src/low.rs", "use crate::third::X;");
    assert_eq!(found(&[back, high, third, joins], &known(&["high", "low"])), [joins.0, third.0]);
    assert_eq!(found(&[low, high], &known(&["high", "low"])), ["tests/tidy/circles.rs"; 2]);
}

/// An unknown metric is found in charts, and only there. The suffixes of a histogram are known.
#[test]
fn the_metric_rule_can_fail() {
    let found = |path: &str, text: &str| {
        let file = |path: &str, text: &str| File { path: path.to_owned(), text: text.to_owned() };
        let page = "| `dunlin_up` | gauge |  | Up. |\n| `dunlin_wait_seconds` | histogram | why | Waits. |\n";
        let findings = metrics::check(&[file("docs/monitoring.md", page), file(path, text)]);
        findings.iter().map(|finding| (finding.rule, finding.line)).collect::<Vec<_>>()
    };
    let alerts = "charts/prometheus/a.yaml";
    assert_eq!(found(alerts, "\nexpr: dunlin_gone == 0\n"), [(METRIC, 2)]);
    assert_eq!(found(alerts, "expr: dunlin_up_count{a=\"b\"}\n"), [(METRIC, 1)]);
    assert_eq!(found(alerts, "rate(dunlin_wait_seconds_bucket[5m]) / dunlin_up\n"), []);
    assert_eq!(found("charts/debian/build", "rm dunlin_gone\n"), []);
}
