//! The management controller (BMC) of a host, through which its power is switched: where it is, and what its last check found.

use core::net::Ipv6Addr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::invalid::in_range;
use crate::{Invalid, Level, Secret, Timestamp};

/// Longest address, user name or password, bytes. IPMI itself allows 16 and 20 for the last two.
const TEXT_MAX: u64 = 255;
/// Longest certificate of an authority, bytes of PEM: enough for a chain.
const CA_MAX: u64 = 16 << 10;
/// The port of IPMI over LAN.
pub const IPMI_PORT: u16 = 623;

/// How controllers reach the BMC of a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Bmc {
    /// `ipmi://HOST[:PORT]` for IPMI 2.0, or `https://HOST[:PORT][/redfish/v1/Systems/ID]` for Redfish.
    pub address: String,
    /// The user.
    pub user: String,
    /// The password. It is never shown.
    pub password: Secret,
    /// Redfish: the BMC's own certificate, or the authority that has issued it, PEM. Empty: those that the controller's machine trusts.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ca: String,
    /// Redfish: accept any certificate, and `http://`. Only for a network that others cannot access.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub insecure: bool,
    /// IPMI: the cipher suite, 1 to 17. None: the best one that the BMC offers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cipher_suite: Option<u32>,
    /// IPMI: the privilege level that the user logs in with.
    #[serde(default, skip_serializing_if = "IpmiPrivilege::is_default")]
    pub privilege: IpmiPrivilege,
    /// The UUID that the BMC has to report for its machine. None: the one that the agent reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine_uuid: Option<Uuid>,
}

/// The privilege levels of IPMI that can switch the power. A BMC refuses a login with a higher one than its user has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum IpmiPrivilege {
    /// May do everything.
    #[default]
    Administrator,
    /// May switch the power, but not configure the BMC.
    Operator,
}

impl IpmiPrivilege {
    /// Is it the default? Then the field is left out of JSON.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The parts of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BmcAddress<'a> {
    /// IPMI 2.0 over LAN.
    Ipmi {
        /// Name or address.
        host: &'a str,
        /// UDP port.
        port: u16,
    },
    /// Redfish.
    Redfish {
        /// Scheme, host and port.
        origin: &'a str,
        /// Path of the computer system. Empty: it is searched by its UUID.
        system: &'a str,
    },
}

impl Bmc {
    /// The parts of the address. Refuses one that is malformed.
    pub fn address(&self) -> Result<BmcAddress<'_>, Invalid> {
        let wrong = |problem: &str| {
            Invalid::new(
                "spec.bmc.address",
                problem,
                "ipmi://HOST[:PORT], or https://HOST[:PORT][/PATH] for Redfish",
            )
        };
        let (scheme, rest) = self.address.split_once("://").ok_or_else(|| wrong("has no scheme"))?;
        let (server, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        // The address is not repeated: somebody may have put a password in it.
        let (host, port) = host_and_port(server).ok_or_else(|| wrong("has no valid host and port"))?;
        let origin = &self.address[..self.address.len() - path.len()];
        let system = path.trim_end_matches('/');
        if !system.chars().all(|c| c.is_ascii_alphanumeric() || "/.-_:~".contains(c)) {
            return Err(wrong("has an invalid path"));
        }
        match scheme.to_ascii_lowercase().as_str() {
            "ipmi" if system.is_empty() => Ok(BmcAddress::Ipmi { host, port: port.unwrap_or(IPMI_PORT) }),
            "ipmi" => Err(wrong("has a path, which IPMI does not support")),
            "http" if !self.insecure => {
                Err(wrong("would send the password unencrypted, and insecure is not set"))
            }
            "https" | "http" => Ok(BmcAddress::Redfish { origin, system }),
            _ => Err(wrong("has an unknown scheme")),
        }
    }

    /// The lowest feature level that has all of its settings.
    #[must_use]
    pub fn level(&self) -> Level {
        if self.privilege.is_default() { Level::HIGH_AVAILABILITY } else { Level::BMC_PRIVILEGE }
    }

    /// The host and the port in the address.
    pub(crate) fn server(&self) -> Option<(&str, u16)> {
        match self.address().ok()? {
            BmcAddress::Ipmi { host, port } => Some((host, port)),
            BmcAddress::Redfish { origin, .. } => {
                let (scheme, server) = origin.split_once("://")?;
                let usual = if scheme.eq_ignore_ascii_case("http") { 80 } else { 443 };
                host_and_port(server).map(|(host, port)| (host, port.unwrap_or(usual)))
            }
        }
    }

    /// Refuses a malformed address, and values outside their ranges.
    pub fn validate(&self) -> Result<(), Invalid> {
        for (field, text) in
            [("address", &*self.address), ("user", &self.user), ("password", self.password.expose())]
        {
            in_range(&format!("spec.bmc.{field} (bytes)"), text.len() as u64, 1..=TEXT_MAX)?;
            if text.chars().any(char::is_control) {
                return Err(Invalid::new(
                    format!("spec.bmc.{field}"),
                    "contains a control character",
                    "one line of text",
                ));
            }
        }
        in_range("spec.bmc.ca (bytes)", self.ca.len() as u64, 0..=CA_MAX)?;
        self.cipher_suite.map_or(Ok(()), |suite| in_range("spec.bmc.cipher_suite", suite.into(), 1..=17))?;
        self.address().map(drop)
    }
}

