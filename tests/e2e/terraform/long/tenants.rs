//! Tenants: their projects, users and rights, the resources that are parts of others, and the provider's own settings.

use anyhow::Context as _;
use dunlin_model::vm::VmPhase;
use dunlin_tests::fleet::guest_dir;
use dunlin_tests::tofu::Tofu;
use dunlin_tests::{Fleet, FleetOptions, pool};

use super::{count, resource, simulated, vm};
use crate::python::{PASSWORD, Python};

/// The resources of one tenant in the manual's example.
const TENANT_RESOURCES: usize = 10;

/// Writes to the volume of the guest, and leaves the data in its cache. Closing the device would flush them.
fn write_unsynced(fleet: &Fleet, vm: &str, text: &str) -> anyhow::Result<()> {
    fleet.wait_output(vm, "\ntick ")?;
    fleet.until_in_guest(vm, "[ -b /dev/vdb ]")?;
    let mount = "echo 0 >/proc/sys/vm/dirty_writeback_centisecs; mke2fs -q /dev/vdb; mkdir /m; mount -t ext4 /dev/vdb /m";
    fleet.in_guest(vm, &format!("{mount} && sync && echo {text} >/m/order")).map(drop)
}

fn is_on_a_volume(pool: &std::path::Path, text: &str) -> anyhow::Result<bool> {
    let mut grep = std::process::Command::new("grep");
    Ok(grep.args(["-rqa", "--include=volume.*", text]).arg(pool.join("volumes")).status()?.success())
}

#[test]
fn two_tenants_with_equal_names_are_set_up_from_nothing() -> anyhow::Result<()> {
    let mut examples = include_str!("../../../../docs/terraform.md")
        .split("```")
        .filter_map(|part| part.strip_prefix("hcl\n"));
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    let (folder, tofu) = (pool::share(&fleet, "nas", 2)?, Tofu::init(&fleet)?);
    std::fs::create_dir(tofu.file("tenant"))?;
    std::fs::write(tofu.file("tenant/main.tf"), examples.nth(1).context("no example of a tenant")?)?;
    let config = resource(
        "image",
        "debian",
        &format!("source = {:?}", guest_dir()?.join("boot.qcow2").display().to_string()),
    ) + r#"module "tenant" {; source = "./tenant"; for_each = toset(["shop", "bank"]); name = each.key; image = dunlin_image.debian.name; }
        output "token" {; value = module.tenant["bank"].token; sensitive = true; }"#;
    tofu.write(&config)?;
    tofu.ok("init")?;
    let output = tofu.apply(&config, [1 + 2 * TENANT_RESOURCES, 0, 0])?;
    assert!(!output.contains("dlt_"), "{output}");
    let mut as_bank = fleet.command(&["vm", "show", "web", "-o", "json"])?;
    let seen = as_bank.env("DUNLIN_API_TOKEN", tofu.ok("output -raw token")?).output()?.stdout;
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&seen)?["spec"]["project"], "bank");
    for vm in ["shop/web", "bank/web"] {
        fleet.wait_output(vm, "\ntick ")?;
        fleet.line(&format!("vm migrate {vm} --wait"))?;
    }
    tofu.plans_nothing()?;

    write_unsynced(&fleet, "bank/web", "ORDER-42")?;
    assert!(!is_on_a_volume(&folder, "ORDER-42")?);
    let others = fleet.vm("shop/web")?.status.incarnation;
    let output = tofu.ok(r#"apply -auto-approve -replace=module.tenant["bank"].dunlin_vm.web"#)?;
    assert!(output.contains("restarts the VM") && is_on_a_volume(&folder, "ORDER-42")?, "{output}");
    assert_eq!(
        (fleet.vm("bank/web")?.spec.disks.len(), fleet.vm("shop/web")?.status.incarnation),
        (2, others)
    );
    tofu.plans_nothing()?;
    tofu.ok("destroy -auto-approve")?;
    assert_eq!((count(&fleet, "vm")?, count(&fleet, "project")?), (0, 1));
    Ok(())
}

