//! Tests of placement: with random clusters, and with small clusters whose result is known.

#![allow(clippy::cast_possible_truncation)] // Draws are small.

use dunlin_model::dice::Dice;
use proptest::prelude::*;

use crate::group::{batch, gang};
use crate::make_room::{Bounds, make_room};
use crate::simulate::check::violations;
use crate::simulate::fleet;
use crate::snapshot::{HostEntry, Location, Numa};
use crate::{Placer, Policy, Request, Snapshot, VmIdx, place, why_not};

/// A random cluster as text: sizes, NUMA nodes, racks, labels, taints and states.
fn random_fleet(draw: &mut Dice, hosts: u64) -> String {
    let mut text = String::new();
    let side_by_side = draw.within(0, 1) == 1;
    for host in 0..hosts {
        let (cpus, gib) = (draw.within(1, 4) * 8, draw.within(1, 4) * 16);
        text += &format!("host h{host} cpus={cpus} mem={gib}G has=device/gpu:{}", draw.within(0, 2));
        if draw.within(0, 2) > 0 {
            text += &format!(" node={0}:{1}G node={0}:{1}G", cpus / 2, gib / 2);
        }
        let rack = if side_by_side { host / 4 } else { draw.within(0, hosts / 3) };
        text += &format!(" rack=r{rack} zone=z{}", draw.within(0, 1));
        text += &format!(" label=disk={}", ["ssd", "hdd"][draw.within(0, 1) as usize]);
        text += ["", "", "", " taint=gpu=yes", " cordoned", " down", " load=3"][draw.within(0, 6) as usize];
        text += "\n";
    }
    text
}

/// Random requirements of a VM, with rules of every kind.
fn random_demand(draw: &mut Dice) -> String {
    let cpus = [1, 1, 2, 4, 8][draw.within(0, 4) as usize];
    let mut text = format!("cpus={cpus} mem={}G", cpus * draw.within(1, 4));
    let group = draw.within(0, 3);
    let value = draw.within(0, 2);
    text += &match draw.within(0, 11) {
        0 => " numa=one".to_owned(),
        1 => " numa=split:2".to_owned(),
        2 => " needs=label:disk=ssd".to_owned(),
        3 => " tolerates=gpu=yes prefers=disk=hdd:30".to_owned(),
        4 => format!(" label=app=a{group} rule=apart:app=a{group}@host"),
        5 => format!(" label=app=a{group} rule=apart:app=a{group}@rack~20"),
        6 => format!(" label=set=s{group} rule=together:set=s{group}@host"),
        7 => format!(" label=near=s{group} rule=together:near=s{group}@rack~40"),
        8 => format!(" label=shard{group}=v{value} rule=domain:shard{group}@rack"),
        9 => " has=device/gpu:1".to_owned(),
        10 => format!(" rule=apart:app=a{group}@zone"),
        _ => String::new(),
    };
    text
}

fn ask(snapshot: &mut Snapshot, text: &str) -> Request {
    let demand = fleet::read_demand("test", text).unwrap();
    let (profile, ties) = snapshot.intern(&demand);
    let vm = snapshot.add_interned(profile, ties);
    Request::start(snapshot, vm)
}

fn policy(number: u64) -> Policy {
    let mut nodes = Policy::pack();
    nodes.weights.insert(crate::Term::WholeNodes, 5);
    let all = [Policy::spread(), Policy::pack(), Policy::power_saving(), nodes, Policy::pack_slots()];
    all[number as usize % all.len()].clone()
}