fn host_and_port(server: &str) -> Option<(&str, Option<u16>)> {
    let (host, rest) = match server.strip_prefix('[') {
        Some(bracketed) => bracketed.split_once(']').filter(|(host, _)| host.parse::<Ipv6Addr>().is_ok())?,
        None => Some(server.split_at(server.find(':').unwrap_or(server.len())))
            .filter(|(host, _)| is_host_name(host))?,
    };
    if rest.is_empty() {
        return Some((host, None));
    }
    let port = rest.strip_prefix(':')?.parse().ok().filter(|port| *port > 0)?;
    Some((host, Some(port)))
}

fn is_host_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
}

/// Do both name the same machine? Firmware and BMCs disagree on the order of the bytes: RFC 4122, SMBIOS 2.6 and IPMI each have their own.
#[must_use]
pub fn is_same_machine(a: Uuid, b: Uuid) -> bool {
    let orders = |uuid: Uuid| {
        let reversed = Uuid::from_u128(uuid.as_u128().swap_bytes());
        [uuid, Uuid::from_bytes_le(uuid.into_bytes()), reversed]
    };
    is_unique(a) && orders(a).iter().any(|order| orders(b).contains(order))
}

/// Can this UUID tell one machine from another? Boards whose maker has set none report one of these.
#[must_use]
pub fn is_unique(uuid: Uuid) -> bool {
    const PLACEHOLDER: u128 = 0x0300_0200_0400_0500_0006_0007_0008_0009;
    ![0, u128::MAX, PLACEHOLDER].contains(&uuid.as_u128())
}

/// The result of the last check of a BMC.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BmcStatus {
    /// Why it could not fence its host. None: it could.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<BmcProblem>,
    /// The details of the problem.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// Since when checks have had this result.
    pub since: Timestamp,
}

/// Why a BMC cannot fence its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum BmcProblem {
    /// It does not answer, refuses the login or a request, or does not switch the power in time.
    Failed,
    /// It reports another machine than the host, or it is unknown which one it has to report.
    OtherMachine,
    /// It has reported that the power is off while the agent answered. It is not believed until it reports that the power is on.
    WrongPower,
}

/// What is done with the power of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PowerAction {
    /// Read whether it is on.
    Status,
    /// Switch it on.
    On,
    /// Cut it. Refused while the host is up and has VMs.
    Off,
    /// Cut it, whatever runs there. VMs on shared storage then start on other hosts.
    Fence,
    /// Have the operating system shut down, and cut the power if that takes five minutes. Refused while the host is up and has VMs.
    Shutdown,
}

impl PowerAction {
    /// Does the machine end up without power?
    #[must_use]
    pub const fn switches_off(self) -> bool {
        matches!(self, Self::Off | Self::Fence | Self::Shutdown)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bmc(address: &str) -> Bmc {
        let (address, user, password) = (address.to_owned(), "admin".to_owned(), Secret::new("geheim"));
        Bmc {
            address,
            user,
            password,
            ca: String::new(),
            insecure: false,
            cipher_suite: None,
            privilege: IpmiPrivilege::default(),
            machine_uuid: None,
        }
    }

    #[test]
    fn addresses_are_read_or_refused() {
        for (text, expected) in [
            ("ipmi://10.0.0.9", BmcAddress::Ipmi { host: "10.0.0.9", port: 623 }),
            ("IPMI://[fd00::9]:6230/", BmcAddress::Ipmi { host: "fd00::9", port: 6230 }),
            ("https://idrac-7", BmcAddress::Redfish { origin: "https://idrac-7", system: "" }),
            (
                "https://b:8443/redfish/v1/Systems/1/",
                BmcAddress::Redfish { origin: "https://b:8443", system: "/redfish/v1/Systems/1" },
            ),
        ] {
            assert_eq!(bmc(text).address(), Ok(expected));
        }
        for text in [
            "10.0.0.9",
            "ipmi://",
            "ipmi://-H",
            "ipmi://b:0",
            "ipmi://b/x",
            "http://b",
            "https://b/?x",
            "ssh://b",
        ] {
            assert_eq!(
                bmc(text).validate().map_err(|e| e.field),
                Err("spec.bmc.address".to_owned()),
                "{text}"
            );
        }
        assert!(!bmc("https://root:geheim@b").validate().unwrap_err().to_string().contains("geheim"));
    }

    #[test]
    fn a_machine_is_recognised_in_every_byte_order() {
        let uuid = |text: &str| text.parse::<Uuid>().unwrap();
        let host = uuid("00112233-4455-6677-8899-aabbccddeeff");
        for same in ["33221100-5544-7766-8899-aabbccddeeff", "ffeeddcc-bbaa-9988-7766-554433221100"] {
            assert!(is_same_machine(host, uuid(same)), "{same}");
        }
        assert!(!is_same_machine(host, uuid("00112233-4455-6677-8899-aabbccddeefe")));
        assert!(!is_same_machine(Uuid::nil(), Uuid::nil()));
    }

    proptest! {
        /// The host is passed to a program as an argument.
        #[test]
        fn no_host_is_taken_for_an_option(text in "(ipmi|https)://[-a-c0-1:/\\[\\]@ ä]{0,10}") {
            if let Ok(BmcAddress::Ipmi { host, .. }) = bmc(&text).address() {
                prop_assert!(!host.is_empty() && !host.starts_with('-') && !host.contains([' ', '@', '/']));
            }
        }
    }
}