#[test]
fn a_replaced_vm_keeps_its_floating_address() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    fleet.line("network create blue --subnet 10.90.0.0/24")?;
    fleet.line("cluster set --floating-range 192.0.2.1-192.0.2.9")?;
    let nic =
        r#"power = "stopped"; nic {; network = "blue"; floating = dunlin_floating_address.www.address; }"#;
    let config = |address: &str| resource("floating_address", "www", address) + &vm("web", nic);
    tofu.apply(&config(""), [2, 0, 0])?;
    tofu.ok("destroy -auto-approve -target=dunlin_vm.web")?;
    fleet.line("vm create other --driver test --nic network=blue,floating=auto")?;
    tofu.apply(&config(""), [1, 0, 0])?;
    assert_eq!(fleet.vm("web")?.status.ports[0].floating, Some([192, 0, 2, 1].into()));
    tofu.apply(&config(r#"address = "192.0.2.7""#), [1, 1, 1])?;
    assert_eq!(fleet.vm("web")?.status.ports[0].floating, Some([192, 0, 2, 7].into()));
    tofu.plans_nothing()
}

#[test]
fn a_floating_address_is_never_left_on_no_vm() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    fleet.line("network create blue --subnet 10.90.0.0/24")?;
    fleet.line("cluster set --floating-range 192.0.2.1-192.0.2.9")?;
    let config = |first: &str, holder: u8| {
        format!(
            r#"resource "dunlin_vm" "v" {{; count = 2; name = ["{first}", "db"][count.index]; driver = "test"; mem_mib = 64
            power = "stopped"; lifecycle {{ create_before_destroy = true }}
            nic {{; network = "blue"; floating = count.index == {holder} ? "192.0.2.1" : null; }}; }};"#
        )
    };
    tofu.apply(&config("blue", 0), [2, 0, 0])?;
    tofu.refuses(&config("blue", 1), &["release it in one apply"])?;
    tofu.write(&config("web", 0))?;
    tofu.ok("apply -auto-approve -replace=dunlin_vm.v[0]")?;
    assert_eq!(fleet.vm("web")?.status.ports[0].floating, Some([192, 0, 2, 1].into()));
    tofu.plans_nothing()
}

#[test]
fn a_vm_whose_replacement_fails_gets_its_address_and_volume_back() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    pool::share(&fleet, "nas", 1)?;
    fleet.line("network create blue --subnet 10.90.0.0/24")?;
    fleet.line("cluster set --floating-range 192.0.2.1-192.0.2.9")?;
    let config = |name: &str, power: &str| {
        format!(
            r#"resource "dunlin_vm" "v" {{; name = "{name}"; driver = "test"; mem_mib = 64; cpus = 200; power = "{power}"
            lifecycle {{ create_before_destroy = true }}; timeouts {{ create = "2s" }}; nic {{; network = "blue"; floating = "192.0.2.1"; }}; }};"#
        ) + &resource("volume", "data", r#"pool = "nas"; size_mib = 8"#)
            + &resource(
                "volume_attachment",
                "data",
                "vm_uid = dunlin_vm.v.uid; volume_uid = dunlin_volume.data.uid",
            )
    };
    let has_both =
        |name| fleet.vm(name).map(|vm| vm.status.ports[0].floating.is_some() && vm.spec.disks.len() == 1);
    // The first has the name of the old VM, and the second fits on no host.
    for (name, power) in [("old", "stopped"), ("huge", "running")] {
        tofu.write(&config("old", "stopped"))?;
        tofu.ok("apply -auto-approve")?;
        tofu.write(&config(name, power))?;
        let failure =
            tofu.ok("apply -auto-approve -replace=dunlin_vm.v").expect_err("the replacement cannot run");
        assert!(has_both("old")? && format!("{failure:#}").contains("back on the old VM"), "{failure:#}");
    }
    fleet.line("volume detach data")?;
    for name in ["new", "newer"] {
        tofu.write(&config(name, "stopped"))?;
        tofu.ok("apply -auto-approve")?;
        assert!(has_both(name)? && count(&fleet, "vm")? == 1);
        tofu.ok("taint dunlin_vm.v")?;
    }
    Ok(())
}

