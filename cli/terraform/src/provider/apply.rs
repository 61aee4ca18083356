//! Creates, updates and deletes objects.

use dunlin_client::{idempotency_key, wait};
use dunlin_commands::failure::Failure;
use dunlin_commands::verbs::image;
use dunlin_model::image::{Image, ImageSpec};
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Object};
use serde_json::Value;
use uuid::Uuid;

use super::check::{load_base, taken};
use super::replacement::{IN_USE_ADVICE, SAME_NAME};
use super::requests::is_deleting;
use super::{Instance, Provider, digest, floating, restored, text, uid_of};
use crate::journal::Entry;
use crate::merge::{Reach, carry};
use crate::plan;
use crate::value::or;

impl Provider {
    pub(crate) async fn apply(
        &self,
        instance: &mut Instance,
        planned: &Value,
        config: &Value,
    ) -> Result<(), Failure> {
        match (instance.resource.part, instance.resource.kind) {
            (Some(part), _) => Box::pin(self.apply_part(part, instance, planned, config)).await,
            _ if planned.is_null() => Box::pin(self.delete(instance)).await,
            (_, Kind::Vm) if instance.state.is_null() => {
                Box::pin(self.create_vm(instance, planned, config)).await
            }
            (_, Kind::ApiToken) => Box::pin(self.apply_token(instance, planned)).await,
            (_, Kind::User) if instance.state["password"] != planned["password"] => {
                let old = instance.state["password"].clone();
                Box::pin(self.write(instance, planned, config)).await?;
                Ok(self.cluster()?.set_password(&mut instance.state, old).await?)
            }
            _ => Box::pin(self.write(instance, planned, config)).await,
        }
    }

    pub(super) async fn write(
        &self,
        instance: &mut Instance,
        planned: &Value,
        config: &Value,
    ) -> Result<(), Failure> {
        let (resource, waiter) = (instance.resource, self.waiter(&instance.state, planned)?);
        let changes_power = instance.state.is_null() || instance.state["power"] != planned["power"];
        let mut object = if instance.state.is_null() {
            Box::pin(self.create(instance, planned)).await?
        } else {
            Box::pin(self.update(instance, planned)).await?
        };
        (instance.private.applied, instance.private.cluster) = (digest(config), self.cluster()?.uid);
        self.seen().pending.remove(resource.kind, text(&planned["name"]));
        // The write is made, so the state records it however the wait ends. An error for an interrupt would taint a sound VM.
        let settling = Box::pin(waiter.settle(&mut object, instance, planned, changes_power));
        let settled = self.interrupted.run_until_cancelled(settling).await;
        instance.state = plan::resolve(&resource.block, planned, &resource.observe(&object));
        settled.unwrap_or(Ok(()))
    }

    async fn create(&self, instance: &mut Instance, planned: &Value) -> Result<Object, Failure> {
        let (resource, id) = (instance.resource, self.journal_id(instance.resource, planned));
        if planned["template"].is_string() && instance.private.base.is_null() {
            // The plan could not read the template, and has expected its project or rights to come first.
            load_base(self.cluster()?, instance, planned).await?;
        }
        let path = resource.path(planned);
        let is_free = self.seen().free.remove(&(resource.kind, path.clone()));
        let holder = if is_free { None } else { self.cluster()?.find(resource.kind, &path).await? };
        let holder = match holder {
            Some(holder) if is_deleting(&holder) => self
                .or_interrupt(self.waiter(&Value::Null, planned)?.wait(holder, wait::gone))
                .await
                .map(|_| None)?,
            holder => holder,
        };
        let orphan = holder.filter(|holder| !self.seen().uids.contains(&holder.uid()));
        let orphan_uid = orphan.as_ref().map(Object::uid);
        let object = match orphan.zip(self.journal.read(id)) {
            Some((orphan, Entry::Created(uid))) if orphan.uid() == uid => orphan,
            // The cluster responds with the object only if this key has created it.
            Some((_, Entry::Requested(key))) => self.send_creation(instance, planned, id, key).await?,
            _ => self.send_creation(instance, planned, id, idempotency_key()).await?,
        };
        if orphan_uid == Some(object.uid()) {
            let detail = format!(
                "An earlier apply in this directory created {}, but the state did not have it.",
                object.name()
            );
            instance.warnings.push(("Recovered from an interrupted apply", detail));
        }
        self.note_created(instance, id, &object);
        Ok(object)
    }

    pub(super) fn note_created(&self, instance: &mut Instance, id: Uuid, object: &Object) {
        self.journal.write(id, &Entry::Created(object.uid()));
        self.seen().created.push(id);
        (instance.private.baseline, instance.private.journal_entry) =
            (instance.resource.observe(object), Some(id));
    }

