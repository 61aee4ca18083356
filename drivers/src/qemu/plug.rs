//! Adds disks and NICs to a running guest, and removes them.
//!
//! An operation is recorded before it begins. If the agent is killed meanwhile, the next one can complete it when
//! it is asked again. Whether a device exists is asked of QEMU each time. A device is removed when the guest's
//! kernel has released it, which it may refuse, or never do. SCSI has no way to ask: such a disk is gone at once.

use std::time::Duration;

use dunlin_model::vm::Nic;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};

use super::fault::Fault;
use super::owner::{Answer, Owner};
use super::pci::{self, PciDevice};
use super::qmp::QmpError;
use super::tap::{self, Queues};
use super::{
    block_nodes, boot_order, ceph_key, change_log, command, copy_before_write, disk_device, disk_server,
    machine, network_disk, tuning,
};
use crate::hypervisor::{Device, DeviceName, LaunchDisk, LaunchNic};

/// How long a guest may take to release a device. Linux needs less than 0.1 s, or a second if it is busy and emulated.
const LET_GO_DEADLINE: Duration = Duration::from_secs(8);
/// How often QEMU is asked whether a device is gone, in case its event was lost.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How long QEMU may keep the disk of a device that is gone. It frees the device a moment after its name. If this
/// takes much longer, something else uses the disk.
const FREE_DEADLINE: Duration = Duration::from_secs(2);
/// Pause between attempts to remove that disk.
const FREE_EVERY: Duration = Duration::from_millis(10);
/// The path in QEMU where devices with an id are listed.
const NAMED_DEVICES: &str = "/machine/peripheral";

/// How far a disk is plugged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PlugUntil {
    /// QEMU has its block nodes.
    Opened,
    /// The guest has its device.
    Attached,
}

impl Owner {
    /// Gives QEMU the password of a disk on the network, for a new block node.
    pub(super) async fn pass_password(&self, disk: &LaunchDisk, node: &str) -> Result<(), Fault> {
        let Some(secret) = network_disk::secret(disk, node) else { return Ok(()) };
        // An agent that was killed may have left it.
        self.drop_password(node).await?;
        Ok(self.qmp.run("object-add", secret).await.map(drop)?)
    }

    pub(super) async fn drop_password(&self, node: &str) -> Result<(), Fault> {
        tolerate_absent(self.qmp.run("object-del", json!({ "id": network_disk::secret_id(node) })).await)?;
        Ok(())
    }

    /// Adds a device to the guest. Succeeds if the guest has it.
    pub(super) async fn plug(&mut self, device: &Device, until: PlugUntil) -> Result<Answer, Fault> {
        self.be_free_to_change()?;
        let name = device.name();
        let key = pci::key(&name);
        let port = match self.record.pci.taken.get(&key) {
            Some(taken) => taken.port,
            None => self.find_port(device)?,
        };
        let node = pci::plugged_node(port);
        if !self.record.pci.taken.contains_key(&key) {
            let node = matches!(device, Device::Disk(_)).then(|| node.clone());
            self.record.pci.taken.insert(key.clone(), PciDevice { port, node });
            self.record.pci.moved = true;
            self.store(false).await?;
        }
        if self.has_device(&pci::id(port)).await? {
            return Ok(Answer::Done);
        }
        let plugged = match device {
            Device::Disk(disk) => {
                change_log::drop_unsafe(std::slice::from_ref(disk)).await;
                self.plug_disk(disk.clone(), port, &node, until).await
            }
            Device::Nic { index, card, end, .. } => self.plug_nic(*index, card, end, port).await,
        };
        if let Err(fault) = plugged {
            // QEMU's message matters more than an error while cleaning up.
            let cleared = self.clear_away(&name, &node).await;
            self.note(cleared);
            return Err(fault);
        }
        if let Device::Disk(disk) = device
            && !disk.shared
        {
            let local = (node, disk.name.clone());
            if !self.record.local_disks.contains(&local) {
                self.record.local_disks.push(local);
            }
            self.measure_disks().await?;
        }
        self.store(true).await?;
        Ok(Answer::Done)
    }

