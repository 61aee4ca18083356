//! The real OpenTofu against simulated hosts.

mod data;
mod failures;
mod guests;
mod interruptions;
mod tenants;

use anyhow::Context as _;
use dunlin_model::vm::VmPhase;
use dunlin_tests::tofu::Tofu;
use dunlin_tests::{Fleet, FleetOptions, fleet, pool};

fn simulated(controllers: u8) -> anyhow::Result<(Fleet, Tofu)> {
    let fleet = Fleet::start(FleetOptions { controllers, hosts: 1, drivers: "test" })?;
    let tofu = Tofu::init(&fleet)?;
    Ok((fleet, tofu))
}

fn resource(kind: &str, name: &str, body: &str) -> String {
    format!(r#"resource "dunlin_{kind}" "{name}" {{; name = "{name}"; {body}; }};"#)
}

fn vm(name: &str, body: &str) -> String {
    resource("vm", name, &format!(r#"driver = "test"; mem_mib = 64; {body}"#))
}

fn disk(name: &str, mib: u64) -> String {
    format!(r#"disk {{; name = "{name}"; empty_mib = {mib}; }};"#)
}

fn count(fleet: &Fleet, noun: &str) -> anyhow::Result<usize> {
    Ok(fleet.json(&[noun, "list"])?["items"].as_array().context("no list")?.len())
}

#[test]
fn hardware_changes_in_place_and_nics_keep_their_addresses() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    let (nat, managed) = ("nic {};", r#"nic { network = "default" };"#);
    tofu.apply(&vm("web", &format!("{} {managed}", disk("a", 8))), [1, 0, 0])?;
    let first = fleet.vm("web")?;
    let larger = vm(
        "web",
        &format!("cpus = 2; allow_reboot = true; {} {} {nat} {managed}", disk("b", 4), disk("a", 16)),
    );
    tofu.apply(&larger.replace("mem_mib = 64", "mem_mib = 128"), [0, 1, 0])?;
    let second = fleet.vm("web")?;
    assert_eq!((second.spec.cpus, second.spec.mem_mib, second.spec.disks[1].asked_mib()), (2, 128, Some(16)));
    assert!(second.status.pending.is_empty() && second.spec.nics[0].mac != first.spec.nics[0].mac);
    tofu.refuses(&vm("web", &disk("a", 8)), &["cannot shrink"])?;

    let stopped = vm("web", &format!(r#"power = "stopped"; {} {managed}"#, disk("a", 16)));
    tofu.apply(&stopped.replace(r#"= "web""#, r#"= "shop""#), [0, 1, 0])?;
    let last = fleet.vm("shop")?;
    assert_eq!(
        (last.metadata.uid, last.spec.cpus, last.status.phase),
        (first.metadata.uid, 1, VmPhase::Stopped)
    );
    assert_eq!((&last.spec.nics, &last.status.ports), (&first.spec.nics, &first.status.ports));

    fleet.line("vm set shop --disk-size a=32")?;
    assert!(tofu.ok("plan")?.contains("cannot undo"));
    tofu.ok("destroy -auto-approve").map(drop)
}

#[test]
fn only_changes_of_configured_fields_are_drift() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    let config = resource("security_group", "web", r#"rule {; protocol = "tcp"; ports = "443, 80"; }"#)
        + &vm(
            "web",
            r#"title = "shop"; arch = "amd64"; tpm = false; labels = {}; nic { mac = "52:54:00:AA:BB:CC" }"#,
        );
    tofu.apply(&config, [2, 0, 0])?;
    fleet.line("vm set web --autostart --label dunlin.dev/own=1")?;
    tofu.plans_nothing()?;
    fleet.line("vm set web --title other")?;
    fleet.line("security-group allow web tcp/2323")?;
    tofu.apply(&config, [0, 2, 0])?;
    let web = fleet.vm("web")?;
    assert!(web.spec.autostart && web.spec.title == "shop");
    assert!(fleet.json(&["security-group", "show", "web"])?["spec"]["rules"][1].is_null());
    fleet.line("vm delete web")?;
    tofu.apply(&config, [1, 0, 0]).map(drop)
}

#[test]
fn user_data_is_secret_and_changes_without_drift() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    let config = |password, more| {
        vm("web", &format!(r##"cloud_init {{ user_data = "#cloud-config\npassword: {password}" }}; {more}"##))
    };
    let output =
        tofu.apply(&config("hunter2", ""), [1, 0, 0])? + &tofu.apply(&config("hunter3", ""), [0, 1, 0])?;
    assert!(
        !output.contains("hunter") && output.contains("next start") && output.contains("first boot"),
        "{output}"
    );
    tofu.apply(&config("hunter3", r#"title = "shop""#), [0, 1, 0])?;
    let waiting = fleet.vm("web")?;
    assert!(waiting.spec.next.is_some() && waiting.spec.title == "shop");
    assert!(tofu.apply(&config("hunter3", "allow_reboot = true"), [0, 1, 0])?.contains("reboots the VM"));
    assert!(fleet.vm("web")?.spec.next.is_none());
    Ok(())
}

#[test]
fn mistakes_show_in_the_plan() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    fleet.line("vm create theirs --driver test")?;
    fleet.line("project create small --vcpus 1")?;
    let invalid = [
        vm("a", "cpus = 0"),
        vm("b", "nic { group = [] }"),
        vm("c", r#"disk {; name = "a"; image = "i"; empty_mib = 1; }"#),
    ];
    tofu.refuses(&invalid.concat(), &["cpus: ", "Unsupported argument", "cannot be combined"])?;
    let refused = [
        vm("theirs", ""),
        vm("twin", "count = 2"),
        vm("a", r#"disk {; name = "a"; image = "nope"; }"#),
        vm("b", r#"nic { network = "nope" }"#),
        vm("c", r#"project = "small"; cpus = 2"#),
    ];
    tofu.refuses(
        &refused.concat(),
        &["already exists", "is called twin", "no image", "no network nope", "may have 1"],
    )?;
    tofu.write(&vm("a", r#"wait_for_start = false; placement { host_labels = { gpu = "yes" } }"#))?;
    assert!(tofu.ok("plan")?.contains("No host can run"));
    assert_eq!(count(&fleet, "vm")?, 1);
    tofu.ok("apply -auto-approve")?;
    assert_eq!(fleet.vm("a")?.status.phase, VmPhase::Pending);
    Ok(())
}

#[test]
fn every_kind_is_created_in_one_plan_imported_and_replaced() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    pool::share(&fleet, "nas", 1)?;
    let source = format!("source = {:?}", fleet::guest_dir()?.join("disk.qcow2").display().to_string());
    let machine = r#"driver = "test"; mem_mib = 64; cpus = 1; title = terraform_data.title.output
        disk {; name = "a"; image = dunlin_image.it.name; }; disk {; name = "b"; volume = dunlin_volume.it.name; }
        nic {; network = dunlin_network.it.id; groups = [dunlin_security_group.it.name]; }"#;
    let kinds = [
        ("image", source.as_str()),
        ("volume", r#"pool = "nas"; size_mib = 8"#),
        ("network", r#"subnet = "10.90.0.0/24""#),
        ("security_group", r#"rule { group = "it" }"#),
        ("vm", machine),
    ];
    let config = resource("project", "it", "quota { vms = 1 }")
        + r#"resource "terraform_data" "title" { input = "shop" };"#
        + &kinds
            .map(|(kind, body)| resource(kind, "it", &format!("project = dunlin_project.it.name; {body}")))
            .concat();
    tofu.apply(&config, [7, 0, 0])?;

    let addresses: Vec<_> = kinds
        .iter()
        .map(|(kind, _)| *kind)
        .chain(["project"])
        .map(|kind| format!("dunlin_{kind}.it"))
        .collect();
    let imports = addresses
        .iter()
        .map(|to| format!(r#"import {{; to = {to}; id = "it"; }};"#))
        .collect::<Vec<_>>()
        .concat();
    let generated = Tofu::init(&fleet)?;
    generated.write(&imports)?;
    generated.ok("plan -generate-config-out=generated.tf")?;
    generated.apply(&imports, [0, 0, 0])?;
    tofu.ok(&format!("state rm {}", addresses.join(" ")))?;
    tofu.apply(&(imports + &config), [0, 0, 0])?;

    let data = r#"data "dunlin_vms" "all" {}; data "dunlin_vm" "it" { name = data.dunlin_vms.all.names[0] }
        data "dunlin_host" "it" { name = data.dunlin_vm.it.status.host_name }; data "dunlin_pool" "it" { name = "nas" }
        output "found" { value = [data.dunlin_vm.it, data.dunlin_host.it.name] }"#;
    tofu.write(&(config.clone() + data))?;
    assert!(tofu.ok("plan")?.contains("10.90.0.2"));
    tofu.refuses(&config.replace("size_mib = 8", r#"size_mib = 8; format = "vmdk""#), &["qcow2 or raw"])?;

    let config =
        config.replace("dunlin_image.it", "dunlin_image.new").replace("size_mib = 8", "size_mib = 16")
            + &resource("image", "new", &source);
    tofu.apply(&config, [2, 1, 1])?;
    tofu.ok("taint dunlin_vm.it")?;
    tofu.apply(&config, [1, 0, 1])?;
    tofu.apply("", [0, 0, 8]).map(drop)
}

#[test]
fn a_group_goes_with_its_last_use_and_blocks_may_be_unknown() -> anyhow::Result<()> {
    let (_fleet, tofu) = simulated(1)?;
    let group = resource("security_group", "web", "lifecycle { create_before_destroy = true }");
    let config = |disks: &str, groups: &str| {
        let blocks = r#"dynamic "disk" {; for_each = terraform_data.disks.output; content {; name = disk.value; empty_mib = 4; }; }"#;
        format!(r#"resource "terraform_data" "disks" {{ input = split(",", "{disks}") }};"#)
            + &vm("web", &format!(r#"{blocks}; nic {{; network = "default"; groups = [{groups}]; }}"#))
    };
    tofu.apply(&(config("a", "dunlin_security_group.web.id") + &group), [3, 0, 0])?;
    tofu.apply(&config("b,a", ""), [0, 2, 1])?;
    tofu.refuses(&config("b,a", r#""nope""#), &["no security group nope"])?;
    tofu.ok("destroy -auto-approve -refresh=false").map(drop)
}

#[test]
fn a_member_needs_only_a_token() -> anyhow::Result<()> {
    let (fleet, mut tofu) = simulated(1)?;
    for line in [
        "cluster set --project-range 10.128.0.0/12",
        "project create shop --networks 1",
        "user create dev --no-password",
        "binding create dev --role operator --user dev --project shop",
        "vm create web --driver test",
        "security-group create web",
    ] {
        fleet.line(line)?;
    }
    let (token, endpoints) = (fleet.line("api-token create dev --user dev")?, fleet.endpoints()?);
    let authority = &fleet.json(&["ca", "show"])?["authorities"][0]["fingerprint"];
    tofu.contexts = tofu.file("none.yaml");
    let provider = format!(
        r#"provider "dunlin" {{; endpoints = {endpoints:?}; authority = {authority}; token = {token:?}; }};"#
    );
    let config = |body| {
        provider.clone()
            + &vm("web", body)
            + &resource("security_group", "web", "")
            + &resource("network", "own", "")
    };
    tofu.refuses(&(config("") + &resource("project", "own", "")), &["not allowed"])?;
    tofu.refuses(&config("").replace(token.trim(), ""), &["token: is empty"])?;
    tofu.refuses(&(provider.clone() + &vm("db", r#"project = "default""#)), &["works in shop"])?;
    tofu.apply(&config(""), [3, 0, 0])?;
    assert_eq!(fleet.json(&["network", "show", "own"])?["spec"]["subnet"], "10.128.0.0/24");
    tofu.apply(&config(r#"title = "ours""#), [0, 1, 0])?;
    assert_eq!(fleet.vm("shop/web")?.spec.title, "ours");
    tofu.apply(&provider, [0, 0, 3])?;
    assert_eq!((count(&fleet, "vm")?, fleet.vm("web")?.spec.title.as_str()), (1, ""));
    Ok(())
}

#[test]
fn the_lock_file_survives_another_program() -> anyhow::Result<()> {
    let (_fleet, tofu) = simulated(1)?;
    dunlin_terraform::install(&tofu.file(""), "/bin/true".as_ref())?;
    std::fs::remove_dir_all(tofu.file(".terraform"))?;
    tofu.ok("init -lockfile=readonly").map(drop)
}
