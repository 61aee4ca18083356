//! Runs the commands of the README's section "Create a VM".

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use anyhow::{Context as _, ensure};
use dunlin_model::migration::MigrationPhase;
use dunlin_tests::fleet::binary;
use dunlin_tests::{Background, Fleet, FleetOptions, sealed};

use super::{BOOT_LIMIT, image};

const README: &str = include_str!("../../../../README.md");
const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

/// The first block of commands in the section, with this URL in place of Debian's.
fn commands(image_url: &str) -> anyhow::Result<String> {
    let (_, section) = README.split_once("\n## Create a VM\n").context("the section is missing")?;
    let block = section.split("```").nth(1).context("the section has no commands")?;
    let url =
        block.split_whitespace().find(|word| word.starts_with("https://")).context("they have no URL")?;
    Ok(block.replace(url, image_url))
}

#[test]
fn the_first_vm_is_logged_in_to_downloads_and_migrates() -> anyhow::Result<()> {
    sealed::run(|machine| {
        let fleet = Fleet::start_with_way_out(FleetOptions::default(), machine)?;
        machine.ssh_key("id_ed25519", "laptop")?;
        let greeting = fleet.scratch().join("greeting");
        fs::write(&greeting, "hello from the web\n")?;
        let download = format!("curl -fsS {}", machine.publish(&greeting)?);

        // What `make demo` leaves in a clone.
        let target = fleet.scratch().join("target");
        symlink(".", &target)?;
        fs::create_dir_all(target.join("debug"))?;
        symlink(binary()?, target.join("debug/dunlin"))?;
        symlink("contexts.yaml", target.join("demo-contexts.yaml"))?;

        let script = commands(&machine.publish(&image()?)?)?;
        let mut shell =
            Background::start(Command::new("bash").args(["-exc", &script]).current_dir(fleet.scratch()))?;
        // Typed into the shell that `vm ssh` opens.
        shell.send(&format!(
            "set -e; echo $(id -un)@$(hostname) is $(sudo id -un); {download}; {BOOT_ID}\n"
        ))?;
        let output = shell.finish(2 * BOOT_LIMIT)?;
        println!("{}{}", output.stderr, output.stdout);
        ensure!(
            output.status == 0,
            "the commands have failed; the guest's console:\n{:?}",
            fleet.line("vm logs first")
        );
        ensure!(
            output.stderr.contains("for the SSH server of VM first"),
            "`vm ssh` has not said that it waits"
        );
        ensure!(output.stdout.contains("me@first is root\nhello from the web\n"));

        let migrations = fleet.migrations()?;
        ensure!(
            migrations.len() == 1 && migrations[0].status.phase == MigrationPhase::Done,
            "{migrations:?}"
        );
        let after = fleet.ok(&["vm", "ssh", "first", "--", &format!("{download} && {BOOT_ID}")])?;
        ensure!(after.lines().count() == 2 && output.stdout.contains(&after), "after the migration: {after}");
        Ok(())
    })
}
