//! Searches and sorts objects of one kind. Both look only at a few stored fields, so that 50,000 objects take milliseconds.

use std::cmp::Ordering;
use std::fmt::Write as _;

use crate::invalid::in_range;
use crate::{Invalid, Kind, Name, Object, schema};

/// Longest search, bytes: a line that somebody has typed or pasted.
const SEARCH_BYTES_MAX: u64 = 256;

/// Words that must all occur in an object. Case is ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Search(Vec<String>);

impl Search {
    /// Splits a text into its words.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        in_range("search (bytes)", text.len() as u64, 0..=SEARCH_BYTES_MAX)?;
        Ok(Self(text.split_whitespace().map(str::to_lowercase).collect()))
    }

    /// `buffer` is only there to be used again for the next object.
    #[must_use]
    pub fn matches(&self, object: &Object, buffer: &mut String) -> bool {
        if self.0.is_empty() {
            return true;
        }
        buffer.clear();
        searchable(object, buffer);
        if buffer.is_ascii() {
            buffer.make_ascii_lowercase();
        } else {
            *buffer = buffer.to_lowercase();
        }
        let is_uid = |word: &str| uuid::Uuid::try_parse(word).is_ok_and(|uid| uid == object.uid());
        self.0.iter().all(|word| buffer.contains(word.as_str()) || is_uid(word))
    }
}

/// Appends the texts of an object that a search looks at, with spaces between them. None of them is a secret.
fn searchable(object: &Object, text: &mut String) {
    let names = [Some(object.name()), object.alias(), object.project(), host(object)];
    text.extend(names.into_iter().flatten().flat_map(|name| [name.as_str(), " "]));
    text.extend(object.labels().iter().flat_map(|(key, value)| [key.as_str(), "=", value.as_str(), " "]));
    // Writing to a string does not fail.
    let _ = match object {
        Object::Vm(vm) => {
            text.extend([&vm.spec.title, " ", &vm.spec.description, " "]);
            let mut macs = vm.spec.nics.iter().filter_map(|nic| nic.mac);
            let mut guests = vm.status.guest.iter();
            let mut assigned =
                vm.status.ports.iter().flat_map(|port| port.addresses().chain(port.floating.map(Into::into)));
            let assigned = assigned.try_for_each(|address| write!(text, "{address} "));
            assigned.and(macs.try_for_each(|mac| write!(text, "{mac} "))).and(guests.try_for_each(|guest| {
                let mut addresses = guest.interfaces.iter().flat_map(|interface| &interface.addresses);
                write!(text, "{} {} ", guest.host_name, guest.os)?;
                addresses.try_for_each(|address| write!(text, "{address} "))
            }))
        }
        Object::Event(event) => {
            write!(text, "{} {} {}", event.spec.about.name, event.spec.reason, event.spec.message)
        }
        Object::User(user) => write!(text, "{}", user.spec.display_name),
        Object::Project(project) => write!(text, "{}", project.spec.description),
        Object::Volume(volume) => write!(text, "{}", volume.spec.pool),
        _ => Ok(()),
    };
}

fn host(object: &Object) -> Option<&Name> {
    if let Object::Vm(vm) = object { vm.status.host_name.as_ref() } else { None }
}

/// The names of the phases of a kind, in the order of their type. Empty if it has none.
#[must_use]
pub fn phases(kind: Kind) -> Vec<&'static str> {
    let variants = schema::of(kind)["$defs"][format!("{kind}Phase")]["oneOf"].as_array();
    variants.into_iter().flatten().filter_map(|variant| variant["const"].as_str()).collect()
}

/// The index of an object's phase in [`phases`].
#[must_use]
pub fn phase(object: &Object) -> Option<usize> {
    Some(match object {
        Object::Vm(vm) => vm.status.phase as usize,
        Object::Host(host) => host.status.phase as usize,
        Object::Task(task) => task.status.phase as usize,
        Object::Migration(migration) => migration.status.phase as usize,
        Object::Recommendation(recommendation) => recommendation.status.phase as usize,
        Object::Snapshot(snapshot) => snapshot.status.phase as usize,
        Object::Backup(backup) => backup.status.phase as usize,
        _ => return None,
    })
}

/// Reads a list such as `Running,paused` as indexes in [`phases`].
pub fn parse_phases(kind: Kind, text: &str) -> Result<Vec<usize>, Invalid> {
    in_range("phase (bytes)", text.len() as u64, 0..=SEARCH_BYTES_MAX)?;
    let known = phases(kind);
    let index = |name: &str| {
        known.iter().position(|phase| phase.eq_ignore_ascii_case(name)).ok_or_else(|| {
            let allowed = if known.is_empty() {
                "no filter: this kind has no phases".to_owned()
            } else {
                known.join(", ")
            };
            Invalid::new("phase", format!("{name:?} is not a phase of a {kind}"), allowed)
        })
    };
    text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(index).collect()
}

/// Compares two objects by one field.
type Compare = fn(&Object, &Object) -> Ordering;

