//! Converts between the values of resources and the objects of the model.

use dunlin_commands::cloud_init;
use dunlin_model::merge::{difference, patch};
use dunlin_model::{Invalid, Kind, Name, Object, document};
use serde_json::{Value, json};

use crate::catalog::Resource;
use crate::merge::{Reach, carry, overlay};
use crate::value::{items, or};
use crate::{part, plan, vm};

/// The prefix of the labels that Dunlin sets itself. They are no drift, and updates keep them.
const OWN_LABELS: &str = "dunlin.dev/";

/// Labels and spec. A change that waits for a VM's next start counts as made.
fn intent(object: &Object) -> Value {
    let mut intent = object.intent();
    if let Object::Vm(vm) = object {
        intent["spec"] = json!(vm::as_configured(&vm.spec));
    }
    intent
}

/// If another project had the name of a volume first, members see `NAME` and admins `PROJECT.NAME`. Both may refresh the same state.
fn keep_short_names(fresh: &mut Value, state: &Value, project: &Name) {
    for disk in fresh.get_mut("disk").and_then(Value::as_array_mut).into_iter().flatten() {
        let had = items(&state["disk"]).iter().find(|had| had["name"] == disk["name"]);
        if let Some(short) = had.and_then(|had| had["volume"].as_str())
            && disk["volume"] == format!("{project}.{short}")
        {
            disk["volume"] = short.into();
        }
    }
}

impl Resource {
    /// The values of an object, except for those of other resources.
    pub(crate) fn observe(&self, object: &Object) -> Value {
        self.observe_with_parts(&part::without_parts(object))
    }

    pub(crate) fn observe_with_parts(&self, object: &Object) -> Value {
        let mut value = self.block.read(&intent(object)["spec"]);
        (value["uid"], value["name"]) = (json!(object.uid()), json!(object.short_name()));
        let mut labels = object.labels().clone();
        labels.retain(|key, _| !key.starts_with(OWN_LABELS));
        value["labels"] = json!(Some(labels).filter(|labels| !labels.is_empty()));
        match object {
            Object::Vm(vm) => {
                let addresses = vm::addresses(vm);
                (value["address"], value["addresses"]) = (json!(addresses.first()), json!(addresses));
            }
            Object::Volume(volume) => value["name"] = json!(volume.short_name()),
            Object::Template(template) => {
                value["latest_version"] = json!(template.spec.version(None).map(|last| last.number));
            }
            _ => {}
        }
        value["id"] = value["name"].clone();
        self.block.sparse(&value)
    }

    /// The state with what has changed in the object since the baseline, and the new baseline.
    pub(crate) fn refresh(&self, state: &Value, baseline: &Value, object: &Object) -> (Value, Value) {
        let live = self.observe(object);
        let mut fresh = carry(&self.block, state, [baseline, &live], Reach::Managed);
        match object {
            Object::Vm(vm) => {
                let known = if vm::awaits_report(vm) { state } else { &live };
                (fresh["address"], fresh["addresses"]) =
                    (known["address"].clone(), known["addresses"].clone());
                keep_short_names(&mut fresh, state, &vm.spec.project);
            }
            Object::Volume(volume) => {
                // It has followed its VM to another host.
                if volume.status.first_host.is_some() {
                    fresh["host"] = state["host"].clone();
                }
                // An upload has replaced the data, which must not make Terraform replace the volume.
                if live["uid"] != state["uid"] {
                    for name in ["image", "linked"] {
                        fresh[name] = state[name].clone();
                    }
                }
            }
            _ => {}
        }
        (fresh, live)
    }

    /// The first state of an object that was made elsewhere.
    pub(crate) fn import(&self, object: &Object) -> Value {
        let mut state = self.block.explicit(&self.observe(object));
        let disks = state["disk"].as_array_mut().into_iter().flatten();
        for disk in disks.filter(|disk| disk["volume"].is_string()) {
            for of_volume in ["pool", "format", "size_mib", "linked", "sector_bytes", "shareable"] {
                disk[of_volume] = Value::Null;
            }
        }
        state
    }

