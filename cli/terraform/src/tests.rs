use std::collections::BTreeSet;

use dunlin_model::Object;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::catalog::{DATA_SOURCES, RESOURCES, Resource};
use crate::part::{self, Part};
use crate::plan::{self, Cause};
use crate::schema::{Block, Type};
use crate::value::{decode, encode, items, unknown};

fn vms() -> &'static Resource {
    &RESOURCES["dunlin_vm"]
}

fn vm(mut config: Value) -> Value {
    (config["name"], config["mem_mib"]) = (json!("web"), json!(64));
    vms().block.sparse(&config)
}

fn object(config: Value) -> Object {
    vms().new_object(&Value::Null, &vm(config)).unwrap()
}

fn values() -> impl Strategy<Value = Value> {
    let leaves = prop_oneof![
        Just(Value::Null),
        Just(unknown()),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        any::<String>().prop_map(Value::from),
    ];
    leaves.prop_recursive(5, 64, 6, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..6).prop_map(Value::from),
            prop::collection::vec((any::<String>(), inner), 0..6).prop_map(Value::from_iter),
        ]
    })
}

/// Some of five devices, in any order.
fn devices() -> impl Strategy<Value = Vec<u8>> {
    prop::sample::subsequence(vec![1, 2, 3, 4, 5], 0..=5).prop_shuffle()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn values_read_back_unless_they_are_cut(value in values(), cut: prop::sample::Index) {
        let bytes = encode(&value);
        prop_assert_eq!(decode(&bytes).ok(), Some(value));
        prop_assert!(decode(&bytes[..cut.index(bytes.len())]).is_err());
    }

    #[test]
    fn disks_keep_what_is_theirs(before in devices(), after in devices()) {
        let config = |numbers: &[u8], moved: &[u8]| {
            let disk = |n| json!({"name": format!("d{n}"), "image": format!("i{n}"), "pool": moved.contains(n).then(|| format!("p{n}"))});
            vm(json!({"disk": numbers.iter().map(disk).collect::<Value>()}))
        };
        let prior = config(&before, &[]);
        let planned = plan::state(vms(), &prior, &config(&after, &[]), false);
        prop_assert!(plan::replacements(vms(), &prior, &planned).is_empty());
        let changed = vms().changed_object(&object(config(&before, &before)), &Value::Null, [&prior, &planned]).unwrap();
        prop_assert_eq!(changed, object(config(&after, &before)));
    }

    #[test]
    fn nics_keep_their_addresses(before in devices(), after in devices()) {
        let nic = |n, has_mac: bool| json!({"network": format!("n{n}"), "mac": has_mac.then(|| format!("52:54:00:00:00:0{n}"))});
        let config = |numbers: &[u8], has_mac| vm(json!({"nic": numbers.iter().map(|n| nic(*n, has_mac)).collect::<Value>()}));
        let prior = config(&before, true);
        let planned = plan::state(vms(), &prior, &config(&after, false), false);
        let changed = vms().observe(&vms().changed_object(&object(prior.clone()), &Value::Null, [&prior, &planned]).unwrap());
        prop_assert_eq!(items(&changed["nic"]).len(), after.len());
        for (index, n) in after.iter().enumerate().filter(|(_, n)| before.contains(n)) {
            prop_assert_eq!(&changed["nic"][index]["mac"], &nic(*n, true)["mac"]);
        }
    }
}

#[test]
fn excessive_values_are_refused() {
    for bytes in [&[0x91; 10_000][..], b"\xdd\xff\xff\xff\xff", b"\xdb\xff\xff\xff\xff", b"\xc0\xc0"] {
        assert!(decode(bytes).is_err());
    }
}

/// A new field of the model must not take a name that Terraform or the provider has.
#[test]
fn names_are_unique_and_not_reserved() {
    fn check(block: &Block, reserved: &[&str]) {
        let mut names: BTreeSet<_> = reserved.iter().copied().collect();
        for field in &block.0 {
            assert!(names.insert(&field.name), "{}", field.name);
            if let Type::Block(inner) | Type::Blocks(inner) = &field.of {
                check(inner, &[]);
            }
        }
    }
    for resource in RESOURCES.values().chain(DATA_SOURCES.values()) {
        check(
            &resource.block,
            &["count", "for_each", "provider", "lifecycle", "depends_on", "connection", "provisioner"],
        );
    }
}

