//! Tests what a VM may do while it is backed up or exported.

mod long {
    use super::super::*;

    /// What a slow backup has to read, MiB. It takes a second for each.
    const SLOW_MIB: usize = 11;

    impl Guest {
        /// Lets the guest overwrite `SLOW_MIB` with new data.
        fn fill(&mut self) -> anyhow::Result<()> {
            (0..SLOW_MIB).try_for_each(|mib| self.write(mib))
        }

        /// Begins a slow backup, and returns its name.
        fn begin_backup(&self) -> anyhow::Result<String> {
            let begun = self.fleet.json(&["vm", "backup", "web", "--to", "nas", "--bandwidth-mib-s", "1"])?;
            Ok(begun["metadata"]["name"].as_str().with_context(|| begun.to_string())?.to_owned())
        }

        /// Waits until a backup has the snapshot of this attempt, and is in this phase.
        fn reaches(&self, backup: &str, attempt: u64, phase: &str) -> anyhow::Result<()> {
            eventually(&format!("attempt {attempt} is {phase}"), HEAL_LIMIT, || {
                let status =
                    &self.fleet.json(&["get", "backup", backup]).map_err(|e| e.to_string())?["status"];
                let is_taken =
                    status["attempt"].as_u64().unwrap_or(0) == attempt && status["taken"].is_string();
                if is_taken && status["phase"] == phase { Ok(()) } else { Err(status.to_string()) }
            })
        }
    }

    /// A cancelled backup loses no changes. The next one is repeated after each interruption, still reads only the changes, and has
    /// nothing that was written after its last snapshot. Another one waits for it.
    #[test]
    fn real_qemu_an_interrupted_backup_is_repeated() -> anyhow::Result<()> {
        let mut guest = Guest::start_on(2, ",pool=nas")?;
        back_up(&guest.fleet)?;
        guest.fill()?;
        let cancelled = guest.begin_backup()?;
        guest.reaches(&cancelled, 0, "Creating")?;
        let uid = guest.fleet.json(&["get", "backup", &cancelled])?["metadata"]["uid"].clone();
        guest.fleet.ok(&["task", "cancel", uid.as_str().context("no uid")?])?;
        guest.reaches(&cancelled, 0, "Failed")?;

        let backup = guest.begin_backup()?;
        let verbs = ["vm migrate web", "snapshot create web kept", "vm shutdown web", "vm start web"];
        for (attempt, verb) in (0..).zip(verbs) {
            guest.reaches(&backup, attempt, "Creating")?;
            guest.fleet.line(&format!("{verb} --wait"))?;
        }
        guest.reaches(&backup, 4, "Creating")?;
        guest.booted(2)?;
        guest.reaches(&backup, 4, "Ready")?;
        guest.check_backup(&backup, false, &guest.data)?;

        guest.fill()?;
        let (first, then) = (guest.begin_backup()?, guest.data.clone());
        guest.reaches(&first, 0, "Creating")?;
        guest.write(SLOW_MIB - 1)?;
        guest.check(false)?;
        guest.reaches(&first, 0, "Ready")?;
        guest.check_backup(&first, false, &then)
    }

    /// An export whose snapshot is lost takes another.
    #[test]
    fn real_qemu_an_interrupted_export_is_repeated() -> anyhow::Result<()> {
        let mut guest = Guest::start()?;
        guest.write(3)?;
        let fleet = &guest.fleet;
        // It takes seconds to compress and convert this, before the second disk is read.
        console(
            fleet,
            "web",
            "sh dd if=/dev/urandom of=/dev/vda bs=1M seek=34 count=30; sync; echo full-$((6*7))",
            "full-42",
            BOOT_LIMIT,
        )?;
        let ova = fleet.scratch().join("web.ova").display().to_string();
        let told = std::thread::scope(|scope| {
            let export = scope.spawn(|| fleet.run(&["vm", "export", "web", &ova]));
            eventually("the snapshot is taken", HEAL_LIMIT, || {
                let all = fleet.json(&["snapshot", "list", "web"]).map_err(|e| e.to_string())?;
                if all["items"][0]["status"]["phase"] == "Ready" { Ok(()) } else { Err(all.to_string()) }
            })?;
            fleet.line("vm destroy web --wait")?;
            export.join().expect("it does not panic")
        })?;
        ensure!(told.status == 0 && told.stderr.contains("beginning again"), "{}", told.stderr);
        let unpack = "tar -xf web.ova && qemu-img convert -O raw web-disk2.vmdk data.raw";
        ensure!(Command::new("sh").args(["-c", unpack]).current_dir(fleet.scratch()).status()?.success());
        ensure!(std::fs::read(fleet.scratch().join("data.raw"))? == guest.data, "the disk differs");
        crate::backup::no_snapshot_is_left(fleet)
    }
}