fn placed(snapshot: &Snapshot) -> Vec<VmIdx> {
    snapshot.vms().filter(|(_, row)| row.at.is_some()).map(|(vm, _)| vm).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// After any changes the index chooses the same hosts with the same scores as an evaluation of all hosts. No host gets more VMs than it
    /// has room for, and every required rule holds.
    #[test]
    fn the_index_decides_as_a_full_scan(seed: u64, hosts in 1_u64..400, steps in 1_usize..100) {
        let mut draw = Dice::new(seed);
        let text = random_fleet(&mut draw, hosts);
        let mut snapshot = fleet::read("fleet", text.as_bytes(), policy(draw.throw())).unwrap();
        let mut placer = Placer::new();
        for _ in 0..steps {
            let there = placed(&snapshot);
            let any = |draw: &mut Dice| there[draw.within(0, there.len() as u64 - 1) as usize];
            match draw.within(0, 9) {
                0 if !there.is_empty() => snapshot.remove_vm(any(&mut draw)),
                1 if !there.is_empty() => {
                    let vm = any(&mut draw);
                    snapshot.set_disks(vm, draw.within(0, 9));
                    let request = Request::to_move(&snapshot, vm);
                    let (full, fast) = (place(&snapshot, &request), placer.place(&snapshot, &request));
                    prop_assert_eq!(full.location(), fast.map(|pick| pick.location));
                    if let Some(pick) = fast {
                        snapshot.move_to(vm, pick.location);
                    }
                }
                2 => {
                    let host = crate::HostIdx::of(draw.within(0, hosts - 1) as usize);
                    let row = snapshot.host(host).clone();
                    let entry = HostEntry { cordoned: !row.cordoned, state: row.state, nodes: row.nodes.clone(),
                        disk_room_mib: Some(draw.within(0, 20)),
                        ..HostEntry::new(row.uid, row.name.clone(), row.total) };
                    if snapshot.room(host).vms.is_empty() {
                        snapshot.update_host(host, &entry);
                    }
                }
                3 => snapshot.set_policy(policy(draw.throw())),
                _ => {
                    let request = ask(&mut snapshot, &random_demand(&mut draw));
                    let (full, fast) = (place(&snapshot, &request), placer.place(&snapshot, &request));
                    prop_assert_eq!(full.location(), fast.map(|pick| pick.location));
                    prop_assert_eq!(full.winner.as_ref().map(|winner| winner.score), fast.map(|pick| pick.score));
                    let told = placer.decide(&snapshot, &request);
                    prop_assert_eq!(&told.winner, &full.winner);
                    prop_assert_eq!(&told.runner_up, &full.runner_up);
                    match fast {
                        Some(pick) => snapshot.accept(&request, pick.location),
                        None => snapshot.remove_vm(request.vm.unwrap()),
                    }
                }
            }
            let wrong: Vec<_> = violations(&snapshot)
                .into_iter()
                .filter(|wrong| !matches!(wrong, crate::simulate::check::Violation::Misfit(_)))
                .collect();
            prop_assert!(wrong.is_empty(), "{:?}", wrong);
        }
    }

    /// A gang is placed completely or not at all, and an additional host never prevents the placement of a gang.
    #[test]
    fn a_gang_goes_in_whole_and_a_host_more_only_helps(seed: u64, hosts in 1_u64..7, members in 1_usize..7) {
        let mut draw = Dice::new(seed);
        let text = random_fleet(&mut draw, hosts);
        let more = format!("{text}host extra cpus=16 mem=32G node=8:16G node=8:16G rack=r1 zone=z0\n");
        let number = draw.throw();
        let demands: Vec<String> = (0..members).map(|_| random_demand(&mut draw)).collect();
        let go = |text: &str| {
            let mut snapshot = fleet::read("fleet", text.as_bytes(), policy(number)).unwrap();
            let requests: Vec<Request> = demands.iter().map(|demand| ask(&mut snapshot, demand)).collect();
            let locations: Option<Vec<Location>> = gang(&mut snapshot, &mut Placer::new(), &requests);
            assert_eq!(placed(&snapshot).len(), locations.as_ref().map_or(0, Vec::len));
            assert_eq!(violations(&snapshot), []);
            locations
        };
        if go(&text).is_some() {
            prop_assert!(go(&more).is_some());
        }
    }

    /// A plan that makes room has only migrations whose destination has room when they start, and the snapshot is unchanged afterwards.
    #[test]
    fn made_room_is_real(seed: u64, hosts in 2_u64..12) {
        let mut draw = Dice::new(seed);
        let text = random_fleet(&mut draw, hosts);
        let mut snapshot = fleet::read("fleet", text.as_bytes(), Policy::spread()).unwrap();
        let mut placer = Placer::new();
        // In some clusters each search reaches its limits, so more rounds would take minutes.
        for _ in 0..25 {
            let request = ask(&mut snapshot, &random_demand(&mut draw));
            if let Some(pick) = placer.place(&snapshot, &request) {
                snapshot.accept(&request, pick.location);
                continue;
            }
            let before: Vec<_> = snapshot.vms().map(|(vm, row)| (vm, row.at)).collect();
            let plan = make_room(&mut snapshot, &mut placer, &request, &Bounds::default());
            prop_assert_eq!(before, snapshot.vms().map(|(vm, row)| (vm, row.at)).collect::<Vec<_>>());
            let Some(plan) = plan else {
                snapshot.remove_vm(request.vm.unwrap());
                continue;
            };
            // The migrations of a wave start together: room is reserved on all destinations before any VM leaves its host.
            for wave in plan.moves.chunk_by(|a, b| a.wave == b.wave) {
                for step in wave {
                    let to_move = Request::to_move(&snapshot, step.vm);
                    prop_assert_eq!(why_not(&snapshot, &to_move, step.to.host), None);
                    snapshot.hold(step.vm, step.to);
                }
                for step in wave {
                    snapshot.move_to(step.vm, step.to);
                }
            }
            prop_assert_eq!(why_not(&snapshot, &request, plan.location.host), None);
            snapshot.accept(&request, plan.location);
            prop_assert_eq!(violations(&snapshot), []);
        }
    }

    /// No input makes a reader panic.
    #[test]
    fn readers_refuse_what_they_do_not_understand(bytes: Vec<u8>, words in "[ -~\\n]{0,300}", cut in 0_usize..400) {
        use crate::simulate::{azure, huawei};
        let header = "vm,arrival_s,tenant_batch,vcpus,mem_gib,life_lo_s,life_hi_s,censored\n";
        let good = format!("{header}0,1800000,0,8,14,300,599,0\n1,99999999999999999999,1,1,0.75,1200,1499,0\n");
        let requests = "flavor_vcpus,flavor_ram,numa,strategy,group,domain\n8,16,1,fault_domain,0.0,1.0\n";
        let shapes = [&bytes[..], words.as_bytes(), good.get(..cut).unwrap_or(&good).as_bytes()];
        for bytes in shapes {
            let _ = azure::read("trace", bytes, 1);
            let _ = azure::read("trace", &[header.as_bytes(), bytes].concat(), 1);
            let _ = huawei::read_requests("trace", &[requests.as_bytes(), bytes].concat());
            let _ = huawei::read_hosts(("sizes", bytes), ("racks", bytes));
            let _ = fleet::read("fleet", bytes, Policy::spread());
            let _ = fleet::read("fleet", &[b"host h1 cpus=4 mem=8G\nvm v1 ".as_slice(), bytes].concat(), Policy::spread());
        }
    }
}

