//! Two clusters and one pool: it is followed, adopted, taken back and forgotten.

use std::path::Path;

use super::*;

fn simulated() -> anyhow::Result<Fleet> {
    Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })
}

/// The option with which another cluster gets the key.
fn key_option(fleet: &Fleet, key: &str) -> anyhow::Result<String> {
    let file = fleet.scratch().join("key");
    std::fs::write(&file, key)?;
    Ok(format!("--backup-key-file {}", file.display()))
}

fn refuses(fleet: &Fleet, line: &str, why: &str) -> anyhow::Result<()> {
    let error = fleet.line(line).err().with_context(|| format!("`{line}` has succeeded"))?;
    ensure!(format!("{error:#}").contains(why), "{error:#}");
    Ok(())
}

/// Waits until the cluster has just these backups.
fn lists(fleet: &Fleet, backups: &[&str]) -> anyhow::Result<()> {
    eventually("the backups are listed", FOLLOW_LIMIT, || {
        let listed = fleet.json(&["vm", "backups"]).map_err(|e| e.to_string())?;
        let names = listed["items"].as_array().into_iter().flatten().map(|one| &one["metadata"]["name"]);
        let is_complete = names.clone().count() == backups.len();
        (is_complete && backups.iter().all(|one| names.clone().any(|name| name == one)))
            .then_some(())
            .ok_or_else(|| listed.to_string())
    })
}

/// When each file and folder with backups was changed.
fn change_times(folder: &Path) -> anyhow::Result<String> {
    let found = Command::new("find").arg(folder.join("backups")).args(["-printf", "%p %C@\n"]).output()?;
    ensure!(found.status.success());
    Ok(String::from_utf8(found.stdout)? + &std::fs::read_to_string(folder.join(".dunlin-pool"))?)
}

/// A cluster with a simulated VM `web`, and the encrypted pool `offsite` in this folder. Returns its key too.
fn owner_of(folder: &Path) -> anyhow::Result<(Fleet, String)> {
    let owner = simulated()?;
    let key = create_pool(&owner, &format!("--path {} --encrypt", folder.display()))?;
    owner.line("vm create web --driver test --mem-mib 64 --disk empty=8 --start --wait")?;
    Ok((owner, key))
}

#[test]
fn a_pool_is_followed_adopted_taken_back_and_forgotten() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let ((owner, key), spare) = (owner_of(folder.path())?, simulated()?);
    let first = back_up_to(&owner, "offsite")?;
    let before = change_times(folder.path())?;
    let options = format!("--path {} {}", folder.path().display(), key_option(&spare, &key)?);
    spare.line(&format!("pool create offsite {options} --follow --wait"))?;
    lists(&spare, &[&first])?;
    spare.line("pool verify offsite --wait")?;
    spare.line("vm restore web --backup latest --start --wait")?;
    for line in [
        "vm backup web --to offsite",
        "pool reclaim offsite",
        "pool recover offsite",
        "pool set offsite --backup-every 24",
        "volume create data --pool offsite --size 8",
        "vm create db --driver test --disk size=8,pool=offsite",
    ] {
        refuses(&spare, line, "read-only")?;
    }
    refuses(&spare, &format!("vm delete-backup {first}"), "only the cluster that owns")?;
    assert_eq!(change_times(folder.path())?, before);
    refuses(&owner, "pool adopt offsite", "finds the marker of this cluster")?;
    let brief = back_up_to(&owner, "offsite")?;
    lists(&spare, &[&first, &brief])?;
    owner.line(&format!("vm delete-backup {brief}"))?;
    lists(&spare, &[&first])?;

    spare.line("pool adopt offsite --wait")?;
    let second = back_up_to(&spare, "offsite")?;
    refuses(&spare, "pool delete offsite", "dunlin pool forget offsite")?;
    refuses(&spare, "pool forget offsite", "--key-saved")?;
    ensure!(spare.line("pool forget offsite --key-saved")?.contains("2 backups"));
    lists(&spare, &[])?;
    doctor_says(&owner, "dunlin pool adopt")?;
    // The other cluster may have needed it, so taking the pool back does not remove it.
    owner.line(&format!("vm delete-backup {first}"))?;
    owner.line("pool adopt offsite --wait")?;
    owner.line("pool verify offsite --wait")?;
    lists(&owner, &[&first, &second])
}

