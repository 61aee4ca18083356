//! Refreshes and imports resources, and reads data sources.

use dunlin_commands::failure::Failure;
use dunlin_model::{Fault, Kind, Object, VolumeId};
use serde_json::{Value, json};

use super::requests::is_deleting;
use super::{Cluster, Instance, Provider, text};
use crate::schema::Block;
use crate::value::{entries, or};

impl Provider {
    pub(crate) async fn refresh(&self, instance: &mut Instance) -> Result<(), Failure> {
        if let Some(part) = instance.resource.part {
            return Box::pin(self.refresh_part(part, instance)).await;
        }
        self.confirm(instance);
        self.forget_plan(&instance.state);
        let cluster = self.cluster()?;
        let found = match cluster.find(instance.resource.kind, text(&instance.state["uid"])).await? {
            None if instance.resource.kind == Kind::Volume => successor(cluster, instance).await?,
            found => found,
        };
        if found.is_none() {
            cluster.refuse_foreign(instance)?;
        }
        let Instance { resource, state, private, warnings } = instance;
        match found {
            Some(object) if !is_deleting(&object) => {
                if matches!(&object, Object::Vm(vm) if vm.is_undefined()) {
                    let detail = format!(
                        "{} only keeps its UEFI variables or TPM. Apply with -replace.",
                        object.name()
                    );
                    warnings.push(("virsh has undefined the VM", detail));
                }
                self.seen().uids.insert(object.uid());
                (private.cluster, private.first_uid) = (cluster.uid, first_uid(&object));
                (*state, private.baseline) = resource.refresh(state, or(&private.baseline, state), &object);
            }
            Some(object) => {
                warnings.push((
                    "A VM is still being deleted",
                    format!("{} goes once its host has removed it.", object.name()),
                ));
                *state = Value::Null;
            }
            None => *state = Value::Null,
        }
        self.note_restored_volumes(instance);
        Ok(())
    }

    pub(crate) async fn import(&self, instance: &mut Instance, name: &str) -> Result<(), Failure> {
        if let Some(part) = instance.resource.part {
            return Box::pin(self.import_part(part, instance, name.trim())).await;
        }
        let Instance { resource, state, private, .. } = instance;
        let object = self.cluster()?.session.fleet.get(resource.kind, name.trim()).await?;
        (*state, private.baseline, private.is_imported) =
            (resource.import(&object), resource.observe(&object), true);
        Ok(())
    }

    /// Completes the state, which is the configuration at first.
    pub(crate) async fn read_data(&self, instance: &mut Instance) -> Result<(), Failure> {
        let (Instance { resource, state, .. }, cluster) = (instance, self.cluster()?);
        let mut found = if let Some(status) = resource.block.field("status") {
            let object = cluster.session.fleet.get(resource.kind, &resource.path(state)).await?;
            let mut found = resource.observe_with_parts(&object);
            found["labels"] = json!(object.labels());
            found["status"] = status.of.map_blocks(&json!(object)["status"], &mut Block::read);
            resource.block.explicit(&found)
        } else {
            let objects = cluster.select(resource.kind, state).await?;
            json!({"names": objects.iter().map(|object| object.name().as_str()).collect::<Vec<_>>()})
        };
        for (name, configured) in entries(state) {
            found[name] = configured.clone();
        }
        *state = found;
        Ok(())
    }
}

impl Cluster {
    /// An object that is missing because this is another cluster must stay in the state.
    pub(super) fn refuse_foreign(&self, Instance { state, private, .. }: &Instance) -> Result<(), Failure> {
        if private.cluster.zip(self.uid).is_some_and(|(then, now)| then != now) {
            let advice = "select its context, or forget the object with `state rm`";
            return Err(Failure::Local(format!(
                "{} was created in another cluster; {advice}",
                text(&state["id"])
            )));
        }
        Ok(())
    }
}

/// The volume by which `virsh vol-upload` or `vol-wipe` has replaced that of the state.
async fn successor(cluster: &Cluster, instance: &Instance) -> Result<Option<Object>, Fault> {
    let Instance { resource, state, private, .. } = instance;
    let first = private.first_uid.or_else(|| text(&state["uid"]).parse().ok());
    Ok(cluster.find(Kind::Volume, &resource.path(state)).await?.filter(|volume| first_uid(volume) == first))
}

fn first_uid(object: &Object) -> Option<VolumeId> {
    let Object::Volume(volume) = object else { return None };
    Some(volume.first_uid())
}
