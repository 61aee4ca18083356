//! A restore gives a VM a copy in place of each volume. Deleting or replacing the VM would delete that copy, and leave only the volume
//! with its older data.

use dunlin_model::Invalid;
use serde_json::Value;

use super::{Instance, Provider, text};
use crate::value::items;

const PROBLEM: &str = "is a restored copy of its volume, which lacks the data that the guest has now";

fn refusal(disk: &Value) -> Invalid {
    let allowed = "a deletion or replacement once you have saved that data, and removed the copy: see `dunlin vm disks` and `dunlin vm set --remove-disk`";
    Invalid::new(format!("disk {}", text(&disk["name"])), PROBLEM, allowed)
}

fn warning(disk: &Value) -> (&'static str, String) {
    ("The volume is not attached", format!("Disk {} {PROBLEM}.", text(&disk["name"])))
}

fn volume_disks(config: &Value) -> impl Iterator<Item = &Value> {
    items(&config["disk"]).iter().filter(|disk| !disk["volume"].is_null())
}

fn is_copy(live: &Value, disk: &Value) -> bool {
    items(&live["disk"]).iter().any(|has| has["name"] == disk["name"] && !has["backup"].is_null())
}

/// Refuses the end of a VM that has a copy where its state has a volume.
pub(super) fn refuse_copies(live: &Value, state: &Value) -> Result<(), Invalid> {
    volume_disks(state).find(|disk| is_copy(live, disk)).map_or(Ok(()), |disk| Err(refusal(disk)))
}

/// Is the disk that an attachment has added such a copy now? It takes the disk's document.
pub(super) fn is_attached_copy(disk: &Value) -> bool {
    !disk["source"]["backup"].is_null()
}

/// Refuses the end of an attachment with a copy, or else warns of it.
pub(super) fn check_attachment(instance: &mut Instance, state: &Value, ends: bool) -> Result<(), Invalid> {
    if instance.private.is_restored && ends {
        return Err(refusal(state));
    }
    instance.warnings.extend(instance.private.is_restored.then(|| warning(state)));
    Ok(())
}

impl Provider {
    /// Notes the copies of a VM that was refreshed. The plan for a tainted one gets nothing of its state.
    pub(super) fn note_restored_volumes(&self, Instance { state, private, warnings, .. }: &mut Instance) {
        if state.is_null() && private.baseline["disk"].is_array() {
            private.baseline["disk"] = Value::Null;
        }
        for disk in volume_disks(state).filter(|disk| is_copy(&private.baseline, disk)) {
            self.seen().outdated.push([state["project"].clone(), disk["volume"].clone()]);
            warnings.push(warning(disk));
        }
    }

    /// Refuses a new VM with such a volume. `replaced` is the VM that it replaces, if that is known.
    pub(super) fn refuse_restored_volumes(&self, replaced: &Value, config: &Value) -> Result<(), Invalid> {
        let is_outdated = |disk: &Value| {
            let is_it = |[project, volume]: &[Value; 2]| {
                *volume == disk["volume"] && [project, &Value::Null].contains(&&config["project"])
            };
            self.seen().outdated.iter().any(is_it)
        };
        volume_disks(config)
            .find(|disk| is_copy(replaced, disk) || is_outdated(disk))
            .map_or(Ok(()), |disk| Err(refusal(disk)))
    }
}
