//! The user and SSH keys of a guest, and how `vm ssh` waits for it. `debian/long/login.rs` tests them with cloud-init and sshd.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_model::ErrorCode;
use dunlin_tests::{Background, Fleet, FleetOptions};
use serde_json::json;

/// Limit for a command to print something, or to end.
const LIMIT: Duration = Duration::from_secs(60);
const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGEhbrnwhnd37TkeSZ5NoE1P/5QNzaEaMJhb+Rox0vBg laptop";

/// Generates a key, and returns the file of the private key and the line of the public one.
fn generate_key(fleet: &Fleet) -> anyhow::Result<(String, String)> {
    let file = fleet.scratch().join("key").display().to_string();
    ensure!(
        Command::new("ssh-keygen")
            .args(["-q", "-t", "ecdsa", "-N", "", "-C", "desk", "-f", &file])
            .status()?
            .success()
    );
    let public = fs::read_to_string(format!("{file}.pub"))?.trim().to_owned();
    Ok((file, public))
}

/// `KEY` in a file as PowerShell writes it.
fn key_file(fleet: &Fleet) -> anyhow::Result<String> {
    let file = fleet.scratch().join("keys.txt");
    let text = format!("\u{feff}# mine\r\n{KEY}\r\n\r\n");
    fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())?;
    Ok(file.display().to_string())
}

#[test]
fn user_and_keys_are_kept_by_clones_and_templates() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    let (file, (other_file, other)) = (key_file(&fleet)?, generate_key(&fleet)?);
    let login = |vm: &str| anyhow::Ok(fleet.json(&["vm", "show", vm])?["spec"]["cloud_init"].clone());
    let keys = format!("--ssh-key {file} --ssh-key {other_file}.pub --ssh-key {file}");
    fleet.line(&format!("vm create web --mem-mib 64 --disk empty=1 --user ops {keys} --start --wait"))?;
    fleet.line("vm destroy web --wait")?;
    fleet.line("vm clone web twin")?;
    fleet.line("template create golden --vm web")?;
    fleet.line("vm create same --template golden")?;
    for vm in ["web", "twin", "same"] {
        assert_eq!(login(vm)?, json!({"user": "ops", "ssh_keys": [KEY, other]}), "{vm}");
    }
    fleet.line(&format!("vm create own --template golden --ssh-key {other_file}.pub"))?;
    assert_eq!(login("own")?, json!({"user": "ops", "ssh_keys": [other]}));
    Ok(())
}

#[test]
fn every_face_converts_exported_keys_and_refuses_private_ones() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let (file, public) = generate_key(&fleet)?;
    let document = |name: &str, keys: serde_json::Value| {
        let spec = json!({"mem_mib": 64, "driver": "test", "cloud_init": {"ssh_keys": keys}});
        json!({"kind": "Vm", "metadata": {"name": name}, "spec": spec}).to_string()
    };
    let post = |body: &str| {
        let output = fleet.curl(1, "/v1/vms")?.args(["--json", body]).output()?;
        anyhow::Ok(String::from_utf8(output.stdout)?)
    };
    let exported = String::from_utf8(Command::new("ssh-keygen").args(["-e", "-f", &file]).output()?.stdout)?;
    post(&document("posted", json!([exported])))?;
    fleet.run_with_input(&["apply", "-f", "-"], &document("applied", json!([exported])))?.ok()?;
    for vm in ["posted", "applied"] {
        let keys = fleet.vm(vm)?.spec.cloud_init.clone().context("no settings")?.ssh_keys;
        ensure!(keys.len() == 1 && keys[0].as_str().starts_with(public.trim_end_matches("desk")), "{keys:?}");
    }

    let private = fs::read_to_string(&file)?;
    let refusals = [
        post(&document("bad", json!([private])))?,
        post(&document("bad", json!(private)))?,
        fleet.run_with_input(&["apply", "-f", "-"], &document("bad", json!([private])))?.stderr,
        fleet.run(&["vm", "create", "bad", "--ssh-key", &file])?.stderr,
    ];
    for refusal in refusals {
        ensure!(
            refusal.contains("is a private key") && !private.lines().any(|line| refusal.contains(line)),
            "{refusal}"
        );
    }
    Ok(())
}

#[test]
fn real_qemu_ssh_waits_for_a_guest_that_boots() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    let options = ["--nic", "network=default", "--user", "ops", "--ssh-key", &key_file(&fleet)?];
    fleet.create_guest("web", "empty=1", "tick.seed", &options)?;
    let waiting = |arguments: &[&str]| {
        let ssh = Background::start(&mut fleet.command(&[&["vm", "ssh", "web"], arguments].concat())?)?;
        ssh.wait_for("waiting up to 900 s for the SSH server of VM web", LIMIT).map(|()| ssh)
    };
    let early = waiting(&["--stdio"])?;
    fleet.wait_output("web", &format!("seed meta-data:   - \"{KEY}\""))?;
    fleet.wait_output("web", "seed vendor-data:       name: \"ops\"")?;
    fleet.wait_address("web")?;

    let wrong_state = i32::from(ErrorCode::WrongState.exit());
    let late = fleet.run(&["vm", "ssh", "web", "--wait-s", "1"])?;
    ensure!(late.status == wrong_state && late.stderr.contains("within 1 s"), "{late:?}");

    // The first connection is closed without a banner.
    fleet.in_guest("web", "((nc -l -p 22 -e true; nc -ll -p 22 -e echo SSH-2.0-guest) &)")?;
    early.wait_for("SSH-2.0-guest\n", LIMIT)?;
    for (line, user) in [("web --", "ops"), ("root@web --", "root"), ("web -- -l root", "root")] {
        let configuration = fleet.line(&format!("vm ssh {line} -F none -G"))?;
        ensure!(configuration.contains(&format!("\nuser {user}\n")), "{line}: {configuration}");
    }
    the_console_greets_a_terminal(&fleet)?;

    fleet.in_guest("web", "killall nc")?;
    let interrupted = waiting(&[])?;
    fleet.line("vm destroy web --wait")?;
    ensure!(interrupted.finish(LIMIT)?.status == wrong_state);
    let stopped = fleet.run(&["vm", "ssh", "web"])?;
    ensure!(stopped.status == wrong_state && !stopped.stderr.contains("waiting"), "{stopped:?}");
    Ok(())
}

fn the_console_greets_a_terminal(fleet: &Fleet) -> anyhow::Result<()> {
    let console = fleet.command(&[])?;
    let mut script = Command::new("script");
    script.args(["-qec", &format!("{} vm console web", console.get_program().display()), "/dev/null"]);
    script.envs(console.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let mut terminal = Background::start(&mut script)?;
    terminal.wait_for("exit with Ctrl-]\n\r", LIMIT)?;
    terminal.send("\x1d")?;
    terminal.finish(LIMIT)?.ok().map(drop)
}
