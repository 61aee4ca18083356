//! Tests names that several projects use.

use std::process::Command;

use serde_json::json;

use super::{User, cluster, users};

const STACK: &str = "
kind: SecurityGroup
metadata: {name: ssh}
spec: {rules: [{group: ssh}]}
---
kind: Volume
metadata: {name: data}
spec: {pool: share, size_mib: 8}
---
kind: Vm
metadata: {name: web}
spec:
  driver: test
  mem_mib: 64
  nics: [{network: {network: blue}, groups: [ssh]}]
  disks: [{name: vda, source: {volume: data}}]
";

#[test]
fn two_members_apply_the_same_file() -> anyhow::Result<()> {
    let fleet = cluster(3, "test")?;
    let [admin, shop, bank] = users(&fleet)?;
    admin.ok("network create blue --subnet 10.90.0.0/24")?;
    std::fs::write(fleet.scratch().join("stack.yaml"), STACK)?;
    shop.ok("apply -f stack.yaml --dry-run")?;
    assert_eq!(shop.ok("apply -f stack.yaml")?, bank.ok("apply -f stack.yaml")?);
    for (member, project) in [(&shop, "shop"), (&bank, "bank")] {
        for (noun, name) in [("vm", "web"), ("volume", "data"), ("security-group", "ssh")] {
            assert_eq!(member.names(&format!("{noun} list"))?, [name]);
            assert_eq!(member.project_of(noun, name)?, project);
            assert_eq!(admin.project_of(noun, &format!("{project}/{name}"))?, project);
            assert_eq!(admin.names(&format!("{noun} list --project {project}"))?, [name]);
        }
        assert_eq!(member.names("api-token list")?, ["ci"]);
        assert_eq!(member.json("vm show web")?["spec"]["disks"][0]["source"]["volume"], "data");
        member.ok("diff -f stack.yaml")?;
        member.refused("vm create web --driver test", "already_exists")?;
        member.refused("volume create data --pool share --size 1", "already_exists")?;
        member.refused("security-group delete ssh", "in_use")?;
    }
    assert_eq!(admin.json("vm show bank/web")?["status"]["ports"][0]["groups"], json!(["bank.ssh"]));
    bank.refused("vm show shop/web", "not_found")?;
    bank.refused("vm list -n shop", "not_found")?;
    let audit = admin.ok("audit list -n bank --vm web")?;
    assert!(audit.contains("create") && !audit.contains("shop"), "{audit}");
    admin.ok("volume detach data --vm bank/web")?;
    admin.ok("volume attach bank/share/data --vm bank/web")?;
    virsh_has_short_names(&admin)?;
    disks_keep_their_volumes(&admin, &shop, &bank)?;
    members_do_not_redirect_an_admin(&admin, &shop, &bank)?;
    bank.ok("api-token delete ci")?;
    bank.refused("whoami", "revoked")?;
    shop.ok("whoami").map(drop)
}

fn disks_keep_their_volumes(admin: &User<'_>, shop: &User<'_>, bank: &User<'_>) -> anyhow::Result<()> {
    for member in [shop, bank] {
        member.ok("volume create logs --pool share --size 1")?;
    }
    shop.ok("vm create mover --driver test --disk volume=logs,pool=share --start --wait")?;
    shop.ok("vm destroy mover --wait")?;
    admin.refused("vm set mover --project bank", "another volume called logs")?;
    shop.ok("snapshot create mover before --wait")?;
    shop.ok("volume detach logs --vm mover")?;
    let moved = admin.run("vm set mover --project bank")?;
    assert!(moved.status == 0 && moved.stderr.contains("moves mover from project shop to bank"), "{moved:?}");
    bank.refused("snapshot revert mover/before", "belongs to another project")?;
    bank.refused("snapshot download mover/before stolen.qcow2", "belongs to another project")?;

    bank.ok("vm create later --driver test --start --wait")?;
    bank.ok("vm set later --next --add-disk volume=logs,pool=share")?;
    bank.refused("volume delete logs", "--no-next")?;
    bank.ok("volume rename logs journal")?;
    assert_eq!(bank.json("vm show later")?["spec"]["next"]["disks"][0]["source"]["volume"], "journal");
    bank.ok("vm delete mover --wait")?;
    bank.ok("vm delete later --wait").map(drop)
}

fn virsh_has_short_names(admin: &User<'_>) -> anyhow::Result<()> {
    let uri = admin.fleet.line("libvirt uri -n bank")?;
    let virsh = Command::new("virsh")
        .args(["-q", "-c", uri.trim(), "list --all --name; domuuid web; domblklist web"])
        .output()?;
    let stdout = String::from_utf8(virsh.stdout)?;
    let cells: Vec<&str> = stdout.split_whitespace().collect();
    assert_eq!(json!(cells[..2]), json!(["web", admin.json("vm show bank/web")?["metadata"]["uid"]]));
    assert!(stdout.trim().ends_with("/share/data"), "{stdout}");
    Ok(())
}

