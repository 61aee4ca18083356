//! Tests that the command line refuses input beyond its limits with little memory and CPU time, and that users' text stays text in what it
//! prints. The guests are simulated.

use std::process::Command;

use anyhow::ensure;
use dunlin_model::document::is_unprintable;
use dunlin_model::image::IMAGE_BYTES_MAX;
use dunlin_tests::{Fleet, FleetOptions};
use serde_json::{Value, json};

/// Runs its arguments with 1 GB of address space and 20 s of CPU time. Beyond these a command is killed, and has no exit status.
const CAPPED: &str = r#"ulimit -v 1000000 && ulimit -t 20 && exec "$@""#;

/// Each is refused as invalid, in a few lines that name the limit.
#[test]
fn input_beyond_a_limit_is_refused_under_caps() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let path = fleet.scratch().join("input");
    let refused = |words: &[&str], says: &str| {
        let plain = fleet.command(words)?;
        let mut capped = Command::new("sh");
        capped.args(["-c", CAPPED, "sh"]).arg(plain.get_program()).args(plain.get_args()).arg(&path);
        for (name, value) in plain.get_envs() {
            match value {
                Some(value) => capped.env(name, value),
                None => capped.env_remove(name),
            };
        }
        let output = capped.output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(stderr.len() < 5_000, "{words:?} printed {} bytes", stderr.len());
        ensure!(
            output.status.code() == Some(2) && stderr.contains(says),
            "{words:?}: {}: {stderr}",
            output.status
        );
        Ok(())
    };
    let aliases = format!("a: &a {}\nb: [{}]\n", "x".repeat(60_000), "*a,".repeat(20_000));
    for (text, says) in [(aliases, "aliases"), ("{\"a\":".repeat(100_000), "100 levels")] {
        std::fs::write(&path, text)?;
        refused(&["diff", "-f"], says)?;
        refused(&["vm", "create", "x", "-f"], says)?;
    }
    std::fs::write(&path, format!("#cloud-config\na: {}", "[".repeat(30_000)))?;
    refused(&["vm", "create", "x", "--user-data"], "100 levels")?;
    std::fs::write(&path, json!({"spec": {"driver": "f".repeat(500_000)}}).to_string())?;
    refused(&["vm", "create", "x", "-f"], "is not known; allowed: qemu")?;
    let attributes: Vec<String> = (0..90_000).map(|number| format!("a{number}=''")).collect();
    std::fs::write(&path, format!("<domain {}/>", attributes.join(" ")))?;
    refused(&["vm", "create", "--xml"], "more than 256 attributes")?;
    std::fs::File::create(&path)?.set_len(IMAGE_BYTES_MAX + 1)?;
    refused(&["image", "import", "large"], "at most 2 TiB")
}

/// No output has a user's control characters or a line that the user has begun. JSON and YAML still have the text as it was written.
#[test]
fn text_of_users_stays_text() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let text = "\u{1b}]0;title\u{7}\u{9b}2J\u{202e}\nforged";
    let labels = json!({"k": text, text: "on"});
    let spec =
        json!({"mem_mib": 32, "driver": "test", "power": "running", "placement": {"host_labels": labels}});
    let vm = json!({"kind": "Vm", "metadata": {"name": "web", "labels": labels}, "spec": spec});
    // YAML takes C1 controls only as escapes.
    fleet.run_with_input(&["apply", "-f", "-"], &vm.to_string().replace('\u{9b}', "\\u009b"))?.ok()?;
    for words in [
        &["explain", "vm", "web"][..],
        &["vm", "show", "web"],
        &["vm", "list"],
        &["event", "list"],
        &["doctor"],
    ] {
        for format in ["wide", "json", "yaml"] {
            let printed = fleet.ok(&[words, &["-o", format]].concat())?;
            let is_raw =
                |line: &str| line.contains(is_unprintable) || line.trim_start().starts_with("forged");
            ensure!(!printed.split('\n').any(is_raw), "{words:?} -o {format}: {printed:?}");
        }
    }
    ensure!(fleet.ok(&["explain", "vm", "web"])?.contains(r"\u202e"), "the label is not shown at all");
    assert_eq!(fleet.json(&["vm", "show", "web"])?["metadata"]["labels"], labels);
    let yaml: Value = serde_norway::from_str(&fleet.ok(&["vm", "show", "web", "-o", "yaml"])?)?;
    assert_eq!(yaml["metadata"]["labels"], labels);
    Ok(())
}
