//! What a VM that is off has beside its disk, when it comes to another host: memory, firmware state, and disks without data.

use anyhow::ensure;
use dunlin_model::vm::VmPhase;

use super::subject::{Subject, cluster};
use super::verbs::hosts;
use super::{Origin, Storage};

const MEMORY_FILES: &str = r".*\.\(snapshot\|memory\)";

/// With its memory in a pool, a snapshot does not tie the VM to a host, nor does a save. It moves with the disk, and then with the VM.
#[test]
fn real_qemu_memory_follows_its_vm() -> anyhow::Result<()> {
    let fleet = cluster()?;
    let mut subject = Subject::create(&fleet, "web", Origin::Flags, Storage::Shared)?;
    subject.run("vm start @ --wait")?;
    subject.snapshot("--memory")?;
    subject.run("vm migrate @ --wait; snapshot revert @-0 --wait; vm start @ --wait; vm save @ --wait")?;
    ensure!(
        subject.find(MEMORY_FILES, 2)?.iter().all(|file| !file.starts_with(fleet.dir())),
        "a host has the memory"
    );
    let [from, to] = hosts(&subject)?;
    subject.run(&format!("host cordon {from}; vm start @ --wait; host uncordon {from}"))?;
    assert_eq!(hosts(&subject)?[0], to);

    subject.write(1)?;
    subject
        .run("vm migrate @ --pool local --wait; vm start @ --wait; vm save @ --wait; vm migrate @ --wait")?;
    assert_eq!(fleet.vm("web")?.status.phase, VmPhase::Saved);
    let host = fleet.dir().join(hosts(&subject)?[0]);
    ensure!(
        subject.find(MEMORY_FILES, 2)?.iter().all(|file| file.starts_with(&host)),
        "the memory has stayed"
    );
    subject.verify()
}

mod long {
    use dunlin_model::migration::{Migration, MigrationPhase};
    use dunlin_tests::eventually;

    use super::super::subject::CLEANUP_LIMIT;
    use super::*;

    fn migration_in(subject: &Subject<'_>, phase: MigrationPhase) -> anyhow::Result<Migration> {
        eventually(&format!("the migration is {phase}"), CLEANUP_LIMIT, || {
            let all = subject.fleet.migrations().map_err(|e| e.to_string())?;
            let last = all.into_iter().max_by_key(|one| one.metadata.created).ok_or("there is none")?;
            if last.status.phase == phase { Ok(last) } else { Err(format!("{:?}", last.status)) }
        })
    }

    /// An offline migration that is cancelled, or loses an agent, leaves one file. A start waits for one that succeeds.
    #[test]
    fn real_qemu_an_interrupted_migration_loses_nothing() -> anyhow::Result<()> {
        let fleet = cluster()?;
        let mut subject = Subject::create(&fleet, "web", Origin::Import, Storage::Local)?;
        (1..8).try_for_each(|mib| subject.write(mib))?;
        let (file, [from, to]) = (subject.file()?, hosts(&subject)?);
        for killed in [None, Some(from), Some(to)] {
            subject.run("vm migrate @ --bandwidth-mib-s 1")?;
            let migration = migration_in(&subject, MigrationPhase::Copying)?;
            subject.find(r".*/volume\.qcow2\.half-made", 1)?;
            match killed {
                Some(host) => fleet.agent(host)?.kill().and_then(|()| fleet.up())?,
                None => subject.run(&format!("migration cancel {}", migration.metadata.name))?,
            }
            migration_in(&subject, MigrationPhase::Aborted)?;
            assert_eq!(subject.file()?, file);
        }
        subject.run("vm migrate @ --bandwidth-mib-s 2")?;
        subject.is_refused("vm set @ --add-disk empty=8", "is being migrated")?;
        subject.run("vm start @ --wait")?;
        assert_eq!(hosts(&subject)?[0], to);
        subject.verify()
    }

