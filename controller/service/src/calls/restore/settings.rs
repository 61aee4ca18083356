//! Fits a restored spec to its caller, who may lack rights, and to the other VMs. The admission repairs what the cluster no longer has.

use dunlin_model::host::Host;
use dunlin_model::image::Image;
use dunlin_model::project::{default_project, is_default};
use dunlin_model::rights::Verb;
use dunlin_model::vm::references::Site;
use dunlin_model::vm::{Boot, FileRef, Mac, Nic, NicNetwork, Placement, VmSpec, Vnc};
use dunlin_model::{Kind, Name, VmId};
use dunlin_state::admission::leave_out;
use dunlin_state::rights::Scope;

use super::Plan;
use crate::calls::writes::address_nics;

/// Why a file or interface of a host is left out for a caller.
pub(super) const NEEDS_HOSTS: &str = "using it requires the right to operate hosts";

impl<'a> Plan<'a> {
    pub(super) fn fit(&mut self, vm: (VmId, &Name), spec: &mut VmSpec) {
        if self.can_tell() {
            self.fit_project(spec);
            self.fit_files(spec);
            self.fit_display(spec);
            self.fit_grants(spec);
            self.fit_device_macs(spec);
            self.fit_placement(&mut spec.placement);
        }
        self.fit_macs(spec);
        address_nics(spec, None, self.state);
        self.notes.extend(self.state.fit_restored(vm, self.now, self.backup.metadata.created, spec));
        self.fit_floating_quota(spec);
    }