/// The way in the manual to give up a pool with the disks of VMs.
#[test]
fn real_qemu_a_forgotten_pool_keeps_its_disks() -> anyhow::Result<()> {
    let fleet = cluster()?;
    let folder = pool::share(&fleet, "nas", 1)?;
    fleet.line("volume create data --pool nas --size 8")?;
    fleet.line("vm create web --mem-mib 64 --disk size=8,pool=nas --disk volume=data --start --wait")?;
    fleet.line("vm create old --mem-mib 64 --disk size=8,pool=nas --start --wait")?;
    let old = fleet.vm("old")?.metadata.uid.to_string();
    fleet.line("vm destroy web old --wait")?;
    fleet.line("vm backup old --pool nas --wait")?;
    refuses(&fleet, "pool forget nas", "cannot forget")?;
    fleet.line("pool set nas --maintenance on")?;
    fleet.line("vm delete web old --wait")?;
    ensure!(fleet.line("pool forget nas")?.contains("1 volumes"));
    fleet.line(&format!("pool create nas --path {} --adopt --wait", folder.display()))?;
    doctor_says(&fleet, "data of 3 VMs or volumes")?;
    fleet.line("pool recover nas --vm web --wait")?;
    assert_eq!(fleet.line("pool leftovers nas")?.trim(), old);
    let web = fleet.vm("web")?.metadata.uid;
    refuses(&fleet, &format!("pool leftovers nas --remove {old} {web}"), "is not a leftover")?;
    // With the UID of the original, a restored VM would take its newer disk along when it is deleted.
    fleet.line("pool verify nas --wait")?;
    fleet.line("vm restore old --backup latest")?;
    assert_ne!(fleet.vm("old")?.metadata.uid.to_string(), old);
    fleet.line("vm delete old --wait")?;
    let disk = format!("--disk path={}/volumes/{old}/vda.qcow2,format=qcow2", folder.display());
    fleet.line(&format!("vm create user --mem-mib 64 {disk} --start --wait"))?;
    fleet.line("snapshot create user before --wait")?;
    fleet.line("vm destroy user --wait")?;
    fleet.line("vm set user --remove-disk vda")?;
    refuses(&fleet, &format!("pool leftovers nas --remove {old}"), "has it by its path")?;
    fleet.line("vm delete user --wait")?;
    let link = fleet.scratch().join("link");
    std::os::unix::fs::symlink(folder.join(format!("volumes/{old}/vda.qcow2")), &link)?;
    fleet.line(&format!("vm create user --mem-mib 64 --disk path={},format=qcow2", link.display()))?;
    refuses(&fleet, &format!("pool leftovers nas --remove {old}"), "a link, mount or backing file")?;
    fleet.line("vm delete user --wait")?;
    fleet.line(&format!("pool leftovers nas --remove {old}"))?;
    eventually("it is removed", FOLLOW_LIMIT, || {
        let is_gone = !folder.join("volumes").join(&old).exists();
        let listed = fleet.line("pool leftovers nas").map_err(|e| e.to_string())?;
        (is_gone && listed.trim() == "none").then_some(()).ok_or(listed)
    })?;
    fleet.line("vm start web --wait").map(drop)
}

/// Each host has its own mounts, and so its own links.
#[test]
fn real_qemu_a_link_on_any_host_protects_a_leftover() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    let (pool, own, uid) = (fleet.scratch().join("nas"), fleet.scratch().join("own"), uuid::Uuid::new_v4());
    let disk = pool.join(format!("volumes/{uid}/vda.raw"));
    std::fs::create_dir_all(pool.join(format!("volumes/{uid}")))?;
    std::fs::create_dir(&own)?;
    std::fs::write(&disk, "data")?;
    let (own, disk, remove) = (own.display(), disk.display(), format!("pool leftovers nas --remove {uid}"));
    fleet.line(&format!("pool create nas --path {} --wait", pool.display()))?;
    doctor_says(&fleet, "data of 1 VMs or volumes")?;
    fleet.line(&format!("vm create user --mem-mib 64 --disk path={own}/link,format=raw"))?;
    for host in ["host-1", "host-2"] {
        let link = format!("mount -t tmpfs own {own} && ln -s {disk} {own}/link");
        crate::share::inside(&fleet, host, &["sh", "-c", &link])?;
        refuses(&fleet, &remove, &format!("by a link, mount or backing file on host {host}"))?;
        crate::share::inside(&fleet, host, &["umount", &own.to_string()])?;
    }
    fleet.agent("host-2")?.kill()?;
    refuses(&fleet, &remove, "host host-2 does not respond")?;
    fleet.line("vm delete user --wait")?;
    fleet.line(&remove).map(drop)
}