    /// The name by which the cluster finds the object.
    pub(crate) fn path(&self, value: &Value) -> String {
        let parts: &[&str] = match self.kind {
            Kind::Volume => &["project", "pool", "name"],
            Kind::ApiToken => &["user", "name"],
            kind if kind.is_namespaced() => &["project", "name"],
            _ => &["name"],
        };
        parts.iter().filter_map(|part| value[part].as_str()).collect::<Vec<_>>().join("/")
    }

    /// The object to create. An image has placeholders for what only its data can tell.
    pub(crate) fn new_object(&self, base: &Value, planned: &Value) -> Result<Object, Invalid> {
        let mut whole = json!({"metadata": {"name": planned["name"]}});
        if self.kind == Kind::Image {
            if planned["source"].is_null() {
                return Err(Invalid::new("source", "is missing", "a file or an http(s) URL"));
            }
            whole["spec"] = json!({"format": "raw", "sha256": "0".repeat(64), "size_bytes": 1});
        }
        patch(&mut whole, &self.document(&self.effective(base, planned)));
        self.parse(whole)
    }

    /// The object with the changes between two states, under its present name.
    pub(crate) fn changed_object(
        &self,
        object: &Object,
        base: &Value,
        states: [&Value; 2],
    ) -> Result<Object, Invalid> {
        // The merge leaves attachments in their places. It cannot tell rules apart, so those of other resources are added after it.
        let live = self.observe_with_parts(object);
        let mut wanted =
            carry(&self.block, &live, states.map(|state| self.effective(base, state)).each_ref(), Reach::All);
        // The cluster has given a restored disk a size, which an empty disk cannot have besides its own.
        for disk in wanted["disk"].as_array_mut().into_iter().flatten() {
            let is_restored = |had: &Value| had["name"] == disk["name"] && !had["backup"].is_null();
            if disk["empty_mib"].is_number() && items(&live["disk"]).iter().any(is_restored) {
                disk["size_mib"] = Value::Null;
            }
        }
        let mut whole = intent(object);
        patch(&mut whole, &difference(&self.document(&live), &self.document(&wanted)));
        whole["metadata"]["name"] = json!(object.name());
        let mut changed = self.parse(whole)?;
        match (object, &mut changed) {
            (Object::Vm(had), Object::Vm(new)) => vm::keep_restored(&had.spec, &mut new.spec),
            (Object::SecurityGroup(had), Object::SecurityGroup(new))
                if states[0]["rule"] != states[1]["rule"] =>
            {
                new.spec.rules.extend(part::split_rules(&had.spec.rules, object.labels()).1);
            }
            // The same data in another place.
            (Object::Image(had), Object::Image(new)) => new.spec.source.clone_from(&had.spec.source),
            (Object::Network(had), Object::Network(network)) => {
                // The cluster keeps these if a write lacks them, so their defaults are spelled out.
                let spec = &mut network.spec;
                spec.encrypted = spec.encrypted.or(had.spec.encrypted.and(Some(false)));
                spec.dhcp6 = spec.dhcp6.or(had.spec.dhcp6.and(Some(spec.has_gateway() && !spec.no_ipv6)));
            }
            _ => {}
        }
        Ok(changed)
    }

    fn effective(&self, base: &Value, state: &Value) -> Value {
        overlay(&self.block, base, &plan::resolve(&self.block, state, &Value::Null))
    }

    fn document(&self, value: &Value) -> Value {
        json!({"metadata": {"labels": or(&value["labels"], &json!({}))}, "spec": self.block.write(value)})
    }

    /// Checks what needs no cluster, because a dry run stops at the first reference to an object that is only planned.
    fn parse(&self, mut whole: Value) -> Result<Object, Invalid> {
        cloud_init::settle_document(&mut whole)?;
        let mut object = document::object(self.kind, &whole)?;
        match &mut object {
            Object::Vm(vm) => vm::validate(&vm.spec)?,
            Object::SecurityGroup(group) => group.spec.validate()?,
            Object::Image(image) => image.spec.sha256.make_ascii_lowercase(),
            _ => {}
        }
        Ok(object)
    }
}
