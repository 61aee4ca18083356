//! Tests the output of the CLI, and what the cluster refuses. The guests are simulated.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use dunlin_model::Kind;
use dunlin_model::vm::VmPhase;
use dunlin_tests::{Fleet, FleetOptions, eventually};

/// Simulated guests start at once, but the machine may be busy.
const LIMIT: Duration = Duration::from_secs(30);

/// All kinds except users, bindings, API tokens, recommendations and backups, which do not exist here.
const KINDS_SEEN_MIN: usize = 13;

/// Every kind has the form {kind, metadata, spec, status} in JSON and YAML. The tables, errors and exit statuses are as recorded.
#[test]
fn output_and_refusals_are_as_recorded() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?;
    let mut said = String::new();
    every_kind_is_made(&fleet)?;
    for words in [
        &["vm", "list"][..],
        &["vm", "list", "-o", "json"],
        &["vm", "list", "-o", "yaml", "-l", "tier=web"],
        &["vm", "show", "sim-1"],
        &["host", "list"],
        &["image", "list", "-o", "wide"],
        &["migration", "list"],
        &["snapshot", "list", "-o", "wide"],
        &["task", "list"],
        &["vm", "xml", "sim-1"],
    ] {
        said.push_str(&format!("$ dunlin {}\n{}\n", words.join(" "), normal(&fleet, &fleet.ok(words)?)));
    }
    insta::assert_snapshot!("output", said);
    fleet.ok(&["template", "create", "small", "--vm", "sim-1", "--without-disk", "vda"])?;
    let mut seen = Vec::new();
    for kind in Kind::ALL {
        let kind = kind.to_string().to_lowercase();
        let object = fleet.json(&["get", &kind])?["items"][0].clone();
        if object.is_null() {
            continue;
        }
        let keys: Vec<_> = object.as_object().into_iter().flatten().map(|(key, _)| key.as_str()).collect();
        assert_eq!(keys, ["kind", "metadata", "spec", "status"], "{kind}");
        for key in ["name", "uid", "generation", "revision", "created"] {
            assert!(object["metadata"].get(key).is_some(), "{kind} has no metadata.{key}");
        }
        seen.push(kind);
    }
    assert!(seen.len() >= KINDS_SEEN_MIN, "{seen:?}");
    refusals(&fleet)?;
    pending_until_there_is_room(&fleet)
}

fn every_kind_is_made(fleet: &Fleet) -> anyhow::Result<()> {
    let file = fleet.scratch().join("tiny.img");
    std::fs::write(&file, vec![7; 4096])?;
    fleet.ok(&["image", "import", "tiny", &file.display().to_string(), "--label", "use=test"])?;
    let pool = fleet.scratch().join("pool");
    std::fs::create_dir(&pool)?;
    fleet.ok(&["pool", "create", "fast", "--path", &pool.display().to_string()])?;
    fleet.ok(&["pool", "set", "fast", "--description", "two SSDs"])?;
    fleet.ok(&["volume", "create", "data", "--pool", "fast", "--size", "8"])?;
    // Only one host is available at a time, so that it is known which one is chosen.
    fleet.ok(&["host", "cordon", "host-2"])?;
    let sim = ["--driver", "test", "--mem-mib", "256", "--sim-boot-ms", "1", "--start", "--wait"];
    fleet.ok(&[
        &[
            "vm",
            "create",
            "sim-1",
            "--label",
            "tier=web",
            "--disk",
            "empty=8",
            "--vnc",
            "auto",
            "--vnc-password",
            "hidden",
        ],
        &sim[..],
    ]
    .concat())?;
    fleet.ok(&[&["vm", "create", "sim-2", "--host", "host-1"], &sim[..]].concat())?;
    fleet.ok(&["host", "uncordon", "host-2"])?;
    fleet.ok(&["vm", "migrate", "sim-1", "--to", "host-2", "--wait"])?;
    fleet.ok(&["vm", "reset", "sim-2", "--wait"])?;
    let note = ["--memory", "--description", "after the reset", "--wait"];
    fleet.ok(&[&["snapshot", "create", "sim-2", "kept"], &note[..]].concat())?;
    Ok(())
}