    /// The image of that name, if the caller sees it and VMs of the project may use it.
    pub(super) fn image(&self, name: &Name, project: &Name) -> Option<&'a Image> {
        let (state, object) = (self.state, self.state.object_named(Kind::Image, name)?);
        let is_open = state.image_for(Some(project), name).is_ok();
        let has_it = self.now.is_some_and(|vm| vm.spec.images().contains(name));
        state.image_named(name).filter(|_| has_it || is_open && self.grants.sees(state, object))
    }

    /// May the caller give the VM this file, interface or disk on the network? What it has already was checked before.
    pub(super) fn may_use(&self, name: &str) -> bool {
        self.grants.may(Verb::Operate, Kind::Host, Scope::Fleet)
            || self.now.is_some_and(|vm| vm.spec.named_on_hosts().contains(name))
    }

    /// Why the caller may not give the VM this medium, kernel or initial RAM disk.
    fn why_not(&self, file: &FileRef, project: &Name) -> Option<String> {
        match file {
            FileRef::Image(name) => {
                self.image(name, project).is_none().then(|| format!("image {name} is gone"))
            }
            FileRef::Path(path) => (!self.may_use(path)).then(|| format!("it had {path}, and {NEEDS_HOSTS}")),
        }
    }

    /// The first file or interface in the spec that the caller may not use, and why.
    fn forbidden(&self, spec: &VmSpec) -> Option<(Site, String)> {
        let boot = match &spec.boot {
            Boot::Kernel { kernel, initrd, .. } => {
                vec![(Site::Kernel, Some(kernel)), (Site::Initrd, initrd.as_ref())]
            }
            Boot::Disk | Boot::Cdrom => Vec::new(),
        };
        let media =
            spec.cdroms.iter().enumerate().map(|(at, drive)| (Site::Medium(at), drive.medium.as_ref()));
        let mut files = media.chain([(Site::Floppy, spec.floppy.as_ref())]).chain(boot);
        let tap = |(at, nic): (usize, &Nic)| match &nic.network {
            NicNetwork::Tap(tap) if !self.may_use(tap) => {
                Some((Site::Network(at), format!("it had {tap}, and {NEEDS_HOSTS}")))
            }
            _ => None,
        };
        let file = files.find_map(|(site, file)| Some((site, self.why_not(file?, &spec.project)?)));
        file.or_else(|| spec.nics.iter().enumerate().find_map(tap))
    }

    fn fit_project(&mut self, spec: &mut VmSpec) {
        // The backups of a deleted project have none. A new project of that name is another tenant's.
        let is_disowned = self.now.is_none() && self.backup.status.restore_project().is_none();
        if !is_default(&spec.project) && (is_disowned || self.state.project_named(&spec.project).is_none()) {
            let gone = std::mem::replace(&mut spec.project, default_project());
            self.note(format!("it is in project {}, because project {gone} is gone", spec.project));
        }
    }

    fn fit_device_macs(&mut self, spec: &mut VmSpec) {
        for request in &mut spec.devices {
            let own = self.now.map(|vm| vm.metadata.uid);
            let mut others =
                self.state.vms().filter(|vm| Some(vm.metadata.uid) != own).flat_map(|vm| &vm.spec.devices);
            if let Some(mac) = request.mac.take_if(|mac| others.any(|other| other.mac == Some(*mac))) {
                self.note(format!(
                    "its device of class {} has a new MAC address, because {mac} is in use",
                    request.class
                ));
            }
        }
    }

    fn fit_files(&mut self, spec: &mut VmSpec) {
        while let Some((site, why)) = self.forbidden(spec) {
            self.note(leave_out(self.state.level(), spec, site, &why));
        }
        if let Some(uefi) =
            spec.uefi.as_mut().filter(|uefi| !uefi.vars.is_empty() && !self.may_use(&uefi.vars))
        {
            let path = std::mem::take(&mut uefi.vars);
            self.note(format!("its host keeps its UEFI variables, because it had {path}, and {NEEDS_HOSTS}"));
        }
    }

    fn fit_display(&mut self, spec: &mut VmSpec) {
        let had = self.now.map(|vm| self.state.ungranted_display(&vm.spec)).unwrap_or_default();
        let is_allowed = self.grants.may(Verb::Operate, Kind::Host, Scope::Fleet)
            || self.state.ungranted_display(spec).is_subset(&had);
        if let Some(vnc) = spec.vnc.as_mut().filter(|_| !is_allowed) {
            *vnc = Vnc { password: vnc.password.take(), ..Vnc::default() };
            self.note(
                "its display has no address or port of its own, because that requires a grant".to_owned(),
            );
        }
    }

    /// A VM that is put back keeps its HA settings and its placement, so only a new one can lack a grant.
    fn fit_grants(&mut self, spec: &mut VmSpec) {
        let is_limited = self.now.is_none() && !self.grants.may(Verb::Operate, Kind::Host, Scope::Fleet);
        let Some(grants) = self.state.placement_grants(&spec.project).filter(|_| is_limited) else { return };
        let limit = grants.ha_priority_limit();
        if let Some(ha) = spec.ha.as_mut().filter(|ha| ha.priority > limit) {
            ha.priority = limit;
            self.note(format!("its HA priority is {limit}, because a higher one needs a grant"));
        }
        for (key, value) in std::mem::take(&mut spec.placement.tolerates) {
            if grants.taints.get(&key) == Some(&value) {
                spec.placement.tolerates.insert(key, value);
            } else {
                self.note(format!(
                    "it does not tolerate the taint {key}={value}, because that needs a grant"
                ));
            }
        }
    }

    /// Does no host meet this need? Without hosts nobody can say: the cluster is still being set up.
    fn is_on_no_host(&self, has_it: impl Fn(&Host) -> bool) -> bool {
        self.state.hosts().next().is_some() && !self.state.hosts().any(has_it)
    }

    /// A VM that is put back has the placement of now.
    fn fit_placement(&mut self, placement: &mut Placement) {
        if self.now.is_some() {
            return;
        }
        for (key, value) in placement.host_labels.clone() {
            if self.is_on_no_host(|host| host.metadata.labels.get(&key) == Some(&value)) {
                placement.host_labels.remove(&key);
                self.note(format!(
                    "it no longer requires a host with the label {key}={value}, because there is none"
                ));
            }
        }
        for resource in placement.resources.clone().into_keys() {
            if self.is_on_no_host(|host| host.spec.resources.contains_key(&resource)) {
                placement.resources.remove(&resource);
                self.note(format!("it no longer requires {resource}, because no host has it"));
            }
        }
    }

    /// A network card keeps its address unless another VM has it by now: the one that was backed up may still exist.
    fn fit_macs(&mut self, spec: &mut VmSpec) {
        let (state, now) = (self.state, self.now);
        let is_own = |mac: Mac| now.is_some_and(|vm| vm.spec.nics.iter().any(|nic| nic.mac == Some(mac)));
        for (index, Nic { mac, .. }) in spec.nics.iter_mut().enumerate() {
            if let Some(taken) = mac.take_if(|mac| state.has_mac(*mac) && !is_own(*mac)) {
                spec.cloud_init.iter_mut().for_each(|seed| seed.replace_mac(index, taken));
                self.note(format!("network card {index} has a new MAC address, because {taken} is in use"));
            }
        }
    }

    /// The data matter more than a floating address that is beyond the quota.
    fn fit_floating_quota(&mut self, spec: &mut VmSpec) {
        let state = self.state;
        let counts = |nic: &Nic| state.counts_floating(&spec.project, nic);
        let held = self.now.iter().flat_map(|vm| &vm.spec.nics).filter(|nic| counts(nic)).count() as u64;
        let quota =
            state.project_named(&spec.project).and_then(|project| project.spec.quota.floating_addresses);
        let allowed = quota.unwrap_or(u64::MAX).saturating_sub(state.used(&spec.project).floating_addresses);
        let mut available = 0..held.saturating_add(allowed);
        for (index, nic) in spec.nics.iter_mut().enumerate().filter(|(_, nic)| counts(nic)) {
            if let Some(lost) = nic.floating.take_if(|_| available.next().is_none()) {
                self.note(format!(
                    "network card {index} does not get floating={lost}, because the quota of its project is used up"
                ));
            }
        }
    }
}