fn members_do_not_redirect_an_admin(
    admin: &User<'_>,
    shop: &User<'_>,
    bank: &User<'_>,
) -> anyhow::Result<()> {
    assert_eq!(admin.names("vm list")?, ["bank.web", "web"]);
    let list = admin.ok("vm list")?;
    assert!(list.lines().filter_map(|row| row.rsplit(' ').next()).eq(["PROJECT", "bank", "shop"]), "{list}");
    assert!(!(bank.ok("vm list")? + &admin.ok("vm list -n bank")?).contains("PROJECT"));
    bank.refused("api-token create spy --project shop", "not_found")?;

    for (noun, name) in [("vm", "web"), ("volume", "data"), ("volume", "share/data")] {
        assert_eq!(admin.project_of(noun, name)?, "shop");
    }
    bank.ok("volume create data --pool local --size 1")?;
    admin.refused("volume delete data", "local/data, share/data")?;
    admin.refused("vm create web --driver test", "already_exists")?;
    admin.refused("vm set web --project bank", "already has a VM called web")?;

    // A name that looks like one with a prefix.
    shop.ok("vm create bank.db --driver test")?;
    shop.ok("vm create db --driver test")?;
    bank.ok("vm create db --driver test")?;
    assert_eq!(admin.project_of("vm", "bank/db")?, "bank");
    admin.refused("vm clone db app --project bank", "shop/db or bank/db")?;
    let cloned = admin.run("vm clone shop/db app --project bank")?;
    assert!(cloned.stderr.contains("copies db from project shop to bank"), "{cloned:?}");
    bank.ok("vm rename app cache")?;
    assert_eq!(bank.json("template create gold --vm db")?["spec"]["project"], "bank");
    admin.refused("template create gold --vm shop/db", "belongs to project bank")?;
    shop.refused("template create gold --vm db", "already_exists")?;
    assert_eq!(bank.names("vm list")?, ["cache", "db", "web"]);

    shop.ok("delete -f stack.yaml")?;
    admin.refused("vm show web", "bank.web")?;
    admin.refused("volume show share/data", "not_found")?;
    admin.ok("binding create both --role operator --user shop --project bank")?;
    shop.refused("vm delete web", "not_found")?;
    assert_eq!(shop.project_of("vm", "bank/web")?, "bank");
    assert_eq!(bank.project_of("vm", "web")?, "bank");
    Ok(())
}

#[test]
fn an_admins_file_can_have_one_name_in_two_projects() -> anyhow::Result<()> {
    let fleet = cluster(1, "test")?;
    let [admin, ..] = users(&fleet)?;
    let file = |name, projects: &[&str]| {
        let vm = |project| json!({"kind": "Vm", "metadata": {"name": "web"}, "spec": {"project": project, "mem_mib": 64}});
        std::fs::write(
            fleet.scratch().join(name),
            json!({"kind": "List", "items": projects.iter().map(vm).collect::<Vec<_>>()}).to_string(),
        )
    };
    file("shop.json", &["shop"])?;
    file("bank.json", &["bank"])?;
    file("both.json", &["shop", "bank"])?;
    admin.ok("apply -f bank.json")?;
    admin.refused("apply -f shop.json", "dunlin vm transfer bank/web --to shop")?;
    // As in an upgraded cluster.
    admin.ok("cluster set --strict-projects off")?;
    assert!(admin.run("apply -f shop.json")?.stderr.contains("moves web"));
    assert_eq!(admin.project_of("vm", "web")?, "shop");
    admin.refused("apply -n shop -f bank.json", "spec.project")?;
    admin.ok("apply -f both.json")?;
    admin.ok("diff -f both.json")?;
    assert_eq!(admin.names("vm list")?, ["bank.web", "web"]);
    admin.ok("delete -f bank.json")?;
    assert_eq!(admin.json("vm show web")?["status"]["phase"], "Stopped");
    Ok(())
}

#[test]
fn real_qemu_a_short_name_survives_migration_clone_and_restore() -> anyhow::Result<()> {
    let fleet = cluster(1, "qemu")?;
    let [admin, shop, bank] = users(&fleet)?;
    for name in ["web", "copy", "other"] {
        shop.ok(&format!("vm create {name}"))?;
    }
    bank.ok("vm create web --mem-mib 64 --disk empty=8,pool=share --start --wait")?;
    admin.ok("vm migrate bank/web --wait")?;
    admin.ok("snapshot create bank/web before --wait")?;
    assert_eq!(admin.names("snapshot list bank/web")?, ["before"]);
    assert!(admin.ok("event list --vm bank/web")?.contains("bank.web"));
    assert_eq!(bank.json("snapshot list web")?["items"][0]["spec"]["vm_name"], "web");
    bank.ok("snapshot delete web/before --wait")?;
    assert_eq!(admin.json("vm clone bank/web copy")?["metadata"]["name"], "bank.copy");
    bank.ok("vm rename copy other")?;
    bank.ok("vm backup web --to share --wait")?;
    admin.ok("vm backup bank/web --to share --wait")?;
    bank.ok("vm delete web --wait")?;
    assert_eq!(bank.names("vm backups web")?.len(), 2);
    bank.ok("vm restore web --backup latest --start --wait")?;

    fleet.controller(1)?.kill()?;
    fleet.up()?;
    assert_eq!(bank.names("vm list")?, ["other", "web"]);
    assert_eq!(admin.json("vm show web")?["status"]["phase"], "Stopped");
    Ok(())
}
