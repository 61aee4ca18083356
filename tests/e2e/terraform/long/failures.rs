//! Applies that fail, and what they leave in the state.

use dunlin_tests::fleet::guest_dir;

use super::{simulated, vm};

#[test]
fn a_replacement_that_cannot_be_made_leaves_the_vm_in_the_state() -> anyhow::Result<()> {
    let (fleet, tofu) = simulated(1)?;
    for image in ["v1", "v2"] {
        fleet.line(&format!("image import {image} {}", guest_dir()?.join("disk.qcow2").display()))?;
    }
    let first =
        vm("web", r#"disk {; name = "a"; image = "v1"; }; lifecycle { create_before_destroy = true }"#);
    tofu.apply(&first, [1, 0, 0])?;
    tofu.fails(&first.replace("v1", "v2"), "give the replacement a new name")?;
    tofu.apply(&first, [0, 0, 0])?;

    let unknown = r#"resource "terraform_data" "disks" { input = { a = "v2" } };"#.to_owned()
        + &vm(
            "web",
            r#"dynamic "disk" {; for_each = terraform_data.disks.output; content {; name = disk.key; image = disk.value; }; }"#,
        );
    tofu.fails(&unknown, "another plan and apply")?;
    tofu.apply(&unknown, [1, 0, 1]).map(drop)
}

#[test]
fn a_vm_that_does_not_start_in_its_time_can_be_destroyed() -> anyhow::Result<()> {
    let (_fleet, tofu) = simulated(1)?;
    let config = vm("web", r#"placement { host_labels = { gpu = "yes" } }; timeouts { create = "1s" }"#);
    tofu.refuses(&config.replace("1s", "1"), &["timeouts.create"])?;
    tofu.fails(&config, " 1 s")?;
    tofu.apply("", [0, 0, 1]).map(drop)
}
