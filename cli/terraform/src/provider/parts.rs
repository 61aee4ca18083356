//! Plans, applies and refreshes the resources that are [parts](crate::part) of another object.

use std::sync::Arc;

use dunlin_commands::failure::Failure;
use dunlin_model::merge::{difference, patch};
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Object};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::requests::is_deleting;
use super::settle::Waiter;
use super::{Cluster, Instance, Provider, digest, restored, text};
use crate::catalog::Resource;
use crate::merge::{Reach, carry};
use crate::part::{self, Part};
use crate::plan::{self, Cause};
use crate::value::{has_unknown, or, unknown};

impl Provider {
    pub(super) async fn plan_part(
        &self,
        part: Part,
        instance: &mut Instance,
        config: &Value,
    ) -> Result<Vec<Cause>, Failure> {
        let (resource, prior) = (instance.resource, std::mem::take(&mut instance.state));
        let mut causes = Vec::new();
        if !config.is_null() {
            instance.state = plan::state(resource, &prior, config, instance.private.is_imported);
            instance.state["id"] = or(&prior["id"], &unknown()).clone();
            causes.extend(
                plan::replacements(resource, &prior, &instance.state)
                    .into_iter()
                    .filter(|_| !prior.is_null()),
            );
        }
        instance.private.is_group_replaced = self.loses_group(&instance.private.baseline, config).await?;
        let ends = prior.is_null() || config.is_null() || !causes.is_empty();
        restored::check_attachment(instance, or(config, &prior), ends)?;
        if (config.is_null() || !causes.is_empty()) && needs_shutdown(part, &prior) {
            let detail = "If the VM runs, it is shut down and started again, so that the volume has all that the guest has written. \
                To avoid that, unmount the volume and apply hot_unplug = true first.";
            instance.warnings.push(("Detaching the volume restarts the VM", detail.to_owned()));
        }
        // Whether a volume is free shows only in the apply, which may detach it from another VM first.
        let can_check = part != Part::Attachment && !config.is_null() && !has_unknown(config);
        if let Some(cluster) =
            self.cluster.get().filter(|_| can_check && causes.is_empty() && instance.state != prior)
        {
            let checked = Box::pin(cluster.write_part(part, resource, [&prior, config], true)).await;
            // A replacement is planned a second time as a creation, while the old part is still there.
            let is_replacement = prior.is_null() && !instance.private.baseline.is_null();
            match checked {
                Err(fault) if is_replacement && fault.code == ErrorCode::AlreadyExists => {}
                checked => self.excuse(checked.map(drop).map_err(Failure::from), instance, config).await?,
            }
        }
        Ok(causes)
    }

    pub(super) async fn apply_part(
        &self,
        part: Part,
        instance: &mut Instance,
        planned: &Value,
        config: &Value,
    ) -> Result<(), Failure> {
        let (cluster, waiter) = (self.cluster()?, self.waiter(&instance.state, planned)?);
        let ((kind, attribute), resource) = (part.parent(), instance.resource);
        let parent = text(&or(planned, &instance.state)[attribute]).to_owned();
        // The parts of one parent take turns, or one would start the VM that another has shut down.
        let queue =
            Arc::clone(self.seen().turns.entry(parent.clone()).or_insert_with(|| Semaphore::new(1).into()));
        let _turn = queue.acquire().await;
        if planned.is_null() {
            // With create_before_destroy, its replacement has taken the part over.
            let is_taken =
                self.seen().new_parts.contains(&(parent.clone(), text(&instance.state["id"]).to_owned()));
            if let Some(parent) =
                cluster.find(kind, &parent).await?.filter(|parent| !is_taken && !is_deleting(parent))
            {
                Box::pin(self.remove_part(part, instance, parent, waiter)).await?;
            }
            instance.state = Value::Null;
            return Ok(());
        }
        self.or_interrupt(waiter.idle(cluster.session.fleet.get(kind, &parent).await?)).await?;
        let (id, mut parent) =
            Box::pin(cluster.write_part(part, resource, [&instance.state, planned], false)).await?;
        if instance.state.is_null() && part != Part::Rule {
            self.seen().new_parts.insert((text(&planned[attribute]).to_owned(), id.clone()));
        }
        instance.private.baseline = resource.block.read(&part::find(&parent, &id).unwrap_or_default());
        (instance.private.applied, instance.private.cluster) = (digest(config), cluster.uid);
        instance.state = plan::resolve(&resource.block, planned, &json!({ "id": id }));
        let settling = Box::pin(waiter.settle(&mut parent, instance, planned, false));
        self.interrupted.run_until_cancelled(settling).await.unwrap_or(Ok(()))
    }

