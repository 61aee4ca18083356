//! Floating addresses, as a project reserves them and as a NIC requests them.

use core::net::Ipv4Addr;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::project::{default_project, is_default};
use crate::{FloatingAddressId, Invalid, Name, Resource};

/// A reserved floating address. Only a NIC of its project that names the address gets it.
pub type FloatingAddress = Resource<FloatingAddressId, FloatingAddressSpec, FloatingAddressStatus>;

/// What is reserved. Neither field can change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FloatingAddressSpec {
    /// The project that keeps the address.
    #[serde(default = "default_project", skip_serializing_if = "is_default")]
    pub project: Name,
    /// An address in the cluster's floating range. Without it, the cluster chooses a free one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<Ipv4Addr>,
}

/// The use of a reserved address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FloatingAddressStatus {
    /// The VM that has the address. Computed when it is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm_name: Option<Name>,
    /// Its name in its project, if another project had that name first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_in_project: Option<Name>,
}

/// An address on the hosts' LAN that follows a VM, written as `auto` or as the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Floating {
    /// The one that the NIC has, or else any free one.
    Auto,
    /// This one.
    Address(Ipv4Addr),
}

impl Floating {
    /// The address, if it names one.
    #[must_use]
    pub const fn address(self) -> Option<Ipv4Addr> {
        if let Self::Address(address) = self { Some(address) } else { None }
    }
}

impl fmt::Display for Floating {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Address(address) => address.fmt(f),
        }
    }
}

impl FromStr for Floating {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        if text.trim().eq_ignore_ascii_case("auto") {
            return Ok(Self::Auto);
        }
        let refuse = |_| {
            Invalid::new(
                "floating",
                format!("{text:?} is not an IPv4 address"),
                "auto, or one in the floating range",
            )
        };
        text.trim().parse().map(Self::Address).map_err(refuse)
    }
}

serde_as_text!(Floating);
