//! How many more VMs like a given one fit, and whether hosts may fail.

use dunlin_model::advice::{Capacity, HOSTS_MAX, HostRoom};
use dunlin_model::numbers::plural;
use dunlin_model::vm::Vm;
use dunlin_model::{HostId, Name, Revision, VmId};
use dunlin_scheduler::admit::{Admission, Answer, Proof, admit};
use dunlin_scheduler::snapshot::VmEntry;
use dunlin_scheduler::{HostIdx, Reason, Request, Snapshot, filter, score};
use uuid::Uuid;

use super::FleetView;
use super::plans::misfit;
use super::pools;

/// Largest number of VMs that is counted: whoever has room for more need not ask.
const COUNT_MAX: u64 = 1_000_000;

/// How many more VMs like `flavour` could be started now. If they have rules for each other, this holds for one order of starting them.
pub fn capacity(fleet: &FleetView<'_>, flavour: &Vm, failures: u32) -> Capacity {
    let mut snapshot = fleet.mirror();
    let admission = admit(&snapshot, failures);
    let hosts: Vec<HostIdx> = snapshot.hosts().map(|(at, _)| at).collect();
    let pools = pools::fits(fleet.state, &flavour.spec);
    let most = pools.iter().map(|pool| pool.fits).min().unwrap_or(COUNT_MAX);
    let mut next = 0;
    let mut rooms = Vec::new();
    for at in hosts {
        let free = snapshot.room(at).free;
        let (fits, limit) = match fill(&mut snapshot, at, flavour, &mut next) {
            (fits, _) if fits > most => (most, format!("{:?}", Reason::DiskSpace)),
            filled => filled,
        };
        rooms.push(HostRoom {
            host: snapshot.host(at).name.clone(),
            fits,
            limit,
            cpus_free: free.cpu_milli / 1_000,
            mem_free_mib: free.mem_mib,
        });
    }
    rooms.sort_by(|a, b| b.fits.cmp(&a.fits).then(a.host.cmp(&b.host)));
    rooms.truncate(HOSTS_MAX);
    let name = |host: HostId| fleet.state.host(host).map(|host| host.metadata.name.clone());
    let gap = admission.gaps.first();
    let misfits = gap.into_iter().flat_map(|gap| &gap.misfits);
    Capacity {
        revision: Revision(snapshot.revision),
        cpus: flavour.spec.cpus,
        mem_mib: flavour.spec.mem_mib,
        fits: next.min(most),
        hosts: rooms,
        failures,
        survives: admission.answer == Answer::Yes,
        worst: gap.map_or(Vec::new(), |gap| gap.hosts.iter().filter_map(|host| name(*host)).collect()),
        misfits: misfits.filter_map(|found| Some(misfit(found, name(found.from)?))).collect(),
        verdict: verdict(&admission, name),
        pools,
    }
}

fn verdict(admission: &Admission, name: impl Fn(HostId) -> Option<Name>) -> String {
    let any = match admission.failures {
        0 => return String::new(),
        1 => "any one host".to_owned(),
        more => format!("any {more} hosts"),
    };
    let how = match admission.proof {
        Proof::Exact => "every case was tried",
        Proof::Slots => "proven by counting slots",
    };
    let tied = admission.tied.first().map_or(String::new(), |first| {
        let vms = plural(admission.tied.len(), "VM");
        let (name, why) = (&first.vm_name, &first.reason);
        format!("; {vms} could not start on any other host, such as {name}: {why}")
    });
    let answer = match admission.answer {
        Answer::Yes => {
            let movable = if admission.tied.is_empty() { "" } else { " that can leave its host" };
            format!("{any} may fail: every VM{movable} fits elsewhere ({how})")
        }
        Answer::No => {
            let gap = admission.gaps.first();
            let lost = gap.into_iter().flat_map(|gap| &gap.hosts).filter_map(|host| name(*host));
            let lost: Vec<String> = lost.map(|name| name.to_string()).collect();
            let vms = plural(gap.map_or(0, |gap| gap.misfits.len()), "VM");
            let (hosts, without) = (plural(admission.failures, "host"), lost.join(" and "));
            format!(
                "not enough room after a failure of {hosts}: without {without}, {vms} would not fit anywhere ({how})"
            )
        }
        Answer::Unknown => format!("it could not be determined whether {any} may fail"),
    };
    answer + &tied
}

/// Places VMs like `flavour` on one host until it refuses one. Returns their number and the reason of the refusal.
fn fill(snapshot: &mut Snapshot, at: HostIdx, flavour: &Vm, next: &mut u64) -> (u64, String) {
    let mut fits = 0;
    while *next < COUNT_MAX {
        let entry =
            VmEntry { uid: VmId(Uuid::from_u128(u128::from(*next) + 1)), ..VmEntry::from_model(flavour) };
        let vm = snapshot.add_vm(&entry);
        let request = Request::start(snapshot, vm);
        let refused = filter::refuse(snapshot, &request, at);
        let location = score::location(snapshot, request.profile, at);
        let (None, Some(location)) = (refused, location) else {
            snapshot.remove_vm(vm);
            return (fits, refused.map_or(String::new(), |reason| format!("{reason:?}")));
        };
        snapshot.put(vm, location);
        fits += 1;
        *next += 1;
    }
    (fits, String::new())
}
