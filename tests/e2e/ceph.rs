//! Tests storage pools in a real Ceph. `storage_matrix` and `disk_matrix` have every verb on it, and `ha` its barrier.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_tests::ceph::Ceph;
use dunlin_tests::{Fleet, FleetOptions, Ring, eventually, pool};
use serde_json::{Value, json};

use crate::backup::{back_up_to, no_snapshot_is_left};
use crate::snapshot::{last, later};

/// Limit for hosts to notice a change in Ceph, and for Ceph to forget a client that was killed.
const NOTICE_LIMIT: Duration = Duration::from_secs(150);

fn start() -> anyhow::Result<(Ceph, Fleet)> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    let ceph = Ceph::start(&fleet)?;
    fleet.import_guest()?;
    ceph.create_pool(&fleet, "ceph", 2)?;
    pool::share(&fleet, "backups", 2)?;
    Ok((ceph, fleet))
}

fn back_up(fleet: &Fleet) -> anyhow::Result<Value> {
    let name = back_up_to(fleet, "backups")?;
    no_snapshot_is_left(fleet)?;
    Ok(fleet.json(&["get", "backup", &name])?["status"].take())
}

/// Stops a VM, and checks that its disk has every record up to this one.
fn has_records(ceph: &Ceph, fleet: &Fleet, vm: &str, written: u64) -> anyhow::Result<()> {
    fleet.ok(&["vm", "destroy", vm, "--wait"])?;
    let image = ceph.images(&fleet.vm(vm)?.metadata.uid.to_string())?.pop().context("the VM has no image")?;
    let ring = Ring::at_rest(&image)?;
    ensure!(ring.first_seq == 0 && ring.last_seq >= written, "{ring:?}, but {written} was written");
    Ok(())
}

fn only_images_are_left(ceph: &Ceph) -> anyhow::Result<()> {
    eventually("the disks are removed", NOTICE_LIMIT, || {
        let left = ceph.admin("rbd list vms/dunlin").map_err(|e| e.to_string())?;
        left.lines().all(|name| name.starts_with("image.")).then_some(()).ok_or(left)
    })
}

/// A linked VM migrates, and its next backup is incremental all the same. No key is shown.
#[test]
fn real_qemu_a_vm_on_ceph() -> anyhow::Result<()> {
    let (ceph, fleet) = start()?;
    let uid = fleet.create_ticking("web", "image=disk,pool=ceph,linked", &[])?.metadata.uid;
    later(&fleet, 3)?;
    let shown = fleet.json(&["pool", "show", "ceph"])?.to_string() + &ceph.admin("ps -eo args")?;
    for user in ["dunlin", "dunlin-qemu"] {
        ensure!(!shown.contains(&ceph.admin(&format!("ceph auth get-key client.{user}"))?));
    }
    let (first, blocked) = (back_up(&fleet)?, ceph.admin("ceph osd blocklist ls")?);
    fleet.line("vm migrate web --wait")?;
    // A source that is killed would keep its lock, until the destination blocks it half a minute later.
    later(&fleet, last(&fleet)? + 5)?;
    ensure!(ceph.admin("ceph osd blocklist ls")? == blocked);
    let (written, second) = (last(&fleet)?, back_up(&fleet)?);
    ensure!(!first["read_whole"].is_null() && second["read_whole"].is_null(), "{first}, then {second}");
    let kept = ceph.admin(&format!("rbd snap list --format json vms/dunlin/{uid}.vda+linked"))?;
    ensure!(serde_json::from_str::<Vec<Value>>(&kept)?.len() == 1, "{kept}");

    let disk = &fleet.json(&["vm", "disks", "web"])?[0];
    ensure!(
        disk["size_mib"] == 64 && (1..64).contains(&disk["used_mib"].as_u64().context("no usage")?),
        "{disk}"
    );

    fleet.line("vm restore web --backup latest --as copy")?;
    fleet.line("snapshot create copy made --wait")?;
    has_records(&ceph, &fleet, "copy", written)?;
    fleet.line("vm delete web --wait")?;
    fleet.line("vm delete copy --wait")?;
    only_images_are_left(&ceph)?;
    an_image_is_adopted(&ceph, &fleet)
}