    async fn send_creation(
        &self,
        instance: &Instance,
        planned: &Value,
        id: Uuid,
        key: String,
    ) -> Result<Object, Failure> {
        let (resource, cluster) = (instance.resource, self.cluster()?);
        let mut object = resource.new_object(&instance.private.base, planned)?;
        let mut fleet = cluster.session.fleet.clone();
        if let Object::Image(image) = &mut object {
            self.or_interrupt(self.upload(image, planned)).await?;
            fleet = fleet.for_transfers();
        }
        self.journal.write(id, &Entry::Requested(key.clone()));
        let created = match fleet.create(object.clone(), &key).await {
            Err(fault) if floating::is_taken(&fault) => {
                Box::pin(self.take_addresses(resource.path(planned), planned)).await?;
                fleet.create(object, &key).await
            }
            created => created,
        };
        let fault = match created {
            Err(fault) if !fault.code.retryable() => fault,
            result => return Ok(result?),
        };
        self.journal.remove(id);
        Err(match cluster.find(resource.kind, &resource.path(planned)).await {
            Ok(Some(holder)) if self.is_replaced(&holder) => Fault::new(ErrorCode::AlreadyExists, SAME_NAME),
            Ok(Some(_)) => taken(resource, planned),
            _ => fault,
        }
        .into())
    }

    /// Sends the data of an image, and completes its spec.
    async fn upload(&self, image: &mut Image, planned: &Value) -> Result<(), Failure> {
        let ImageSpec { source, pool, project, arch, sha256, .. } = image.spec.clone();
        let (session, file) = (&self.cluster()?.session, (source.as_str(), planned["format"].as_str()));
        let stored = image::store_in(session, &image.metadata.name, file, pool, project).await?;
        if planned["sha256"].is_string() && stored.sha256 != sha256 {
            return Err(Invalid::new(
                "sha256",
                format!("is not that of the image in {source}"),
                stored.sha256,
            )
            .into());
        }
        image.spec = ImageSpec { arch, ..stored };
        Ok(())
    }

    async fn update(&self, instance: &mut Instance, planned: &Value) -> Result<Object, Failure> {
        let (resource, waiter) = (instance.resource, self.waiter(&instance.state, planned)?);
        let was_shut_down =
            resource.kind == Kind::Vm && self.or_interrupt(waiter.prepare(instance, planned)).await?;
        let [before, after] = *self.cluster()?.update(instance, planned, false).await?;
        // Only this write enters the baseline. What others have changed since the plan is drift in the next one.
        let (old, new) = (resource.observe(&before), resource.observe(&after));
        let baseline = &mut instance.private.baseline;
        *baseline = carry(&resource.block, or(baseline, &old), [&old, &new], Reach::All);
        if was_shut_down {
            baseline["power"] = new["power"].clone();
        }
        Ok(after)
    }

    async fn delete(&self, instance: &mut Instance) -> Result<(), Failure> {
        let (kind, cluster) = (instance.resource.kind, self.cluster()?);
        self.confirm(instance);
        let (uid, waiter) =
            (&text(&instance.state["uid"]).to_owned(), self.waiter(&instance.state, &Value::Null)?);
        if kind == Kind::Vm
            && let Some(vm) = cluster.find(kind, uid).await?.filter(|vm| !is_deleting(vm))
        {
            // A VM that cannot be deleted keeps running. It may have been restored since the plan.
            restored::refuse_copies(&instance.resource.observe(&vm), &instance.state)?;
            cluster.rehearse_deletion(kind, uid).await?;
            self.or_interrupt(waiter.shut_down(vm, instance)).await?;
        }
        if kind == Kind::SecurityGroup {
            Box::pin(self.release_group(uid, instance.private.planned_by.as_deref())).await?;
        }
        match cluster.session.fleet.delete(kind, uid, false, &idempotency_key()).await {
            Ok(object @ Object::Vm(_)) => drop(self.or_interrupt(waiter.wait(object, wait::gone)).await?),
            Ok(_) => {}
            Err(fault) if fault.code == ErrorCode::InUse => {
                return Err(Fault::new(fault.code, format!("{fault}\n\n{IN_USE_ADVICE}")).into());
            }
            // The response to a repeated deletion has no object, and reads as an error.
            Err(fault) if fault.code.retryable() || cluster.find(kind, uid).await?.is_some() => {
                return Err(fault.into());
            }
            Err(_) => {}
        }
        self.forget_plan(&instance.state);
        uid_of(&instance.state).into_iter().for_each(|uid| self.forget_group(uid));
        instance.state = Value::Null;
        Ok(())
    }
}
