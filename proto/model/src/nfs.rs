//! NFS shares that hosts mount for storage pools: their names and mount options. The agent does the mounting.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Invalid;
use crate::invalid::in_range;
use crate::vm::Server;
use crate::vm::device::validate_path;

/// Longest list of options, bytes: the kernel accepts one page, including what mount(8) adds.
const OPTIONS_BYTES_MAX: u64 = 1_024;

/// The default mount options, each with the option names that replace it. See nfs(5).
///
/// Protocol versions before 4.1 lose locks when the server restarts. `soft` with a timeout ends requests to a server that is gone, so that
/// a VM is halted and does not hang, and `softreval` allows to unmount such a share. With `lookupcache=positive` a host asks the server
/// each time for a file that was missing before; otherwise it might not see a disk that another host has just made for up to a minute.
const USUAL: [(&str, &[&str]); 6] = [
    ("vers=4.2", &["vers"]),
    ("soft", &["soft", "softerr", "hard"]),
    ("softreval", &["softreval", "nosoftreval"]),
    ("timeo=600", &["timeo"]),
    ("retrans=2", &["retrans"]),
    ("lookupcache=positive", &["lookupcache"]),
];

/// Options that cannot be changed: a share contains only disks, and the agent itself repeats a mount that has failed.
const ALWAYS: [&str; 3] = ["nosuid", "nodev", "retry=0"];

/// Options with which mount(8) does not mount the share for writing, or does not report whether that worked.
const REFUSED: [&str; 8] = ["bg", "bind", "loop", "move", "rbind", "remount", "ro", "user"];

/// Versions of the protocol that can be chosen.
const VERSIONS: [&str; 2] = ["4.1", "4.2"];

const SHARE_FORM: &str = "SERVER:/EXPORT, as in nas:/export/vms";

/// A share of an NFS server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NfsShare {
    /// Name or address of the server.
    pub server: String,
    /// Absolute path that the server exports.
    pub export: String,
    /// Mount options of nfs(5) in addition to the usual ones or in place of them, as in `vers=4.1,sec=krb5p`. New ones count from the next
    /// mount on.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub options: String,
}

impl NfsShare {
    /// Refuses an invalid server or path, and options that do not mount a share.
    pub fn validate(&self) -> Result<(), Invalid> {
        if !is_server(&self.bracketed()) {
            let problem = format!("{:?} is not the name or address of a server", self.server);
            return Err(Invalid::new("server", problem, "as in nas, nas.example.org, 10.0.0.5 or fe80::5"));
        }
        validate_path("export", &self.export)?;
        // The kernel reports the path without extra slashes, so the agent would not recognise the mounted share.
        if self.export != "/" && (self.export.ends_with('/') || self.export.contains("//")) {
            let problem = format!("{:?} has an extra slash", self.export);
            return Err(Invalid::new("export", problem, "a path without // or a trailing /"));
        }
        in_range("options (bytes)", self.options.len() as u64, 0..=OPTIONS_BYTES_MAX)?;
        self.own_options().try_for_each(validate_option)
    }

    /// The options for mount(8).
    #[must_use]
    pub fn mount_options(&self) -> String {
        let is_chosen = |keys: &[&str]| self.own_options().any(|option| keys.contains(&key(option)));
        let usual = USUAL.iter().filter(|(_, keys)| !is_chosen(keys)).map(|(option, _)| *option);
        usual.chain(self.own_options()).chain(ALWAYS).collect::<Vec<_>>().join(",")
    }

    fn own_options(&self) -> impl Iterator<Item = &str> {
        self.options.split(',').filter(|option| !option.is_empty())
    }

    fn bracketed(&self) -> String {
        if self.server.contains(':') { format!("[{}]", self.server) } else { self.server.clone() }
    }
}

/// The port is an option of the mount, and not part of the server's name.
fn is_server(text: &str) -> bool {
    Server::parse(text, 0).is_ok_and(|server| server.port == 0)
}

fn key(option: &str) -> &str {
    option.split_once('=').map_or(option, |(key, _)| key)
}

