//! Tests a volume that several guests write to at the same time.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, console, eventually};

use super::pool;

/// Limit for a hundred writes of a guest, also during a migration.
const WRITE_LIMIT: Duration = Duration::from_secs(120);
/// Size of the volume's sectors, bytes.
const SECTOR_BYTES: usize = 4_096;
/// Neighbouring sectors, one for each guest. They are not read when a guest looks for partitions.
const SECTORS: [usize; 2] = [1_024, 1_025];

/// A command that fills a sector with a word, and ends only when it is on the volume.
fn write(word: &str, sector: usize) -> String {
    format!(
        "echo {word} | dd of=/dev/vdb bs={SECTOR_BYTES} seek={sector} count=1 conv=sync,fsync 2>/dev/null"
    )
}

fn has_both(file: &Path) -> anyhow::Result<()> {
    let bytes = std::fs::read(file)?;
    for (sector, word) in SECTORS.into_iter().zip(["one-last", "two-last"]) {
        let found = String::from_utf8_lossy(&bytes[sector * SECTOR_BYTES..][..word.len()]);
        ensure!(found == word, "sector {sector} begins with {found:?}, not with {word:?}");
    }
    Ok(())
}

/// Both guests get the new size, whichever host has enlarged the file.
fn it_grows_for_both(fleet: &Fleet) -> anyhow::Result<()> {
    fleet.ok(&["volume", "grow", "both", "--size", "24"])?;
    let wait = "sh until [ $(cat /sys/block/vdb/size) = 49152 ]; do sleep 1; done; echo grown-$((40+8))";
    for name in ["one", "two"] {
        console(fleet, name, wait, "grown-48", WRITE_LIMIT)?;
    }
    Ok(())
}

/// A snapshot is refused, and a backup leaves the volume out. Both give the reason. The volume cannot stop being shareable while its guests
/// run.
fn it_stays_out_of_copies(fleet: &Fleet) -> anyhow::Result<()> {
    let why = "written by several VMs";
    let refused = fleet.run(&["snapshot", "create", "one", "before"])?;
    ensure!(refused.status != 0 && refused.stderr.contains(why), "{}", refused.stderr);
    fleet.ok(&["vm", "backup", "one", "--to", "share", "--wait"])?;
    let backups = fleet.json(&["vm", "backups", "one"])?;
    ensure!(backups["items"][0]["status"]["left_out"]["vdb"] == why, "{backups}");
    let refused = fleet.run(&["volume", "set", "both", "--shareable", "off"])?;
    ensure!(refused.status != 0 && refused.stderr.contains("uses it; stop that first"), "{}", refused.stderr);
    Ok(())
}

mod long {
    use super::*;

    /// Two guests on two hosts write to neighbouring sectors of the same volume, while one of them is migrated. No write is lost, and each
    /// guest can read the data of the other one.
    #[test]
    fn real_qemu_two_guests_write_to_one_volume() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
        fleet.import_guest()?;
        let share = fleet.scratch().join("share");
        std::fs::create_dir(&share)?;
        pool::create(&fleet, "share", &share)?;
        pool::ready_on(&fleet, "share", 2)?;
        let words = ["volume", "create", "both", "--pool", "share", "--size", "16", "--shareable"];
        let qcow2 = fleet.run(&words)?;
        ensure!(qcow2.stderr.contains("several VMs cannot write to a qcow2"), "{}", qcow2.stderr);
        fleet.ok(&[&words[..], &["--format", "raw"]].concat())?;
        for name in ["one", "two"] {
            fleet.create_ticking(name, "pool=share,size=64,format=qcow2", &["--disk", "volume=both"])?;
            // The guest does not read its console before that.
            eventually("the guest ticks", BOOT_LIMIT, || {
                let log = fleet.ok(&["vm", "logs", name]).map_err(|e| e.to_string())?;
                if log.contains("\ntick ") { Ok(()) } else { Err(log) }
            })?;
        }
        if fleet.vm("one")?.status.host_name == fleet.vm("two")?.status.host_name {
            fleet.ok(&["vm", "migrate", "two", "--wait"])?;
        }

        let [one, two] = SECTORS;
        let count = format!("while [ ! -e /stop ]; do i=$((i+1)); {}; done", write("one-$i", one));
        let last = format!("{}; touch /stopped", write("one-last", one));
        console(
            &fleet,
            "one",
            &format!("sh ({count}; {last}) & echo begun-$((40+1))"),
            "begun-41",
            BOOT_LIMIT,
        )?;
        let hundred = format!("while [ $((i+=1)) -le 100 ]; do {}; done", write("two-$i", two));
        console(&fleet, "two", &format!("sh {hundred}; echo wrote-$((40+2))"), "wrote-42", WRITE_LIMIT)?;
        fleet.ok(&["vm", "migrate", "one", "--wait"])?;
        let last = format!("sh {}; echo last-$((40+4))", write("two-last", two));
        console(&fleet, "two", &last, "last-44", WRITE_LIMIT)?;
        let stop = "sh touch /stop; until [ -e /stopped ]; do sleep 1; done; echo ended-$((40+3))";
        console(&fleet, "one", stop, "ended-43", WRITE_LIMIT)?;

        let volume = fleet.json(&["volume", "show", "both"])?;
        let uid = volume["metadata"]["uid"].as_str().context("it has no uid")?;
        has_both(&share.join("volumes").join(uid).join("volume.raw"))?;
        let read = format!("sh dd if=/dev/vdb bs={SECTOR_BYTES} skip={one} count=1 2>/dev/null | head -c 8");
        console(&fleet, "two", &read, "one-last", WRITE_LIMIT)?;
        it_grows_for_both(&fleet)?;
        it_stays_out_of_copies(&fleet)
    }
}
