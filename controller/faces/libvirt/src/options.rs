//! What the URI of a connection asks for.

use dunlin_model::{Invalid, Name};

use crate::error::{Error, Result};

/// Parameters that are meant for the client, and that some clients pass on.
const OF_CLIENTS: [&str; 14] = [
    "authfile",
    "command",
    "keyfile",
    "known_hosts",
    "known_hosts_verify",
    "mode",
    "netcat",
    "no_sanity",
    "no_tty",
    "no_verify",
    "pkipath",
    "proxy",
    "socket",
    "sshauth",
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    /// The name or address between the scheme and the path.
    pub(crate) server: String,
    pub(crate) project: Option<Name>,
    pub(crate) host: Option<Name>,
    /// The storage pool that stands for `default`.
    pub(crate) pool: Option<Name>,
    pub(crate) is_read_only: bool,
}

impl Options {
    /// An unknown parameter is refused: with a mistyped `project`, a script would act on the whole cluster.
    pub(crate) fn parse(uri: &str) -> Result<Self> {
        let (place, query) = uri.split_once('?').unwrap_or((uri, ""));
        let (scheme, rest) = place.split_once("://").unwrap_or(("qemu", place));
        let driver = scheme.split('+').next().unwrap_or_default();
        if !["qemu", "dunlin"].iter().any(|known| known.eq_ignore_ascii_case(driver)) {
            return Err(Error::argument(format_args!(
                "no connection driver available for {place}; use qemu:///system"
            )));
        }
        let authority =
            rest.split('/').next().and_then(|authority| authority.rsplit('@').next()).unwrap_or_default();
        let server =
            authority.strip_prefix('[').map_or(authority.split(':'), |address| address.split(']')).next();
        let mut options = Self { server: server.unwrap_or_default().to_owned(), ..Self::default() };
        for parameter in query.split(['&', ';']).filter(|parameter| !parameter.is_empty()) {
            let (key, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let field = match key.to_ascii_lowercase().as_str() {
                "project" => &mut options.project,
                "host" => &mut options.host,
                "pool" => &mut options.pool,
                key if OF_CLIENTS.contains(&key) => continue,
                _ => {
                    return Err(Invalid::new(
                        format!("?{key}"),
                        "is not a parameter",
                        "project, host or pool",
                    )
                    .into());
                }
            };
            *field = Some(value.parse().map_err(|e: Invalid| Invalid { field: format!("?{key}"), ..e })?);
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_server_and_parameters() {
        for (uri, server, host) in [
            ("", "", None),
            ("host-2", "host-2", None),
            ("QEMU+ssh://root@a.example:22/system", "a.example", None),
            ("qemu://[::1]:5/system?pkipath=/x&Host=h&", "::1", Some("h")),
        ] {
            let options = Options::parse(uri).unwrap();
            assert_eq!(
                (options.server.as_str(), options.host.as_ref().map(Name::as_str)),
                (server, host),
                "{uri}"
            );
        }
        for (uri, cause) in [
            ("qemu:///system?projekt=a", "?projekt"),
            ("qemu:///system?project=", "?project"),
            ("lxc:///", "no connection driver"),
        ] {
            assert!(Options::parse(uri).unwrap_err().to_string().contains(cause), "{uri}");
        }
    }
}