#[test]
fn real_qemu_the_misplaced_disk_of_a_vm_is_not_removed() -> anyhow::Result<()> {
    let fleet = cluster()?;
    let (old, new) = (pool::share(&fleet, "old", 1)?, fleet.scratch().join("new"));
    fleet.line("vm create web --mem-mib 64 --disk size=8,pool=old --start --wait")?;
    fleet.line("vm destroy web --wait")?;
    let uid: String = serde_json::from_value(fleet.json(&["vm", "show", "web"])?["metadata"]["uid"].take())?;
    let [expected, misplaced] = [&old, &new].map(|pool| pool.join("volumes").join(&uid));
    std::fs::create_dir_all(new.join("volumes"))?;
    std::fs::rename(&expected, &misplaced)?;
    fleet.line(&format!("pool create new --path {} --wait", new.display()))?;
    doctor_says(&fleet, "data of 1 VMs or volumes")?;
    let remove = format!("pool leftovers new --remove {uid}");
    refuses(&fleet, &remove, "the only copy of the disks of VM web")?;
    ensure!(std::process::Command::new("cp").arg("-a").args([misplaced, expected]).status()?.success());
    fleet.line("vm set web --add-disk size=8,pool=old,name=data")?;
    fleet.line("vm set web --remove-disk data")?;
    fleet.line("vm start web --wait")?;
    refuses(&fleet, &remove, "discard the disks that were removed")?;
    fleet.line("vm discard-disk web data")?;
    fleet.line(&remove).map(drop)
}

/// The VM that was made before keeps the image that it builds on.
#[test]
fn real_qemu_a_template_moves_out_of_a_pool() -> anyhow::Result<()> {
    let fleet = cluster()?;
    let (_, new) = (pool::share(&fleet, "old", 1)?, pool::share(&fleet, "new", 1)?);
    fleet.line("vm create web --mem-mib 64 --disk size=8,pool=old --start --wait")?;
    fleet.line("template create site --vm web")?;
    fleet.line("vm create before --template site --start --wait")?;
    fleet.line("template move site --pool new")?;
    // A damaged copy at the target is replaced.
    fleet.line("template move site --pool old")?;
    for file in std::fs::read_dir(new.join("images"))? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "qcow2") {
            std::fs::write(path, "damaged")?;
        }
    }
    fleet.line("template move site --pool new")?;
    fleet.line("vm create after --template site --start --wait")?;
    let disk = &fleet.json(&["vm", "disks", "after"])?[0];
    ensure!(disk["pool"] == "new" && disk["size_mib"] == 8 && disk["used_mib"] == 1, "{disk}");
    fleet.line("vm destroy before --wait")?;
    fleet.line("vm start before --wait")?;
    fleet.line("vm delete web before --wait")?;
    eventually("the pool is empty", FOLLOW_LIMIT, || fleet.line("pool delete old").map_err(|e| e.to_string()))
        .map(drop)
}

mod long {
    use dunlin_tests::Background;
    use dunlin_tests::s3::READER_KEY;

    use super::*;

    /// The VM is restored before the pool with its disk is adopted, and so has the UID of its original.
    #[test]
    fn real_qemu_a_restored_vm_does_not_hide_its_original() -> anyhow::Result<()> {
        let (lost, fleet) = (cluster()?, cluster()?);
        let [disks, backups] = [pool::share(&lost, "nas", 1)?, pool::share(&lost, "backups", 1)?];
        lost.line("vm create web --mem-mib 64 --disk size=8,pool=nas --start --wait")?;
        lost.line("vm destroy web --wait")?;
        lost.line("vm backup web --pool backups --wait")?;
        let uid = lost.vm("web")?.metadata.uid.to_string();
        fleet.line(&format!("pool create backups --path {} --adopt --wait", backups.display()))?;
        fleet.line("pool verify backups --wait")?;
        fleet.line("vm restore web --backup latest --start --wait")?;
        fleet.line(&format!("pool create nas --path {} --adopt --wait", disks.display()))?;
        doctor_says(&fleet, "data of 1 VMs or volumes")?;
        refuses(&fleet, "vm migrate web --pool nas --wait", "has other disks with the UID")?;
        refuses(&fleet, "vm set web --add-disk size=8,pool=nas", "has other disks with the UID")?;
        fleet.line("vm delete web --wait")?;
        fleet.line("pool recover nas --wait")?;
        assert_eq!(fleet.vm("web")?.metadata.uid.to_string(), uid);
        fleet.line("vm start web --wait").map(drop)
    }