fn validate_option(option: &str) -> Result<(), Invalid> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "=.:/@_+-".contains(c);
    let (name, value) = option.split_once('=').unwrap_or((option, ""));
    let allowed = match name {
        "vers" if VERSIONS.contains(&value) => return Ok(()),
        "vers" | "nfsvers" | "minorversion" | "v3" | "v4" | "v4.0" | "v4.1" | "v4.2" => {
            "vers=4.1 or vers=4.2"
        }
        _ if REFUSED.contains(&name) || name.to_ascii_lowercase().starts_with("x-") => {
            "nfs(5) options that mount a share read-write"
        }
        _ if option.chars().all(is_plain) => return Ok(()),
        _ => "comma-separated nfs(5) options, as in vers=4.1,sec=krb5p",
    };
    Err(Invalid::new("options", format!("{option:?} is not supported"), allowed))
}

impl fmt::Display for NfsShare {
    /// `SERVER:/EXPORT`, as mount(8) takes it and the kernel shows it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.bracketed(), self.export)
    }
}

impl FromStr for NfsShare {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let refuse = || Invalid::new("nfs", format!("{text:?} is not an NFS share"), SHARE_FORM);
        let (server, path) = text.split_once(":/").ok_or_else(refuse)?;
        let server = Server::parse(server, 0).ok().filter(|server| server.port == 0).ok_or_else(refuse)?;
        let export = format!("/{}", path.trim_end_matches('/'));
        let share = Self { server: server.host, export, options: String::new() };
        share.validate().map_err(|_| refuse())?;
        Ok(share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A share has one text, that of mount(8), whatever spelling of the server is read.
    #[test]
    fn a_share_has_one_name() {
        let check = |text: &str, written: Option<&str>| {
            let share = text.parse::<NfsShare>();
            assert_eq!(share.map(|share| share.to_string()).ok().as_deref(), written, "{text:?}");
        };
        check("nas:/export/vms", Some("nas:/export/vms"));
        check("NAS.example.org:/export/vms/", Some("nas.example.org:/export/vms"));
        check("10.0.0.5:/", Some("10.0.0.5:/"));
        check("[FE80::0:5]:/vms", Some("[fe80::5]:/vms"));
        for wrong in [
            "",
            "nas",
            "/export",
            "nas:export",
            ":/export",
            "nas:2049:/export",
            "-o:/a",
            "nas:/a//b",
            "nas:/../a",
        ] {
            check(wrong, None);
        }
    }

    /// Options replace the defaults that they are about. Some options always hold.
    #[test]
    fn options_take_the_place_of_usual_ones() {
        let check = |options: &str, expected: &str| {
            let share = NfsShare { options: options.to_owned(), ..share() };
            share.validate().expect(options);
            assert_eq!(share.mount_options(), format!("{expected},nosuid,nodev,retry=0"));
        };
        check("", "vers=4.2,soft,softreval,timeo=600,retrans=2,lookupcache=positive");
        check(
            "vers=4.1,sec=krb5p",
            "soft,softreval,timeo=600,retrans=2,lookupcache=positive,vers=4.1,sec=krb5p",
        );
        check(
            "hard,timeo=50,lookupcache=none,",
            "vers=4.2,softreval,retrans=2,hard,timeo=50,lookupcache=none",
        );
    }

    /// An invalid share or option is refused with the name of its field.
    #[test]
    fn what_mounts_no_share_is_refused() {
        let check = |change: fn(&mut NfsShare), field: &str| {
            let mut share = share();
            change(&mut share);
            assert_eq!(share.validate().map_err(|e| e.field).err().as_deref(), Some(field), "{share:?}");
        };
        check(|share| share.server = "nas:2049".to_owned(), "server");
        check(|share| share.server = "a b".to_owned(), "server");
        check(|share| share.export = "vms".to_owned(), "export");
        check(|share| share.export = "/vms/".to_owned(), "export");
        check(|share| share.options = "x".repeat(2_000), "options (bytes)");
        for options in
            ["vers=3", "nfsvers=4.2", "v4", "bind", "soft,remount", "ro", "X-mount.mkdir", "a b", "a\"b"]
        {
            let refused = NfsShare { options: options.to_owned(), ..share() }.validate().expect_err(options);
            assert_eq!(refused.field, "options", "{options}");
        }
    }

    fn share() -> NfsShare {
        "nas:/export/vms".parse().unwrap()
    }
}
