//! Reads and writes the file in which OVMF keeps its variables.
//!
//! ```text
//!  header of the firmware volume | header of the store | records: header, name, data | erased flash | space for safe updates
//! ```
//! Source: `VariableFormat.h` of EDK II.

use std::collections::BTreeMap;
use std::ops::Range;

use dunlin_model::hex;
use dunlin_model::vm::firmware::{VARIABLE_PREFIX_BYTES, split_variable_key};
use uuid::{Uuid, uuid};

use super::{from_wide, wide};
use crate::disk::field;

/// Marks a store whose records have time stamps, as all of OVMF do.
const AUTHENTICATED: Uuid = uuid!("aaf32c78-947b-439a-a180-2e144ec37792");
/// Length of the header of the store.
const STORE_HEADER_BYTES: usize = 28;
/// Length of the header of a record.
const RECORD_HEADER_BYTES: usize = 60;
const RECORD_MARK: [u8; 2] = [0xaa, 0x55];
/// States of a record. One that is being replaced counts unless a later one is complete.
const ADDED: u8 = 0x3f;
const BEING_REPLACED: u8 = 0x3e;
const ERASED: u8 = 0xff;
/// Attributes: non-volatile, and visible before and after the boot.
const ORDINARY: [u8; 4] = [7, 0, 0, 0];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Variable {
    attributes: [u8; 4],
    time: [u8; 16],
    pub(super) data: Vec<u8>,
}

impl Variable {
    pub(super) const fn new(data: Vec<u8>) -> Self {
        Self::with_attributes(ORDINARY, data)
    }

    pub(super) const fn with_attributes(attributes: [u8; 4], data: Vec<u8>) -> Self {
        Self { attributes, time: [0; 16], data }
    }
}

/// UEFI variables, by vendor and name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Variables(pub(super) BTreeMap<(Uuid, String), Variable>);

impl Variables {
    /// Those in a file. None: it is not one of OVMF.
    #[must_use]
    pub fn read(file: &[u8]) -> Option<Self> {
        let (mut rest, mut variables) = (&file[records(file)?], BTreeMap::new());
        while rest.starts_with(&RECORD_MARK) {
            let [name_bytes, data_bytes] = [36, 40].map(|at| u32::from_le_bytes(field(rest, at)) as usize);
            let end = RECORD_HEADER_BYTES + name_bytes + data_bytes;
            // A power cut may have left the last record incomplete.
            let Some(content) = rest.get(RECORD_HEADER_BYTES..end) else { break };
            let (name, data) = content.split_at(name_bytes);
            if matches!(rest[2], ADDED | BEING_REPLACED) && !data.is_empty() {
                let variable =
                    Variable { attributes: field(rest, 4), time: field(rest, 16), data: data.to_vec() };
                variables.insert((Uuid::from_bytes_le(field(rest, 44)), from_wide(name)), variable);
            }
            rest = rest.get(end.next_multiple_of(4)..).unwrap_or_default();
        }
        Some(Self(variables))
    }

    /// The file `template` with these variables besides its own. None: it is not one of OVMF, or has no room.
    #[must_use]
    pub fn added_to(&self, template: &[u8]) -> Option<Vec<u8>> {
        let mut file = template.to_vec();
        if self.0.is_empty() {
            return Some(file);
        }
        let (mut all, mut written) = (Self::read(template)?.0, Vec::new());
        all.extend(self.0.clone());
        for ((vendor, name), Variable { attributes, time, data }) in all {
            let name = wide(&name);
            let lengths =
                [u32::try_from(name.len()).ok()?, u32::try_from(data.len()).ok()?].map(u32::to_le_bytes);
            written.extend([&RECORD_MARK[..], &[ADDED, 0], &attributes, &[0; 8], &time, &[0; 4]].concat());
            written.extend([lengths.as_flattened(), &vendor.to_bytes_le(), &name, &data].concat());
            written.resize(written.len().next_multiple_of(4), ERASED);
        }
        let (used, free) = file[records(template)?].split_at_mut_checked(written.len())?;
        used.copy_from_slice(&written);
        free.fill(ERASED);
        Some(file)
    }

    /// The `initial_variables` of a valid spec.
    #[must_use]
    pub fn from_spec(variables: &BTreeMap<String, String>) -> Self {
        let read = |(key, value): (&String, &String)| {
            let ((name, vendor), bytes) = (split_variable_key(key)?, hex::decode(value)?);
            let data = bytes.get(VARIABLE_PREFIX_BYTES..)?.to_vec();
            Some((
                (vendor, name.to_owned()),
                Variable { attributes: field(&bytes, 0), time: field(&bytes, 4), data },
            ))
        };
        Self(variables.iter().filter_map(read).collect())
    }

    pub(super) fn to_spec(&self) -> BTreeMap<String, String> {
        let encoded = |Variable { attributes, time, data }: &Variable| {
            hex::encode(&[&attributes[..], time, data].concat())
        };
        self.0
            .iter()
            .map(|((vendor, name), variable)| (format!("{name}-{vendor}"), encoded(variable)))
            .collect()
    }
}

/// The place of the records in a file.
fn records(file: &[u8]) -> Option<Range<usize>> {
    let store = usize::from(u16::from_le_bytes(field(file, 48)));
    let range = store + STORE_HEADER_BYTES..store + u32::from_le_bytes(field(file, store + 16)) as usize;
    let is_known = field(file, 40) == *b"_FVH" && Uuid::from_bytes_le(field(file, store)) == AUTHENTICATED;
    (is_known && file.get(range.clone()).is_some()).then_some(range)
}
