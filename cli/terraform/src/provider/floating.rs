//! Passes a floating address from a VM to its replacement. With `create_before_destroy`, the old VM still has it when the new one is created.

use std::net::Ipv4Addr;
use std::time::Duration;

use dunlin_client::wait;
use dunlin_commands::failure::Failure;
use dunlin_model::network::Floating;
use dunlin_model::{ErrorCode, Fault, Kind, Object};
use serde_json::{Value, json};

use super::requests::is_deleting;
use super::{Cluster, Instance, Provider, text};
use crate::value::items;

/// A plan waits three seconds for that of the address's VM, which takes one request. If that is too short, the plan fails and nothing changes.
const PLAN_POLLS_MAX: usize = 30;
/// Each poll reads one small file.
const PLAN_POLL: Duration = Duration::from_millis(100);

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
        if instance.state.is_null() {
            for (holder, _) in self.holders(config).await? {
                if self.turns_out_ending(&holder).await {
                    return Ok(());
                }
            }
        }
        let message = format!(
            "{}. To pass an address to another VM, release it in one apply and take it in the next",
            fault.message
        );
        Err(Fault { message, ..fault })
    }

    /// Terraform plans unrelated resources at the same time, and never says that it will delete a tainted one.
    async fn turns_out_ending(&self, vm: &Object) -> bool {
        for _ in 0..PLAN_POLLS_MAX {
            if self.is_ending(vm) || is_deleting(vm) {
                return true;
            }
            tokio::time::sleep(PLAN_POLL).await;
        }
        let seen = self.seen();
        let is_tainted = seen.uids.contains(&vm.uid()) && !seen.planned.contains(&vm.uid());
        if is_tainted {
            self.record_ending(Kind::Vm, &json!({ "uid": vm.uid() }));
        }
        is_tainted
    }

    /// Takes the addresses of a new VM from those that the plan deletes. If one keeps its address, the creation says so.
    pub(super) async fn take_addresses(&self, path: String, planned: &Value) -> Result<(), Failure> {
        let (cluster, mut holders) = (self.cluster()?, self.holders(planned).await?);
        holders.retain(|(vm, _)| self.is_ending(vm) || is_deleting(vm));
        self.seen().taken.insert(path, holders.clone());
        for (holder, address) in holders {
            if set_address(cluster, &holder, address, false).await.is_err()
                && let Some(going) =
                    cluster.find(Kind::Vm, &holder.uid().to_string()).await?.filter(is_deleting)
            {
                self.or_interrupt(self.waiter(&Value::Null, planned)?.wait(going, wait::gone)).await?;
            }
        }
        Ok(())
    }

    /// The VMs that have an address which this configuration names.
    async fn holders(&self, config: &Value) -> Result<Vec<(Object, Ipv4Addr)>, Fault> {
        let Some(cluster) = self.cluster.get() else { return Ok(Vec::new()) };
        let mut holders = Vec::new();
        for nic in items(&config["nic"]) {
            let Ok(address) = text(&nic["floating"]).parse::<Ipv4Addr>() else { continue };
            let has_it = |vm: &Object| matches!(vm, Object::Vm(vm) if vm.status.ports.iter().any(|port| port.floating == Some(address)));
            let found =
                cluster.select(Kind::Vm, &json!({ "search": address })).await?.into_iter().find(has_it);
            holders.extend(found.map(|vm| (vm, address)));
        }
        Ok(holders)
    }
}

/// Takes the address from the NIC that has it in `holder`, or gives it back.
pub(super) async fn set_address(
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