#[test]
fn a_rule_stays_while_a_resource_or_a_vm_needs_it() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    fleet.line("network create blue --subnet 10.90.0.0/24")?;
    let config = |name: &str, copies: u8| {
        format!(
            r#"resource "dunlin_security_group" "g" {{; count = 2; name = ["{name}", "db"][count.index]; }}
            resource "dunlin_security_group_rule" "r" {{; count = 2 * {copies}
            security_group_uid = dunlin_security_group.g[count.index % 2].uid; group = dunlin_security_group.g[1 - count.index % 2].name; }};"#
        ) + &vm(
            "web",
            r#"power = "stopped"; nic {; network = "blue"; groups = sort(dunlin_security_group.g[*].name); }"#,
        )
    };
    let peer =
        || anyhow::Ok(fleet.json(&["security-group", "show", "front"])?["spec"]["rules"][0]["group"].clone());
    tofu.apply(&config("front", 2), [7, 0, 0])?;
    tofu.apply(&config("front", 1), [0, 0, 2])?;
    assert_eq!(peer()?, "db");
    tofu.write(&config("other", 1))?;
    tofu.ok("plan -out=saved")?;
    tofu.write(&config("front", 1))?;
    tofu.plans_nothing()?;
    assert!(tofu.ok("apply saved").is_err(), "the group is in use");
    assert_eq!(fleet.json(&["security-group", "show", "db"])?["spec"]["rules"][0]["group"], "front");
    assert_eq!(peer()?, "db");
    tofu.ok("apply -auto-approve")?;
    tofu.plans_nothing()?;
    tofu.apply("", [0, 0, 5]).map(drop)
}

#[test]
fn other_plans_do_not_change_what_a_saved_plan_does_with_rules() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    let group = resource("security_group", "web", "");
    let both = group.clone()
        + r#"resource "dunlin_security_group_rule" "ssh" {; protocol = "tcp"; ports = "22"
        security_group_uid = dunlin_security_group.web.uid; };"#;
    let has_rule =
        || anyhow::Ok(fleet.json(&["security-group", "show", "web"])?["spec"]["rules"][0].is_object());
    tofu.apply(&both, [2, 0, 0])?;
    fleet.line("vm create member --driver test --nic network=default,groups=web")?;
    tofu.write(&group)?;
    tofu.ok("plan -out=saved")?;
    tofu.ok("plan -destroy")?;
    tofu.ok("apply saved")?;
    assert!(!has_rule()?, "the group stays, so its rule goes");

    tofu.apply(&both, [1, 0, 0])?;
    tofu.ok("plan -destroy -out=saved")?;
    tofu.plans_nothing()?;
    assert!(tofu.ok("apply saved").is_err(), "the group is in use");
    assert!(has_rule()?, "the VM is still in the group");
    Ok(())
}

#[test]
fn a_paused_guest_writes_its_volume_before_it_is_deleted() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    let (folder, tofu) = (pool::share(&fleet, "nas", 1)?, Tofu::init(&fleet)?);
    fleet.line(&format!("image import boot {}", guest_dir()?.join("boot.qcow2").display()))?;
    fleet.line("volume create data --pool nas --size 16M")?;
    let body =
        r#"mem_mib = 128; disk {; name = "a"; image = "boot"; }; disk {; name = "b"; volume = "data"; }"#;
    tofu.apply(&resource("vm", "db", body), [1, 0, 0])?;
    write_unsynced(&fleet, "db", "ORDER-42")?;
    fleet.line("vm pause db --wait")?;
    assert!(!is_on_a_volume(&folder, "ORDER-42")?);
    tofu.apply("", [0, 0, 1])?;
    assert!(is_on_a_volume(&folder, "ORDER-42")?);
    Ok(())
}

