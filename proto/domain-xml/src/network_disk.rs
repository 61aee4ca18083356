//! Disks on the network: converts between libvirt's elements and the URLs in specs.
//!
//! libvirt keeps the passwords of logins and does not show them, so a remark tells the user how to enter them.

use dunlin_model::Invalid;
use dunlin_model::vm::{DiskAuth, NetworkDisk};

use super::element::{Element, Import};
use super::remark::Loss;

/// Protocols that VMs cannot use for disks, with advice for such a disk.
const OTHERS: [(&str, &str); 8] = [
    ("ftp", "download it, and add it with dunlin image import"),
    ("ftps", "download it, and add it with dunlin image import"),
    ("tftp", "download it, and add it with dunlin image import"),
    ("ssh", "copy it, and add it with dunlin image import"),
    ("gluster", "mount its volume on the hosts, and name its path there"),
    ("nfs", "mount its folder on the hosts, and name its path there"),
    ("sheepdog", "copy it with qemu-img convert"),
    ("vxhs", "copy it with qemu-img convert"),
];

/// Reads a `<source>` of type `network`. The error says why a VM cannot have the disk.
pub(super) fn read(origin: &mut Element<'_>, import: &mut Import) -> Result<NetworkDisk, String> {
    let protocol = origin.attr("protocol").unwrap_or_default();
    let mut name = origin.attr("name").unwrap_or_default().to_owned();
    if let Some((_, cure)) = OTHERS.iter().find(|(other, _)| *other == protocol) {
        return Err(format!("hosts cannot reach it by {protocol}; {cure}"));
    }
    if origin.attr("tls") == Some("yes") {
        return Err("TLS is not supported for network disks".to_owned());
    }
    if origin.child("snapshot").is_some() {
        return Err("it is a snapshot, and not the image itself".to_owned());
    }
    let mut servers = Vec::new();
    for mut host in origin.all("host") {
        if host.attr("transport").is_some_and(|transport| transport != "tcp") {
            return Err("its server does not use TCP; have it listen on a port".to_owned());
        }
        let (server, port) = (host.attr("name").unwrap_or_default(), host.attr("port"));
        let server = if server.contains(':') { format!("[{server}]") } else { server.to_owned() };
        servers.push(port.map_or_else(|| server.clone(), |port| format!("{server}:{port}")));
    }
    if protocol == "iscsi" && !name.contains('/') {
        name.push_str("/0");
    }
    let at = if servers.is_empty() { String::new() } else { format!("//{}/", servers.join(";")) };
    let disk: NetworkDisk = format!("{protocol}:{at}{name}").parse().map_err(|e: Invalid| e.problem)?;
    if let Some(initiator) = origin.child("initiator") {
        let told = "hosts log in as iqn.2008-11.org.linux-kvm:UID, where UID is the VM's uid; allow this initiator on the target";
        initiator.remark(import, Loss::Change, told);
    }
    if let Some(config) = origin.child("config") {
        config.remark(import, Loss::Change, "the hosts' /etc/ceph/ceph.conf is used");
    }
    Ok(disk)
}

/// Reads an `<auth>`, of which the password is not in the document. `has_logins` says whether the VM's driver supports logins.
pub(super) fn login(
    mut auth: Element<'_>,
    import: &mut Import,
    disk: &NetworkDisk,
    has_logins: bool,
) -> Option<DiskAuth> {
    let user = auth.attr("username").unwrap_or_default();
    let password = format!("the password of the user {user} is in libvirt, and not in this document");
    if !has_logins {
        auth.remark(import, Loss::Part, format!("{password}; allow the hosts by address"));
        return None;
    }
    if matches!(disk, NetworkDisk::Rbd { .. }) && !user.is_empty() {
        let keyring = format!("/etc/ceph/ceph.client.{user}.keyring");
        let told = format!("{password}; put it into {keyring} on the hosts, or into the disk's `auth`");
        auth.remark(import, Loss::Change, told);
        return Some(DiskAuth { user: user.to_owned(), password: None });
    }
    auth.remark(import, Loss::Part, format!("{password}; set the disk's `auth` before you start the VM"));
    None
}

/// The attributes of the `<source>` for this disk. Its servers are child elements.
pub(super) fn attributes(disk: &NetworkDisk) -> String {
    let (protocol, name) = (disk.protocol(), disk.name());
    let name = if name.is_empty() { name } else { format!(" name='{name}'") };
    format!("protocol='{protocol}'{name}")
}