    /// Removes a device from the guest. Succeeds if it has none of that name.
    pub(super) async fn unplug(&mut self, name: &DeviceName) -> Result<Answer, Fault> {
        self.be_free_to_change()?;
        let key = pci::key(name);
        let pci = &self.record.pci;
        let can_leave =
            |taken: &&PciDevice| pci.scsi.place(taken.port).is_none_or(|at| at.bus.is_hot_pluggable());
        let Some(taken) = pci.taken.get(&key).filter(can_leave).cloned() else {
            let DeviceName::Disk(disk) = name else { return Ok(Answer::Done) };
            if pci.taken.contains_key(&key) || self.record.local_disks.iter().any(|(_, local)| local == disk)
            {
                let why = format!("disk {disk} cannot be removed while the VM runs, because of its bus");
                return Err(Fault::Refused(why));
            }
            return Ok(Answer::Done);
        };
        if let (DeviceName::Disk(disk), Some(node)) = (name, &taken.node)
            && self.virtual_sizes().await?.contains_key(&copy_before_write::filter_node(node))
        {
            return Err(Fault::BackedUp(disk.clone()));
        }
        self.remove_device(&pci::id(taken.port)).await?;
        self.clear_away(name, taken.node.as_deref().unwrap_or_default()).await?;
        Ok(Answer::Done)
    }

    /// Refuses if the guest is being saved, migrated or snapshotted, if one of its disks is being moved, or if it has not arrived yet.
    pub(super) fn be_free_to_change(&self) -> Result<(), Fault> {
        if self.snapshot.is_some() {
            return Err(Fault::Busy("a snapshot of it is being taken".to_owned()));
        }
        if self.moves_disk() {
            return Err(Fault::Busy("one of its disks is being moved".to_owned()));
        }
        if self.save.is_some() || self.sending.as_ref().is_some_and(|s| s.is_under_way() || s.has_left()) {
            return Err(Fault::Busy("it is being saved or migrated".to_owned()));
        }
        if self.record.incoming && !self.record.ever_ran {
            return Err(Fault::Busy("it has not arrived yet".to_owned()));
        }
        Ok(())
    }

    fn find_port(&self, device: &Device) -> Result<u32, Fault> {
        let machine = self.record.machine;
        let (fits, wanted, what) = match device {
            Device::Disk(disk)
                if disk.bus.is_scsi() && disk.bus.is_hot_pluggable() && machine.has_ports() =>
            {
                let (pci, bus) = (&self.record.pci, disk.bus);
                let none = || Fault::Refused(format!("the VM gets a controller for {bus} at its next start"));
                return pci
                    .free_among(pci.scsi.ports(bus), disk.port)
                    .filter(|port| !pci.is_beyond_scan(*port))
                    .ok_or_else(none);
            }
            Device::Disk(disk) => (pci::takes_disk(machine, disk.bus), disk.port, "a disk on this bus"),
            Device::Nic { card, port, .. } => {
                (pci::takes_nic(machine, card.model), *port, "a NIC of this model")
            }
        };
        if !fits {
            return Err(Fault::Refused(format!(
                "{what} cannot be plugged into a running {}",
                machine.as_str()
            )));
        }
        let full = || Fault::Refused(format!("all its {} ports are in use", self.record.pci.ports));
        let free = self.record.pci.free_among(0..self.record.pci.ports, wanted).ok_or_else(full)?;
        // In a port that has become free since, it would change its address at the next start.
        if wanted.is_some_and(|wanted| wanted >= self.record.pci.ports) {
            return Err(Fault::Refused("the VM gets the port for it at its next start".to_owned()));
        }
        Ok(free)
    }

