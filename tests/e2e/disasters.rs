//! Follows the runbooks in docs/troubleshooting.md, with real daemons and simulated guests.

mod clocks;
mod machines;
mod restores;
mod support_bundle;

use std::collections::VecDeque;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use dunlin_tests::{Output, eventually, fleet};
use serde_json::Value;

use crate::operations::{Controllers, wait_host};
use crate::site::{Daemon, LIMIT};

/// The commands of one runbook that were not run yet.
struct Runbook(VecDeque<String>);

impl Runbook {
    fn of(heading: &str) -> anyhow::Result<Self> {
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/troubleshooting.md"))?;
        let (_, section) = page.split_once(&format!("\n### {heading}\n")).context("no such runbook")?;
        let lines = section.lines().take_while(|line| !line.starts_with("##"));
        let commands = lines.filter_map(|line| line.trim().strip_prefix("dunlin "));
        Ok(Self(commands.map(|line| line.split(" #").next().unwrap_or(line).trim().to_owned()).collect()))
    }

    /// Runs the next command, which has to begin like this, on the machine of controller 1.
    fn step(&mut self, all: &Controllers, begins: &str) -> anyhow::Result<Output> {
        let line = self.0.pop_front().context("the runbook has ended")?;
        ensure!(line.starts_with(begins), "the runbook has {line:?} in place of {begins:?}");
        let line =
            line.replace("/var/lib/dunlin", "c1").replace("1=10.0.0.1:7400/10.0.0.1:7401", &all.member(1));
        let output = local(all, &line)?;
        println!("$ dunlin {line}\n{}{}", output.stdout, output.stderr);
        Ok(output)
    }

    fn ok(&mut self, all: &Controllers, begins: &str) -> anyhow::Result<String> {
        self.step(all, begins)?.ok()
    }

    fn end(self) -> anyhow::Result<()> {
        ensure!(self.0.is_empty(), "not tested: {:?}", self.0);
        Ok(())
    }
}

/// A command line in the folder of the site, through the socket of controller 1 and with the daemons' clock.
fn command(all: &Controllers, line: &str) -> anyhow::Result<Command> {
    let mut command = Command::new(fleet::binary()?);
    command.current_dir(all.site.root.path()).args(line.split(' ')).envs(all.site.vars.clone());
    command.env("DUNLIN_ENDPOINT", format!("unix:{}", all.site.path("c1/admin.sock").display()));
    command.env("DUNLIN_CONFIG", all.site.path("contexts.yaml"));
    Ok(command)
}

fn local(all: &Controllers, line: &str) -> anyhow::Result<Output> {
    let output = command(all, line)?.output()?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    Ok(Output {
        status: output.status.code().unwrap_or(-1),
        stdout: text(&output.stdout),
        stderr: text(&output.stderr),
    })
}

fn json(all: &Controllers, line: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&local(all, &format!("{line} -o json"))?.ok()?)?)
}

/// Repeats a command until its output has all of these texts.
fn await_output(all: &Controllers, line: &str, texts: &[&str]) -> anyhow::Result<String> {
    eventually(&format!("`dunlin {line}` says {texts:?}"), LIMIT, || {
        let Output { stdout, stderr, .. } = local(all, line).map_err(|e| e.to_string())?;
        if texts.iter().all(|text| stdout.contains(text)) { Ok(stdout) } else { Err(stdout + &stderr) }
    })
}

/// Starts the agent of a host with the data in `folder`.
fn agent(all: &Controllers, name: &str, folder: &str, token: &str, more: &[&str]) -> anyhow::Result<Daemon> {
    let (data, endpoint) =
        (all.site.path(folder).display().to_string(), format!("https://{}", all.addresses[&1].0));
    let words = ["agent", "--data-dir", &data, "--controller", &endpoint, "--name", name, "--driver", "test"];
    let vars: &[_] = if token.is_empty() { &[] } else { &[("DUNLIN_TOKEN", token.trim())] };
    all.site.start(folder, &[&words[..], more].concat(), vars)
}

/// A cluster of so many controllers, whose host h1 runs the VM web.
fn cluster(controllers: u64) -> anyhow::Result<(Controllers, Daemon)> {
    let mut all = Controllers::found_with(1, &[])?;
    for id in 2..=controllers {
        all.join(id)?;
        all.add(&["add"], id)?;
    }
    let h1 = agent(&all, "h1", "h1", &all.ok(&["token", "create"])?, &[])?;
    wait_host(&all, "Up")?;
    local(&all, "vm create web --driver test --mem-mib 64 --start --wait")?.ok()?;
    Ok((all, h1))
}

fn restart(all: &mut Controllers, id: u64) -> anyhow::Result<()> {
    let member = all.member(id);
    all.start(id, &[member], false)
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    ensure!(
        Command::new("cp").arg("-aT").args([from, to]).status()?.success(),
        "cannot copy {}",
        from.display()
    );
    Ok(())
}
