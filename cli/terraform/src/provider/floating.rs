//! Passes a floating address from a VM to its replacement. With `create_before_destroy`, the old VM still has it when the new one is created.

use std::net::Ipv4Addr;

use dunlin_client::wait;
use dunlin_model::network::Floating;
use dunlin_model::{ErrorCode, Fault, Kind, Object};
use serde_json::{Value, json};

use super::requests::is_deleting;
use super::{Cluster, Instance, Provider, text};
use crate::value::items;

pub(super) fn is_taken(fault: &Fault) -> bool {
    fault.code == ErrorCode::InUse
        && fault.details.field.as_ref().is_some_and(|field| field.split('.').next_back() == Some("floating"))
}

impl Provider {
    /// Between two VMs that both stay, Terraform could apply the changes in the wrong order, and leave the address on neither.
    pub(super) async fn refuse_taken_address(
        &self,
        fault: Fault,
        instance: &Instance,
        config: &Value,
    ) -> Result<(), Fault> {
        if instance.state.is_null() && !self.ending_holders(config).await?.is_empty() {
            return Ok(());
        }
        let message = format!(
            "{}. To pass an address to another VM, release it in one apply and take it in the next",
            fault.message
        );
        Err(Fault { message, ..fault })
    }

    /// Creates a VM with the addresses of those that the plan deletes. They get them back if that is refused.
    pub(super) async fn create_successor(
        &self,
        cluster: &Cluster,
        vm: Object,
        planned: &Value,
        key: &str,
    ) -> Result<Object, Fault> {
        let holders = self.ending_holders(planned).await?;
        for (holder, address) in &holders {
            // It may be on its way out by now. If it keeps the address, the creation says so.
            if set_address(cluster, holder, *address, false).await.is_err()
                && let Some(going) =
                    cluster.find(Kind::Vm, &holder.uid().to_string()).await?.filter(is_deleting)
                && let Ok(waiter) = self.waiter(&Value::Null, planned)
            {
                let _ = self.or_interrupt(waiter.wait(going, wait::gone)).await;
            }
        }
        let created = cluster.session.fleet.create(vm, key).await;
        if created.is_err() {
            for (holder, address) in &holders {
                let _ = set_address(cluster, holder, *address, true).await;
            }
        }
        created
    }

    /// The VMs that the plan deletes, and that have an address which this configuration names.
    async fn ending_holders(&self, config: &Value) -> Result<Vec<(Object, Ipv4Addr)>, Fault> {
        let Some(cluster) = self.cluster.get() else { return Ok(Vec::new()) };
        let mut holders = Vec::new();
        for nic in items(&config["nic"]) {
            let Ok(address) = text(&nic["floating"]).parse::<Ipv4Addr>() else { continue };
            let has_it = |vm: &Object| matches!(vm, Object::Vm(vm) if vm.status.ports.iter().any(|port| port.floating == Some(address)));
            let found =
                cluster.select(Kind::Vm, &json!({ "search": address })).await?.into_iter().find(has_it);
            holders.extend(found.filter(|vm| self.is_ending(vm) || is_deleting(vm)).map(|vm| (vm, address)));
        }
        Ok(holders)
    }
}

/// Takes the address from the NIC that has it in `holder`, or gives it back.
async fn set_address(
    cluster: &Cluster,
    holder: &Object,
    address: Ipv4Addr,
    has_it: bool,
) -> Result<(), Fault> {
    let edit = |stored: &mut Object| {
        let (Object::Vm(before), Object::Vm(vm)) = (holder, stored) else { return };
        let mac = before.status.ports.iter().find(|port| port.floating == Some(address)).map(|port| port.mac);
        vm.spec
            .nics
            .iter_mut()
            .filter(|nic| nic.mac == mac)
            .for_each(|nic| nic.floating = has_it.then_some(Floating::Address(address)));
    };
    Box::pin(cluster.session.fleet.update(Kind::Vm, &holder.uid().to_string(), edit)).await.map(drop)
}
