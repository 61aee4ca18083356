//! How long the restart of a dead host's VM takes while the cluster is offered three times the writes that it can take.

use std::time::Duration;

use dunlin_tests::overload::{self, Figures};

const HOSTS: usize = 100;
const DURATION: Duration = Duration::from_secs(300);

pub(crate) fn run() -> anyhow::Result<()> {
    let Figures { capacity, offered, acknowledged, restart_s, forecast_s } = overload::run(HOSTS, DURATION)?;
    println!(
        "| writes/s that it takes | offered | acknowledged | restart, s | forecast, s |\n{}|",
        "| --- ".repeat(5)
    );
    println!("| {capacity:.0} | {offered:.0} | {acknowledged:.0} | {restart_s:.1} | {forecast_s} |");
    Ok(())
}
