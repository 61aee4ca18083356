//! Works on the data of controllers that do not run: certificates for a new cluster, backups, and restoring a cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_controller::backup;
use dunlin_model::Invalid;
use dunlin_model::causes::chain;
use dunlin_pki::Clock;

use dunlin_commands::args::MemberArg;
use dunlin_commands::failure::Failure;
use dunlin_commands::{backup_key, output};

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file, written by `backup` or on a schedule
    #[arg(required_unless_present = "in_place")]
    file: Option<PathBuf>,
    /// Instead of a backup, use all that the stopped controller in --data-dir has; it becomes the only controller
    #[arg(long, conflicts_with_all = ["file", "new_identity", "check"])]
    in_place: bool,
    /// First controller of the restored cluster: ID=API_ADDRESS/RAFT_ADDRESS
    #[arg(long, value_name = "ID=API/RAFT", required_unless_present = "check")]
    member: Option<MemberArg>,
    /// Data directory of that controller; without --in-place, it must be empty or not exist yet
    #[arg(long, required_unless_present = "check")]
    data_dir: Option<PathBuf>,
    /// File with the key of a scheduled backup
    #[arg(long, value_name = "FILE", conflicts_with = "in_place")]
    key_file: Option<PathBuf>,
    /// Restore as a new cluster: all VMs stopped, no hosts; agents of the old cluster do not belong to it
    #[arg(long)]
    new_identity: bool,
    /// Only check that the whole file is intact
    #[arg(long, conflicts_with_all = ["member", "data_dir", "new_identity"])]
    check: bool,
}

/// Creates the certificates of the controllers that found a cluster.
pub(crate) fn init(dir: &Path, members: &[MemberArg]) -> Result<(), Failure> {
    if dir.exists() {
        let problem = format!("{} already exists, and its keys may be in use", dir.display());
        return Err(Invalid::new("DIR", problem, "a folder that does not exist yet").into());
    }
    let host = |member: &MemberArg| {
        let (host, _) = member.api.rsplit_once(':').unwrap_or((&member.api, ""));
        (member.id, host.trim_start_matches('[').trim_end_matches(']').to_owned())
    };
    let hosts: BTreeMap<_, _> = members.iter().map(host).collect();
    if hosts.len() != members.len() {
        return Err(
            Invalid::new("--member", "a controller is given twice", "one for every controller").into()
        );
    }
    for (id, bundle) in dunlin_controller::bundle(Clock::system().now(), &hosts)? {
        bundle.write(&dir.join(format!("controller-{id}/tls")))?;
    }
    output::remark(&format!(
        "{} contains the identities of all controllers: move controller-N/tls into the --data-dir of controller N, and keep no copy",
        dir.display()
    ));
    Ok(())
}

/// Reads a whole backup to check it, and returns a description.
pub(crate) fn check(path: &Path) -> Result<String, Failure> {
    let (head, _) = backup::read(path, None).map_err(|error| Failure::Local(chain(&error)))?;
    Ok(described(&head))
}

fn described(head: &backup::Head) -> String {
    let backup::Head { name, cluster, taken, vms, hosts, .. } = head;
    format!("cluster {name} ({cluster}) as of {taken}, {vms} VMs, {hosts} hosts")
}

/// Creates the first controller of a new cluster from a backup.
pub(crate) fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let local = |error: backup::BackupError| Failure::Local(chain(&error));
    let key = args.key_file.as_deref().map(|file| backup_key::read(file, "--key-file")).transpose()?;
    let (Some(member), Some(data_dir)) = (&args.member, &args.data_dir) else {
        let file = args.file.clone().unwrap_or_default();
        let (head, _) = backup::read(&file, key.as_ref()).map_err(local)?;
        return output::line(&format!("{} is intact: {}", file.display(), described(&head)));
    };
    if member.id.0 == 0 {
        return Err(Invalid::new("--member", "0 is not a valid controller ID", "1 and up").into());
    }
    let target = backup::Target {
        id: member.id,
        data_dir: data_dir.clone(),
        api_endpoint: format!("https://{}", member.api),
        raft_endpoint: member.raft.clone(),
        new_identity: args.new_identity,
    };
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let start = format!("start it with --member {}={}/{}", member.id, member.api, member.raft);
    let Some(file) = &args.file else {
        let (head, old_log) = backup::promote(&target).map_err(local)?;
        output::line(&format!("controller {} is now the only one of {}", member.id, described(&head)))?;
        output::line(&format!("its old log is kept in {}", old_log.display()))?;
        return output::line(&format!(
            "{start}; every host is cordoned: check `dunlin doctor`, then uncordon it"
        ));
    };
    let (head, cluster) = backup::restore(file, key.as_ref(), &target).map_err(local)?;
    output::line(&format!("restored {}", described(&head)))?;
    output::line(&format!("into {}, controller {} of cluster {cluster}", data_dir.display(), member.id))?;
    let next = if args.new_identity {
        "hosts join with new tokens; import the images again"
    } else {
        "every host is cordoned: check what runs there, then uncordon it; import the images again"
    };
    output::line(&format!("{start}; {next}"))
}