/// An invalid line is refused with file, line, field and reason.
#[test]
fn a_bad_line_says_where_and_why() {
    let fleet =
        |text: &str| fleet::read("f.fleet", text.as_bytes(), Policy::spread()).unwrap_err().to_string();
    assert_eq!(fleet("host h1 cpus=4\n\nhost h2 cpus=x"), "f.fleet:3: cpus: \"x\" is not a decimal number");
    assert_eq!(fleet("guest g1"), "f.fleet:1: line: begins with \"guest\", not with host or vm");
    assert_eq!(fleet("host h1\nvm v1 on=h2"), "f.fleet:2: on: no host h2 above this line");
    assert_eq!(fleet("host h1 disks=3"), "f.fleet:1: disks: unknown host property");
    assert_eq!(
        fleet("vm v1 rule=near:app=db@host"),
        "f.fleet:1: rule: \"near\" is not together, apart or domain"
    );
    let azure = |rows: &str| {
        let header = "vm,arrival_s,tenant_batch,vcpus,mem_gib,life_lo_s,life_hi_s,censored";
        crate::simulate::azure::read("a.csv", format!("{header}\n{rows}").as_bytes(), 1)
            .unwrap_err()
            .to_string()
    };
    assert_eq!(azure("0,5,0,0,14,300,599,0"), "a.csv:2: vcpus: 0 is out of range; allowed: 1 to 4096");
    assert_eq!(azure("0,5,0,1,14,300,599"), "a.csv:2: line: 7 fields instead of 8");
    assert_eq!(
        azure("0,5,0,1,14,600,599,0"),
        "a.csv:2: life_hi_s: 599 is out of range; allowed: 600 to 31622400000"
    );
}

