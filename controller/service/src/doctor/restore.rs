//! After a restore of the cluster: finds the hosts that have not reported yet, and the guests that wait for their adoption.

use dunlin_model::host::Host;
use dunlin_state::State;

use super::{Finding, Grade, say};

/// Most guests that get a finding each: a day without a backup may leave hundreds.
const FINDINGS_MAX: usize = 20;

pub(super) fn restore(state: &State, found: &mut Vec<Finding>) {
    state.hosts().filter(|host| host.status.unheard).for_each(|host| unheard(host, found));
    let mut guests =
        state.hosts().flat_map(|host| host.status.strangers.iter().map(move |guest| (host, guest)));
    for (host, guest) in guests.by_ref().take(FINDINGS_MAX) {
        let (name, how) = match state.vm(guest.vm) {
            Some(vm) => (&vm.metadata.name, "is newer than the restored backup has it"),
            None => (&guest.name, "is missing from the restored backup"),
        };
        let what = format!("its guest on host {} {how}, and takes no orders", host.metadata.name);
        let advice = format!(
            "take it over as it is with `dunlin vm adopt {name}`, or all with `dunlin vm adopt --all`"
        );
        say(found, Grade::Warning, "restore", &format!("vm {name}"), what, &advice);
    }
    let more = guests.count();
    if more > 0 {
        let what = format!("{more} more are newer than the restored backup");
        say(found, Grade::Warning, "restore", "vms", what, "`dunlin vm list --unmanaged` lists them all");
    }
}

fn unheard(host: &Host, found: &mut Vec<Finding>) {
    let name = &host.metadata.name;
    let what =
        "has not reported its guests since the restore, so VMs that may run there do not start elsewhere";
    let advice = format!("bring it back; if it is off, run `dunlin host confirm-off {name}`");
    say(found, Grade::Warning, "restore", &format!("host {name}"), what.to_owned(), &advice);
}
