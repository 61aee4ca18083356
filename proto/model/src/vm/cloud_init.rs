//! The configuration that a guest gets from cloud-init at its first boot.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Mac, Nic, SshKey};
use crate::invalid::in_range;
use crate::{Invalid, Level, Name, Secret};

/// Most user data, bytes: at least as much as clouds accept, and small enough for the replicated log.
pub const USER_DATA_MAX: usize = 64 << 10;
/// Most network configuration, bytes.
pub const NETWORK_CONFIG_MAX: usize = 16 << 10;
/// Most SSH keys together, bytes: over 40 of RSA with 4,096 bits, or 300 of Ed25519.
pub const SSH_KEYS_BYTES_MAX: usize = 32 << 10;
/// Longest name of a user that `useradd` accepts, bytes.
const USER_BYTES_MAX: usize = 32;
/// Name of the disk with this data. No other disk of the VM can have this name.
pub const SEED_DISK: &str = "cidata";

/// Possible beginnings of user data, by the section "User data formats" in the documentation of cloud-init.
const BEGINNINGS: [&str; 3] = ["#", "Content-Type:", "MIME-Version:"];

/// Data for cloud-init, which the guest gets on a small read-only disk labelled `cidata` (data source NoCloud). The
/// instance ID is the UID of the VM, the host name its name. Changes are there from the next start on; cloud-init
/// applies most of them only once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CloudInit {
    /// A cloud-config or a script, at most 64 KiB. It is never shown, because it may contain passwords.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_data: Option<Secret>,
    /// Network configuration, version 1 or 2, at most 16 KiB. `__nic0_mac__` stands for the MAC address of the first NIC.
    /// Empty: one is generated from the NICs.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub network_config: String,
    /// Name of the default user, in place of the image's own, such as `debian`. `user:` in the user data overrides it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// Public keys with which the default user logs in, besides those in the user data; at most 32 KiB together.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "super::ssh_key::deserialize_list"
    )]
    pub ssh_keys: Vec<SshKey>,
}

impl CloudInit {
    /// Is the default user root, whose login cloud-init usually disables?
    #[must_use]
    pub fn is_for_root(&self) -> bool {
        self.user == "root"
    }

    pub(super) fn level(&self) -> Level {
        if self.user.is_empty() && self.ssh_keys.is_empty() { Level::CLOUD_INIT } else { Level::GUEST_LOGINS }
    }

    pub(super) fn validate(&self) -> Result<(), Invalid> {
        self.validate_login()?;
        in_range("network_config (bytes)", self.network_config.len() as u64, 0..=NETWORK_CONFIG_MAX as u64)?;
        let Some(data) = self.user_data.as_ref().map(Secret::expose) else { return Ok(()) };
        if data == Secret::REDACTED {
            return Ok(());
        }
        in_range("user_data (bytes)", data.len() as u64, 1..=USER_DATA_MAX as u64)?;
        if BEGINNINGS.iter().any(|beginning| data.starts_with(beginning)) {
            return Ok(());
        }
        let problem = "is not in a format that cloud-init knows";
        Err(Invalid::new("user_data", problem, "#cloud-config, a script with #!, or a MIME document"))
    }

    fn validate_login(&self) -> Result<(), Invalid> {
        let is_allowed = |(at, character): (usize, char)| match character {
            'a'..='z' | 'A'..='Z' | '_' => true,
            '0'..='9' | '-' | '.' => at > 0,
            _ => false,
        };
        if self.user.len() > USER_BYTES_MAX || !self.user.char_indices().all(is_allowed) {
            let allowed =
                format!("up to {USER_BYTES_MAX} letters, digits, _, - and ., with a letter or _ first");
            return Err(Invalid::new("user", format!("{:?} is not the name of a user", self.user), allowed));
        }
        let bytes: usize = self.ssh_keys.iter().map(|key| key.as_str().len()).sum();
        in_range("ssh_keys (bytes)", bytes as u64, 0..=SSH_KEYS_BYTES_MAX as u64)?;
        match self.ssh_keys.iter().position(SshKey::has_options) {
            // A key that was meant to be restricted would allow everything.
            Some(index) if self.is_for_root() => Err(Invalid::new(
                format!("ssh_keys[{index}]"),
                "has options, which cloud-init removes from the keys of root",
                "a key without options, or another user",
            )),
            _ => Ok(()),
        }
    }

    /// Can the VM have a disk of that name besides the one with this data?
    pub(super) fn allows(&self, disk: &Name) -> bool {
        disk.as_str() != SEED_DISK
    }

    /// For a NIC that gets a new MAC address: puts its placeholder where the network configuration has the old one.
    pub fn replace_mac(&mut self, index: usize, old: Mac) {
        let (lower, old) = (self.network_config.to_ascii_lowercase(), old.to_string());
        for (at, _) in lower.rmatch_indices(&old) {
            self.network_config.replace_range(at..at + old.len(), &mac_placeholder(index));
        }
    }

    /// The network configuration with the MAC addresses of these NICs for their placeholders.
    #[must_use]
    pub fn network_config_for(&self, nics: &[Nic]) -> String {
        let mut text = self.network_config.clone();
        for (index, mac) in nics.iter().enumerate().filter_map(|(index, nic)| Some((index, nic.mac?))) {
            // Without quotes, YAML 1.1 reads an address that has only digits as a number.
            for quote in ["\"", "'", ""] {
                text =
                    text.replace(&format!("{quote}{}{quote}", mac_placeholder(index)), &format!("\"{mac}\""));
            }
        }
        text
    }
}

fn mac_placeholder(index: usize) -> String {
    format!("__nic{index}_mac__")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_configuration_follows_a_new_mac_address() {
        let network_config =
            "{a: 52:54:00:00:00:AB, b: '52:54:00:00:00:ab', c: 52:54:00:00:00:01}".to_owned();
        let mut seed = CloudInit { network_config, ..CloudInit::default() };
        seed.replace_mac(1, "52:54:00:00:00:ab".parse().unwrap());
        let nics = [Nic::default(), Nic { mac: Some(Mac([2; 6])), ..Nic::default() }];
        assert_eq!(
            seed.network_config_for(&nics),
            r#"{a: "02:02:02:02:02:02", b: "02:02:02:02:02:02", c: 52:54:00:00:00:01}"#
        );
    }
}