fn refusals(fleet: &Fleet) -> anyhow::Result<()> {
    let listing_1 = include_str!("../golden/listing-1.xml");
    let xml = fleet.scratch().join("listing-1.xml");
    std::fs::write(&xml, listing_1)?;
    let xml = xml.display().to_string();
    let mut said = String::new();
    for words in [
        &["vm", "show", "sim-11"][..],
        &["vm", "create", ""],
        &["vm", "create", "w\u{e9}b"],
        &["vm", "create", "x", "--mem-mib", "-5"],
        &["vm", "create", "x", "--mem-mib", "1e3"],
        &["vm", "create", "x", "--cpus", "99999999999999999999999"],
        &["vm", "create", "x", "--cpus", "1", "--cpus", "2"],
        &["vm", "create", "x", "--driver", "qmeu"],
        &["vm", "create", "x", "--label", "a=1", "--label", "a=2"],
        &["vm", "create", "x", "--disk", "image=tiny,path=/a"],
        &["vm", "create", "x", "--disk", "path=/a.raw,shared=no"],
        &["vm", "create", "x", "--nic", "user,tap=t0"],
        &["vm", "lst"],
        &["vm", "list", "-o", "jsn"],
        &["vm", "destroy", "nobody", "sim-11"],
        &["vm", "destroy", "-l", ""],
        &["vm", "delete", "-l", "tier=web"],
        &["cluster", "set"],
        &["token", "create", "--ttl-s", "0"],
        &["image", "import", "folder", "/"],
        &["--context", "nope", "vm", "list"],
        &["vm", "create", "-bad-"],
        &["vm", "create", "big", "--mem-mib", "1"],
        &["vm", "create", "big", "--cpus", "1000"],
        &["vm", "create", "ide", "--machine", "q35", "--disk", "empty=8,bus=ide"],
        &["vm", "create", "img", "--disk", "image=tinny"],
        &["vm", "create", "sim-1", "--driver", "test"],
        &["vm", "create", "listing", "--xml", &xml],
        &["vm", "migrate", "sim-1", "--to", "host-9"],
        &["vm", "restore", "sim-1"],
        &["snapshot", "create", "sim-2"],
        &["snapshot", "revert", "nothing"],
        &["vm", "migrate", "sim-2"],
        &["vm", "resume", "nobody"],
        &["vm", "set", "sim-1", "--restart", "always"],
        &["vm", "set", "sim-1", "--no-vnc"],
        &["image", "delete", "nothing"],
        &["host", "remove", "host-1"],
        &["migration", "cancel", "none"],
        &["cluster", "set", "--cpu-overcommit-percent", "1"],
        &["cluster", "set", "--placement", "random"],
        &["cluster", "set", "--balance", "always"],
        &["cluster", "set", "--balance-level", "6"],
        &["cluster", "set", "--weight", "spred=3"],
        &["cluster", "set", "--without", "Memory"],
        &["vm", "create", "ruled", "--rule", "near,with=app=db"],
        &["vm", "create", "ruled", "--rule", "apart,with=app=db,weight=0"],
        &["explain", "vm", "sim-11"],
        &["host", "drain", "host-11", "--dry-run"],
        &["balance", "apply", "nothing"],
    ] {
        said.push_str(&refused(fleet, words)?);
    }
    insta::assert_snapshot!("refusals", said);
    let lables = refused_files(fleet, &xml)?;
    as_programs_see_it(fleet, &lables)
}

/// The error and the status of a command that must fail.
fn refused(fleet: &Fleet, words: &[&str]) -> anyhow::Result<String> {
    let output = fleet.run(words)?;
    assert_ne!(output.status, 0, "{words:?} was accepted: {}", output.stdout);
    let typed = words.join(" ").replace(&fleet.scratch().display().to_string(), "SCRATCH");
    let told = normal(fleet, &output.stderr);
    Ok(format!("$ dunlin {typed}\n{told}exit {}\n\n", output.status))
}

