//! Recovery from storage pools: decides which finds of a host are written to the log.

use dunlin_model::recovery::{PoolFind, PoolFinds, UnknownFind};
use dunlin_model::task::{Act, Task};
use dunlin_model::{Kind, Level};
use dunlin_state::State;
use uuid::Uuid;

/// The folder up to which the pool was searched.
pub(super) fn up_to(task: &Task) -> Option<Uuid> {
    task.status.recovery.as_ref()?.up_to
}

/// The finds without those that nobody asked for, or that the cluster knows: a pool may be full of them.
pub(super) fn news(state: &State, act: &Act, finds: &PoolFinds) -> PoolFinds {
    let is_news = |find: &&PoolFind| is_wanted(act, find) && !is_known(state, find);
    let news = finds.finds.iter().filter(is_news).map(|find| readable(find, state.level()));
    PoolFinds { finds: news.collect(), ..*finds }
}

fn readable(find: &PoolFind, level: Level) -> PoolFind {
    match find {
        PoolFind::Vm(found) if level < Level::SITES && !found.vm.fills.is_empty() => {
            let why = format!(
                "VM {} was being filled from a backup, which needs feature level {}",
                found.vm.name,
                Level::SITES
            );
            PoolFind::Unknown(UnknownFind { uid: find.uid(), why })
        }
        _ => find.clone(),
    }
}

fn is_wanted(act: &Act, find: &PoolFind) -> bool {
    let Act::Recover { vms, .. } = act else { return false };
    let name = match find {
        PoolFind::Vm(found) => Some(&found.vm.name),
        // It is listed for whoever asks for it by its uid, with what is wrong.
        PoolFind::Unknown(_) => None,
        _ => return vms.is_empty(),
    };
    let uid = find.uid().to_string();
    vms.is_empty() || vms.iter().any(|vm| Some(vm) == name || vm.as_str() == uid)
}

/// Does the cluster have it, or was it deleted a moment ago?
fn is_known(state: &State, find: &PoolFind) -> bool {
    let uid = find.uid();
    let kinds = [Kind::Vm, Kind::Volume, Kind::Image, Kind::Template];
    kinds.iter().any(|kind| state.object(*kind, uid).is_some())
        || state.pools().any(|pool| pool.status.discard.contains(&uid))
        || matches!(find, PoolFind::Image(image) if state.known_image(image).is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// If one VM is requested, by its name or its uid, no other comes back, and nothing that does not belong to it.
    #[test]
    fn only_what_is_wanted_comes_back() {
        let vm = |name: &str, uid: u128| {
            let record = json!({"uid": Uuid::from_u128(uid), "name": name, "spec": {"mem_mib": 64}});
            json!({"vm": {"vm": record}})
        };
        let spec = json!({"pool": "share", "size_mib": 8});
        let volume = json!({"volume": {"uid": Uuid::from_u128(3), "name": "data", "spec": spec}});
        let site =
            json!({"uid": Uuid::from_u128(4), "name": "site", "spec": {"versions": []}, "last_number": 1});
        let template = json!({"template": {"template": site}});
        let unknown = json!({"unknown": {"uid": Uuid::from_u128(5), "why": "vm.json is missing"}});
        let finds = json!({"finds": [vm("web", 1), vm("db", 2), volume, template, unknown], "is_last": true});
        let finds: PoolFinds = serde_json::from_value(finds).unwrap();
        let check = |vms: &[&str], expected: &[u128]| {
            let vms = vms.iter().map(|vm| vm.parse().unwrap()).collect();
            let act = Act::Recover { vms, rename: None, without_missing_disks: false, dry_run: false };
            let found = news(&State::new(), &act, &finds).finds;
            let found: Vec<u128> = found.iter().map(|find| find.uid().as_u128()).collect();
            assert_eq!(found, expected);
        };
        check(&[], &[1, 2, 3, 4, 5]);
        check(&["db"], &[2]);
        check(&["db", "00000000-0000-0000-0000-000000000001"], &[1, 2]);
        check(&["00000000-0000-0000-0000-000000000005"], &[5]);
        check(&["mail"], &[]);
    }
}