    async fn plug_disk(
        &mut self,
        mut disk: LaunchDisk,
        port: u32,
        node: &str,
        until: PlugUntil,
    ) -> Result<(), Fault> {
        ceph_key::add(&mut disk).await?;
        let disk = &disk;
        let there = self.qmp.run("query-named-block-nodes", json!({ "flat": true })).await?;
        let has = |name: &Value| there.as_array().into_iter().flatten().any(|one| one["node-name"] == *name);
        if disk.network.is_some() && !has(&json!(block_nodes::file_node(node))) {
            tokio::select! {
                _ = self.process.gone() => return Err(QmpError::Closed("QEMU ended".to_owned()).into()),
                probed = disk_server::probe(&self.site, self.record.vm, disk) => probed?,
            }
        }
        self.pass_password(disk, node).await?;
        let access = self.pass_disk(disk, disk.read_only).await?;
        for mut part in block_nodes::nodes(disk, node, disk.read_only, &access) {
            if part["driver"] == "nbd" {
                // The server may have become silent since the probe.
                part["open-timeout"] = json!(disk_server::ANSWER_DEADLINE.as_secs());
            }
            if !has(&part["node-name"]) {
                self.add_node(part).await?;
            }
        }
        if until == PlugUntil::Opened {
            return Ok(());
        }
        let mut device = match self.record.pci.scsi_place(port) {
            Some(place) => json!({ "driver": "scsi-hd", "bus": place.qemu_bus, "scsi-id": place.target }),
            None => self.virtio_disk(port).await?,
        };
        let names = [("id", json!(pci::id(port))), ("drive", json!(node))];
        for (name, value) in disk_device::properties(disk, false).into_iter().chain(names) {
            device[name] = value;
        }
        self.qmp.run("device_add", device).await?;
        Ok(())
    }

    /// The device of a virtio disk in this port.
    async fn virtio_disk(&mut self, port: u32) -> Result<Value, Fault> {
        let (bus, addr) = pci::address(self.record.machine, port);
        let mut device = json!({ "driver": "virtio-blk-pci", "bus": bus, "addr": addr });
        // Only processes that this driver has started have ports, so all their I/O threads are for disks.
        let threads = self.qmp.run("query-iothreads", json!({})).await?;
        let threads = threads.as_array().and_then(|all| u32::try_from(all.len()).ok()).unwrap_or_default();
        if let Some(thread) = command::io_thread(threads, port) {
            device["iothread"] = json!(thread);
        }
        Ok(device)
    }

    async fn plug_nic(&mut self, index: usize, card: &Nic, end: &LaunchNic, port: u32) -> Result<(), Fault> {
        if let Some(tuning) = &mut self.record.pci.tuning {
            tuning.add_nic(index, tap::takes_queues(end, card.model));
            self.store(false).await?;
        }
        let (netdev, queues) = (command::netdev(index), self.add_netdev(index, card, end).await?);
        let (bus, addr) = pci::address(self.record.machine, port);
        let mac = card.mac.unwrap_or_else(|| command::mac_of(self.record.vm, index));
        let mut device = json!({
            "driver": card.model.device(), "id": pci::id(port), "bus": bus, "addr": addr, "netdev": netdev,
            "mac": mac.to_string(),
        });
        match card.boot_order {
            Some(_) => device["romsize"] = json!(boot_order::ROM_BYTES),
            None => device["romfile"] = json!(""),
        }
        if let Some(mtu) = end.announced_mtu(card.model) {
            device["host_mtu"] = json!(mtu);
        }
        if let Some(vectors) = tuning::nic_vectors(queues) {
            (device["mq"], device["vectors"]) = (json!(true), json!(vectors));
        }
        // Before, so that no packet gets through, and afterwards, so that the card learns of it.
        self.set_link(index, !card.link_down).await?;
        self.qmp.run("device_add", device).await?;
        self.set_link(index, !card.link_down).await
    }

    /// Adds the backend of a NIC, and returns the number of queues of its tap.
    async fn add_netdev(&mut self, index: usize, card: &Nic, end: &LaunchNic) -> Result<usize, Fault> {
        let (netdev, pci) = (command::netdev(index), &self.record.pci);
        // An agent that was killed may have left it.
        let _ = self.qmp.run("netdev_del", json!({ "id": netdev })).await;
        let opened = tap::open(
            end,
            card.model,
            pci.nic_queues(index),
            machine::uses_vhost_net(&self.site, pci).await,
        )?;
        let mut named = Queues::default();
        for (kind, fds, names) in
            [("tap", opened.taps, &mut named.taps), ("vhost", opened.vhosts, &mut named.vhosts)]
        {
            for (queue, fd) in fds.into_iter().enumerate() {
                let name = format!("{netdev}-{kind}{queue}");
                self.qmp.give(&name, fd).await?;
                names.push(name);
            }
        }
        let mut backend = json!({ "type": if named.taps.is_empty() { "user" } else { "tap" }, "id": netdev });
        named.properties().for_each(|(name, fds)| backend[name] = json!(fds));
        self.qmp.run("netdev_add", backend).await?;
        Ok(named.taps.len())
    }

