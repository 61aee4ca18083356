//! The floating address that a NIC requests.

use core::net::Ipv4Addr;
use std::fmt;
use std::str::FromStr;

use crate::Invalid;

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
