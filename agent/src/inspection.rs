//! Lists the disks, network interfaces and logs of this host, with the tools that an admin would use on it.

mod parse;

use std::io;
use std::time::Duration;

use dunlin_metrics::own_log;
use dunlin_model::inspection::{HostDetails, HostInterface, HostPart, InspectHostRequest};
use dunlin_program::{Deadline, ProgramError, command};
use dunlin_storage::durable;
use thiserror::Error;

use crate::sample::proc_files;

/// How long a tool may take: less than a client waits, so that it learns which one hangs.
const TOOL_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug, Error)]
pub(crate) enum InspectionError {
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("cannot parse the list of devices: {0}")]
    Parse(#[from] serde_json::Error),
    #[error("cannot read the agent's log: {0}")]
    Log(#[from] io::Error),
}

pub(crate) async fn inspect(request: &InspectHostRequest) -> Result<HostDetails, InspectionError> {
    let mut found = HostDetails::default();
    match request.part {
        HostPart::Disks => {
            found.disks =
                parse::disks(&run("lsblk", &["--json", "--bytes", "--output", parse::DISK_COLUMNS]).await?)?;
        }
        HostPart::Interfaces => found.interfaces = interfaces().await?,
        HostPart::Statistics => found.statistics = proc_files::statistics(),
        HostPart::Log | HostPart::Journal => {
            found.log = own_log::last_lines(&log(request).await?, request.lines);
        }
    }
    Ok(found)
}

async fn interfaces() -> Result<Vec<HostInterface>, InspectionError> {
    let mut all = parse::interfaces(&run("ip", &["-json", "-details", "address"]).await?)?;
    for interface in all.iter_mut().filter(|interface| interface.kind == "ether") {
        // Without a link the file is unreadable, or says -1.
        let speed = tokio::fs::read_to_string(format!("/sys/class/net/{}/speed", interface.name)).await;
        interface.speed_mbps = speed.ok().and_then(|text| text.trim().parse().ok());
    }
    Ok(all)
}

/// An agent logs to a file, or else to the journal.
async fn log(request: &InspectHostRequest) -> Result<Vec<u8>, InspectionError> {
    let is_own = request.part == HostPart::Log;
    if is_own && let Some(end) = durable::in_time(own_log::end_of_file).await? {
        return Ok(end);
    }
    let arguments = own_log::journal_arguments(request.lines, is_own);
    run("journalctl", &arguments.iter().map(String::as_str).collect::<Vec<_>>()).await
}

async fn run(program: &'static str, arguments: &[&str]) -> Result<Vec<u8>, InspectionError> {
    Ok(dunlin_program::run(command(program).args(arguments), Deadline::After(TOOL_TIMEOUT)).await?)
}
