//! With `create_before_destroy`, a VM goes on running if its replacement fails. It then gets back its floating addresses, and the volumes
//! that Terraform has detached beforehand.

use dunlin_commands::failure::Failure;
use dunlin_model::{Kind, Object};
use serde_json::{Value, json};
use uuid::Uuid;

use super::floating::set_address;
use super::requests::is_deleting;
use super::{Instance, Provider, text, uid_of};
use crate::catalog::Resource;
use crate::journal::Entry;
use crate::part;

impl Provider {
    /// Tells the apply which VM a new one replaces.
    pub(super) fn record_successor(&self, resource: &Resource, replaced: &Value, config: &Value) {
        if let Some(uid) = uid_of(replaced).filter(|_| resource.kind == Kind::Vm) {
            self.journal.write(self.successor_id(resource, config), &Entry::Succeeds(uid));
        }
    }

    fn successor_id(&self, resource: &Resource, config: &Value) -> Uuid {
        self.journal_id(resource, &json!(["successor", resource.path(config)]))
    }

    /// Creates a VM, and puts its predecessor back into service if that fails.
    pub(super) async fn create_vm(
        &self,
        instance: &mut Instance,
        planned: &Value,
        config: &Value,
    ) -> Result<(), Failure> {
        let (written, id) = (
            Box::pin(self.write(instance, planned, config)).await,
            self.successor_id(instance.resource, config),
        );
        if written.is_err() {
            let path = instance.resource.path(planned);
            let old = if let Some(Entry::Succeeds(uid)) = self.journal.read(id) {
                uid.to_string()
            } else {
                path.clone()
            };
            let results = [
                Box::pin(self.return_addresses(instance, &path)).await,
                Box::pin(self.return_volumes(instance, &old)).await,
            ];
            for failure in results.into_iter().filter_map(Result::err) {
                instance.warnings.push(("The old VM lacks an address or a volume", failure.to_string()));
            }
        }
        self.journal.remove(id);
        written
    }

    async fn return_addresses(&self, new: &Instance, path: &str) -> Result<(), Failure> {
        let (cluster, taken) = (self.cluster()?, self.seen().taken.remove(path));
        for (holder, address) in taken.unwrap_or_default() {
            if self.living_vm(&holder.uid().to_string()).await?.is_none() {
                continue;
            }
            if !new.state.is_null()
                && let Some(new) = self.living_vm(text(&new.state["uid"])).await?
            {
                set_address(cluster, &new, address, false).await?;
            }
            set_address(cluster, &holder, address, true).await?;
        }
        Ok(())
    }

    async fn return_volumes(&self, new: &mut Instance, old: &str) -> Result<(), Failure> {
        let has_detached = !self.seen().detached.is_empty();
        let old = if has_detached { self.living_vm(old).await? } else { None };
        let Some(old) = old else { return Ok(()) };
        let detached = self.seen().detached.remove(&old.uid());
        for (name, disk) in detached.unwrap_or_default() {
            let attach = |vm: &Object| Ok(part::with(vm, &name, Some(&disk))?);
            self.cluster()?.modify(Kind::Vm, &old.uid().to_string(), attach, false).await?;
            let detail = format!(
                "VM {} has disk {name} again; its guest may have to mount it. Detach it before the next replacement.",
                old.name()
            );
            new.warnings.push(("A volume is back on the old VM", detail));
        }
        Ok(())
    }

    async fn living_vm(&self, name: &str) -> Result<Option<Object>, Failure> {
        Ok(self.cluster()?.find(Kind::Vm, name).await?.filter(|vm| !is_deleting(vm)))
    }
}
