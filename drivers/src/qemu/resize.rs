//! Adds vCPUs and memory to a running guest, and removes them.
//!
//! The guest decides when it releases one, if ever. So the record follows what QEMU has, and not what was requested.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::fault::Fault;
use super::owner::Owner;
use super::sockets::{DimmChange, backend_id, dimm_id};
use crate::guest_agent::online::Plugged;

fn vcpu_id(place: u32) -> String {
    format!("vcpu{place}")
}

impl Owner {
    pub(super) async fn resize_cpus(&mut self, count: u32) -> Result<(), Fault> {
        self.record_size().await?;
        let vcpus = self
            .record
            .pci
            .vcpus
            .clone()
            .ok_or_else(|| Fault::Refused("it was started without a maximum".to_owned()))?;
        let wanted = vcpus.resized(count).map_err(Fault::Refused)?;
        if count < vcpus.count() && !self.record.pci.is_on_kvm() {
            // QEMU 7.2 crashes soon afterwards, and TCG has no context for a vCPU that comes back.
            return Err(Fault::Refused("an emulated vCPU cannot be removed".to_owned()));
        }
        for place in (&vcpus.taken - &wanted).into_iter().rev() {
            self.remove_device(&vcpu_id(place)).await?;
        }
        let plugged = self.plug_vcpus(&wanted).await;
        self.record_size().await?;
        if count > vcpus.count() {
            self.bring_online(Plugged::Vcpus(vcpus.count().into()..count.into())).await;
        }
        plugged.and(self.tune_cpu().await)
    }

    /// Fills those of these places that are empty.
    pub(super) async fn plug_vcpus(&self, wanted: &BTreeSet<u32>) -> Result<(), Fault> {
        for (place, mut socket) in (0..).zip(self.vcpu_places().await?) {
            if wanted.contains(&place) && socket["qom-path"].is_null() {
                let mut device = socket["props"].take();
                (device["driver"], device["id"]) = (socket["type"].take(), json!(vcpu_id(place)));
                self.qmp.run("device_add", device).await?;
            }
        }
        Ok(())
    }

    /// All places for vCPUs in their order. Those that are taken have a `qom-path`.
    async fn vcpu_places(&self) -> Result<Vec<Value>, Fault> {
        let response = self.qmp.run("query-hotpluggable-cpus", json!({})).await?;
        let mut places: Vec<Value> = response
            .as_array()
            .into_iter()
            .flatten()
            .filter(|place| place["props"].is_object())
            .cloned()
            .collect();
        places.sort_by_key(|place| {
            ["socket-id", "core-id", "thread-id"].map(|key| place["props"][key].as_u64())
        });
        Ok(places)
    }

    pub(super) async fn resize_memory(&mut self, mem_mib: u64) -> Result<(), Fault> {
        self.record_size().await?;
        let memory = self
            .record
            .pci
            .memory
            .as_ref()
            .ok_or_else(|| Fault::Refused("it has had all its memory since its start".to_owned()))?;
        match memory.change_to(mem_mib).map_err(Fault::Refused)? {
            DimmChange::Add { slot, size_mib } => {
                let backend = backend_id(slot);
                self.free_backend(slot).await;
                self.qmp
                    .run(
                        "object-add",
                        json!({ "qom-type": "memory-backend-ram", "id": backend, "size": size_mib << 20 }),
                    )
                    .await?;
                self.qmp
                    .run(
                        "device_add",
                        json!({ "driver": "pc-dimm", "id": dimm_id(slot), "memdev": backend, "slot": slot }),
                    )
                    .await?;
                self.record_size().await?;
                self.bring_dimms_online().await;
            }
            DimmChange::Remove(slots) => {
                for slot in slots {
                    self.remove_device(&dimm_id(slot)).await?;
                    self.record_size().await?;
                }
            }
        }
        Ok(())
    }

    /// Gives the memory of an empty slot back to the host.
    async fn free_backend(&self, slot: u64) {
        // An error means that it has none.
        let _ = self.qmp.run("object-del", json!({ "id": backend_id(slot) })).await;
    }

    /// Records the vCPUs and DIMMs that the machine has now.
    pub(super) async fn record_size(&mut self) -> Result<(), Fault> {
        let mut pci = self.record.pci.clone();
        if let Some(vcpus) = &mut pci.vcpus {
            let places = (0..vcpus.possible).zip(self.vcpu_places().await?);
            vcpus.taken =
                places.filter(|(_, socket)| !socket["qom-path"].is_null()).map(|(place, _)| place).collect();
        }
        if let Some(memory) = &mut pci.memory {
            let devices = self.qmp.run("query-memory-devices", json!({})).await?;
            let dimm = |device: &Value| {
                let [slot, address, size] = ["slot", "addr", "size"].map(|key| device["data"][key].as_u64());
                Some((slot?, address? >> 20..address?.checked_add(size?)? >> 20))
            };
            let before = std::mem::replace(
                &mut memory.dimms,
                devices.as_array().into_iter().flatten().filter_map(dimm).collect(),
            );
            for slot in before.into_keys().filter(|slot| !memory.dimms.contains_key(slot)) {
                self.free_backend(slot).await;
            }
        }
        if pci != self.record.pci {
            self.record.pci = pci;
            self.store(false).await?;
            self.publish();
        }
        Ok(())
    }
}