/// The order of columns, other columns and empty rows at the end do not matter, and sizes are read in all usual notations.
#[test]
fn tables_and_sizes_as_people_write_them() {
    use crate::simulate::{azure, huawei};
    let plain =
        "vm,arrival_s,tenant_batch,vcpus,mem_gib,life_lo_s,life_hi_s,censored\n7,5,0,2,3.5,300,599,0\n";
    let moved = "VCPUs,mem_gib,note,censored,life_lo_s,life_hi_s,arrival_s,tenant_batch,vm\n\
                 2,3.5,,0,300,599,5,0,7,\n,,,,,,,,\n";
    assert_eq!(azure::read("a.csv", moved.as_bytes(), 1), azure::read("a.csv", plain.as_bytes(), 1));
    let shifted = "flavor_vcpus,flavor_ram,numa,strategy,group,domain\n8,16,1,,,,x\n";
    let refused = huawei::read_requests("r.csv", shifted.as_bytes()).unwrap_err().to_string();
    assert_eq!(refused, "r.csv:2: line: 7 fields instead of 6");
    let hosts =
        "host a mem=2T\nhost b mem=2048GiB\nhost c mem=2048gb\nhost d mem=2097152\nhost e mem=2097152MB";
    let snapshot = fleet::read("fleet", hosts.as_bytes(), Policy::spread()).unwrap();
    assert!(snapshot.hosts().all(|(_, host)| host.total.mem_mib == 2 << 20));
}

struct Golden {
    fleet: &'static str,
    policy: Policy,
    asks: &'static str,
    answer: &'static str,
}

fn check(golden: &Golden) {
    let mut snapshot = fleet::read("fleet", golden.fleet.as_bytes(), golden.policy.clone()).unwrap();
    let request = ask(&mut snapshot, golden.asks);
    let decision = Placer::new().decide(&snapshot, &request);
    let name = decision.winner.as_ref().map_or("nowhere", |winner| winner.name.as_str());
    let answer = format!("{name} | {}", place(&snapshot, &request).explain());
    assert_eq!(answer, golden.answer, "asked: {} of\n{}", golden.asks, golden.fleet);
}

/// Known results: this cluster and this VM give this host.
#[test]
fn golden_fleets() {
    let racks = "
        host a1 cpus=16 mem=64G rack=a
        host a2 cpus=16 mem=64G rack=a
        host b1 cpus=16 mem=64G rack=b label=disk=ssd
        host b2 cpus=16 mem=64G rack=b cordoned
        vm db1 cpus=4 mem=16G on=a1 label=app=db label=shard=1
        vm web1 cpus=4 mem=16G on=b1 label=app=web rule=apart:app=batch@rack";
    let nodes = "
        host n1 cpus=16 mem=64G node=8:32G node=8:32G
        host n2 cpus=16 mem=64G node=8:32G node=8:32G
        vm v1 cpus=4 mem=8G numa=one on=n1
        vm v2 cpus=6 mem=8G numa=one on=n1";
    let golden =
        |fleet, policy: fn() -> Policy, asks, answer| Golden { fleet, policy: policy(), asks, answer };
    for case in [
        golden(racks, Policy::spread, "cpus=4 mem=16G", "a2 | 1 host: cordoned"),
        golden(racks, Policy::pack, "cpus=4 mem=16G", "a1 | 1 host: cordoned"),
        golden(
            racks,
            Policy::pack,
            "cpus=4 mem=16G needs=label:disk=ssd",
            "b1 | 2 hosts: no label disk=ssd; 1 host: cordoned",
        ),
        golden(
            racks,
            Policy::pack,
            "cpus=4 mem=16G rule=apart:app=db@rack",
            "b1 | 2 hosts: a VM labelled app=db is there; 1 host: cordoned",
        ),
        golden(
            racks,
            Policy::spread,
            "cpus=4 mem=16G rule=together:app=db@host",
            "a1 | 2 hosts: VMs labelled app=db are elsewhere; 1 host: cordoned",
        ),
        golden(
            racks,
            Policy::pack,
            "cpus=4 mem=16G label=app=batch rule=together:app=web@rack~50",
            "a1 | 1 host: cordoned; 1 host: a VM that must be kept apart from it is there",
        ),
        golden(
            racks,
            Policy::pack,
            "cpus=4 mem=16G label=shard=2 rule=domain:shard@rack",
            "b1 | 2 hosts: a VM with another value of shard is there; 1 host: cordoned",
        ),
        golden(
            racks,
            Policy::spread,
            "cpus=4 mem=80G",
            "nowhere | 3 hosts: not enough memory (need 81920 MiB, most free 65536 MiB); 1 host: cordoned",
        ),
        golden(
            nodes,
            Policy::pack,
            "cpus=6 mem=8G numa=one",
            "n2 | 1 host: the host has enough room, but not within its NUMA nodes",
        ),
        golden(nodes, Policy::pack, "cpus=6 mem=8G", "n1 | "),
        golden(nodes, Policy::pack, "cpus=4 mem=8G numa=split:2", "n1 | "),
    ] {
        check(&case);
    }
}

