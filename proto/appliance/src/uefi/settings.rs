//! Makes the variables of a VM follow its spec: secure boot goes on and off, and the boot entries stay.

use std::collections::BTreeMap;

use uuid::{Uuid, uuid};

use super::store::Variable;
use super::{GLOBAL, SECURE_BOOT_SWITCH, SIGNATURES, Variables};
use crate::disk::field;

/// The vendor of the variable in which Dunlin notes what it has done.
const DUNLIN: Uuid = uuid!("6f1d3c52-9b0e-4c7a-8d25-0a4e7b9c31f8");
const NOTE: &str = "DunlinSettings";
/// Attributes: non-volatile, and hidden from the operating system.
const BOOT_ONLY: [u8; 4] = [3, 0, 0, 0];
/// Where EDK II keeps what belongs to the keys: `CustomMode`, `VendorKeysNv` and `certdb`.
const KEY_STATE: [Uuid; 3] = [
    uuid!("c076ec0c-7028-4399-a072-71ee5c448b9f"),
    uuid!("9073e4e0-60ec-4b6e-9903-4c223c260f3c"),
    uuid!("d9bee56e-75dc-49d9-b4d7-b534210f637a"),
];
/// Most of the boot entries that a copy begins with, bytes. An installer writes a few of some hundred.
const BOOT_ENTRIES_BYTES_MAX: usize = 16 << 10;

/// The settings of a spec that the variables have followed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The time of the last reset, ms since the epoch.
    pub reset_ms: u64,
    /// The keys are there because the spec asked for secure boot.
    pub secure_boot: bool,
}

impl Variables {
    /// What they have followed. The default for variables of release 0.5.
    #[must_use]
    pub fn settings(&self) -> Settings {
        let note = self.data(DUNLIN, NOTE).unwrap_or_default();
        Settings { reset_ms: u64::from_le_bytes(field(note, 0)), secure_boot: note.get(8) == Some(&1) }
    }

    /// Notes that they have followed these settings.
    pub fn note_settings(&mut self, settings: Settings) {
        let key = (DUNLIN, NOTE.to_owned());
        if settings == Settings::default() {
            self.0.remove(&key);
            return;
        }
        let data = [&settings.reset_ms.to_le_bytes()[..], &[settings.secure_boot.into()]].concat();
        self.0.insert(key, Variable::with_attributes(BOOT_ONLY, data));
    }

    /// The key of the platform's owner. Firmware checks signatures if there is one.
    #[must_use]
    pub fn platform_key(&self) -> Option<&[u8]> {
        self.data(GLOBAL, "PK")
    }

    /// Replaces the keys of secure boot by those of `other`, which may have none.
    pub fn take_keys(&mut self, other: &Self) {
        let is_key = |(vendor, name): &(Uuid, String)| {
            [SIGNATURES, SECURE_BOOT_SWITCH].contains(vendor)
                || KEY_STATE.contains(vendor)
                || *vendor == GLOBAL && matches!(name.as_str(), "PK" | "KEK")
        };
        self.0.retain(|key, _| !is_key(key));
        self.0.extend(other.0.clone().into_iter().filter(|(key, _)| is_key(key)));
    }

    /// The boot entries for files, as `initial_variables` of a copy. Empty if they are too large.
    #[must_use]
    pub fn entries_for_copy(&self) -> BTreeMap<String, String> {
        let entries = self.boot_entries().to_spec();
        let bytes: usize = entries.iter().map(|(key, value)| key.len() + value.len()).sum();
        if bytes <= BOOT_ENTRIES_BYTES_MAX { entries } else { BTreeMap::new() }
    }
}
