//! Switches routing on for NAT.

use dunlin_model::network::NetworkSpec;

use super::script::write_sysctl;
use crate::Error;
use crate::kernel::Kernel;

pub(super) fn enable(kernel: &Kernel, spec: &NetworkSpec) -> Result<(), Error> {
    if spec.has_nat() && has_value("ipv4/ip_forward", "0") {
        write_sysctl("ipv4/ip_forward", "1")?;
    }
    if spec.has_nat() && spec.subnet6.is_some() && has_value("ipv6/conf/all/forwarding", "0") {
        // A router drops the routes that it has from advertisements, except on interfaces with the value 2 (ip-sysctl.rst).
        let interfaces = kernel.links.keys().map(String::as_str).chain(["default"]);
        let keys = interfaces.map(|interface| format!("ipv6/conf/{interface}/accept_ra"));
        keys.filter(|key| has_value(key, "1")).try_for_each(|key| write_sysctl(&key, "2"))?;
        write_sysctl("ipv6/conf/all/forwarding", "1")?;
    }
    Ok(())
}

fn has_value(key: &str, value: &str) -> bool {
    std::fs::read_to_string(format!("/proc/sys/net/{key}")).is_ok_and(|has| has.trim() == value)
}