    async fn has_device(&mut self, id: &str) -> Result<bool, Fault> {
        let named = self.qmp.run("qom-list", json!({ "path": NAMED_DEVICES })).await?;
        Ok(named.as_array().into_iter().flatten().any(|one| one["name"] == id))
    }

    /// Asks the guest to release a device, if it has that, and waits for it.
    pub(super) async fn remove_device(&mut self, id: &str) -> Result<(), Fault> {
        if !self.has_device(id).await? {
            return Ok(());
        }
        if !self.running {
            return Err(Fault::Busy("a paused guest cannot release a device".to_owned()));
        }
        match self.qmp.run("device_del", json!({ "id": id })).await {
            // An earlier call has asked for this, and the guest has not finished.
            Err(QmpError::Refused { desc, .. }) if desc.contains("in the process of unplug") => {}
            asked => drop(asked?),
        }
        self.wait_let_go(id).await
    }

    /// Waits until the guest has released a device.
    async fn wait_let_go(&mut self, id: &str) -> Result<(), Fault> {
        let deadline = Instant::now() + LET_GO_DEADLINE;
        while self.has_device(id).await? {
            if Instant::now() >= deadline {
                return Err(Fault::Busy("the guest has not released the device".to_owned()));
            }
            let event = tokio::select! {
                _ = self.process.gone() => return Err(QmpError::Closed("QEMU ended".to_owned()).into()),
                event = timeout_at(deadline.min(Instant::now() + LOOK_EVERY), self.events.recv()) => event,
            };
            let Ok(Ok(event)) = event else { continue };
            if event.name == "DEVICE_UNPLUG_GUEST_ERROR" && event.data["device"] == id {
                return Err(Fault::Refused("the guest refuses to release the device".to_owned()));
            }
            let heard = self.hear(event).await;
            self.note(heard);
        }
        Ok(())
    }

    /// Removes the backend of a device that is gone, and frees its port.
    async fn clear_away(&mut self, name: &DeviceName, node: &str) -> Result<(), Fault> {
        let port = self.record.pci.taken.get(&pci::key(name)).map(|taken| taken.port);
        if let Some(port) = port
            && self.has_device(&pci::id(port)).await?
        {
            return Err(Fault::Busy("the device still exists".to_owned()));
        }
        match name {
            DeviceName::Nic(index) => {
                let gone = self.qmp.run("netdev_del", json!({ "id": command::netdev(*index) })).await;
                tolerate_absent(gone)?;
            }
            DeviceName::Disk(disk) => {
                for part in [command::view(node), node.to_owned(), block_nodes::file_node(node)] {
                    self.remove_node(&part).await?;
                }
                self.drop_password(node).await?;
                self.record.local_disks.retain(|(_, local)| local != disk);
                self.record.shared_disks.retain(|(_, shared)| shared != disk);
                self.record.viewed.retain(|viewed| viewed != node);
                self.record.disk_bytes.remove(disk);
            }
        }
        self.record.pci.taken.remove(&pci::key(name));
        self.record.pci.moved = true;
        self.store(true).await?;
        Ok(())
    }

    /// Removes a block node as soon as no device uses it.
    pub(super) async fn remove_node(&mut self, node: &str) -> Result<(), Fault> {
        let deadline = Instant::now() + FREE_DEADLINE;
        loop {
            match self.qmp.run("blockdev-del", json!({ "node-name": node })).await {
                Err(QmpError::Refused { desc, .. }) if desc.contains("is in use") => {
                    if Instant::now() >= deadline {
                        return Err(Fault::Busy(format!("QEMU has not released the disk: {desc}")));
                    }
                    sleep(FREE_EVERY).await;
                }
                removed => return Ok(tolerate_absent(removed)?),
            }
        }
    }
}

/// An error that says that the object does not exist counts as success.
fn tolerate_absent(answer: Result<Value, QmpError>) -> Result<(), QmpError> {
    match answer {
        Err(QmpError::Refused { desc, .. })
            if desc.contains("not found") || desc.contains("ailed to find") =>
        {
            Ok(())
        }
        answer => answer.map(drop),
    }
}
