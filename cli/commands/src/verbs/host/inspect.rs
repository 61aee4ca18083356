//! `host disks`, `host interfaces` and `host logs`.

use clap::Args;
use dunlin_model::inspection::{HostDetails, HostPart, InspectHostRequest, LOG_LINES};
use dunlin_proto::v1;
use serde::Serialize;

use crate::args::Format;
use crate::failure::Failure;
use crate::output::{self, table};
use crate::verbs::{Session, unless_older};

#[derive(Debug, Args)]
pub struct LogsArgs {
    name: String,
    /// Number of lines to show, up to 5000
    #[arg(long, alias = "tail", default_value_t = LOG_LINES)]
    lines: u32,
    /// Show the whole system journal, including kernel messages
    #[arg(long)]
    system: bool,
}

pub(super) async fn disks(session: &Session, host: String) -> Result<(), Failure> {
    let disks = inspect(session, host, HostPart::Disks, 0).await?.disks;
    let heads = ["NAME", "PARENT", "TYPE", "SIZE", "USED", "FILE SYSTEM", "MOUNTED ON", "MODEL", "SERIAL"];
    print(session, disks, heads, |disk| {
        let (size, used) =
            (table::bytes(disk.size_bytes), disk.used_bytes.map(table::bytes).unwrap_or_default());
        [
            disk.name,
            disk.parent,
            disk.kind,
            size,
            used,
            disk.file_system,
            disk.mount_point,
            disk.model,
            disk.serial,
        ]
    })
}

pub(super) async fn interfaces(session: &Session, host: String) -> Result<(), Failure> {
    let interfaces = inspect(session, host, HostPart::Interfaces, 0).await?.interfaces;
    print(
        session,
        interfaces,
        ["NAME", "TYPE", "STATE", "SPEED", "MTU", "MASTER", "MAC", "ADDRESSES"],
        |link| {
            let state = if link.up { "up" } else { "down" }.to_owned();
            let speed = link.speed_mbps.map(|mbps| format!("{mbps} Mbit/s")).unwrap_or_default();
            [
                link.name,
                link.kind,
                state,
                speed,
                link.mtu.to_string(),
                link.master,
                link.mac,
                link.addresses.join(" "),
            ]
        },
    )
}

pub(super) async fn logs(
    session: &Session,
    LogsArgs { name, lines, system }: LogsArgs,
) -> Result<(), Failure> {
    let log =
        inspect(session, name, if system { HostPart::Journal } else { HostPart::Log }, lines).await?.log;
    match session.format {
        Format::Json | Format::Yaml => output::value(session.format, &log),
        Format::Table | Format::Wide => log.iter().try_for_each(|line| output::line(line)),
    }
}

async fn inspect(
    session: &Session,
    host: String,
    part: HostPart,
    lines: u32,
) -> Result<HostDetails, Failure> {
    let request: v1::InspectHostRequest = InspectHostRequest { host, part, lines }.into();
    let found = session.fleet.monitor(async |mut client| {
        client.inspect_host(request.clone()).await.map_err(|status| unless_older(status, "inspect hosts"))
    });
    Ok(found.await?.try_into()?)
}

pub(super) fn print<T: Serialize, const N: usize>(
    session: &Session,
    items: Vec<T>,
    heads: [&str; N],
    cells: fn(T) -> [String; N],
) -> Result<(), Failure> {
    if matches!(session.format, Format::Json | Format::Yaml) {
        return output::value(session.format, &items);
    }
    let row = |item| cells(item).map(|cell| if cell.is_empty() { "-".to_owned() } else { cell }).to_vec();
    output::line(&table::columns(&heads, items.into_iter().map(row)))
}