    #[test]
    fn real_qemu_a_follower_restores_while_the_owner_prunes() -> anyhow::Result<()> {
        let (server, owner, spare) = (Server::start()?, cluster()?, cluster()?);
        let (_proxy, options) = connect(&owner, &server)?;
        let key = create_pool(&owner, &options)?;
        start_guest(&owner)?;
        let first = back_up_to(&owner, "offsite")?;
        spare.import_guest()?;
        let (proxy, options) = connect(&spare, &server)?;
        let options = options.replace(ACCESS_KEY, READER_KEY);
        spare
            .line(&format!("pool create offsite {options} --follow {} --wait", key_option(&spare, &key)?))?;
        lists(&spare, &[&first])?;
        overwrite(&owner, 33)?;
        let (second, written) = (back_up_to(&owner, "offsite")?, disk_bytes(&owner)?);
        lists(&spare, &[&first, &second])?;

        let mut restore =
            spare.command(&["vm", "restore", "web", "--backup", &second, "--start", "--wait"])?;
        let (restoring, held) = proxy.hold(("GET", "/pieces/"), || Background::start(&mut restore))?;
        owner.line(&format!("vm delete-backup {first}"))?;
        ensure!(owner.line("pool reclaim offsite --wait")?.contains("2 MiB were freed"));
        drop(held);
        restoring?.finish(FOLLOW_LIMIT)?.ok()?;
        ensure!(disk_bytes(&spare)? == written, "the restored disk differs");
        lists(&spare, &[&second])?;
        spare.line("pool forget offsite")?;
        ensure!(!owner.run(&["doctor"])?.stdout.contains("another cluster"));
        owner.line("pool verify offsite --wait")?;
        lists(&owner, &[&second])
    }

    /// The first backup has no lock, so the second has to lock what it shares with that. The third relies on the locks of the second.
    #[test]
    fn real_qemu_locked_backups_outlast_an_intruder() -> anyhow::Result<()> {
        let (server, fleet) = (Server::start_locking()?, cluster()?);
        let (_proxy, options) = connect(&fleet, &server)?;
        let key = create_pool(&fleet, &options)?;
        start_guest(&fleet)?;
        back_up_to(&fleet, "offsite")?;
        fleet.line("pool set offsite --lock-days 30")?;
        let mut locked = Vec::new();
        for blocks in [33, 2] {
            overwrite(&fleet, blocks)?;
            locked.push(back_up_to(&fleet, "offsite")?);
        }
        let written = disk_bytes(&fleet)?;
        drop(fleet);
        // Servers keep the times of objects in whole seconds.
        let now = || {
            Ok::<_, anyhow::Error>(String::from_utf8(
                Command::new("date").args(["-u", "+%FT%TZ"]).output()?.stdout,
            )?)
        };
        let next_second = |after: &str| {
            eventually("a second has passed", FOLLOW_LIMIT, || {
                now().ok().filter(|now| now != after).ok_or_else(String::new)
            })
        };
        let before_attack = next_second(&now()?)?;
        next_second(&before_attack)?;

        let versions = server.versions()?;
        let spared = versions.iter().filter(|(key, id)| server.delete_version(key, id).is_err()).count();
        ensure!((1..versions.len()).contains(&spared), "{spared} of {versions:?} are locked");
        for (number, key) in server.keys("")?.iter().enumerate() {
            server.put(key, b"pay us")?;
            if number % 2 == 0 {
                server.delete(key)?;
            }
        }

        let fleet = cluster()?;
        fleet.import_guest()?;
        let (_proxy, options) = connect(&fleet, &server)?;
        let key = key_option(&fleet, &key)?;
        fleet.line(&format!(
            "pool create offsite {options} {key} --follow --as-of {} --wait",
            before_attack.trim()
        ))?;
        lists(&fleet, &[&locked[0], &locked[1]])?;
        fleet.line("pool verify offsite --wait")?;
        fleet.line("vm restore web --backup latest --start --wait")?;
        ensure!(disk_bytes(&fleet)? == written, "the restored disk differs");
        refuses(&fleet, "pool adopt offsite", "an earlier time")
    }

