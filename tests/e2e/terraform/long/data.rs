//! Changes that must not cost data.

use std::process::Command;

use dunlin_tests::tofu::Tofu;
use dunlin_tests::{Fleet, FleetOptions, fleet, pool};

use super::{disk, resource, simulated, vm};

#[test]
fn the_restored_copy_of_a_volume_is_not_replaced_by_the_volume() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    pool::share(&fleet, "nas", 1)?;
    let config = ["a", "b"].map(|name| resource("volume", name, r#"pool = "nas"; size_mib = 8"#)).concat()
        + &vm("a", r#"disk {; name = "data"; volume = dunlin_volume.a.name; }"#)
        + &vm("b", "")
        + &resource(
            "volume_attachment",
            "data",
            "vm_uid = dunlin_vm.b.uid; volume_uid = dunlin_volume.b.uid",
        );
    tofu.apply(&config, [5, 0, 0])?;
    for name in ["a", "b"] {
        tofu.ok(&format!("plan -destroy -target=dunlin_vm.{name} -out=saved"))?;
        for verb in ["destroy", "start", "backup --to nas", "destroy", "restore --backup latest --start"] {
            fleet.line(&format!("vm {verb} {name} --wait"))?;
        }
        for line in
            ["apply saved", "plan -replace=dunlin_vm.VM", "destroy -auto-approve -target=dunlin_vm.VM"]
        {
            let refusal = tofu.ok(&line.replace("VM", name)).expect_err("the copy would be lost");
            assert!(format!("{refusal:#}").contains("replacement"), "{line}: {refusal:#}");
        }
        assert_eq!(fleet.vm(name)?.spec.disks.len(), 1);
    }
    assert!(tofu.ok("plan")?.contains("The volume is not attached"));
    tofu.ok("taint dunlin_vm.a")?;
    tofu.refuses(&config, &["restored copy"])?;
    for name in ["a", "b"] {
        fleet.line(&format!("vm set {name} --remove-disk {} --wait", fleet.vm(name)?.spec.disks[0].name))?;
        tofu.ok(&format!("apply -auto-approve -replace=dunlin_vm.{name}"))?;
        assert!(fleet.vm(name)?.spec.disks[0].volume().is_some());
    }
    Ok(())
}

#[test]
fn a_restored_vm_has_no_drift_and_can_grow() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    pool::share(&fleet, "nas", 1)?;
    tofu.apply(&vm("web", &disk("vda", 8)), [1, 0, 0])?;
    for line in
        ["vm backup web --to nas --wait", "vm destroy web --wait", "vm restore web --backup latest --wait"]
    {
        fleet.line(line)?;
    }
    let restored = fleet.vm("web")?.spec.disks[0].clone();
    tofu.plans_nothing()?;
    tofu.apply(&vm("web", &disk("vda", 16)), [0, 1, 0])?;
    assert_eq!(fleet.vm("web")?.spec.disks, [restored.sized(Some(16))]);
    Ok(())
}

#[test]
fn a_newer_template_leaves_a_pinned_or_imported_vm_alone() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    let tofu = Tofu::init(&fleet)?;
    fleet.line("vm create gold --mem-mib 64 --disk empty=8 --nic user --start --wait")?;
    fleet.line("template create gold --vm gold")?;
    let config = |template: &str| resource("vm", "web", &format!("template = {template:?}"));
    tofu.apply(&config("gold"), [1, 0, 0])?;
    let made = fleet.vm("web")?.spec;
    fleet.line("template create gold --vm gold")?;
    tofu.apply(&config("gold:1"), [0, 1, 0])?;
    tofu.ok("state rm dunlin_vm.web")?;
    tofu.ok("import dunlin_vm.web web")?;
    tofu.apply(&config("gold"), [0, 1, 0])?;
    assert_eq!(fleet.vm("web")?.spec, made);

    fleet.line("vm set web --protect")?;
    [config("gold:2"), String::new()]
        .iter()
        .try_for_each(|config| tofu.refuses(config, &["cannot be deleted"]))
}

#[test]
fn other_spellings_and_other_clusters_replace_nothing() -> anyhow::Result<()> {
    let (_fleet, mut tofu) = simulated(1)?;
    std::fs::copy(fleet::guest_dir()?.join("disk.qcow2"), tofu.file("disk"))?;
    let config = |source: &str, more: &str| {
        resource("image", "base", &format!("source = {source:?}"))
            + &resource("volume", "data", &format!(r#"pool = "local"; size_mib = 8; {more}"#))
    };
    tofu.write(&config("disk", ""))?;
    tofu.ok("apply -auto-approve")?;
    let refusal = tofu.ok("plan -state=second.tfstate").expect_err("the objects are in the first state");
    assert!(format!("{refusal:#}").contains("already exists"), "{refusal:#}");
    tofu.refuses(&config("disk", "").replace(r#""data" {"#, r#""moved" {"#), &["already exists"])?;
    tofu.apply(&config("./disk", "sector_bytes = 512"), [0, 2, 0])?;
    let (_other_fleet, other) = simulated(1)?;
    tofu.contexts = other.contexts;
    tofu.refuses(&config("disk", ""), &["in another cluster"])
}

#[test]
fn a_volume_stays_in_the_state_when_virsh_replaces_its_data() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    pool::share(&fleet, "nas", 1)?;
    let config = resource("volume", "data", r#"pool = "nas"; size_mib = 8"#);
    tofu.apply(&config, [1, 0, 0])?;
    let uri = fleet.line("libvirt uri --transport unix")?;
    for script in ["vol-upload data main.tf nas; vol-wipe data nas", "vol-upload data main.tf nas"] {
        let mut virsh = Command::new("virsh");
        virsh.current_dir(tofu.file("")).args(["--connect", uri.trim(), script]);
        assert!(virsh.status()?.success(), "{script}");
        tofu.apply(&config, [0, 0, 0])?;
    }
    fleet.line("volume delete data")?;
    fleet.line("volume create data --pool nas --size 8M")?;
    tofu.refuses(&config, &["already exists"])
}

#[test]
fn a_replacement_does_not_leave_its_project_unasked() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    fleet.line("project create shop")?;
    tofu.apply(&vm("web", r#"project = "shop""#), [1, 0, 0])?;
    tofu.apply(&vm("web", ""), [0, 0, 0])?;
    let refusal = tofu.ok("plan -replace dunlin_vm.web").expect_err("the admin works in default");
    assert!(format!("{refusal:#}").contains("would leave shop"), "{refusal:#}");
    Ok(())
}
