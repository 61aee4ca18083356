//! Tests that two teams do not get in each other's way: names, quotas and placement.

mod floating;
mod limits;
mod names;
mod transfers;

use std::process::Command;

use anyhow::{Context as _, ensure};
use dunlin_tests::{Fleet, FleetOptions, Output, pool};
use serde_json::Value;

/// A cluster with a storage pool and the projects `shop` and `bank`, each with an operator of the same name.
fn cluster(controllers: u8, drivers: &'static str) -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers, hosts: 2, drivers })?;
    pool::share(&fleet, "share", 2)?;
    for team in ["shop", "bank"] {
        fleet.line(&format!("project create {team}"))?;
        fleet.line(&format!("user create {team} --no-password"))?;
        fleet.line(&format!("binding create {team} --role operator --user {team} --project {team}"))?;
    }
    Ok(fleet)
}

/// Runs commands on a follower, if there is one, so that the leader learns of the caller from that.
struct User<'a> {
    fleet: &'a Fleet,
    endpoint: String,
    /// Empty for the admin.
    token: String,
}

/// The admin, and the members of `shop` and `bank`.
fn users(fleet: &Fleet) -> anyhow::Result<[User<'_>; 3]> {
    let endpoints = fleet.endpoints()?;
    let endpoint = &endpoints[usize::try_from(fleet.leader()?)? % endpoints.len()];
    let token = |user| fleet.line(&format!("api-token create ci --user {user}"));
    Ok([String::new(), token("shop")?, token("bank")?].map(|token| User {
        fleet,
        endpoint: endpoint.clone(),
        token,
    }))
}

impl User<'_> {
    fn command(&self, line: &str) -> anyhow::Result<Command> {
        let mut command = self.fleet.command(&line.split_whitespace().collect::<Vec<_>>())?;
        command
            .current_dir(self.fleet.scratch())
            .envs((!self.token.is_empty()).then_some(("DUNLIN_API_TOKEN", &self.token)))
            .env("DUNLIN_ENDPOINT", &self.endpoint);
        Ok(command)
    }

    fn run(&self, line: &str) -> anyhow::Result<Output> {
        let output = self.command(line)?.output()?;
        let (stdout, stderr) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
        Ok(Output { status: output.status.code().unwrap_or(-1), stdout, stderr })
    }

    fn ok(&self, line: &str) -> anyhow::Result<String> {
        self.run(line)?.ok().with_context(|| line.to_owned())
    }

    fn json(&self, line: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.ok(&format!("{line} -o json"))?)?)
    }

    fn refused(&self, line: &str, text: &str) -> anyhow::Result<()> {
        let output = self.run(line)?;
        ensure!(output.status != 0 && output.stderr.contains(text), "{line}: {output:?}");
        Ok(())
    }

    /// The first column of a list.
    fn names(&self, line: &str) -> anyhow::Result<Vec<String>> {
        Ok(self
            .ok(line)?
            .lines()
            .skip(1)
            .filter_map(|row| row.split_whitespace().next())
            .map(str::to_owned)
            .collect())
    }

    fn project_of(&self, noun: &str, name: &str) -> anyhow::Result<Value> {
        Ok(self.json(&format!("{noun} show {name}"))?["spec"]["project"].take())
    }
}