/// As the manual has it for a disk of Proxmox VE. The image stays as it was.
fn an_image_is_adopted(ceph: &Ceph, fleet: &Fleet) -> anyhow::Result<()> {
    let refuses = |line: &str, text: &str| {
        let refused = format!("{:#}", fleet.line(line).err().context("it has succeeded")?);
        ensure!(refused.contains(text), "{refused}");
        Ok(())
    };
    ceph.admin(
        "rbd create --size 16 vms/vm-100-disk-0; qemu-io -f raw -c 'write -P 7 0 8M' rbd:vms/vm-100-disk-0",
    )?;
    let adopt = "volume adopt data --pool ceph --rbd-image";
    refuses(&format!("{adopt} none"), "vms/none does not exist")?;
    refuses(&format!("{adopt} vms/dunlin/any"), "belongs to pool ceph")?;
    refuses(&format!("{adopt} vm-100-disk-0"), r#"add `profile rbd-read-only pool=vms namespace=""`"#)?;
    ceph.admin(
        r#"ceph auth caps client.dunlin-qemu mon 'profile rbd' \
            osd 'profile rbd pool=vms namespace=dunlin, profile rbd-read-only pool=vms namespace=""'"#,
    )?;
    // Ceph may still list a client of the refused attempt as a watcher.
    eventually("the image is not open", NOTICE_LIMIT, || {
        match fleet.line(&format!("{adopt} vm-100-disk-0")) {
            Err(error) if format!("{error:#}").contains("is open") => Err(format!("{error:#}")),
            other => Ok(other),
        }
    })??;
    assert_eq!(fleet.json(&["volume", "usage", "data"])?, json!({"size_bytes": 16 << 20, "used_bytes": 0}));
    fleet.line("vm create heir --memory 32 --disk volume=data --start --wait")?;
    fleet.line("vm delete heir --wait")?;
    let uid = fleet.json(&["volume", "show", "data"])?["metadata"]["uid"].take();
    let volume = format!("vms/dunlin/{}.volume", uid.as_str().context("no uid")?);
    ceph.admin(&format!("qemu-io -f raw -c 'read -P 7 0 8M' -c 'write -P 8 0 1M' rbd:{volume}"))?;
    fleet.line("volume delete data")?;
    only_images_are_left(ceph)?;
    ceph.admin("qemu-io -f raw -c 'read -P 7 0 8M' rbd:vms/vm-100-disk-0; rbd remove vms/vm-100-disk-0")
        .map(drop)
}

mod long {
    use std::collections::BTreeMap;

    use dunlin_model::capabilities::HostPool;

    use super::*;

    fn shows(fleet: &Fleet, args: &[&str], text: &str) -> anyhow::Result<()> {
        eventually(&format!("{args:?} shows {text:?}"), NOTICE_LIMIT, || {
            let output = fleet.run(args).map_err(|e| e.to_string())?.stdout;
            output.contains(text).then_some(()).ok_or(output)
        })
    }

    /// The search for a boot loader leaves no client behind, a snapshot counts with its size, and a clone waits for a new agent.
    #[test]
    fn real_qemu_a_uefi_vm_is_cloned_after_a_restart_of_its_agent() -> anyhow::Result<()> {
        let (ceph, fleet) = start()?;
        fleet.line("vm create web --memory 128 --uefi --disk image=disk,pool=ceph --start --wait")?;
        let web = fleet.vm("web")?;
        let status = ceph.admin(&format!("rbd status vms/dunlin/{}.vda", web.metadata.uid))?;
        ensure!(status.matches("watcher=").count() == 1, "{status}");
        fleet.line("snapshot create web one --wait")?;
        let listed = fleet.line("snapshot list web")?;
        ensure!(listed.contains("64"), "{listed}");
        fleet.agent(web.status.host_name.context("no host")?.as_str())?.kill()?;
        fleet.up()?;
        fleet.line("vm clone web copy --snapshot one").map(drop)
    }

    #[test]
    fn wrong_settings_and_ill_health_are_named() -> anyhow::Result<()> {
        let (ceph, fleet) = start()?;
        let [admin, wrong] = ["admin.keyring", "wrong.keyring"].map(|name| ceph.file(name));
        ceph.admin(&format!("ceph osd set noout; ceph auth get client.admin >{admin}; ceph-authtool -C {wrong} -g -n client.dunlin"))?;
        for (from, to, problem) in [
            (ceph.file("dunlin-qemu.keyring"), admin.as_str(), "can reach the leases"),
            (ceph.file("dunlin.keyring"), &wrong, "refuses the user or its key"),
            ("/vms ".to_owned(), "/vms/other ", "cannot reach the images"),
            ("/vms ".to_owned(), "/none ", "opening pool none"),
            (String::new(), "", "belongs to pool ceph"),
        ] {
            fleet.line(&format!("pool create second {}", ceph.options().replace(&from, to)))?;
            shows(&fleet, &["pool", "show", "second", "-o", "json"], problem)?;
            fleet.line("pool delete second")?;
        }
        let iso = ceph.file("cd.iso");
        std::fs::write(&iso, [7; 4096])?;
        fleet.line(&format!("image import cd {iso} --pool ceph --format raw"))?;
        let qcow2 = ceph.file("disk.qcow2");
        ceph.admin(&format!("qemu-img create -f qcow2 {qcow2} 8M"))?;
        let refused = fleet
            .line(&format!("image import raw {qcow2} --pool ceph --format raw"))
            .err()
            .context("it is kept")?;
        ensure!(format!("{refused:#}").contains("cannot be kept as a raw image"), "{refused:#}");
        // As release 0.5 has stored that file.
        ceph.admin(&format!(
            "image=vms/dunlin/image.$(sha256sum {qcow2} | cut -c-64); rbd import {qcow2} $image; rbd snap create $image@base"
        ))?;
        fleet.line(&format!("image import replaced {qcow2}"))?;
        for line in [
            &format!("image import kept {qcow2} --pool ceph"),
            "vm create linked --memory 32 --disk image=replaced,pool=ceph,linked --start --wait",
        ] {
            let refused = fleet.line(line).err().context("it has the wrong content")?;
            ensure!(format!("{refused:#}").contains("has taken the place of its disk"), "{refused:#}");
        }
        fleet.line("vm delete linked --wait")?;
        for (option, problem) in [
            ("--cd image:cd", "only be used for disks"),
            ("--driver test --disk pool=ceph,size=8", "cannot open"),
        ] {
            let refused = fleet.line(&format!("vm create web {option}")).err().context(option)?;
            ensure!(format!("{refused:#}").contains(problem), "{refused:#}");
        }
        shows(&fleet, &["doctor"], "OSDMAP_FLAGS")
    }

    /// A removal that fails is reported.
    #[test]
    fn real_qemu_a_full_pool_is_emptied() -> anyhow::Result<()> {
        let (ceph, fleet) = start()?;
        for vm in ["old", "kept"] {
            fleet.line(&format!("vm create {vm} --memory 32 --disk image=disk,pool=ceph --start --wait"))?;
            fleet.line(&format!("vm power-off {vm} --wait"))?;
        }
        for snapshot in ["first", "second"] {
            fleet.line(&format!("snapshot create old {snapshot} --wait"))?;
        }
        let [old, kept] = [fleet.vm("old")?, fleet.vm("kept")?].map(|vm| format!("{}.vda", vm.metadata.uid));
        let snapshot = format!("vms/dunlin/{kept}@keep");
        ceph.admin(&format!(
            "rbd snap create {snapshot}; rbd snap protect {snapshot}; rbd snap create vms/dunlin/{old}@one"
        ))?;
        ceph.admin("ceph osd pool set-quota vms max_bytes 1")?;
        // Each host has its own copy of Ceph's status, and either may get the move.
        eventually("both hosts know that the pool is full", NOTICE_LIMIT, || {
            let pool = fleet.json(&["pool", "show", "ceph"]).map_err(|e| e.to_string())?;
            let reports: BTreeMap<String, HostPool> =
                serde_json::from_value(pool["status"]["hosts"].clone()).map_err(|e| e.to_string())?;
            let full = reports.values().filter(|report| report.is_full_in_ceph());
            (full.count() == 2).then_some(()).ok_or_else(|| format!("{reports:?}"))
        })?;
        let refused = fleet.line("vm migrate kept --pool backups --wait").err().context("it has moved")?;
        ensure!(format!("{refused:#}").contains("while pool ceph is full"), "{refused:#}");
        fleet.line("snapshot delete first --wait")?;
        fleet.line("vm delete old --wait")?;
        fleet.line("vm delete kept --wait")?;
        eventually("the image is removed", NOTICE_LIMIT, || {
            let left =
                ceph.admin("rados -p vms -N dunlin listomapkeys rbd_directory").map_err(|e| e.to_string())?;
            (!left.contains(&old)).then_some(()).ok_or(left)
        })?;
        shows(&fleet, &["doctor"], &format!("vms/dunlin/{kept}: its snapshot keep is protected"))?;
        ceph.admin(&format!("ceph osd pool set-quota vms max_bytes 0; rbd snap unprotect {snapshot}"))?;
        only_images_are_left(&ceph)
    }

    #[test]
    fn real_qemu_a_renamed_pool_is_recognised() -> anyhow::Result<()> {
        let (ceph, fleet) = start()?;
        fleet.create_ticking("web", "image=disk,pool=ceph", &[])?;
        ceph.admin(
            r#"ceph auth caps client.dunlin mon 'profile rbd, allow r, allow command "osd blocklist"' mgr 'allow r' \
                   osd 'profile rbd pool=vms, profile rbd pool=new'
               ceph auth caps client.dunlin-qemu mon 'profile rbd' \
                   osd 'profile rbd pool=vms namespace=dunlin, profile rbd pool=new namespace=dunlin'"#,
        )?;
        fleet.line("vm migrate web --wait")?;
        ceph.admin("ceph osd pool rename vms new")?;
        shows(&fleet, &["pool", "list", "-o", "wide"], "opening pool vms")?;
        let set = format!("pool set ceph {}", ceph.options().replace("/vms ", "/new "));
        let set = fleet.run(&set.split_whitespace().collect::<Vec<_>>())?;
        ensure!(set.status == 0 && set.stderr.contains("during the rename (web)"), "{}", set.stderr);
        pool::ready_on(&fleet, "ceph", 2)?;
        later(&fleet, last(&fleet)? + 5)?;
        fleet.line("vm migrate web --wait")?;
        later(&fleet, last(&fleet)? + 5).map(drop)
    }

    #[test]
    fn real_qemu_a_template_is_recovered() -> anyhow::Result<()> {
        let (ceph, fleet) = start()?;
        fleet.create_ticking("web", "image=disk,pool=ceph", &[])?;
        later(&fleet, 3)?;
        let written = last(&fleet)?;
        fleet.line("vm destroy web --wait")?;
        fleet.line("template create site --vm web")?;
        fleet.line("vm delete web --wait")?;
        only_images_are_left(&ceph)?;
        eventually("it is recorded", NOTICE_LIMIT, || {
            let list = format!("rados -p vms -N dunlin-meta listomapkeys {}", uuid::Uuid::max());
            let names = ceph.admin(&list).map_err(|e| e.to_string())?;
            (names.contains("template.json") && names.contains("image.json")).then_some(()).ok_or(names)
        })?;
        fleet.line("pool set ceph --maintenance on")?;
        fleet.line("template delete site")?;
        fleet.line("pool forget ceph")?;
        let stray = uuid::Uuid::new_v4().to_string();
        ceph.admin(&format!("rbd create --size 1 vms/dunlin/{stray}.vda"))?;

        fleet.line(&format!("pool create new {} --adopt --wait", ceph.options()))?;
        let found = fleet.line("pool recover new --wait")?;
        shows(&fleet, &["pool", "leftovers", "new"], &stray)?;
        fleet.line(&format!("pool leftovers new --remove {stray}"))?;
        only_images_are_left(&ceph)?;
        fleet.line("vm create copy --template site --start --wait").context(found)?;
        has_records(&ceph, &fleet, "copy", written)
    }

    /// The other cluster's recovery renames the disk.
    #[test]
    fn real_qemu_a_linked_disk_comes_back_with_its_pool() -> anyhow::Result<()> {
        let (ceph, fleet) = start()?;
        let other = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        let address = |fleet: &Fleet| {
            anyhow::Ok(
                fleet.endpoints()?.concat().replace("https://", "").split(':').take(1).collect::<String>(),
            )
        };
        other.on_host("host-1", &format!("ip route add {} via {}", address(&fleet)?, address(&other)?))?;
        let uid = fleet.create_ticking("web", "image=disk,pool=ceph,linked", &[])?.metadata.uid;
        later(&fleet, 3)?;
        fleet.line("vm destroy web --wait")?;
        ceph.await_document(&uid.to_string(), "vm.json", "web")?;
        other.import_guest()?;
        other.line(&format!("pool create ceph {} --adopt --wait", ceph.options()))?;
        other.line("pool recover ceph --wait")?;
        other.line("vm start web --wait")?;
        other.ticks_in_boot("web", 2)?;
        let written = last(&other)?;
        other.line("vm destroy web --wait")?;
        shows(&fleet, &["pool", "list", "-o", "wide"], "pool adopt")?;
        pool::ready_on(&fleet, "ceph", 0)?;
        fleet.line("pool adopt ceph --wait")?;
        fleet.line("vm start web --wait")?;
        fleet.ticks_in_boot("web", 3)?;
        has_records(&ceph, &fleet, "web", written)
    }

    /// Through a directory and back, after which the directory can be deleted.
    #[test]
    fn real_qemu_a_template_moves_between_pools() -> anyhow::Result<()> {
        let (ceph, fleet) = start()?;
        fleet.create_ticking("web", "image=disk,pool=ceph", &[])?;
        later(&fleet, 3)?;
        let written = last(&fleet)?;
        fleet.line("vm destroy web --wait")?;
        fleet.line("template create site --vm web")?;
        fleet.line("template move site --pool backups")?;
        ceph.admin("for one in $(rbd list vms/dunlin | grep ^image); do rbd snap purge vms/dunlin/$one; rbd remove vms/dunlin/$one; done")?;
        let image = fleet.json(&["template", "show", "site"])?["spec"]["versions"][0]["images"][0].take();
        let sha256 =
            fleet.json(&["image", "show", image.as_str().context("no image")?])?["spec"]["sha256"].take();
        let other = format!("vms/dunlin/image.{}", sha256.as_str().context("no hash")?);
        ceph.admin(&format!("rbd create --size 1 {other}"))?;
        let refused = fleet.line("template move site --pool ceph").err().context("it has moved")?;
        ensure!(format!("{refused:#}").contains(&format!("{other} has 1048576 bytes")), "{refused:#}");
        ceph.admin(&format!("rbd remove {other}"))?;
        fleet.line("template move site --pool ceph")?;
        fleet.line("pool delete backups")?;
        fleet.line("vm create copy --template site --start --wait")?;
        has_records(&ceph, &fleet, "copy", written)
    }

    /// A client that has written keeps the VM from starting for as long as it lives.
    #[test]
    fn real_qemu_an_open_image_is_not_given_to_a_second_guest() -> anyhow::Result<()> {
        let (ceph, fleet) = start()?;
        fleet.line("vm create web --memory 32 --disk size=8,pool=ceph --start --wait")?;
        fleet.line("vm power-off web --wait")?;
        let name = format!("{}.vda", fleet.vm("web")?.metadata.uid);
        let mut qemu_io = std::process::Command::new("qemu-io");
        qemu_io.args(["-f", "raw", "-c", "write 0 4k", "-c", "sleep 600000"]).arg(ceph.image(&name));
        let other = dunlin_tests::Background::start(&mut qemu_io)?;
        eventually("it has the lock", NOTICE_LIMIT, || {
            let locks = ceph.admin(&format!("rbd lock list vms/dunlin/{name}")).map_err(|e| e.to_string())?;
            locks.contains("client.").then_some(()).ok_or(locks)
        })?;
        fleet.line("vm start web")?;
        shows(&fleet, &["vm", "show", "web", "-o", "json"], &format!("has vms/dunlin/{name} open"))?;
        drop(other);
        fleet.line("vm start web --wait")?;

        fleet.line("vm power-off web --wait")?;
        ceph.admin(&format!("rbd rename vms/dunlin/{name} vms/dunlin/away"))?;
        for line in ["vm migrate web --pool backups --wait", "vm start web --wait"] {
            let refused = fleet.line(line).err().context(line)?;
            ensure!(format!("{refused:#}").contains(&format!(" vms/dunlin/{name}")), "{refused:#}");
        }
        Ok(())
    }

    #[test]
    fn real_qemu_a_guest_migrates_on_an_erasure_coded_pool() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
        let ceph = Ceph::start_with_osds(&fleet, 3)?;
        ceph.admin(
            "ceph osd erasure-code-profile set two k=2 m=1 crush-failure-domain=osd; ceph osd pool create data 8 8 erasure two
             ceph osd pool set data allow_ec_overwrites true; ceph osd pool application enable data rbd
             ceph osd pool set-quota data max_bytes 256M",
        )?;
        fleet.import_guest()?;
        fleet.line(&format!("pool create ceph {} --data-pool data", ceph.options()))?;
        shows(&fleet, &["pool", "list", "-o", "wide"], "cannot reach the data pool data")?;
        ceph.admin(
            r#"ceph auth caps client.dunlin mon 'profile rbd, allow r, allow command "osd blocklist"' mgr 'allow r' \
                   osd 'profile rbd pool=vms, profile rbd pool=data'
               ceph auth caps client.dunlin-qemu mon 'profile rbd' \
                   osd 'profile rbd pool=vms namespace=dunlin, profile rbd pool=data namespace=dunlin'"#,
        )?;
        pool::ready_on(&fleet, "ceph", 2)?;
        assert_eq!(fleet.json(&["pool", "show", "ceph"])?["status"]["room"]["total_mib"], 256);
        let uid = fleet.create_ticking("web", "image=disk,pool=ceph,linked", &[])?.metadata.uid;
        later(&fleet, 3)?;
        ensure!(ceph.admin(&format!("rbd info vms/dunlin/{uid}.vda+linked"))?.contains("data_pool: data"));
        fleet.line("vm migrate web --wait")?;
        later(&fleet, last(&fleet)? + 3)?;
        has_records(&ceph, &fleet, "web", last(&fleet)?)?;

        let (folder, big) = (pool::share(&fleet, "nas", 2)?, "vm create big --memory 32 --start --wait");
        fleet.line(&format!("{big} --disk size=512,pool=nas,format=raw"))?;
        fleet.line("vm power-off big --wait")?;
        std::fs::write(
            folder.join(format!("volumes/{}/vda.raw", fleet.vm("big")?.metadata.uid)),
            vec![1; 512 << 20],
        )?;
        let refused = fleet.line("vm migrate big --pool ceph --wait").err().context("it has moved")?;
        ensure!(format!("{refused:#}").contains("the disk needs 512 MiB"), "{refused:#}");
        Ok(())
    }

    #[test]
    fn real_qemu_a_guest_outlasts_a_full_pool_and_a_lost_quorum() -> anyhow::Result<()> {
        let (ceph, fleet) = start()?;
        fleet.create_ticking("web", "image=disk,pool=ceph", &[])?;
        later(&fleet, 3)?;
        let signal = |name: &str| format!("kill -{name} $(cat {})", ceph.file("mon.m0.pid"));
        let quota = |bytes: u32| format!("ceph osd pool set-quota vms max_bytes {bytes}");
        for (fault, repair, finding) in
            [(quota(1), quota(0), "POOL_FULL"), (signal("STOP"), signal("CONT"), "without a quorum")]
        {
            ceph.admin(&fault)?;
            shows(&fleet, &["doctor"], finding)?;
            fleet.line("vm create new --memory 32 --disk size=8,pool=ceph --start")?;
            ceph.admin(&repair)?;
            fleet.line("vm start new --wait")?;
            fleet.line("vm delete new --wait")?;
            later(&fleet, last(&fleet)?)?;
        }
        has_records(&ceph, &fleet, "web", last(&fleet)?)
    }
}
