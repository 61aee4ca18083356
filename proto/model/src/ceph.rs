//! Pools of a Ceph cluster, whose RBD images are the volumes of a storage pool. This module opens no connections.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::invalid::in_range;
use crate::vm::{DiskAuth, NetworkDisk, RBD_PORT, Server};
use crate::{Invalid, Secret};

const FORM: &str = "MONITOR[,MONITOR...]/POOL[/NAMESPACE], as in 10.0.0.1,10.0.0.2,10.0.0.3/vms";
/// Most monitors: Ceph recommends three or five.
const MONITORS_MAX: u64 = 16;
/// Longest name of a pool, namespace or user, bytes. They are part of command lines.
const NAME_BYTES_MAX: usize = 128;

/// A pool of a Ceph cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CephPool {
    /// Monitors, each as `HOST` or `HOST:PORT`. The default port is 6789.
    pub monitors: Vec<String>,
    /// Name of the pool in Ceph.
    pub pool: String,
    /// Pool in Ceph for the data of new images, such as an erasure-coded one. None: `rbd_default_data_pool` of `pool`, or `pool` itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_pool: Option<String>,
    /// RBD namespace of the images. Leases and firmware state are in `NAMESPACE-meta`.
    #[serde(default = "CephPool::default_namespace")]
    pub namespace: String,
    /// Ceph user and key of the agents.
    pub auth: DiskAuth,
    /// Ceph user and key that QEMU gets. It must reach only the namespace of the images.
    pub guest_auth: DiskAuth,
}

/// An RBD image that Dunlin has not made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignImage {
    /// Its pool in Ceph.
    pub pool: String,
    /// Empty: none.
    pub namespace: String,
    name: String,
}

impl fmt::Display for ForeignImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pool, namespace, name } = self;
        if namespace.is_empty() { write!(f, "{pool}/{name}") } else { write!(f, "{pool}/{namespace}/{name}") }
    }
}

impl CephPool {
    fn default_namespace() -> String {
        "dunlin".to_owned()
    }

    /// The RADOS namespace of everything that guests must not reach.
    #[must_use]
    pub fn meta_namespace(&self) -> String {
        format!("{}-meta", self.namespace)
    }

    /// The monitors with their ports.
    #[must_use]
    pub fn servers(&self) -> Vec<Server> {
        self.monitors.iter().filter_map(|monitor| Server::parse(monitor, RBD_PORT).ok()).collect()
    }

    /// One of its images, as a disk on the network.
    #[must_use]
    pub fn disk(&self, image: &str) -> NetworkDisk {
        let (pool, namespace) = (self.pool.clone(), self.namespace.clone());
        NetworkDisk::Rbd { monitors: self.servers(), pool, namespace, image: image.to_owned() }
    }

    /// Reads the name of any image in the same Ceph cluster, as `rbd` takes it. Without a pool it is in this one.
    pub fn foreign_image(&self, text: &str) -> Result<ForeignImage, Invalid> {
        let parts: Vec<&str> = text.trim().split('/').collect();
        parts.iter().try_for_each(|part| validate_name("rbd_image", part))?;
        let [pool, namespace, name] = match parts[..] {
            [name] => [self.pool.as_str(), "", name],
            [pool, name] => [pool, "", name],
            [pool, namespace, name] => [pool, namespace, name],
            _ => return Err(Invalid::new("rbd_image", "has too many parts", "[POOL/[NAMESPACE/]]IMAGE")),
        }
        .map(str::to_owned);
        Ok(ForeignImage { pool, namespace, name })
    }

    /// Is this the namespace of its images? Monitors have many names, so they are not compared.
    #[must_use]
    pub fn has_namespace(&self, pool: &str, namespace: &str) -> bool {
        self.pool == pool && self.namespace == namespace
    }

    /// Refuses invalid monitors, names and logins.
    pub fn validate(&self) -> Result<(), Invalid> {
        self.validate_address()?;
        for (field, auth) in [("auth", &self.auth), ("guest_auth", &self.guest_auth)] {
            self.validate_login(auth).map_err(|e| e.under(field))?;
        }
        if self.auth.user == self.guest_auth.user {
            let problem = "is the user of the agents, with which a guest's process could reach the leases";
            return Err(Invalid::new("guest_auth.user", problem, "a second Ceph user"));
        }
        Ok(())
    }

    fn validate_address(&self) -> Result<(), Invalid> {
        in_range("monitors (number)", self.monitors.len() as u64, 1..=MONITORS_MAX)?;
        if let Some(monitor) = self.monitors.iter().find(|monitor| Server::parse(monitor, RBD_PORT).is_err())
        {
            return Err(Invalid::new(
                "monitors",
                format!("{monitor:?} is not an address"),
                "HOST or HOST:PORT",
            ));
        }
        validate_name("pool", &self.pool)?;
        self.data_pool.iter().try_for_each(|name| validate_name("data_pool", name))?;
        if self.namespace.ends_with("-meta") {
            return Err(Invalid::new(
                "namespace",
                "ends with `-meta`, which is reserved for leases",
                "another name",
            ));
        }
        validate_name("namespace", &self.namespace)
    }