    async fn remove_part(
        &self,
        part: Part,
        instance: &mut Instance,
        parent: Object,
        waiter: Waiter<'_>,
    ) -> Result<(), Failure> {
        if part == Part::Rule {
            return Box::pin(self.remove_rule(instance, &parent)).await;
        }
        let (cluster, id) = (self.cluster()?, text(&instance.state["id"]).to_owned());
        let uid = parent.uid().to_string();
        let parent = self.or_interrupt(waiter.idle(parent)).await?;
        let disk =
            part::find(&parent, &id).filter(|_| part == Part::Attachment).map(|disk| (id.clone(), disk));
        if let Some((_, disk)) = &disk {
            // The VM may have been restored since the plan.
            instance.private.is_restored = restored::is_attached_copy(disk);
            restored::check_attachment(instance, disk, true)?;
        }
        self.seen().detached.entry(parent.uid()).or_default().extend(disk);
        let remove = |dry_run| {
            cluster.modify(parent.kind(), &uid, |stored| Ok(part::with(stored, &id, None)?), dry_run)
        };
        if needs_shutdown(part, &instance.state) && part::find(&parent, &id).is_some() {
            remove(true).await?;
            // Not interrupted, because the VM would stay off.
            return Box::pin(waiter.while_stopped(&parent, instance, remove(false))).await.map(drop);
        }
        let [_, mut changed] = *remove(false).await?;
        self.or_interrupt(waiter.settle(&mut changed, instance, &Value::Null, false)).await
    }

    pub(super) async fn refresh_part(&self, part: Part, instance: &mut Instance) -> Result<(), Failure> {
        let (cluster, (kind, attribute)) = (self.cluster()?, part.parent());
        let parent = cluster.find(kind, text(&instance.state[attribute])).await?;
        let id = text(&instance.state["id"]);
        let parent = parent.filter(|parent| part == Part::Schedule || part::is_labelled(parent.labels(), id));
        let Some(document) =
            parent.filter(|parent| !is_deleting(parent)).and_then(|parent| part::find(&parent, id))
        else {
            cluster.refuse_foreign(instance)?;
            (instance.state, instance.private) = Default::default();
            return Ok(());
        };
        let Instance { resource, state, private, .. } = instance;
        let live = resource.block.read(&document);
        *state = carry(&resource.block, state, [&private.baseline, &live], Reach::Managed);
        (private.baseline, private.is_restored) = (live, restored::is_attached_copy(&document));
        Ok(())
    }

    pub(super) async fn import_part(
        &self,
        part: Part,
        instance: &mut Instance,
        path: &str,
    ) -> Result<(), Failure> {
        let Some((pool, name)) = path.split_once('/').filter(|_| part == Part::Schedule) else {
            let allowed = "POOL/NAME of a schedule. A rule or attachment needs no import: its apply takes over an equal one";
            return Err(Invalid::new("id", format!("{path:?} cannot be imported"), allowed).into());
        };
        let found = part::find(&self.cluster()?.session.fleet.get(Kind::Pool, pool).await?, name);
        let found = found
            .ok_or_else(|| Fault::new(ErrorCode::NotFound, format!("pool {pool} has no schedule {name}")))?;
        let Instance { resource, state, private, .. } = instance;
        (private.baseline, private.is_imported) = (resource.block.read(&found), true);
        *state = resource.block.explicit(&private.baseline);
        (state["pool"], state["name"], state["id"]) = (pool.into(), name.into(), name.into());
        Ok(())
    }
}

impl Cluster {
    /// Adds or changes a part. Returns its id, and the parent afterwards.
    async fn write_part(
        &self,
        part: Part,
        resource: &Resource,
        [prior, planned]: [&Value; 2],
        dry_run: bool,
    ) -> Result<(String, Object), Fault> {
        let ((kind, attribute), block) = (part.parent(), &resource.block);
        let mut wanted = block.write(planned);
        if let Some(uid) = planned["volume_uid"].as_str().filter(|_| prior.is_null()) {
            wanted["source"] = json!({"volume": self.volume_for(text(&planned[attribute]), uid).await?});
        }
        let id = part.id(text(&planned["name"]), &wanted)?;
        let change = |parent: &Object| -> Result<Object, Fault> {
            let Some(mut stored) = part::find(parent, &id) else {
                return Ok(part::with(parent, &id, Some(&wanted))?);
            };
            let unchanged = part::with(parent, &id, Some(&stored))?;
            patch(&mut stored, &difference(&block.write(prior), &wanted));
            // An equal part may be that of an apply that was killed.
            match part::with(parent, &id, Some(&stored)) {
                changed if prior.is_null() && changed.as_ref().ok() != Some(&unchanged) => {
                    let message = format!("{id} already exists in {}, with other settings", parent.name());
                    Err(Fault::new(ErrorCode::AlreadyExists, message))
                }
                changed => Ok(part::with_owners(
                    changed?,
                    &id,
                    part::owners(parent, &id) + usize::from(prior.is_null()),
                )),
            }
        };
        let [_, after] = *self.modify(kind, text(&planned[attribute]), change, dry_run).await?;
        Ok((id, after))
    }

    /// The name of a volume in the spec of a VM. In another project that name would mean another volume.
    async fn volume_for(&self, vm: &str, volume: &str) -> Result<String, Fault> {
        let fleet = &self.session.fleet;
        let (vm, volume) = (fleet.get(Kind::Vm, vm).await?, fleet.get(Kind::Volume, volume).await?);
        if vm.project() != volume.project() {
            let problem = format!("{} is not in the project of VM {}", volume.name(), vm.name());
            return Err(Invalid::new("volume_uid", problem, "a volume of that project").into());
        }
        Ok(volume.name().to_string())
    }
}

/// Terraform removes an attachment before it shuts down a VM that it deletes, so the guest may still have data for the volume.
fn needs_shutdown(part: Part, state: &Value) -> bool {
    part == Part::Attachment && state["hot_unplug"] != true && state["read_only"] != true
}