    #[test]
    fn a_bucket_without_object_lock_takes_no_locked_backup() -> anyhow::Result<()> {
        let (server, fleet) = (Server::start()?, simulated()?);
        let (_proxy, options) = connect(&fleet, &server)?;
        create_pool(&fleet, &format!("{options} --lock-days 7"))?;
        fleet.line("vm create web --driver test --mem-mib 64 --disk empty=8 --start --wait")?;
        let refused = fleet.line("vm backup web --to offsite --wait").err().context("it was made")?;
        ensure!(format!("{refused:#}").to_lowercase().contains("lock"), "{refused:#}");
        ensure!(server.keys("manifests/")?.is_empty());
        Ok(())
    }

    /// A mount point without its share does not get the marker.
    #[test]
    fn a_lost_marker_is_written_again() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let ((owner, _), path) = (owner_of(folder.path())?, |name| folder.path().join(name));
        std::fs::remove_file(path(".dunlin-pool"))?;
        std::fs::rename(path("volumes"), path("away"))?;
        doctor_says(&owner, "has no marker")?;
        refuses(&owner, "pool adopt offsite --wait", "volumes is missing")?;
        ensure!(!path(".dunlin-pool").exists());
        std::fs::rename(path("away"), path("volumes"))?;
        pool::ready_on(&owner, "offsite", 1)?;
        back_up_to(&owner, "offsite").map(drop)
    }

    #[test]
    fn a_wrong_key_and_an_unreadable_backup_are_reported() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let (fleet, key) = owner_of(folder.path())?;
        let (sound, broken) = (back_up_to(&fleet, "offsite")?, back_up_to(&fleet, "offsite")?);
        let uid = fleet.json(&["get", "backup", &broken])?["metadata"]["uid"].take();
        let manifest = folder.path().join(format!("backups/{}.backup", uid.as_str().context("no uid")?));
        let content = std::fs::read(&manifest)?;
        std::fs::write(&manifest, &content[..content.len() - 1])?;
        fleet.line("pool forget offsite --key-saved")?;
        fleet.line(&format!(
            "pool create offsite --path {} {} --wait",
            folder.path().display(),
            key_option(&fleet, &key)?
        ))?;

        fleet.line("pool set offsite --encrypt")?;
        refuses(&fleet, "pool verify offsite --wait", "another key")?;
        refuses(&fleet, "vm backup web --to offsite --wait", "another key")?;
        fleet.line(&format!("pool set offsite {}", key_option(&fleet, &key)?))?;
        refuses(&fleet, "pool verify offsite --wait", "1 of them damaged")?;
        doctor_says(&fleet, "1 backups are damaged")?;
        ensure!(fleet.line("vm backups")?.contains("unknown-unreadable-"));
        std::fs::write(&manifest, content)?;
        fleet.line("pool verify offsite --wait")?;
        let listed = fleet.line("vm backups")?;
        ensure!(
            listed.contains(&sound) && listed.contains(&broken) && !listed.contains("unreadable"),
            "{listed}"
        );
        Ok(())
    }

    #[test]
    fn real_qemu_a_linked_disk_comes_back_with_its_pool() -> anyhow::Result<()> {
        let (fleet, other) = (cluster()?, cluster()?);
        let folder = pool::share(&fleet, "nas", 1)?;
        let run = |fleet: &Fleet| {
            fleet.line("vm start web --wait").and_then(|_| fleet.line("vm destroy web --wait"))
        };
        fleet.import_guest()?;
        fleet.line("vm create web --mem-mib 64 --disk image=disk,pool=nas,linked")?;
        run(&fleet)?;
        other.line(&format!("pool create nas --path {} --adopt --wait", folder.display()))?;
        other.line("pool recover nas --wait")?;
        run(&other)?;
        doctor_says(&fleet, "dunlin pool adopt")?;
        fleet.line("pool adopt nas --wait")?;
        run(&fleet).map(drop)
    }
}