/// Writes invalid files. Returns the path of the one with a misspelt field.
fn refused_files(fleet: &Fleet, xml: &str) -> anyhow::Result<String> {
    let file = |name: &str, text: &str| -> anyhow::Result<String> {
        std::fs::write(fleet.scratch().join(name), text)?;
        Ok(fleet.scratch().join(name).display().to_string())
    };
    let lables = file("lables.yaml", "metadata: {name: x, lables: {tier: web}}\nspec: {mem_mib: 64}\n")?;
    let disk = "{name: vda, bsu: ide, source: {empty_mib: 1}}";
    let nested = file("nested.yaml", &format!("spec:\n  mem_mib: 64\n  disks: [{disk}]\n"))?;
    let twice = file("twice.json", "{\"spec\": {\"mem_mib\": 64, \"mem_mib\": 128}}")?;
    let text = file("text.yaml", "spec: {mem_mib: plenty}\n")?;
    let uid = fleet.vm("sim-1")?.metadata.uid;
    let taken =
        file("taken.yaml", &format!("metadata: {{name: twin, uid: {uid}}}\nspec: {{mem_mib: 64}}\n"))?;
    let nowhere = fleet.scratch().join("nowhere.yaml").display().to_string();
    let mut said = String::new();
    for words in [
        &["vm", "create", "x", "-f", &lables][..],
        &["vm", "create", "x", "-f", &nested],
        &["vm", "create", "x", "-f", &twice],
        &["vm", "create", "x", "-f", &text],
        &["vm", "create", "-f", &taken],
        &["vm", "create", "x", "-f", &nowhere],
        &["vm", "create", "x", "-f", &lables, "--xml", xml],
        &["up", "--dir", &nowhere, "--controllers", "2"],
        &["up", "--dir", &nowhere, "--port", "65535"],
    ] {
        said.push_str(&refused(fleet, words)?);
    }
    insta::assert_snapshot!("refused_files", said);
    Ok(lables)
}

/// Errors as JSON, input and output through pipes, a reader that closes its pipe, and invalid or unreachable endpoints. No command panics,
/// or uses colours without a terminal.
fn as_programs_see_it(fleet: &Fleet, lables: &str) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(lables)?;
    let piped = fleet.run_with_input(&["vm", "create", "-f", "-", "-o", "json"], &text)?;
    let told: serde_json::Value = serde_json::from_str(&piped.stderr)?;
    assert_eq!((piped.status, &told["error"]["code"]), (2, &serde_json::json!("invalid_argument")));
    assert!(told["error"]["message"].as_str().is_some_and(|m| m.contains("standard input: metadata.lables")));

    // As saved by an editor on Windows, with a name that YAML reads as a number.
    let saved = "\u{feff}kind: Vm\r\nmetadata: {name: 1234}\r\nspec: {mem_mib: 64, driver: test}\r\n";
    let taken = fleet.run_with_input(&["vm", "create", "-f", "-", "--dry-run", "-o", "json"], saved)?;
    assert!(taken.status == 0 && taken.stdout.contains("\"name\": \"1234\""), "{taken:?}");
    // Cloud-init would ignore all of it.
    let ignored = saved.replace("driver: test", "driver: test, cloud_init: {user_data: '# cloud-config'}");
    for verb in [&["vm", "create", "-f", "-"][..], &["apply", "-f", "-"]] {
        let refused = fleet.run_with_input(verb, &ignored)?;
        assert!(refused.status == 2 && refused.stderr.contains("ignore all of it"), "{refused:?}");
    }

    // A VM from elsewhere keeps its uid, in XML and in YAML, and also after it was deleted.
    let yaml = fleet.ok(&["vm", "show", "sim-2", "-o", "yaml"])?;
    let xml = fleet.ok(&["vm", "xml", "sim-2"])?;
    let uid = fleet.vm("sim-2")?.metadata.uid;
    for (flag, text) in [("-f", yaml), ("--xml", xml)] {
        fleet.ok(&["vm", "delete", "sim-2", "--wait"])?;
        fleet.run_with_input(&["vm", "create", flag, "-", "--start", "--wait"], &text)?.ok()?;
        assert_eq!(fleet.vm("sim-2")?.metadata.uid, uid, "{flag}");
    }

    for words in
        [&["vm", "list"][..], &["vm", "list", "-o", "json"], &["event", "list"], &["completions", "bash"]]
    {
        let mut child = fleet.command(words)?.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        drop(child.stdout.take());
        let output = child.wait_with_output()?;
        assert_eq!((output.status.code(), output.stderr.len()), (Some(0), 0), "{words:?} to a closed pipe");
    }
    as_readers_come_and_go(fleet)?;
    let coloured = fleet.command(&["vm", "lst"])?.env("NO_COLOR", "1").output()?;
    assert!(!coloured.stderr.contains(&0x1b) && !fleet.run(&["vm", "lst"])?.stderr.contains('\u{1b}'));

    for endpoint in ["nowhere", "https://127.0.0.1", "http://127.0.0.1:7400", "https://127.0.0.1:70000", ""] {
        let refused = fleet.run(&["-e", endpoint, "vm", "list"])?;
        assert_eq!(refused.status, 2, "{endpoint}: {}", refused.stderr);
        assert!(refused.stderr.contains("endpoint: ") && refused.stderr.contains("https://host:port"));
    }
    let dead = fleet.run(&["-e", "https://127.0.0.1:9", "vm", "list"])?;
    assert_eq!(dead.status, 10, "{}", dead.stderr);
    assert!(dead.stderr.contains("no answer from https://127.0.0.1:9: ") && dead.stderr.contains("refused"));
    Ok(())
}

