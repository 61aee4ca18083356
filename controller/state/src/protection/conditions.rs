//! Derives the conditions of VMs and hosts from the facts that are stored, and puts them into words.

use dunlin_model::bmc::BmcProblem;
use dunlin_model::ha::condition::{Condition, ConditionKind};
use dunlin_model::host::Host;
use dunlin_model::numbers::plural;
use dunlin_model::vm::Vm;
use dunlin_model::{Name, Timestamp};

use crate::State;

const fn condition(kind: ConditionKind, since: Option<Timestamp>, message: String) -> Condition {
    Condition { kind, since, message }
}

impl State {
    /// What holds for the high availability of a VM.
    #[must_use]
    pub fn vm_conditions(&self, vm: &Vm, now: Timestamp) -> Vec<Condition> {
        let restarting = vm.status.open_outage().map(|outage| {
            let message = format!("it is restarted because host {} {}", outage.host, outage.cause.text());
            condition(ConditionKind::Restarting, Some(outage.since), message)
        });
        let revoked = vm.status.host.and_then(|host| self.host(host)).zip(vm.status.lease.as_ref());
        let revoked = revoked.filter(|(host, lease)| host.status.lease.revoked_in.contains(&lease.pool)).map(
            |(host, _)| {
                let message = format!("host {} is silent, and its lease is revoked", host.metadata.name);
                condition(ConditionKind::LeaseRevoked, host.status.lease.silent_since, message)
            },
        );
        [self.protection(vm, now), revoked, restarting].into_iter().flatten().collect()
    }

    /// Why no host is fenced at this time.
    #[must_use]
    pub fn suspension(&self, now: Timestamp) -> Option<String> {
        let until = self.ha_settings().suspension(now)?;
        Some(format!("high availability is suspended until {until}: end that with `dunlin ha resume`"))
    }

    fn protection(&self, vm: &Vm, now: Timestamp) -> Option<Condition> {
        vm.spec.ha.as_ref()?;
        let gap = self.gap(vm).map(|gap| format!("{gap}: {}", gap.advice()));
        let of_host =
            || vm.status.host.and_then(|_| self.suspension(now).or_else(|| vm.status.unprotected.clone()));
        if let Some(why) = gap.or_else(of_host) {
            return Some(condition(ConditionKind::Unprotected, None, why));
        }
        let pool = &vm.status.lease.as_ref()?.pool;
        let message = format!(
            "it runs under a lease, which its host renews through the controllers or storage pool {pool}"
        );
        Some(condition(ConditionKind::Protected, None, message))
    }

    /// What holds for the lease and the power of a host.
    #[must_use]
    pub fn host_conditions(host: &Host) -> Vec<Condition> {
        let lease = &host.status.lease;
        let revoked = (!lease.revoked_in.is_empty()).then(|| {
            let pools = lease.revoked_in.iter().map(Name::as_str).collect::<Vec<_>>().join(", ");
            let message = format!("it is silent, also in storage pool {pools}, and its lease is revoked");
            condition(ConditionKind::LeaseRevoked, lease.silent_since, message)
        });
        let fenced = (!lease.fenced.is_empty()).then(|| {
            let message = format!(
                "its lease has run out for {}; it ends their guests when it is back",
                plural(lease.fenced.len(), "VM")
            );
            condition(ConditionKind::Fenced, None, message)
        });
        let why_off = match host.status.standby {
            None => "its power is off",
            Some(standby) if standby.woken.is_none() => "it is off to save power",
            Some(_) => "it was off to save power, and has been switched on",
        };
        let off = lease
            .powered_off
            .map(|since| condition(ConditionKind::PoweredOff, Some(since), why_off.to_owned()));
        let unusable = host.status.bmc.as_ref().and_then(|status| {
            let what = match status.problem? {
                BmcProblem::Failed => "its BMC fails",
                BmcProblem::OtherMachine => "its BMC is not known to be that of this machine",
                BmcProblem::WrongPower => "its BMC reports the power wrongly",
            };
            Some(condition(
                ConditionKind::BmcUnusable,
                Some(status.since),
                format!("{what}: {}", status.detail),
            ))
        });
        [revoked, fenced, off, unusable].into_iter().flatten().collect()
    }
}
