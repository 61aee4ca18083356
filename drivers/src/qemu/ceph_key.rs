//! Finds the key of a Ceph user in the host's keyrings, for a disk without a password. A confined QEMU cannot read them.
//!
//! Source: the option `keyring` in Ceph's "CephX Config Reference", and "Metavariables" in "Configuring Ceph".

use std::fs;
use std::path::Path;

use dunlin_model::Secret;
use dunlin_model::vm::{DiskAuth, NetworkDisk};

use super::access;
use super::fault::Fault;
use crate::hypervisor::LaunchDisk;

const CONFIG: &str = "/etc/ceph/ceph.conf";
/// Where Ceph looks if its configuration names no keyring.
const KEYRINGS: &str =
    "/etc/ceph/$cluster.$name.keyring,/etc/ceph/$cluster.keyring,/etc/ceph/keyring,/etc/ceph/keyring.bin";
/// The user of a disk that names none.
const DEFAULT_USER: &str = "admin";

/// Gives a disk in Ceph the key that its host has, unless it has one.
pub(super) async fn add(disk: &mut LaunchDisk) -> Result<(), Fault> {
    let in_ceph = disk.network.as_mut().filter(|network| matches!(network.disk, NetworkDisk::Rbd { .. }));
    let Some(network) = in_ceph else { return Ok(()) };
    let user = match &network.auth {
        Some(DiskAuth { password: Some(_), .. }) => return Ok(()),
        Some(auth) => auth.user.clone(),
        None => DEFAULT_USER.to_owned(),
    };
    let lookup = move || {
        let key = find(&user, |path| fs::read_to_string(path).ok())?;
        Some(DiskAuth { user, password: Some(Secret::new(key)) })
    };
    if let Some(auth) = access::in_time(Path::new(CONFIG), lookup).await? {
        network.auth = Some(auth);
    }
    Ok(())
}

fn find(user: &str, read: impl Fn(&str) -> Option<String>) -> Option<String> {
    let name = format!("client.{user}");
    let config = read(CONFIG).unwrap_or_default();
    let option =
        |key: &str| [&name, "client", "global"].into_iter().find_map(|section| value(&config, section, key));
    let variables = [("$cluster", "ceph"), ("$name", &name), ("$type", "client"), ("$id", user)];
    let expand =
        |text: &str| variables.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to));
    let in_keyring = || {
        let keyrings = expand(option("keyring").unwrap_or(KEYRINGS));
        let keyring = keyrings.split([',', ' ']).find_map(&read)?;
        value(&keyring, &name, "key").map(str::to_owned)
    };
    option("key").map(str::to_owned).or_else(in_keyring)
}

/// The value of a key in a section of an INI file.
fn value<'a>(text: &'a str, section: &str, key: &str) -> Option<&'a str> {
    let lines = text.lines().map(|line| line.split(['#', ';']).next().unwrap_or_default().trim());
    let header = format!("[{section}]");
    let inside = lines.skip_while(|line| *line != header).skip(1).take_while(|line| !line.starts_with('['));
    let mut pairs = inside.filter_map(|line| line.split_once('='));
    pairs.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim().trim_matches('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key is found in the usual keyring, or in the one that the configuration names. No user gets that of another.
    #[test]
    fn keys_are_found_where_ceph_looks() {
        let key = |user: &str, config: &str| {
            find(user, |path| match path {
                CONFIG => Some(config.to_owned()),
                "/etc/ceph/ceph.keyring" => {
                    Some("[client.admin]\n\tkey = QQ==\n[client.vms]\r\n\tkey = Qg==\r\n".into())
                }
                "/etc/pve/priv/ceph.client.vms.keyring" => Some("[client.vms]\nkey=Qw== # new\n".into()),
                _ => None,
            })
        };
        assert_eq!(key("admin", "").as_deref(), Some("QQ=="));
        assert_eq!(key("vms", "[global]\n; keyring = /old\n").as_deref(), Some("Qg=="));
        let named = "[global]\nkeyring = /none\n[client]\n  keyring = /etc/pve/priv/$cluster.$name.keyring\n";
        assert_eq!(key("vms", named).as_deref(), Some("Qw=="));
        assert_eq!((key("admin", named), key("other", "")), (None, None));
    }
}