/// A command completes its work even if its output is closed. A watch reports deletions. A console ends with its guest and does not wait
/// for a key. An unknown name is found before anything starts. Variables for daemons do not affect other commands.
fn as_readers_come_and_go(fleet: &Fleet) -> anyhow::Result<()> {
    let mut child = fleet.command(&["vm", "pause", "sim-1", "sim-2"])?.stdout(Stdio::piped()).spawn()?;
    drop(child.stdout.take());
    assert_eq!(child.wait()?.code(), Some(0));
    fleet.wait_phase("sim-2", VmPhase::Paused, LIMIT)?;
    let both = fleet.ok(&["vm", "resume", "sim-1", "sim-2", "--wait", "-o", "yaml"])?;
    assert_eq!(both.lines().filter(|line| *line == "---").count(), 1, "{both}");

    fleet.ok(&["vm", "create", "brief", "--driver", "test", "--mem-mib", "64", "--start", "--wait"])?;
    let told = fleet.scratch().join("watched");
    let watch = ["vm", "list", "--watch", "-o", "json", "--field-selector", "metadata.name=brief"];
    let mut watch = fleet.command(&watch)?.stdout(std::fs::File::create(&told)?).spawn()?;
    let hears = |file: &Path, what: &str| {
        eventually(what, LIMIT, || {
            let said = std::fs::read_to_string(file).map_err(|e| e.to_string())?;
            if said.lines().any(|line| line.contains(what)) { Ok(()) } else { Err(said) }
        })
    };
    hears(&told, "\"name\":\"brief\"")?;
    let shown = fleet.scratch().join("console");
    let mut console = fleet.command(&["vm", "console", "brief"])?;
    let mut console = console.stdin(Stdio::piped()).stdout(std::fs::File::create(&shown)?).spawn()?;
    hears(&shown, "simulated guest")?;
    assert_eq!(console.try_wait()?, None, "the console has ended before its guest");
    fleet.ok(&["vm", "delete", "brief", "--wait"])?;
    let status = eventually("the console ends", LIMIT, || match console.try_wait() {
        Ok(Some(status)) => Ok(status),
        other => Err(format!("{other:?}")),
    })?;
    assert_eq!(status.code(), Some(0), "the end of a guest is no error of its console");
    hears(&told, "\"deleted\":true")?;
    watch.kill()?;
    watch.wait()?;

    assert_eq!(fleet.run(&["host", "drain", "host-1", "host-11"])?.status, 3);
    assert_eq!(fleet.json(&["host", "show", "host-1"])?["spec"]["cordoned"], false);
    let listed = fleet.command(&["controller", "list"])?.env("DUNLIN_TOKEN", "dlj_any").output()?;
    assert!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
    Ok(())
}

