//! `vm backup-files` and `vm restore-file`.

use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_model::backup_files::{
    BackupFilesPart, BackupFilesRequest, BackupPath, ENTRIES_MAX, FileEntry, FileHeader, FileKind,
    FileListing,
};
use dunlin_model::{ErrorCode, Fault, Invalid};
use dunlin_proto::{OrFault as _, v1};
use tonic::Streaming;

use crate::args::Format;
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::{self, table};
use crate::part::Part;
use crate::verbs::{Session, unless_older};

#[derive(Debug, Args)]
pub struct BackupFilesArgs {
    /// Name of the backup, as `vm backups` lists it
    backup: String,
    /// Folder to list, such as /vda1/etc; the root lists the file systems
    #[arg(default_value = "/")]
    path: BackupPath,
    /// Maximum number of entries
    #[arg(long, default_value_t = ENTRIES_MAX, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// List only names that sort after this one
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    after: Option<String>,
}

#[derive(Debug, Args)]
pub struct RestoreFileArgs {
    /// Name of the backup, as `vm backups` lists it
    backup: String,
    /// File or folder in the backup, such as /vda1/etc/hosts
    path: BackupPath,
    /// Local file or folder to write to, or - for standard output
    #[arg(default_value = ".")]
    file: PathBuf,
    /// Overwrite an existing file
    #[arg(long)]
    force: bool,
}

pub(super) async fn list(session: &Session, args: BackupFilesArgs) -> Result<(), Failure> {
    let BackupFilesArgs { backup, path, limit: mut left, after } = args;
    let mut request =
        BackupFilesRequest { backup, path, after: after.unwrap_or_default(), ..Default::default() };
    let mut entries = Vec::new();
    loop {
        request.limit = left.min(ENTRIES_MAX);
        let (BackupFilesPart::Listing(page), _) = send(session, &request).await? else {
            return Err(interrupted());
        };
        left = left.saturating_sub(page.entries.len().try_into().unwrap_or(u32::MAX));
        entries.extend(page.entries);
        request.after = page.next_after;
        if left == 0 || request.after.is_empty() {
            return print(
                session.format,
                FileListing { is_folder: page.is_folder, entries, next_after: request.after },
            );
        }
    }
}

fn print(format: Format, listing: FileListing) -> Result<(), Failure> {
    if matches!(format, Format::Json | Format::Yaml) {
        return output::value(format, &listing);
    }
    if listing.entries.is_empty() {
        return output::line("no files");
    }
    output::line(&table::columns(
        &["NAME", "TYPE", "SIZE", "MODIFIED"],
        listing.entries.into_iter().map(row),
    ))?;
    if !listing.next_after.is_empty() {
        output::remark(
            "note: there are more entries; raise --limit, or continue with --after and the last name",
        );
    }
    Ok(())
}

fn row(FileEntry { name, kind, size_bytes, modified, detail }: FileEntry) -> Vec<String> {
    let kind = match kind {
        FileKind::Link => format!("link to {detail}"),
        FileKind::Folder => "folder".to_owned(),
        FileKind::File => "file".to_owned(),
        FileKind::Other if detail.is_empty() => "other".to_owned(),
        FileKind::FileSystem | FileKind::Other => detail,
    };
    let [size, modified] = [size_bytes.map(table::bytes), modified.map(|at| at.to_string())]
        .map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
    vec![name, kind, size, modified]
}

pub(super) async fn restore(session: &Session, args: RestoreFileArgs) -> Result<(), Failure> {
    let RestoreFileArgs { backup, path, file, force } = args;
    let is_stdout = file == Path::new("-");
    if is_stdout && io::stdout().is_terminal() {
        return Err(Invalid::new(
            "FILE",
            "a guest's file could control this terminal",
            "a file, or - with a pipe, as in `| less`",
        )
        .into());
    }
    let request = BackupFilesRequest { backup, path, download: true, ..Default::default() };
    let (BackupFilesPart::Header(header), parts) = send(session, &request).await? else {
        return Err(interrupted());
    };
    if is_stdout {
        return receive(parts, header, &mut io::stdout(), "standard output").await.map(drop);
    }
    let is_folder = file.is_dir() || file.as_os_str().as_encoded_bytes().ends_with(b"/");
    let file = if is_folder { file.join(request.path.local_name(header)) } else { file };
    let name = file.display().to_string();
    if !force && file.symlink_metadata().is_ok() {
        return Err(Invalid::new("FILE", format!("{name} exists"), "another file, or --force").into());
    }
    let mut part = Part::begin(&file)?;
    let size_bytes = receive(parts, header, &mut part, &name).await?;
    part.publish()?;
    match session.format {
        Format::Json | Format::Yaml => {
            output::value(session.format, &serde_json::json!({"file": name, "size_bytes": size_bytes}))
        }
        Format::Table | Format::Wide => {
            let archive = if header.size_bytes.is_none() { ", tar" } else { "" };
            output::line(&format!("{name}: {}{archive}", table::bytes(size_bytes)))
        }
    }
}

type Parts = Streaming<v1::BackupFilesPart>;

/// Sends a request. Returns the listing or header with which the response begins, and the rest.
async fn send(session: &Session, request: &BackupFilesRequest) -> Result<(BackupFilesPart, Parts), Failure> {
    let request = v1::BackupFilesRequest::from(request.clone());
    let call = async |mut client: v1::fleet_client::FleetClient<_>| {
        let response = client.read_backup_files(request.clone()).await;
        response.map_err(|status| unless_older(status, "read the files in backups"))
    };
    let mut parts = session.fleet.call(call).await?;
    let mut first = next(&mut parts).await?;
    if first == BackupFilesPart::Heartbeat {
        output::remark("waiting for a host to open the backup");
    }
    while first == BackupFilesPart::Heartbeat {
        first = next(&mut parts).await?;
    }
    Ok((first, parts))
}

/// Writes all data of a download, and returns their size, bytes.
async fn receive(
    mut parts: Parts,
    header: FileHeader,
    to: &mut impl Write,
    name: &str,
) -> Result<u64, Failure> {
    let failed = || Failure::io(format!("writing {name}"));
    let (mut progress, mut received_bytes) = (Progress::new("file"), 0);
    loop {
        match next(&mut parts).await? {
            BackupFilesPart::Data(data) => {
                to.write_all(&data).map_err(failed())?;
                received_bytes += data.len() as u64;
                progress.at(
                    header.size_bytes.map_or(0, |size| received_bytes * 100 / size.max(1)),
                    "downloading",
                );
            }
            BackupFilesPart::End => return to.flush().map(|()| received_bytes).map_err(failed()),
            _ => {}
        }
    }
}

async fn next(parts: &mut Parts) -> Result<BackupFilesPart, Failure> {
    Ok(parts.message().await.or_fault()?.ok_or_else(interrupted)?.try_into()?)
}

fn interrupted() -> Failure {
    Fault::new(ErrorCode::Unavailable, "the response is incomplete").into()
}