    fn validate_login(&self, auth: &DiskAuth) -> Result<(), Invalid> {
        validate_name("user", &auth.user)?;
        if auth.user.starts_with("client.") {
            return Err(Invalid::new("user", "begins with `client.`", "the name without it"));
        }
        if auth.password.is_none() {
            return Err(Invalid::new(
                "password",
                "is missing",
                "what `ceph auth get-key client.USER` prints",
            ));
        }
        auth.validate(&self.disk(""))
    }
}

fn validate_name(field: &str, name: &str) -> Result<(), Invalid> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.starts_with('-') || !name.chars().all(is_plain)
    {
        return Err(Invalid::new(
            field,
            "is not a valid name",
            format!("up to {NAME_BYTES_MAX} of A-Z a-z 0-9 . _ -"),
        ));
    }
    Ok(())
}

/// Reads a keyring with one user, as `ceph auth get` prints it. The error never repeats the text.
pub fn parse_keyring(text: &str) -> Result<DiskAuth, Invalid> {
    let lines = || text.lines().map(str::trim);
    let users: Vec<&str> = lines().filter_map(|line| line.strip_prefix('[')?.strip_suffix(']')).collect();
    let settings = lines().filter_map(|line| line.split_once('='));
    let keys: Vec<&str> =
        settings.filter(|(name, _)| name.trim() == "key").map(|(_, key)| key.trim()).collect();
    let problem = match (users.as_slice(), keys.as_slice()) {
        ([user], [key]) => match user.strip_prefix("client.") {
            Some(user) => return Ok(DiskAuth { user: user.to_owned(), password: Some(Secret::new(*key)) }),
            None => "has no `[client.USER]` section",
        },
        ([], _) => "has no `[client.USER]` section",
        (_, []) => "has no `key = ...` line",
        _ => "has several users or keys",
    };
    Err(Invalid::new("keyring", problem, "what `ceph auth get client.USER` prints"))
}

impl fmt::Display for CephPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.monitors.join(","), self.pool, self.namespace)
    }
}

/// Reads the address of a pool. The logins are left empty.
impl FromStr for CephPool {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let text = text.trim().trim_start_matches("rbd://").trim_end_matches('/');
        let (monitors, pool, namespace) = match text.split('/').collect::<Vec<_>>()[..] {
            [monitors, pool] => (monitors, pool.to_owned(), Self::default_namespace()),
            [monitors, pool, namespace] => (monitors, pool.to_owned(), namespace.to_owned()),
            _ => return Err(Invalid::new("ceph", "is not the address of a Ceph pool", FORM)),
        };
        let monitors = monitors.split([',', ';', ' ']).filter(|monitor| !monitor.is_empty());
        let monitors = monitors.map(|monitor| monitor.trim_start_matches("v2:").to_owned()).collect();
        let auth = DiskAuth { user: String::new(), password: None };
        let found = Self { monitors, pool, data_pool: None, namespace, guest_auth: auth.clone(), auth };
        found.validate_address().map(|()| found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_foreign_image_is_named_as_by_rbd() {
        let read =
            |text| "a/vms".parse::<CephPool>().unwrap().foreign_image(text).map(|image| image.to_string());
        for (text, full) in
            [(" vm-1\n", "vms/vm-1"), ("old/vm-1", "old/vm-1"), ("old/pve/vm-1", "old/pve/vm-1")]
        {
            assert_eq!(read(text).unwrap(), full);
        }
        for text in ["", "--help", "vm-1@snap", "vms//vm-1", "a/b/c/d"] {
            assert_eq!(read(text).unwrap_err().field, "rbd_image");
        }
    }

    #[test]
    fn spellings_of_an_address_are_equal() {
        for text in ["a,b:3300/vms", " a; v2:b:3300/vms/ ", "rbd://a b:3300/vms/dunlin"] {
            assert_eq!(text.parse::<CephPool>().unwrap().to_string(), "a,b:3300/vms/dunlin");
        }
        for (text, field) in [
            ("vms", "ceph"),
            ("-m/vms", "monitors"),
            ("a/--id", "pool"),
            ("a/b/c@d", "namespace"),
            ("a/b/c-meta", "namespace"),
        ] {
            assert_eq!(text.parse::<CephPool>().unwrap_err().field, field);
        }
    }

    #[test]
    fn guests_have_a_user_of_their_own() {
        let login = |user: &str| {
            parse_keyring(&format!("[client.{user}]\r\n\tkey = QUJD==\r\n\tcaps osd = \"pool=x\"")).unwrap()
        };
        let pool =
            |guest| CephPool { auth: login("ada"), guest_auth: login(guest), .."a/vms".parse().unwrap() };
        assert_eq!(login("ada").password.unwrap().expose(), "QUJD==");
        pool("bob").validate().unwrap();
        assert_eq!(pool("ada").validate().unwrap_err().field, "guest_auth.user");
        assert!(!parse_keyring("QUJD==").unwrap_err().to_string().contains("QUJD"));
    }
}