/// Other VMs leave half of a host free for a group that has to share it, however many of the group are still to come.
#[test]
fn a_group_is_left_half_of_its_host() {
    let fleet = "
        host g1 cpus=16 mem=64G
        host g2 cpus=16 mem=64G
        vm a1 cpus=2 mem=8G on=g1 label=set=a rule=together:set=a@host";
    let together = "cpus=12 mem=8G label=set=a rule=together:set=a@host";
    for (asks, answer) in [
        ("cpus=4 mem=8G", "g1 | "),
        ("cpus=12 mem=8G", "g2 | "),
        (together, "g1 | 1 host: VMs labelled set=a are elsewhere"),
    ] {
        check(&Golden { fleet, policy: Policy::pack(), asks, answer });
    }
}

/// Remedies name hosts that only one filter excludes, and after that change the VM fits.
#[test]
fn remedies_name_the_one_thing_in_the_way() {
    let text = "
        host h1 cpus=8 mem=16G
        host h2 cpus=8 mem=16G cordoned
        host h3 cpus=8 mem=16G cordoned down
        host h4 cpus=2 mem=4G
        vm v1 cpus=2 mem=10G on=h1";
    let mut snapshot = fleet::read("fleet", text.as_bytes(), Policy::spread()).unwrap();
    let request = ask(&mut snapshot, "cpus=4 mem=8G");
    let told: Vec<String> = crate::remedies(&snapshot, &request, 9)
        .into_iter()
        .map(|remedy| format!("{}: {}", snapshot.host(remedy.host).name, remedy.text))
        .collect();
    assert_eq!(told, ["h2: cordoned", "h1: not enough memory (need 8192 MiB, free 6144 MiB)"]);
}

/// The VMs of a batch that have to share a host get one with room for all of them.
#[test]
fn a_batch_that_shares_a_host_finds_one_for_all() {
    let text = "host small cpus=8 mem=16G\nhost large cpus=32 mem=64G\nvm v1 cpus=2 mem=2G on=small";
    let mut snapshot = fleet::read("fleet", text.as_bytes(), Policy::pack()).unwrap();
    let asks = "cpus=4 mem=4G numa=one label=set=s rule=together:set=s@host";
    let requests: Vec<Request> = (0..3).map(|_| ask(&mut snapshot, asks)).collect();
    let locations = batch(&mut snapshot, &mut Placer::new(), &requests);
    assert!(locations.iter().all(|location| {
        location.is_some_and(|location| snapshot.host(location.host).name.as_str() == "large")
    }));
    assert_eq!(fleet::read_demand("test", asks).unwrap().numa, Numa::One);
}