#[test]
fn groups_name_each_other_and_a_volume_changes_its_vm_in_one_apply() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    pool::share(&fleet, "nas", 1)?;
    let rule = |group: &str, peer: &str| {
        let body = format!(
            "security_group_uid = dunlin_security_group.{group}.uid; group = dunlin_security_group.{peer}.name"
        );
        format!(r#"resource "dunlin_security_group_rule" "{group}" {{; {body}; }};"#)
    };
    let config = |holder: &str, number: u8| {
        [
            resource("security_group", "a", &format!(r#"rule {{; protocol = "tcp"; ports = {number}; }}"#)),
            resource("security_group", "b", "") + &rule("a", "b") + &rule("b", "a"),
            vm("a", &format!("title = {number}")) + &vm("b", ""),
            resource("volume", "data", r#"pool = "nas"; size_mib = 8"#),
            resource(
                "volume_attachment",
                "data",
                &format!("vm_uid = dunlin_vm.{holder}.uid; volume_uid = dunlin_volume.data.uid"),
            ),
            resource(
                "backup_schedule",
                "often",
                &format!(r#"pool = "nas"; vms = "none"; every_h = {number}; lifecycle {{ create_before_destroy = true }}"#),
            ),
        ]
        .concat()
    };
    tofu.apply(&config("a", 1), [9, 0, 0])?;
    tofu.apply(&config("a", 2), [0, 3, 0])?;
    assert_eq!(fleet.json(&["security-group", "show", "a"])?["spec"]["rules"][1]["group"], "b");
    tofu.ok("apply -auto-approve -replace=dunlin_backup_schedule.often")?;
    tofu.apply(&config("b", 2), [1, 0, 1])?;
    let (a, b) = (fleet.vm("a")?, fleet.vm("b")?);
    assert_eq!((a.spec.disks.len(), a.status.phase, b.spec.disks.len()), (0, VmPhase::Running, 1));

    fleet.line("volume detach data --wait")?;
    tofu.ok("state rm dunlin_backup_schedule.often dunlin_security_group_rule.a")?;
    tofu.refuses(&config("b", 3), &["often already exists"])?;
    tofu.write(&config("b", 2))?;
    tofu.ok("import dunlin_backup_schedule.often nas/often")?;
    tofu.apply(&config("b", 2), [2, 0, 0])?;
    tofu.apply("", [0, 0, 9])?;
    assert!(fleet.json(&["pool", "show", "nas"])?["spec"]["schedules"].is_null());
    Ok(())
}

#[test]
fn a_second_provider_block_builds_on_the_first() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    fleet.line("vm create gold --driver test --cpus 2")?;
    fleet.line("template create gold --vm gold")?;
    let config = r#"provider "dunlin" {; alias = "bank"; project = dunlin_project.bank.name; };"#.to_owned()
        + &resource("project", "bank", "")
        + &resource("network", "office", r#"subnet = "10.90.0.0/24""#)
        + &vm(
            "web",
            r#"provider = dunlin.bank; template = "gold"; nic { network = dunlin_network.office.name }"#,
        );
    tofu.apply(&config, [3, 0, 0])?;
    assert_eq!(fleet.vm("bank/web")?.spec.cpus, 2);
    let binding = resource("binding", "all", r#"provider = dunlin.bank; role = "admin"; groups = ["bank"]"#);
    tofu.refuses(&(config + &binding), &["whole cluster"])
}

#[test]
fn a_user_gets_a_password_and_a_read_only_token_plans() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    let config = |password: &str| {
        resource("user", "ci", &format!("password = {password:?}"))
            + &resource("role", "reader", r#"rule {; verbs = ["read"]; any_kind = true; }"#)
            + &resource("binding", "ci", "role = dunlin_role.reader.name; users = [dunlin_user.ci.name]")
            + &vm("web", "")
    };
    assert!(!tofu.apply(&config(PASSWORD), [4, 0, 0])?.contains(PASSWORD));
    assert!(fleet.json(&["user", "show", "ci"])?["status"]["password_set"].is_string());
    tofu.fails(&config("short"), "password")?;
    tofu.apply(&config(PASSWORD), [0, 0, 0])?;

    let provider =
        format!(r#"provider "dunlin" {{ token = {:?} }};"#, fleet.line("api-token create plan --user ci")?);
    let larger = provider + &config(PASSWORD).replace("mem_mib = 64", "mem_mib = 96") + &vm("db", "");
    tofu.write(&larger)?;
    let plan = tofu.ok("plan")?;
    assert!(plan.contains("1 to add, 1 to change") && plan.contains("has not checked"), "{plan}");
    tofu.fails(&larger, "not allowed")
}

#[test]
fn the_provider_connects_as_the_other_clients_do() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    let program = tofu.command("version");
    Python::install()?.run(
        &fleet,
        "connecting.py",
        &[("TOFU", program.get_program().as_ref()), ("TOFU_DIR", &tofu.file(""))],
    )
}
