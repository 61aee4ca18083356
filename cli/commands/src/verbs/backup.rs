//! Saves the state of the cluster to a file. Only the binary can check that file, because it contains the controller.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_model::{Invalid, Kind};
use dunlin_proto::{OrFault as _, v1};
use tonic::Streaming;
use v1::operator_client::OperatorClient;

use super::Session;
use crate::failure::Failure;
use crate::output;
use crate::part::Part;

#[derive(Debug, Args)]
pub struct BackupArgs {
    /// File to write, or - for standard output; it contains the CA key, hashed secrets, and display and disk passwords
    file: PathBuf,
    /// Back up the responding controller's local copy, bypassing the leader; for a cluster that has lost quorum
    #[arg(long)]
    stale: bool,
}

/// What people type after `backup` when they take it for a noun.
const GUESSED_VERBS: &str = "add all cancel check create del delete describe download files get help history info inspect job jobs \
    list log logs ls new now prune purge remove restore rm run schedule schedules set show start status stop verify vm vms";

/// Reads a backup completely, and returns a description of it.
pub type Check = fn(&Path) -> Result<String, Failure>;

pub async fn run(session: &Session, args: &BackupArgs, check: Check) -> Result<(), Failure> {
    refuse_guess(session, &args.file.to_string_lossy(), !args.stale).await?;
    let request = v1::BackupRequest { stale: args.stale };
    let call = async |mut client: OperatorClient<_>| client.backup(request).await;
    let mut chunks = session.fleet.operate(call).await?;
    if args.file == Path::new("-") {
        // A backup on standard output has to be checked by the user.
        return copy(&mut chunks, &mut io::stdout().lock(), "standard output").await;
    }
    let mut part = Part::begin(&args.file)?;
    let name = part.path().display().to_string();
    copy(&mut chunks, &mut part, &name).await?;
    let found = check(part.path())?;
    part.publish()?;
    output::line(&format!("{}: {found}", args.file.display()))?;
    output::remark(
        "note: this file contains the cluster state, including the CA's private key, but no disks; to \
         back up VMs use `dunlin vm backup`, and to list their backups `dunlin vm backups`",
    );
    Ok(())
}

/// `backup list` and `backup VM` are the first guesses for backups of VMs, and would write the authority's key to a file of that name.
async fn refuse_guess(session: &Session, file: &str, has_quorum: bool) -> Result<(), Invalid> {
    let is_bare = file != "-" && !file.contains(['.', '/']);
    let meaning = if GUESSED_VERBS.split(' ').any(|verb| verb.eq_ignore_ascii_case(file)) {
        "a verb"
    } else if is_bare && has_quorum && session.fleet.get(Kind::Vm, file).await.is_ok() {
        "a VM"
    } else {
        return Ok(());
    };
    session.refuse_if_strict(Invalid::new(
        "FILE",
        format!("{file} is {meaning}, but this command writes the cluster's state and keys to a file"),
        format!("./{file} for that file; for backups of VMs, `dunlin vm backup` and `dunlin vm backups`"),
    ))
}

pub(super) async fn copy(
    chunks: &mut Streaming<v1::BackupChunk>,
    to: &mut impl Write,
    name: &str,
) -> Result<(), Failure> {
    let failed = || Failure::io(format!("writing {name}"));
    while let Some(chunk) = chunks.message().await.or_fault()? {
        to.write_all(&chunk.data).map_err(failed())?;
    }
    to.flush().map_err(failed())
}
