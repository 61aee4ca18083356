//! Security groups: which connections the NICs in them may accept and open.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Ranges, Subnet};
use crate::invalid::in_range;
use crate::project::default_project;
use crate::{Invalid, Level, Name, Resource, SecurityGroupId};

/// Most rules of a group: it is sent to every host as a whole when one of them changes.
const RULES_MAX: u64 = 1_000;
/// Protocols that people know by name, with their numbers from IANA.
const NUMBERS: [(&str, u8); 7] =
    [("igmp", 2), ("gre", 47), ("esp", 50), ("ah", 51), ("ospf", 89), ("vrrp", 112), ("sctp", 132)];

/// One security group.
pub type SecurityGroup = Resource<SecurityGroupId, SecurityGroupSpec, SecurityGroupStatus>;

/// A NIC in groups accepts only the connections that one of their rules allows. It can open any, unless they have outbound rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecurityGroupSpec {
    /// The project whose VMs can be in the group.
    #[serde(default = "default_project")]
    pub project: Name,
    /// What is allowed. Replies always are.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<SecurityRule>,
}

/// State of a security group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecurityGroupStatus {
    /// Number of VMs in the group. Determined when it is read.
    #[serde(default)]
    pub vms: u64,
    /// Its name in its project, if another project had that name first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_in_project: Option<Name>,
}

/// Allows connections with a group or a subnet, or with anybody if it names neither.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecurityRule {
    /// Who opens the connection.
    #[serde(default)]
    pub direction: Direction,
    /// The protocol.
    #[serde(default)]
    pub protocol: Protocol,
    /// Destination ports of TCP or UDP. Empty: all.
    #[serde(default, skip_serializing_if = "Ranges::is_empty")]
    pub ports: Ranges,
    /// The other end is in this group of the same project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<Name>,
    /// The other end is in this subnet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subnet: Option<Subnet>,
    /// The IP protocol number, if the protocol is `other`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol_number: Option<u8>,
}

/// Who opens a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// The other end.
    #[default]
    Inbound,
    /// The guest.
    Outbound,
}

/// A protocol above IPv4 or IPv6.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    /// All protocols.
    #[default]
    Any,
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// ICMP and ICMPv6.
    Icmp,
    /// The one with the `protocol_number` of the rule.
    Other,
}

impl SecurityGroupSpec {
    /// Refuses too many rules, and rules that contradict themselves.
    pub fn validate(&self) -> Result<(), Invalid> {
        in_range("spec.rules", self.rules.len() as u64, 0..=RULES_MAX)?;
        let mut rules = self.rules.iter().enumerate();
        rules.try_for_each(|(at, rule)| rule.validate().map_err(|e| e.under(&format!("spec.rules[{at}]"))))
    }

    /// The lowest feature level at which every controller and agent can read this spec.
    #[must_use]
    pub fn level(&self) -> Level {
        if self.rules.iter().any(|rule| rule.protocol == Protocol::Other) {
            Level::MORE_NETWORKING
        } else {
            Level::NETWORKS
        }
    }
}

impl SecurityRule {
    fn validate(&self) -> Result<(), Invalid> {
        if !self.ports.is_empty() && !matches!(self.protocol, Protocol::Tcp | Protocol::Udp) {
            return Err(Invalid::new(
                "ports",
                "only TCP and UDP have ports",
                "none, or the protocol tcp or udp",
            ));
        }
        if self.protocol_number.is_some() != (self.protocol == Protocol::Other) {
            return Err(Invalid::new(
                "protocol_number",
                "must be used with the protocol `other`",
                "both, or neither",
            ));
        }
        if self.group.is_some() && self.subnet.is_some() {
            return Err(Invalid::new("subnet", "the rule names a group too", "one of them in each rule"));
        }
        Ok(())
    }

    fn set_service(&mut self, text: &str) -> Result<(), Invalid> {
        let (first, second) =
            text.split_once(['/', ':', ' ']).map_or((text, None), |(first, second)| (first, Some(second)));
        let (protocol, ports) = match text.rsplit_once('/') {
            Some((ports, protocol)) if text.starts_with(|c: char| c.is_ascii_digit()) => {
                (protocol, Some(ports))
            }
            _ => (first, second),
        };
        let name = protocol.trim().to_ascii_lowercase();
        // A bare number is more often meant as a port.
        let number = ports.filter(|_| name == "proto").and_then(|number| number.trim().parse().ok());
        self.protocol_number = number.or_else(|| Some(NUMBERS.iter().find(|known| known.0 == name)?.1));
        self.protocol = match name.as_str() {
            _ if self.protocol_number.is_some() => Protocol::Other,
            "any" | "all" => Protocol::Any,
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            "icmp" => Protocol::Icmp,
            _ => {
                return Err(refuse(format!("{text:?} is not tcp, udp, icmp, any, or proto/0 to proto/255")));
            }
        };
        if let Some(ports) = ports.filter(|_| number.is_none()) {
            // `tcp/$PORT` with an empty variable must not open all ports.
            let read = ports.parse().ok().filter(|read: &Ranges| !read.is_empty());
            self.ports = read.ok_or_else(|| refuse(format!("{ports:?} is not a list of ports")))?;
        }
        Ok(())
    }

    fn set_peer(&mut self, words: &[&str]) -> Result<(), Invalid> {
        let is_address =
            |word: &str| word.contains(['/', ':']) || word.chars().all(|c| c.is_ascii_digit() || c == '.');
        match words {
            [word] if ["any", "anywhere"].iter().any(|all| word.eq_ignore_ascii_case(all)) => {}
            [word] if is_address(word) => self.subnet = Some(word.parse()?),
            [name] | ["group", name] => self.group = Some(name.parse()?),
            _ => return Err(refuse("one group or subnet has to follow `from` or `to`".to_owned())),
        }
        Ok(())
    }
}

fn refuse(problem: String) -> Invalid {
    Invalid::new(
        "rule",
        problem,
        "rules such as tcp/22, \"tcp/80,443 from 10.0.0.0/8\", \"icmp from web\" or \"udp/123 to anywhere\"",
    )
}

impl fmt::Display for SecurityRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.protocol_number {
            Some(number) => write!(f, "proto/{number}")?,
            None => f.write_str(&format!("{:?}", self.protocol).to_ascii_lowercase())?,
        }
        if !self.ports.is_empty() {
            write!(f, "/{}", self.ports)?;
        }
        let direction = if self.direction == Direction::Inbound { "from" } else { "to" };
        match (&self.group, self.subnet) {
            (Some(group), _) => write!(f, " {direction} group {group}"),
            (None, Some(subnet)) => write!(f, " {direction} {subnet}"),
            (None, None) => write!(f, " {direction} anywhere"),
        }
    }
}

impl FromStr for SecurityRule {
    type Err = Invalid;

    /// Reads `PROTOCOL[/PORTS] [from|to GROUP|SUBNET|anywhere]`.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let is_direction = |word: &&str| word.eq_ignore_ascii_case("from") || word.eq_ignore_ascii_case("to");
        let (service, peer) = words.split_at(words.iter().position(is_direction).unwrap_or(words.len()));
        let mut rule = Self::default();
        rule.set_service(&service.join(" "))?;
        if let [direction, peer @ ..] = peer {
            rule.direction =
                if direction.eq_ignore_ascii_case("to") { Direction::Outbound } else { Direction::Inbound };
            rule.set_peer(peer)?;
        }
        rule.validate()?;
        Ok(rule)
    }
}
