//! Compares `apply`, `diff`, `delete` and `get` with a recording. The guests are simulated.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use dunlin_model::vm::VmPhase;
use dunlin_tests::{Fleet, FleetOptions, eventually};

use crate::input::normal;

/// Simulated guests start at once, but the machine may be busy.
const LIMIT: Duration = Duration::from_secs(60);

/// The VM comes before the image that it boots from, and the folder has other files too.
const SITE: &str = "\
kind: Vm
metadata: {name: web, labels: {app: web}}
spec:
  power: running
  mem_mib: 256
  driver: test
  sim: {boot_ms: 1}
  disks: [{name: vda, source: {image: base}}]
---
kind: Image
metadata: {name: base}
spec: {source: base.img}
";
const HOST: &str = "kind: Host\nmetadata: {name: host-2}\nspec: {rack: r2}\n";
const CLUSTER: &str = "{\"kind\": \"Cluster\", \"spec\": {\"balance\": {\"level\": 4}}}\n";

/// Objects are created in the order in which they need each other, and other objects are not changed. A second `apply` writes nothing.
/// Changes by a user or another manager are shown, and reverted or refused. The host of a guest is no difference.
#[test]
fn a_fleet_is_as_its_files_say() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?;
    let folder = files(&fleet)?;
    let folder = folder.display().to_string();
    let mut said = String::new();
    let mut run = |words: &[&str], input: &str, status: i32| -> anyhow::Result<()> {
        let output = fleet.run_with_input(words, input)?;
        ensure!(output.status == status, "{words:?}: {} {}{}", output.status, output.stdout, output.stderr);
        let told = normal(&fleet, &format!("{}{}", output.stdout, quiet(&output.stderr)));
        // The status contains placements, which are not tested here.
        let told = told.split_once("\nstatus:").map_or(told.as_str(), |(asked, _)| asked);
        said.push_str(&format!(
            "$ dunlin {}  # {status}\n{told}\n",
            words.join(" ").replace(&folder, "FOLDER")
        ));
        Ok(())
    };
    run(&["diff", "-f", &folder], "", 13)?;
    run(&["apply", "-f", &folder, "--dry-run"], "", 0)?;
    run(&["apply", "-f", &folder], "", 0)?;
    fleet.wait_phase("web", VmPhase::Running, LIMIT)?;
    let revision = || -> anyhow::Result<_> { Ok(fleet.json(&["vm", "list"])?["revision"].clone()) };
    let before = revision()?;
    run(&["apply", "-f", &folder], "", 0)?;
    run(&["diff", "-f", &folder], "", 0)?;
    ensure!(revision()? == before, "a second apply moved the revision from {before} to {}", revision()?);

    // The host of a VM is part of its status.
    fleet.ok(&["vm", "migrate", "web", "--wait"])?;
    run(&["diff", "-f", &folder], "", 0)?;

    // A change by a user is shown and reverted.
    fleet.ok(&["vm", "destroy", "web", "--wait"])?;
    run(&["diff", "-f", &folder], "", 13)?;
    run(&["apply", "-f", &folder, "--dry-run"], "", 0)?;
    fleet.ok(&["host", "set", "host-2", "--zone", "z9"])?;
    run(&["diff", "-f", &format!("{folder}/2-host.yml")], "", 0)?;

    // Another manager may not change these fields without `--force`. Fields that it adds belong to it, and are removed when it no longer
    // sets them.
    let other = "kind: Vm\nmetadata: {name: web, labels: {tier: front}}\nspec: {cpus: 2}\n";
    let greedy = "kind: Vm\nmetadata: {name: web}\nspec: {mem_mib: 512}\n";
    run(&["apply", "-f", "-", "--field-manager", "ci"], other, 0)?;
    run(&["apply", "-f", "-", "--field-manager", "ci"], greedy, 4)?;
    run(&["apply", "-f", "-", "--field-manager", "ci", "--force"], greedy, 0)?;
    run(&["apply", "-f", &folder], "", 4)?;
    run(&["get", "vms", "web", "-o", "yaml"], "", 0)?;
    run(&["get", "vm", "-l", "app in (web,db)", "--field-selector", "status.phase=Stopped"], "", 0)?;
    run(&["get", "vm", "-l", "app!=web"], "", 0)?;
    run(&["get", "vm", "--field-selector", "status.fase=x"], "", 2)?;
    run(&["get", "gizmo"], "", 2)?;
    for (selector, is_listed) in [("spec.project=default", true), ("spec.project!=default", false)] {
        assert_eq!(
            fleet.ok(&["get", "vm", "--field-selector", selector])?.contains("web"),
            is_listed,
            "{selector}"
        );
    }

    // Errors name the file and the field, and a refused file changes nothing.
    let misspelt = "kind: Vm\nmetadata: {name: new}\nspec: {mem_mib: 64, cpsu: 1}\n";
    run(&["apply", "-f", "-"], misspelt, 2)?;
    run(&["apply", "-f", "-"], "kind: Vm\nmetadata: {name: new}\nspec: {mem_mib: 1}\n", 2)?;
    run(&["apply", "-f", "-"], "kind: Host\nmetadata: {name: host-3}\nspec: {}\n", 3)?;

    std::fs::remove_file(format!("{folder}/2-host.yml"))?;
    run(&["delete", "-f", &folder], "", 2)?;
    std::fs::remove_file(format!("{folder}/3-cluster.json"))?;
    run(&["delete", "-f", &folder], "", 0)?;
    eventually("everything is gone", LIMIT, || {
        let left = fleet.json(&["get", "vm"]).map_err(|e| e.to_string())?;
        if left["items"].as_array().is_some_and(Vec::is_empty) { Ok(()) } else { Err(left.to_string()) }
    })?;
    run(&["delete", "-f", &folder], "", 0)?;
    insta::assert_snapshot!("declare", said);
    what_is_not_said_again(&fleet)
}

