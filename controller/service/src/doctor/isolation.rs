//! Checks that the cluster has the restrictions of a new one, and that no machine is still an admin after its removal.

use dunlin_model::Level;
use dunlin_model::cluster::Cluster;
use dunlin_state::State;

use super::{Finding, Grade, say};

pub(super) fn isolation(state: &State, found: &mut Vec<Finding>) {
    let Some(cluster) = state.cluster() else { return };
    restrictions(cluster, found);
    let is_member = |id| cluster.status.controllers.iter().any(|controller| controller.id == id);
    for (admin, id) in state.trust().machine_admins().filter(|(_, id)| !is_member(*id)) {
        let what =
            format!("has a certificate on the machine of controller {id}, which is not in the cluster");
        let advice = format!("unless you still use that machine, run `dunlin ca revoke {admin}`");
        say(found, Grade::Warning, "certificate", &admin.to_string(), what, &advice);
    }
}

fn restrictions(cluster: &Cluster, found: &mut Vec<Finding>) {
    let isolation = &cluster.spec.isolation;
    let all = [
        (isolation.host_grants, "members may use non-isolating drivers, and host ports for displays"),
        (isolation.token_limits, "API tokens may create credentials that outlive them"),
        (isolation.closed_ports, "guests may reach storage servers and BMCs"),
        (
            isolation.placement_limits,
            "members' placement rules affect other projects, and members may choose any HA priority or toleration",
        ),
        (isolation.full_quotas, "quotas ignore backups, snapshots and pending changes"),
    ];
    let missing: Vec<_> = all.into_iter().filter(|(is_on, _)| !is_on).map(|(_, risk)| risk).collect();
    if missing.is_empty() {
        return;
    }
    let when = match cluster.status.level < Level::ISOLATION {
        true => format!("at feature level {}, ", Level::ISOLATION),
        false => String::new(),
    };
    let advice = format!("{when}run `dunlin cluster set --isolation on` (see `dunlin manual rights`)");
    say(found, Grade::Warning, "isolation", "cluster", missing.join("; "), &advice);
}
