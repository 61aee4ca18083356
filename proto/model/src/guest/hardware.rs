//! Requests for the keyboard and the memory of a guest, which need no guest agent.

use schemars::JsonSchema;
use serde::Deserialize;

use super::key_names::scan_code;
use crate::Invalid;
use crate::invalid::in_range;

/// Most keys at once, as in libvirt.
const KEYS_MAX: u64 = 16;
/// How long keys may be held, ms. Other input waits meanwhile.
const HOLD_MS_MAX: u64 = 10_000;
/// Most memory in one response, bytes. The guest stalls while it is copied.
const MEMORY_BYTES_MAX: u64 = 1 << 20;

/// Keys that are pressed together, and then released.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPress {
    /// XT scan codes, with the highest bit in place of the prefix 0xe0.
    pub keys: Vec<u8>,
    /// How long they are held. 0: the hypervisor decides.
    pub hold_ms: u32,
}

impl KeyPress {
    /// Reads a combination such as `ctrl-alt-delete`.
    pub fn named(combination: &str, hold_ms: u32) -> Result<Self, Invalid> {
        let allowed = "letters, digits and names such as enter, space, minus, up or f1, joined as in ctrl-c";
        let code = |name| {
            scan_code(name).ok_or_else(|| Invalid::new("keys", format!("{name:?} is not a key"), allowed))
        };
        let press =
            Self { keys: combination.split(['-', '+']).map(code).collect::<Result<_, _>>()?, hold_ms };
        press.validate().map(|()| press)
    }

    /// Refuses no keys, too many, and too long a time.
    pub fn validate(&self) -> Result<(), Invalid> {
        in_range("keys", self.keys.len() as u64, 1..=KEYS_MAX)?;
        in_range("hold_ms", self.hold_ms.into(), 0..=HOLD_MS_MAX)
    }
}

/// A part of a guest's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MemoryRange {
    /// Where it begins.
    pub address: u64,
    /// Its length, up to 1 MiB.
    pub bytes: u32,
    /// The address is translated as by the first vCPU.
    #[serde(default)]
    pub is_virtual: bool,
}

impl MemoryRange {
    /// Refuses more than a response can have, and a range that wraps around.
    pub fn validate(&self) -> Result<(), Invalid> {
        in_range("bytes", self.bytes.into(), 0..=MEMORY_BYTES_MAX)?;
        in_range("address", self.address, 0..=u64::MAX - u64::from(self.bytes.saturating_sub(1)))
    }
}
