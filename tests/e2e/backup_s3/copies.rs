//! Copies of backups, from a near pool to a far one with another key.

use super::*;

#[test]
fn real_qemu_backups_are_copied_to_another_pool() -> anyhow::Result<()> {
    let (folder, fleet) = (tempfile::tempdir()?, cluster()?);
    create_pool(&fleet, &format!("--path {} --encrypt", folder.path().display()))?;
    pool::share(&fleet, "nas", 1)?;
    start_guest(&fleet)?;
    let first = back_up_to(&fleet, "nas")?;
    let whole = fleet.json(&["vm", "copy-backup", &first, "--to", "offsite", "--wait"])?;
    assert_eq!(whole["status"]["taken"], fleet.json(&["get", "backup", &first])?["status"]["taken"]);
    ensure!(whole["status"]["read_bytes"].as_u64() >= Some(6 << 20), "{whole}");

    overwrite(&fleet, 2)?;
    let (second, written) = (back_up_to(&fleet, "nas")?, disk_bytes(&fleet)?);
    overwrite(&fleet, 1)?;
    for wrong in ["offsite", "none", "local"] {
        ensure!(fleet.line(&format!("pool set offsite --backup-from {wrong}")).is_err(), "{wrong}");
    }
    fleet.line("pool set offsite --backup-from nas")?;
    ensure!(fleet.line("pool schedules")?.contains("copied from nas"));
    ensure!(fleet.run(&["pool", "forget", "nas"])?.stderr.contains("copies from it"));
    let changes = eventually("the schedule has copied it", FOLLOW_LIMIT, || {
        let listed = fleet.json(&["vm", "backups"]).map_err(|e| e.to_string())?;
        let mut all = listed["items"].as_array().into_iter().flatten();
        let copy = all.find(|one| one["spec"]["copy_of"] == second && one["status"]["phase"] == "Ready");
        copy.cloned().ok_or_else(|| listed.to_string())
    })?;
    ensure!(changes["status"]["read_bytes"].as_u64() < Some(3 << 20), "{changes}");

    fleet.line("vm delete web --wait")?;
    fleet.line(&format!("vm delete-backup {first} {second}"))?;
    fleet.line("pool reclaim nas --wait")?;
    fleet.line("pool verify offsite --wait")?;
    fleet.line("vm restore web --backup latest --start --wait")?;
    ensure!(disk_bytes(&fleet)? == written, "the restored disk differs");
    Ok(())
}