/// What lists can be sorted by. Objects without the field are equal in it.
const KEYS: [(&str, Compare); 7] = [
    ("name", |a, b| a.name().cmp_in_lists(b.name())),
    ("created", |a, b| a.created().cmp(&b.created())),
    ("phase", |a, b| phase(a).cmp(&phase(b))),
    ("project", |a, b| by_name(a.project(), b.project())),
    ("host", |a, b| by_name(host(a), host(b))),
    ("cpus", |a, b| size(a).0.cmp(&size(b).0)),
    ("memory", |a, b| size(a).1.cmp(&size(b).1)),
];

fn by_name(a: Option<&Name>, b: Option<&Name>) -> Ordering {
    a.zip(b).map_or_else(|| a.is_some().cmp(&b.is_some()), |(a, b)| a.cmp_in_lists(b))
}

/// CPUs, and memory in MiB.
fn size(object: &Object) -> (u32, u64) {
    match object {
        Object::Vm(vm) => (vm.spec.cpus, vm.spec.mem_mib),
        Object::Host(host) => (host.status.capabilities.cpus, host.status.capabilities.mem_mib),
        _ => (0, 0),
    }
}

/// The order of a list.
#[derive(Clone, Copy, Debug)]
pub struct Sort {
    compare: Compare,
    is_reversed: bool,
}

impl Sort {
    /// Reads a key such as `host`, or `-memory` for the reverse order. An empty one stands for `name`.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        let text = if text.trim().is_empty() { "name" } else { text.trim() };
        let key = text.strip_prefix('-').unwrap_or(text);
        let found = KEYS.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(key));
        let (_, compare) = found.ok_or_else(|| {
            let allowed =
                format!("{}, each with or without `-` in front", KEYS.map(|(name, _)| name).join(", "));
            Invalid::new("sort", format!("lists cannot be sorted by {key:?}"), allowed)
        })?;
        Ok(Self { compare, is_reversed: key != text })
    }

    /// The order for a client that is shown short names.
    pub fn parse_for_project(text: &str) -> Result<Self, Invalid> {
        let (sort, key) = (Self::parse(text)?, text.trim().trim_start_matches('-'));
        let by_short_name: Compare = |a, b| a.short_name().cmp_in_lists(b.short_name());
        Ok(if key.is_empty() || key.eq_ignore_ascii_case("name") {
            Self { compare: by_short_name, ..sort }
        } else {
            sort
        })
    }

    /// Objects that are equal in the key are in the order of their names.
    #[must_use]
    pub fn compare(&self, a: &Object, b: &Object) -> Ordering {
        let by_key = if self.is_reversed { (self.compare)(b, a) } else { (self.compare)(a, b) };
        by_key.then_with(|| a.name().cmp_in_lists(b.name()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::document;

    fn vm(name: &str, labels: &Value, mem_mib: u64) -> Object {
        let nics = json!([{"network": "user", "mac": "52:54:00:AB:CD:EF"}]);
        let spec = json!({"mem_mib": mem_mib, "nics": nics, "vnc": {"password": "hidden"}});
        document::object(Kind::Vm, &json!({"metadata": {"name": name, "labels": labels}, "spec": spec}))
            .unwrap()
    }

    #[test]
    fn every_word_has_to_occur_in_any_case() {
        let web = vm("Web-1", &json!({"tier": "front"}), 64);
        let finds = |text: &str| Search::parse(text).unwrap().matches(&web, &mut String::new());
        for text in ["", " wEB ", "eb-1 tier=front", "default", "ab:cd", &web.uid().to_string()] {
            assert!(finds(text), "{text}");
        }
        for text in ["db", "web back", "web-1default", "hidden"] {
            assert!(!finds(text), "{text}");
        }
    }

    #[test]
    fn ties_are_in_the_order_of_names() {
        let mut vms =
            [("a-10", 64), ("b", 128), ("a-2", 64)].map(|(name, mem_mib)| vm(name, &json!({}), mem_mib));
        for (key, expected) in
            [("", ["a-2", "a-10", "b"]), ("-name", ["b", "a-10", "a-2"]), ("-Memory", ["b", "a-2", "a-10"])]
        {
            let sort = Sort::parse(key).unwrap();
            vms.sort_by(|a, b| sort.compare(a, b));
            assert_eq!(vms.each_ref().map(|vm| vm.name().as_str()), expected, "{key}");
        }
        assert_eq!(Sort::parse("size").unwrap_err().field, "sort");
    }

    /// The names come from the schema, and the indexes from the type.
    #[test]
    fn phases_are_in_the_order_of_their_types() {
        macro_rules! check {
            ($($kind:ident $phase:path),*) => {$(
                assert!(phases(Kind::$kind).len() > 1);
                for (index, name) in phases(Kind::$kind).into_iter().enumerate() {
                    assert_eq!(serde_json::from_value::<$phase>(json!(name)).unwrap() as usize, index, "{name}");
                }
            )*};
        }
        check!(
            Vm crate::vm::VmPhase, Host crate::host::HostPhase, Task crate::task::TaskPhase,
            Migration crate::migration::MigrationPhase, Recommendation crate::recommendation::RecommendationPhase,
            Snapshot crate::snapshot::SnapshotPhase, Backup crate::backup::BackupPhase
        );
        assert_eq!(Kind::ALL.into_iter().filter(|kind| !phases(*kind).is_empty()).count(), 7);
    }
}
