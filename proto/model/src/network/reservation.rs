//! Addresses that a network keeps back.

use core::net::Ipv4Addr;
use std::fmt;
use std::str::FromStr;

use crate::mac::Mac;
use crate::{Invalid, Name};

/// A reserved address, written as `ADDRESS[=MAC][=NAME]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reservation {
    /// The address.
    pub ip: Ipv4Addr,
    /// The NIC that gets it. None: only one that names the address.
    pub mac: Option<Mac>,
    /// Its name in the DNS of an overlay.
    pub name: Option<Name>,
}

impl fmt::Display for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ip.fmt(f)?;
        self.mac.iter().try_for_each(|mac| write!(f, "={mac}"))?;
        self.name.iter().try_for_each(|name| write!(f, "={name}"))
    }
}

impl FromStr for Reservation {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let read = || {
            let mut parts = text.split('=').map(str::trim).peekable();
            let ip = parts.next()?.parse().ok()?;
            // Windows writes MAC addresses with dashes, which would pass for a name.
            let as_mac = |part: &str| part.replace('-', ":").parse::<Mac>().ok();
            let mac = parts.next_if(|part| as_mac(part).is_some()).and_then(as_mac);
            let name = parts.next().map(str::parse).transpose().ok()?;
            parts.next().is_none().then_some(Self { ip, mac, name })
        };
        let allowed = "ADDRESS[=MAC][=NAME], such as 10.90.0.5=52:54:00:00:00:05";
        read().ok_or_else(|| Invalid::new("reserved", format!("{text:?} is not a reservation"), allowed))
    }
}

serde_as_text!(Reservation);
