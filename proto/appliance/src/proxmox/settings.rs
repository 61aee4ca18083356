//! The syntax of a configuration: lines of `key: value`, notes in comments, and values that are lists of properties.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use crate::text::{is_true, numbered};

/// How vzdump says where a disk is in its backup: `#qmdump#map:DRIVE:DEVICE:STORAGE:FORMAT:`.
const BACKUP_MAP: &str = "qmdump#map:";

/// The current settings of a VM. Sections with snapshots and pending changes follow them.
#[derive(Debug, Default)]
pub(super) struct Settings {
    values: BTreeMap<String, String>,
    comments: Vec<String>,
    /// The devices of a backup by the keys of their drives. Empty: the configuration is not from a backup.
    pub(super) devices: BTreeMap<String, String>,
}

impl Settings {
    pub(super) fn parse(text: &str) -> Self {
        let (mut settings, mut is_current) = (Self::default(), true);
        for line in text.lines().map(str::trim) {
            is_current &= !line.starts_with('[');
            let comment = line.strip_prefix('#');
            if let Some(map) = comment.and_then(|comment| comment.strip_prefix(BACKUP_MAP)) {
                let mut fields = map.split(':').map(str::to_owned);
                settings.devices.extend(fields.next().zip(fields.next()));
            } else if let (Some(comment), true) = (comment, is_current) {
                settings.comments.push(comment.to_owned());
            } else if let (Some((key, value)), true) = (line.split_once(':'), is_current) {
                settings.values.insert(key.trim().to_lowercase(), value.trim().to_owned());
            }
        }
        settings
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.values.keys().map(String::as_str)
    }

    pub(super) fn properties(&self, key: &str, default_name: &str) -> Properties {
        Properties::parse(self.get(key).unwrap_or_default(), default_name)
    }

    /// Keys and values of `PREFIX0`, `PREFIX1` and so on, by their numbers.
    pub(super) fn numbered(&self, prefix: &str) -> impl Iterator<Item = (&str, &str)> + use<'_> {
        let found = self
            .values
            .iter()
            .filter_map(|(key, value)| Some((numbered(key, prefix)?, (key.as_str(), value.as_str()))));
        found.collect::<BTreeMap<_, _>>().into_values()
    }

    /// The notes. The file has them as comments, and `qm config` as `description`; both are percent-encoded.
    pub(super) fn notes(&self) -> String {
        let encoded = self.get("description").map_or_else(|| self.comments.join("\n"), str::to_owned);
        percent_decode_str(&encoded).decode_utf8_lossy().into_owned()
    }
}

/// A value such as `local:vm-100-disk-0,size=32G`.
#[derive(Debug)]
pub(super) struct Properties(BTreeMap<String, String>);

impl Properties {
    /// A property without a name gets `default_name`.
    pub(super) fn parse(value: &str, default_name: &str) -> Self {
        let properties = value.split(',').filter(|property| !property.trim().is_empty());
        let named = properties.map(|property| property.split_once('=').unwrap_or((default_name, property)));
        Self(named.map(|(name, value)| (name.trim().to_lowercase(), value.trim().to_owned())).collect())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        self.get(name).is_some_and(is_true)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }
}
