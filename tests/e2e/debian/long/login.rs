//! `--user` and `--ssh-key` beside a user's own user data, with the real cloud-init and sshd.

use std::fs;

use anyhow::ensure;
use dunlin_tests::{Background, Fleet, FleetOptions, sealed};

use super::{BOOT_LIMIT, COMMAND_LIMIT, image};

/// Would be more than a text if the seed did not quote it.
const COMMENT: &str = r#"J\u00fcrgen's "laptop": {a} # ü"#;

#[test]
fn user_and_keys_combine_with_user_data() -> anyhow::Result<()> {
    sealed::run(|machine| {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        let (key, own_key) = (machine.ssh_key("id_ed25519", COMMENT)?, machine.ssh_key("own", "own")?);
        let own_public = fs::read_to_string(format!("{own_key}.pub"))?;
        let user_data = fleet.scratch().join("user-data").display().to_string();
        fs::write(
            &user_data,
            format!("#cloud-config\nusers: [{{name: other}}]\nssh_authorized_keys:\n  - {own_public}"),
        )?;
        fleet.ok(&["image", "import", "debian", &image()?.display().to_string()])?;
        let create =
            "vm create web --mem-mib 1024 --disk image=debian --nic network=default --guest-agent --start";
        fleet.line(&format!("{create} --user ops --ssh-key {key}.pub --user-data {user_data}"))?;

        let mut session = Background::start(&mut fleet.command(&["vm", "ssh", "web", "--", "sh", "-e"])?)?;
        session.send(
            "cat .ssh/authorized_keys; id other; if ! id debian; then echo only $(id -un); fi; echo listed\n",
        )?;
        session.wait_for("listed\n", BOOT_LIMIT)?;
        for expected in [COMMENT, &own_public, "(other)", "only ops\n"] {
            session.wait_for(expected, COMMAND_LIMIT)?;
        }
        a_login_waits_for_its_key(&fleet, &mut session)?;
        fleet.line("vm guest ping web").map(drop)
    })
}

/// Debian starts sshd after cloud-init. `session`, which outlives the server, acts out an image that does it the other way round.
fn a_login_waits_for_its_key(fleet: &Fleet, session: &mut Background) -> anyhow::Result<()> {
    session.send("sudo systemctl stop ssh; mv .ssh/authorized_keys keys; echo stopped\n")?;
    session.wait_for("stopped\n", COMMAND_LIMIT)?;
    let alias = format!("dunlin-{}", fleet.vm("web")?.metadata.uid);
    ensure!(std::process::Command::new("ssh-keygen").args(["-R", &alias]).output()?.status.success());

    let login = Background::start(&mut fleet.command(&["vm", "ssh", "web", "--", "id", "-un"])?)?;
    login.wait_for("for the SSH server of VM web", COMMAND_LIMIT)?;
    session.send("sudo systemctl start ssh\n")?;
    login.wait_for("to install the SSH key of user ops", COMMAND_LIMIT)?;
    session.send("mv keys .ssh/authorized_keys\n")?;
    let output = login.finish(COMMAND_LIMIT)?;
    ensure!(
        output.status == 0 && output.stdout == "ops\n" && !output.stderr.contains("denied"),
        "{output:?}"
    );
    Ok(())
}
