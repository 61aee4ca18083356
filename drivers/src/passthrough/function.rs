//! The settings that a network card enforces for one of its SR-IOV functions (ip-link(8)).

use dunlin_model::passthrough::HostDevice;
use dunlin_model::vm::Mac;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::PassthroughError;
use super::program::run;
use super::sysfs::{Sysfs, entries, target};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct FunctionSettings {
    /// The interface of the card.
    interface: String,
    index: usize,
    mac: String,
    /// 0: none.
    vlan: u64,
    /// Whether frames from other MAC addresses are dropped. None: the card cannot do that.
    spoof_check: Option<bool>,
}

impl FunctionSettings {
    pub(super) fn read(sysfs: &Sysfs, function: &HostDevice) -> Result<Self, PassthroughError> {
        let card = sysfs.pci(&function.parent);
        let link = entries(&card).into_iter().find(|link| target(card.join(link)) == function.address);
        let index: Option<usize> = link.and_then(|link| link.strip_prefix("virtfn")?.parse().ok());
        for (interface, index) in
            entries(card.join("net")).into_iter().filter_map(|name| Some((name, index?)))
        {
            let links: Value = serde_json::from_slice(&ip(&["-json", "link", "show", "dev", &interface])?)
                .unwrap_or_default();
            let listed = &links[0]["vfinfo_list"][index];
            if let Some(mac) = listed["address"].as_str() {
                let vlan = listed["vlan_list"][0]["vlan"].as_u64().unwrap_or(0);
                return Ok(Self {
                    interface,
                    index,
                    mac: mac.to_owned(),
                    vlan,
                    spoof_check: listed["spoofchk"].as_bool(),
                });
            }
        }
        Err(PassthroughError::Function(format!("no interface of its card {} lists it", function.parent)))
    }

    /// Without `vlan` the function stays in the one that the host's admin has set.
    pub(super) fn for_guest(&self, mac: Mac, vlan: Option<u16>) -> Self {
        let (vlan, spoof_check) = (vlan.map_or(self.vlan, u64::from), self.spoof_check.map(|_| true));
        Self { mac: mac.to_string(), vlan, spoof_check, ..self.clone() }
    }

    pub(super) fn write(&self) -> Result<(), PassthroughError> {
        let (index, vlan) = (self.index.to_string(), self.vlan.to_string());
        let set =
            |key, value| ip(&["link", "set", "dev", &self.interface, "vf", &index, key, value]).map(drop);
        // The address comes last: some cards do not take back the zeros that they began with.
        set("vlan", &vlan)?;
        self.spoof_check.map_or(Ok(()), |is_on| set("spoofchk", if is_on { "on" } else { "off" }))?;
        set("mac", &self.mac)
    }
}

fn ip(arguments: &[&str]) -> Result<Vec<u8>, PassthroughError> {
    run("ip", arguments).map_err(|error| {
        PassthroughError::Function(format!("ip {}: {}", arguments.join(" "), error.reason()))
    })
}
