//! Conversions of numbers, parsed text and collections.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use dunlin_model::backup_files::BackupPath;
use dunlin_model::hours::Hours;
use dunlin_model::id::*;
use dunlin_model::invalid::in_range;
use dunlin_model::network::{
    AddressRange, DnsName, DnsRecord, Floating, PublishedPort, Ranges, Reservation, Subnet,
};
use dunlin_model::numa::PageSize;
use dunlin_model::time_of_day::TimeOfDay;
use dunlin_model::timetable::Weekday;
use dunlin_model::vm::{CpuList, Mac, NetworkDisk, SshKey};
use dunlin_model::{ErrorCode, Invalid, Labels, Level, Name, Secret, Shared, Timestamp};
use uuid::Uuid;

use super::{Wire, refuse};

macro_rules! same {
    ($($kind:ty)*) => {$(
        impl Wire<$kind> for $kind {
            fn to_wire(self) -> $kind {
                self
            }

            fn from_wire(wire: $kind) -> Result<Self, Invalid> {
                Ok(wire)
            }
        }
    )*};
}

same!(u8 bool u32 u64 i64 String Labels BTreeMap<String, u32> BTreeMap<String, u64>);

macro_rules! numbers {
    ($($kind:ident)*) => {$(
        impl Wire<u64> for $kind {
            fn to_wire(self) -> u64 {
                self.0
            }

            fn from_wire(wire: u64) -> Result<Self, Invalid> {
                Ok(Self(wire))
            }
        }
    )*};
}

numbers!(Generation Revision Incarnation ControllerId);

impl Wire<u32> for Level {
    fn to_wire(self) -> u32 {
        self.0
    }

    /// Zero means that the sender is of a release without feature levels.
    fn from_wire(wire: u32) -> Result<Self, Invalid> {
        Ok(if wire == 0 { Self::OLDEST } else { Self(wire) })
    }
}

impl Wire<u64> for Timestamp {
    fn to_wire(self) -> u64 {
        self.0
    }

    /// Refuses times that could be stored, but not be read back from JSON.
    fn from_wire(wire: u64) -> Result<Self, Invalid> {
        in_range("", wire, 0..=Self::MAX.0)?;
        Ok(Self(wire))
    }
}

/// Types that are parsed from text. The field in a parser's refusal ("name", "uid") is dropped, because the caller adds the name of the
/// field that it reads.
macro_rules! texts {
    ($($kind:ident)*) => {$(
        impl Wire<String> for $kind {
            fn to_wire(self) -> String {
                self.to_string()
            }

            fn from_wire(wire: String) -> Result<Self, Invalid> {
                wire.parse().map_err(|e: Invalid| refuse(e.problem, e.allowed))
            }
        }
    )*};
}

texts!(ErrorCode Name BackupPath Mac CpuList PageSize NetworkDisk Hours TimeOfDay Weekday Subnet AddressRange Ranges PublishedPort Floating Reservation SshKey);
texts!(DnsName DnsRecord);

