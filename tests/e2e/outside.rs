//! Tests the BMCs, receivers and older platforms of a data centre, against servers on loopback that have their habits.

mod bmc;
mod receivers;
mod server;
mod sources;

use dunlin_tests::{Fleet, FleetOptions};

const PASSWORD: &str = "pass-4711";

fn start(hosts: u8) -> anyhow::Result<Fleet> {
    Fleet::start(FleetOptions { controllers: 1, hosts, drivers: "test" })
}

/// Writes a file for an option, and returns its path.
fn file(fleet: &Fleet, name: &str, text: &str) -> anyhow::Result<String> {
    let path = fleet.scratch().join(name);
    std::fs::write(&path, text)?;
    Ok(path.display().to_string())
}