    /// The memory of a snapshot that was taken on local disks moves with them, and another host continues from it.
    #[test]
    fn real_qemu_memory_moves_into_a_pool() -> anyhow::Result<()> {
        let fleet = cluster()?;
        for (name, origin) in [("own", Origin::Flags), ("volume", Origin::Import)] {
            let mut subject = Subject::create(&fleet, name, origin, Storage::Local)?;
            subject.run("vm start @ --wait")?;
            subject.snapshot("--memory")?;
            let [from, to] = hosts(&subject)?;
            subject
                .run(&format!("vm destroy @ --wait; vm migrate @ --pool share --wait; host cordon {from}"))?;
            subject.run(&format!("snapshot revert @-0 --wait; vm start @ --wait; host uncordon {from}"))?;
            assert_eq!(hosts(&subject)?[0], to);
            subject.verify()?;
        }
        Ok(())
    }

    /// Such a disk is in no port, by which its block node could be found.
    #[test]
    fn real_qemu_a_sata_disk_grows_in_a_pool() -> anyhow::Result<()> {
        let fleet = cluster()?;
        fleet.line("vm create web --mem-mib 64 --disk empty=8,bus=sata,pool=share --disk empty=8,bus=sata --start --wait")?;
        fleet.line("vm migrate web --pool share --disk sdb --wait")?;
        fleet.line("vm set web --disk-size sda=16M --disk-size sdb=16M --wait")?;
        ensure!(fleet.vm("web")?.status.pending.is_empty());
        Ok(())
    }

    /// The TPM and a detached disk come along.
    #[test]
    fn real_qemu_nothing_stays_behind() -> anyhow::Result<()> {
        let fleet = cluster()?;
        let mut subject = Subject::create(&fleet, "web", Origin::Flags, Storage::Local)?;
        subject.run("vm set @ --tpm --add-disk empty=8")?;
        subject.write(1)?;
        let tpm = || anyhow::Ok(std::fs::read(&subject.find(r".*\.permall", 1)?[0])?);
        let (before, [_, to]) = (tpm()?, hosts(&subject)?);
        subject.run("vm set @ --remove-disk vdb; vm migrate @ --wait")?;
        subject.find(&format!(r".*/{to}/.*\(\.permall\|/vdb\.qcow2\)"), 2)?;
        ensure!(tpm()? == before, "the TPM has other data");
        subject.verify()
    }

    /// A disk that is added to a stopped VM is made for a backup. One that has data is never made again, on any host.
    #[test]
    fn real_qemu_only_disks_without_data_are_made() -> anyhow::Result<()> {
        let fleet = cluster()?;
        let mut subject = Subject::create(&fleet, "web", Origin::Flags, Storage::Shared)?;
        subject.write(1)?;
        subject.run("vm set @ --add-disk empty=8,pool=share")?;
        subject.copy("copy", Origin::Restore)?.verify()?;
        let (file, away) = (subject.file()?, fleet.scratch().join("away"));
        std::fs::rename(&file, &away)?;
        subject.run(&format!("host cordon {}", hosts(&subject)?[0]))?;
        for _ in 0..2 {
            subject.is_refused("vm start @ --wait", "not replaced by an empty disk")?;
        }
        std::fs::rename(away, file)?;
        subject.verify()
    }

    /// A VM from a template outlives its pool and its image, and can still be changed and cloned.
    #[test]
    fn real_qemu_a_pool_goes_with_its_images() -> anyhow::Result<()> {
        let fleet = cluster()?;
        let subject = Subject::create(&fleet, "web", Origin::Template, Storage::Shared)?;
        subject.run("vm start @ --wait; vm migrate @ --pool local --wait; template delete @")?;
        eventually("the pool is deleted", CLEANUP_LIMIT, || {
            subject.run("pool delete share").map_err(|e| e.to_string())
        })?;
        subject.run("vm set @ --notes changed; vm migrate @ --wait")?;
        subject.copy("copy", Origin::Clone)?.verify()?;
        subject.verify()
    }
}