macro_rules! uids {
    ($(
        $(#[$doc:meta])* $way:ident $kind:ident $id:ident $object:path [$($name:ident)*] $facts:expr;
    )*) => { texts!($($id)*); };
}

dunlin_model::kinds!(uids);

impl Wire<String> for Uuid {
    fn to_wire(self) -> String {
        self.to_string()
    }

    fn from_wire(wire: String) -> Result<Self, Invalid> {
        Self::parse_str(&wire).map_err(|e| refuse(format!("{wire:?}: {e}"), "a UUID"))
    }
}

impl Wire<String> for Secret {
    fn to_wire(self) -> String {
        self.expose().to_owned()
    }

    fn from_wire(wire: String) -> Result<Self, Invalid> {
        Ok(Self::new(wire))
    }
}

impl Wire<BTreeMap<String, String>> for BTreeMap<String, Secret> {
    fn to_wire(self) -> BTreeMap<String, String> {
        self.into_iter().map(|(name, secret)| (name, secret.to_wire())).collect()
    }

    fn from_wire(wire: BTreeMap<String, String>) -> Result<Self, Invalid> {
        Ok(wire.into_iter().map(|(name, text)| (name, Secret::new(text))).collect())
    }
}

impl Wire<BTreeMap<String, String>> for BTreeMap<String, Name> {
    fn to_wire(self) -> BTreeMap<String, String> {
        self.into_iter().map(|(key, name)| (key, name.to_wire())).collect()
    }

    fn from_wire(wire: BTreeMap<String, String>) -> Result<Self, Invalid> {
        wire.into_iter().map(|(key, name)| Ok((key.clone(), at(&key, Name::from_wire(name))?))).collect()
    }
}

macro_rules! addresses {
    ($($kind:ident $allowed:literal)*) => {$(
        impl Wire<String> for $kind {
            fn to_wire(self) -> String {
                self.to_string()
            }

            fn from_wire(wire: String) -> Result<Self, Invalid> {
                wire.parse().map_err(|_| refuse(format!("{wire:?} is not an address"), $allowed))
            }
        }
    )*};
}

addresses! {
    IpAddr "an IPv4 or IPv6 address"
    Ipv4Addr "an IPv4 address"
    Ipv6Addr "an IPv6 address"
    SocketAddr "an address with a port"
}

/// protobuf has no 16-bit integers.
impl Wire<u32> for u16 {
    fn to_wire(self) -> u32 {
        self.into()
    }

    fn from_wire(wire: u32) -> Result<Self, Invalid> {
        Self::try_from(wire).map_err(|_| refuse(format!("{wire} is out of range"), "0 to 65535"))
    }
}

impl Wire<u32> for u8 {
    fn to_wire(self) -> u32 {
        self.into()
    }

    fn from_wire(wire: u32) -> Result<Self, Invalid> {
        wire.try_into().map_err(|_| refuse(format!("{wire} is too large"), "0 to 255"))
    }
}

impl<M: Wire<W>, W> Wire<Option<W>> for Option<M> {
    fn to_wire(self) -> Option<W> {
        self.map(M::to_wire)
    }

    fn from_wire(wire: Option<W>) -> Result<Self, Invalid> {
        wire.map(M::from_wire).transpose()
    }
}

impl<M: Wire<W> + Clone, W> Wire<W> for Shared<M> {
    fn to_wire(self) -> W {
        self.into_inner().to_wire()
    }

    fn from_wire(wire: W) -> Result<Self, Invalid> {
        M::from_wire(wire).map(Self::from)
    }
}

/// Bulk data, which a `Vec` would convert byte by byte.
impl Wire<Vec<u8>> for Box<[u8]> {
    fn to_wire(self) -> Vec<u8> {
        self.into()
    }

    fn from_wire(wire: Vec<u8>) -> Result<Self, Invalid> {
        Ok(wire.into())
    }
}

impl<M: Wire<W>, W> Wire<Vec<W>> for Vec<M> {
    fn to_wire(self) -> Vec<W> {
        self.into_iter().map(M::to_wire).collect()
    }

    /// Without `collect`, which would keep room for four items where most lists have one.
    fn from_wire(wire: Vec<W>) -> Result<Self, Invalid> {
        let mut items = Self::with_capacity(wire.len());
        for (index, item) in wire.into_iter().enumerate() {
            items.push(at(index, M::from_wire(item))?);
        }
        Ok(items)
    }
}

impl<M: Wire<W> + Ord, W> Wire<Vec<W>> for BTreeSet<M> {
    fn to_wire(self) -> Vec<W> {
        self.into_iter().map(M::to_wire).collect()
    }

    fn from_wire(wire: Vec<W>) -> Result<Self, Invalid> {
        wire.into_iter().enumerate().map(|(index, item)| at(index, M::from_wire(item))).collect()
    }
}

/// Without `collect`, which sorts, and so would compile a sort for each type of item.
impl<M: Wire<W>, W> Wire<BTreeMap<String, W>> for BTreeMap<Name, M> {
    fn to_wire(self) -> BTreeMap<String, W> {
        let mut wire = BTreeMap::new();
        wire.extend(self.into_iter().map(|(name, item)| (name.to_wire(), item.to_wire())));
        wire
    }

    fn from_wire(wire: BTreeMap<String, W>) -> Result<Self, Invalid> {
        let mut items = Self::new();
        for (key, item) in wire {
            let value = at(&key, M::from_wire(item))?;
            items.insert(at(&key, Name::from_wire(key.clone()))?, value);
        }
        Ok(items)
    }
}

impl<M: Wire<String>> Wire<BTreeMap<String, String>> for BTreeMap<Uuid, M> {
    fn to_wire(self) -> BTreeMap<String, String> {
        self.into_iter().map(|(uid, value)| (uid.to_wire(), value.to_wire())).collect()
    }

    fn from_wire(wire: BTreeMap<String, String>) -> Result<Self, Invalid> {
        let entry = |(uid, value): (String, String)| {
            let value = at(&uid, M::from_wire(value))?;
            Ok((at(&uid, Uuid::from_wire(uid.clone()))?, value))
        };
        wire.into_iter().map(entry).collect()
    }
}

fn at<M>(index: impl Display, item: Result<M, Invalid>) -> Result<M, Invalid> {
    item.map_err(|e| e.under(&format!("[{index}]")))
}
