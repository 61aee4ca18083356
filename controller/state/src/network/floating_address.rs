//! Users' writes of floating addresses. A reservation keeps `auto` and other projects away from its address.

use core::net::Ipv4Addr;

use dunlin_model::network::{Floating, FloatingAddress};
use dunlin_model::vm::{Nic, Vm};
use dunlin_model::{ErrorCode, Invalid, Kind, Name};
use uuid::Uuid;

use crate::claims::Claim;
use crate::draft::Draft;
use crate::names::namespace::Names;
use crate::plain::Plain;
use crate::{Lookup, Rejected, State, quota, usage};

impl Plain for FloatingAddress {
    /// A few for each of a thousand projects.
    const COUNT_MAX: usize = 5_000;

    fn complete(&mut self, state: &State, stored: Option<&Self>) -> Result<(), Rejected> {
        let spec = &mut self.spec;
        let Some(stored) = stored else {
            let address = choose(state, &spec.project, spec.address)?;
            spec.address = Some(address);
            // The reservation then counts in place of the NIC.
            let is_counted = state.vm_with_floating(address).is_some_and(|vm| {
                vm.spec.nics.iter().any(|nic| nic.floating == Some(Floating::Address(address)))
            });
            return if is_counted { Ok(()) } else { quota::admit_floating_address(state, &spec.project) };
        };
        spec.address = spec.address.or(stored.spec.address);
        if *spec != stored.spec {
            let field = if spec.project == stored.spec.project { "spec.address" } else { "spec.project" };
            return Err(Invalid::new(field, "cannot change", "its present value").into());
        }
        Ok(())
    }

    fn check(&self, _: &State) -> Result<(), Rejected> {
        Ok(())
    }

    fn name_in_cluster(&self, state: &State, uid: Uuid) -> Result<Option<Name>, Rejected> {
        let key = (Kind::FloatingAddress, uid);
        Ok(Some(Names::choose(state, key, &self.spec.project, &self.metadata.name)?.unique))
    }

    fn created(&self, draft: &mut Draft<'_>, asked: &Name) -> Result<(), Rejected> {
        let mut reserved = self.clone();
        reserved.status.name_in_project = (*asked != self.metadata.name).then(|| asked.clone());
        draft.put(reserved);
        usage::recount_floating(draft.state, &self.spec.project);
        Ok(())
    }

    fn gone(&self, draft: &mut Draft<'_>) {
        usage::recount_floating(draft.state, &self.spec.project);
        if let Some(vm) = self.spec.address.and_then(|address| draft.state.vm_with_floating(address)) {
            draft.warn(format!("VM {} keeps the address, which is no longer reserved", vm.short_name()));
        }
    }
}

/// The requested address, if the project may reserve it, or else the first that nobody uses.
fn choose(state: &State, project: &Name, requested: Option<Ipv4Addr>) -> Result<Ipv4Addr, Rejected> {
    let Some(range) = state.networking().floating_range else {
        let message =
            "the cluster has no floating range; an admin sets it with `dunlin cluster set --floating-range`";
        return Err(Rejected::new(ErrorCode::WrongState, message));
    };
    let users = |address| {
        state
            .vm_with_floating(address)
            .into_iter()
            .chain(state.lookup(Lookup::Awaits(Claim::Floating(address))))
    };
    let Some(address) = requested else {
        let is_free =
            |address: &Ipv4Addr| state.reservation(*address).is_none() && users(*address).next().is_none();
        let full =
            || Rejected::new(ErrorCode::WrongState, format!("all addresses of the range {range} are in use"));
        return range.addresses().find(is_free).ok_or_else(full);
    };
    if !range.contains(address) {
        return Err(Invalid::new(
            "spec.address",
            format!("{address} is not in the floating range"),
            range.to_string(),
        )
        .into());
    }
    let problem = match state.reservation(address) {
        Some(_) => "is already reserved",
        None if users(address).any(|vm| vm.spec.project != *project) => "is in use in another project",
        None => return Ok(address),
    };
    Err(Rejected::new(ErrorCode::InUse, format!("spec.address: {address} {problem}")).at("spec.address"))
}

impl State {
    /// The reservation of a floating address.
    #[must_use]
    pub fn reservation(&self, address: Ipv4Addr) -> Option<&FloatingAddress> {
        self.lookup(Lookup::Reserves(address)).next()
    }

    /// The VM that has a floating address.
    #[must_use]
    pub fn vm_with_floating(&self, address: Ipv4Addr) -> Option<&Vm> {
        self.vm(self.holders(&Claim::Floating(address)).next()?)
    }

    /// Does the floating address of a NIC count towards the quota? Not if the NIC names one that its project has reserved.
    #[must_use]
    pub fn counts_floating(&self, project: &Name, nic: &Nic) -> bool {
        let reservation = nic.floating.and_then(|floating| self.reservation(floating.address()?));
        nic.floating.is_some() && reservation.is_none_or(|reserved| reserved.spec.project != *project)
    }
}