/// A VM that fits on no host waits, with a reason for each group of hosts, and starts automatically when there is room.
fn pending_until_there_is_room(fleet: &Fleet) -> anyhow::Result<()> {
    fleet.ok(&["vm", "create", "huge", "--driver", "test", "--mem-mib", "63326", "--start"])?;
    fleet.ok(&["vm", "create", "huge-2", "--driver", "test", "--mem-mib", "63326", "--start"])?;
    let waiting = eventually("a VM waits", LIMIT, || {
        let all = ["huge", "huge-2"].map(|name| fleet.vm(name));
        let [first, second] = all.map(|vm| vm.map_err(|e| e.to_string()));
        let pending = [first?, second?]
            .into_iter()
            .find(|vm| vm.status.phase == VmPhase::Pending && !vm.status.message.is_empty());
        pending.ok_or_else(|| "none is Pending with a reason".to_owned())
    })?;
    assert!(waiting.status.message.contains("memory"), "{}", waiting.status.message);
    fleet.ok(&["vm", "delete", "sim-1", "--wait"])?;
    fleet.ok(&["vm", "delete", "sim-2", "--wait"])?;
    fleet.wait_phase("huge", VmPhase::Running, LIMIT)?;
    fleet.wait_phase("huge-2", VmPhase::Running, LIMIT)?;
    Ok(())
}

/// The text without values that differ between runs, such as uids, times, revisions and facts about this machine.
pub(crate) fn normal(fleet: &Fleet, text: &str) -> String {
    let text = text.replace(&fleet.scratch().display().to_string(), "SCRATCH");
    let lines = text.lines().filter(|line| !machine_line(line)).map(|line| {
        let words = line.split_inclusive([' ', '"', '\'', ',', '/', '=', '<', '>', ':', '\t']);
        narrow(&words.map(normal_word).collect::<String>())
    });
    let text: Vec<String> = lines.collect();
    text.join("\n") + "\n"
}

/// Does the line describe the machine that runs the test?
fn machine_line(line: &str) -> bool {
    let line = line.trim_start().trim_start_matches('"');
    let starts = [
        "kernel",
        "cpu_model\":",
        "hostname",
        "disk_free_mib",
        "address",
        "revision",
        "created",
        "since",
        "arch",
        // The score of a host depends on measured load.
        "score\":",
        "score:",
        "points\":",
        "points:",
    ];
    starts.iter().any(|start| line.starts_with(start))
        || line.contains("https://10.")
        || line.contains("https://127.")
        || (line.len() < 24 && line.contains("T") && line.ends_with("Z\""))
}

/// A line with its indentation, but with columns two spaces apart, and without measured times and sizes.
fn narrow(line: &str) -> String {
    let indent = line.len() - line.trim_start().len();
    let mut words: Vec<&str> = line.split_whitespace().collect();
    for at in 1..words.len() {
        if matches!(words[at], "ms" | "B") && words[at - 1].parse::<u64>().is_ok() {
            words[at - 1] = "N";
        }
    }
    format!("{}{}", " ".repeat(indent), words.join(" "))
}

fn normal_word(word: &str) -> String {
    let body = word.trim_end_matches([' ', '"', '\'', ',', '/', '=', '<', '>', ':', '\t']);
    let tail = &word[body.len()..];
    let hex = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_hexdigit());
    let uuid = body.len() == 36 && body.split('-').all(hex);
    let migration = body.rsplit_once('-').is_some_and(|(_, end)| end.len() == 8 && hex(end));
    let age = body
        .strip_suffix('s')
        .is_some_and(|count| !count.is_empty() && count.chars().all(|c| c.is_ascii_digit()));
    let name = match (uuid, migration, age, body.len() == 64 && hex(body)) {
        (true, ..) => "UID",
        (_, true, ..) => "NAME-XXXXXXXX",
        (_, _, true, _) => "AGE",
        (.., true) => "SHA256",
        _ => body,
    };
    format!("{name}{tail}")
}
