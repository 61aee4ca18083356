//! Finds a volume of Proxmox VE: where this machine has it if it is a node, or else among the files beside the configuration.

use std::path::Path;
use std::process::Stdio;

use dunlin_model::Invalid;
use dunlin_model::vm::DiskFormat;
use tokio::process::Command;

use super::ImportError;
use super::input::{Input, Part};
use super::package::Package;
use super::program::run;
use super::served::Served;

/// The path and the data of a volume, and their format. `folder` is for a socket.
pub(super) async fn volume(
    package: &Package,
    id: &str,
    format: DiskFormat,
    folder: &Path,
) -> Result<(String, Input, DiskFormat), ImportError> {
    let beside = |paths: &[String]| {
        let found = paths.iter().find_map(|path| package.locate(path));
        found.map(|(path, input)| (path, input, format)).ok_or_else(|| package.missing(id))
    };
    let Some((storage, name)) = id.split_once(':').filter(|_| !id.starts_with(['/', '-'])) else {
        return beside(&[id.to_owned()]);
    };
    let path = if package.is_trusted { ask("pvesm", "path", id).await } else { None };
    let Some(path) = path else {
        // A linked clone on a directory is `9000/BASE/100/FILE`.
        let own = name.splitn(3, '/').nth(2).unwrap_or(name);
        return beside(&[
            format!("{storage}/{name}"),
            format!("{storage}/images/{own}"),
            format!("{storage}/{name}.raw"),
            format!("{name}.img"),
        ]);
    };
    refuse_running(package, name).await?;
    if !path.starts_with('/') && path.contains(':') {
        // Such as `rbd:POOL/IMAGE:conf=FILE`. The part only tells this disk from others.
        let input = Input::new(vec![Part { path: id.into(), offset: 0, bytes: 0 }]);
        let served =
            Served { format: format.as_str(), name: path, folder: folder.to_owned(), _files: Vec::new() };
        return Ok((name.to_owned(), input.served(served), DiskFormat::Raw));
    }
    let allowed = "a file or a block device, which `lvchange -ay` activates on LVM and `rbd map` on Ceph with KRBD; \
        or `vzdump ID --stdout | dunlin vm import -`";
    let unusable = |_| Invalid::new(&package.name, format!("{id} is {path}, which cannot be read"), allowed);
    let part = Part::whole(path.clone().into()).map_err(unusable)?;
    Ok((path, Input::new(vec![part]), format))
}

/// Asks about the VM that owns a volume such as `vm-100-disk-0`, because one on the network has no lock that could be seen.
async fn refuse_running(package: &Package, volume: &str) -> Result<(), Invalid> {
    let owner = || volume.rsplit('/').next()?.strip_prefix("vm-")?.split('-').next()?.parse::<u32>().ok();
    let Some(vm) = owner() else { return Ok(()) };
    match ask("qm", "status", &vm.to_string()).await.as_deref().and_then(|line| line.strip_prefix("status: "))
    {
        None | Some("stopped") => Ok(()),
        Some(status) => Err(Invalid::new(
            package.name_of(volume),
            format!("is in use: VM {vm} is {status}"),
            format!("`qm shutdown {vm}` first"),
        )),
    }
}

/// The output of a program of the node. None: this machine is no node, or does not know the object.
async fn ask(program: &str, verb: &str, object: &str) -> Option<String> {
    let output = run(Command::new(program).args([verb, object]).stdin(Stdio::null()).stdout(Stdio::piped()))
        .await
        .ok()?;
    Some(String::from_utf8_lossy(&output).trim().to_owned())
}