/// An image from a URL is unchanged when it is applied again. A different secret is found, but no secret is shown.
fn what_is_not_said_again(fleet: &Fleet) -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let server = std::thread::spawn(move || -> std::io::Result<()> {
        let (mut stream, _) = listener.accept()?;
        let _ = stream.read(&mut [0; 4096])?;
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\ndisk")
    });
    let vm = |secret: &str| {
        let vnc = format!("vnc: {{password: {secret}}}");
        format!("kind: Vm\nmetadata: {{name: shy}}\nspec: {{mem_mib: 64, driver: test, {vnc}}}\n")
    };
    let image =
        format!("kind: Image\nmetadata: {{name: far}}\nspec: {{source: \"http://{address}/far.img\"}}\n");
    for (document, verb, says, status) in [
        (&image, "apply", "created", 0),
        (&image, "apply", "unchanged", 0),
        (&image, "diff", "", 0),
        (&vm("one"), "apply", "created", 0),
        (&vm("one"), "apply", "unchanged", 0),
        (&vm("two"), "diff", "a secret would change", 13),
        (&vm("two"), "apply", "configured", 0),
        (&vm("two"), "diff", "", 0),
    ] {
        let told = fleet.run_with_input(&[verb, "-f", "-"], document)?;
        ensure!(told.status == status && told.stdout.contains(says), "{verb} {document}: {told:?}");
    }
    ensure!(server.join().is_ok_and(|served| served.is_ok()), "it was not fetched");
    Ok(())
}

fn files(fleet: &Fleet) -> anyhow::Result<PathBuf> {
    let folder = fleet.scratch().join("site");
    std::fs::create_dir(&folder)?;
    std::fs::write(folder.join("base.img"), vec![7; 4096])?;
    std::fs::write(folder.join("1-site.yaml"), SITE)?;
    std::fs::write(folder.join("2-host.yml"), HOST)?;
    std::fs::write(folder.join("3-cluster.json"), CLUSTER)?;
    Ok(folder)
}

/// Removes progress messages.
fn quiet(text: &str) -> String {
    let told = text.lines().filter(|line| !["reading", "sending"].contains(line));
    told.map(|line| format!("{line}\n")).collect()
}

mod long {
    use super::*;

    /// One file of more than 1 MiB has more VMs than one call takes. All valid ones are created, each invalid one is named, and a second
    /// `apply` changes nothing.
    #[test]
    fn a_file_has_hundreds_of_vms() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 0, drivers: "test" })?;
        let note = "x".repeat(250);
        let vm = |number: usize| {
            let labels: String = (0..16).map(|label| format!("note-{label}: {note}, ")).collect();
            let mem_mib = if number % 100 == 7 { 1 } else { 64 };
            format!(
                "kind: Vm\nmetadata: {{name: w{number}, labels: {{{labels}}}}}\nspec: {{mem_mib: {mem_mib}}}\n"
            )
        };
        let file: Vec<String> = (0..300).map(vm).collect();
        let file = file.join("---\n");
        ensure!(file.len() > 1 << 20, "{} bytes", file.len());
        // Without `--keep-going` the first error stops the command. The output lists exactly what was created.
        let told = fleet.run_with_input(&["apply", "-f", "-"], &file.replace("name: w", "name: x"))?;
        let is_there = fleet.json(&["get", "vm"])?["items"].as_array().map_or(0, Vec::len);
        ensure!(told.status == 2 && told.stdout.lines().count() == is_there, "{is_there}: {}", told.stdout);
        // The JSON output lists the same.
        let told =
            fleet.run_with_input(&["apply", "-o", "json", "-f", "-"], &file.replace("name: w", "name: y"))?;
        let listed: serde_json::Value = serde_json::from_str(&told.stdout)?;
        let listed = listed["items"].as_array().map_or(0, Vec::len);
        let are_there = fleet.json(&["get", "vm"])?["items"].as_array().map_or(0, Vec::len) - is_there;
        ensure!(
            told.status == 2 && listed > 0 && listed == are_there,
            "{listed} of {are_there}: {}",
            told.stderr
        );
        for did in ["created", "unchanged"] {
            let told = fleet.run_with_input(&["apply", "--keep-going", "-f", "-"], &file)?;
            ensure!(told.status == 2, "{} {}", told.status, told.stderr);
            let lines: Vec<&str> = told.stdout.lines().collect();
            ensure!(
                lines.len() == 297 && lines.iter().all(|line| line.ends_with(did)),
                "{:?}",
                lines.first()
            );
            ensure!(lines.first() == Some(&format!("vm w0 {did}").as_str()), "{:?}", lines.first());
            for number in [8, 108, 208] {
                let named = format!("standard input, document {number}: spec.mem_mib: ");
                ensure!(told.stderr.contains(&named), "{}", told.stderr);
            }
        }
        Ok(())
    }
}