#[test]
fn every_setting_of_a_rule_replaces_it() {
    let rules = &RESOURCES["dunlin_security_group_rule"];
    let settings: BTreeSet<_> =
        rules.block.0.iter().map(|field| &*field.name).filter(|name| *name != "id").collect();
    assert_eq!(settings, rules.traits.fixed.iter().copied().collect());
}

#[test]
fn a_parent_neither_sees_nor_removes_its_parts() {
    let group = |port: &str| json!({"name": "web", "rule": [{"protocol": "tcp", "ports": port}]});
    let machine = |disk: &str| vm(json!({"disk": [{"name": disk, "empty_mib": 1}]}));
    let (rule, disk) = (json!({"protocol": "udp"}), json!({"name": "data", "source": {"volume": "data"}}));
    for (resource, part, document, [old, new]) in [
        (&RESOURCES["dunlin_security_group"], Part::Rule, rule, ["22", "80"].map(group)),
        (vms(), Part::Attachment, disk, ["a", "b"].map(machine)),
    ] {
        let (id, alone) = (part.id("data", &document).unwrap(), |config| {
            resource.new_object(&Value::Null, config).unwrap()
        });
        let parent = part::with(&alone(&old), &id, Some(&document)).unwrap();
        assert_eq!(resource.observe(&parent), resource.observe(&alone(&old)));
        for config in [&old, &new] {
            let changed = resource.changed_object(&parent, &Value::Null, [&old, config]).unwrap();
            assert!(part::find(&changed, &id).is_some());
            assert_eq!(part::with(&changed, &id, None).unwrap(), alone(config));
        }
    }
}

#[test]
fn alternatives_are_flattened() {
    let config = json!({"boot_kernel": {"kernel_image": "linux"}, "vnc": {"port_fixed": 5901}, "nic": [{"network_tap": "tap0"}]});
    let document = vms().block.write(&config);
    assert_eq!(document["boot"], json!({"kernel": {"kernel": {"image": "linux"}}}));
    assert_eq!(vms().block.read(&document), config);
    let changed =
        vms().changed_object(&object(json!({})), &Value::Null, [&vm(json!({})), &vm(config.clone())]);
    assert_eq!(changed.unwrap(), object(config));
}

#[test]
fn another_image_replaces_a_vm_and_a_restore_does_not() {
    let config = |image| vm(json!({"disk": [{"name": "vda", "image": image}]}));
    assert_eq!(plan::replacements(vms(), &config("old"), &config("new")), [Cause::DiskImage(0)]);
    let restored =
        object(json!({"disk": [{"name": "vda-0123abcd", "backup": {"name": "night", "disk": "vda"}}]}));
    let (state, _) = vms().refresh(&config("old"), &vms().observe(&object(config("old"))), &restored);
    assert_eq!(state["disk"], config("old")["disk"]);
}

#[test]
fn a_nic_that_is_left_to_the_template_keeps_its_address() {
    let prior = vm(json!({"nic": [{"mac": "52:54:00:00:00:07"}]}));
    let (live, template) = (object(prior.clone()), json!({"nic": [{}]}));
    assert_eq!(vms().changed_object(&live, &template, [&prior, &vm(json!({}))]).unwrap(), live);
}

#[test]
fn the_full_name_of_a_volume_is_no_drift() {
    let config = |volume| vm(json!({"project": "shop", "disk": [{"name": "a", "volume": volume}]}));
    let baseline = vms().observe(&object(config("data")));
    for (live, shown) in [("shop.data", "data"), ("shop.other", "shop.other")] {
        let (state, _) = vms().refresh(&config("data"), &baseline, &object(config(live)));
        assert_eq!(state["disk"][0]["volume"], shown);
    }
}

#[test]
fn an_apply_leaves_what_only_the_running_vm_has() {
    let spec = |names: &[&str]| {
        let disks: Value = names.iter().map(|name| json!({"name": name, "empty_mib": 1})).collect();
        let Object::Vm(vm) = object(json!({"disk": disks})) else { unreachable!() };
        (*vm.spec).clone()
    };
    let mut running = spec(&["root", "removed", "live"]);
    running.set_next(spec(&["root", "removed", "unplugged"]));
    let wanted = spec(&["root", "unplugged", "added"]);
    let changed = crate::vm::deferred(&running, &wanted);
    assert_eq!((changed.at_next_start(), changed.disks), (wanted, spec(&["root", "live", "added"]).disks));
}
