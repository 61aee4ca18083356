//! Tests questions to a running guest with Debian's qemu-guest-agent, and its display.

use std::time::Duration;

use anyhow::ensure;
use dunlin_model::vm::VmPhase;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, eventually};

/// Limit for an answer of a real guest: far more than it takes on a busy machine.
const ASK_LIMIT: Duration = Duration::from_secs(60);

/// The cluster knows what a guest reports about itself. With the right permission, the CLI can ping and freeze it, run programs and take a
/// screenshot, also through a controller that is not the leader. The guest shuts down through its agent.
#[test]
fn real_qemu_guest_is_asked() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest_with("initrd-agent.img")?;
    let more = ["--nic", "user", "--vnc", "auto", "--guest-agent=exec"];
    fleet.create_guest("web", "image=disk,format=raw", "", &more)?;
    fleet.wait_phase("web", VmPhase::Running, BOOT_LIMIT)?;
    eventually("its address is known", BOOT_LIMIT, || {
        let list = fleet.ok(&["vm", "list", "-o", "wide"]).map_err(|e| e.to_string())?;
        if list.contains("10.0.2.15") { Ok(()) } else { Err(list) }
    })?;
    let facts = fleet.vm("web")?.status.guest.unwrap_or_default();
    ensure!((facts.host_name.as_str(), facts.os.as_str()) == ("ticker", "Dunlin test guest"), "{facts:?}");

    // The agent sets no clock without this program.
    fleet.in_guest("web", "mkdir -p /sbin; ln -sf /bin/busybox /sbin/hwclock; date -s @1000000000")?;
    fleet.line("vm save web --wait")?;
    fleet.line("vm start web --wait")?;
    fleet.until_in_guest("web", "[ $(date +%s) -gt 1700000000 ]")?;

    for endpoint in fleet.endpoints()? {
        let said = fleet.ok(&["vm", "guest", "ping", "web", "-e", &endpoint])?;
        ensure!(said.contains("of web answered after "), "{said}");
    }
    ensure!(fleet.ok(&["vm", "guest", "addresses", "web"])?.contains("eth0"), "its interface");
    ensure!(fleet.ok(&["vm", "guest", "freeze", "web"])?.contains("are frozen"), "it is frozen");
    ensure!(fleet.ok(&["vm", "guest", "thaw", "web"])?.contains("are thawed"), "it is thawed");
    runs_programs(&fleet)?;

    let picture = fleet.dir().join("web.png");
    fleet.ok(&["vm", "screenshot", "web", &picture.display().to_string()])?;
    ensure!(std::fs::read(&picture)?.starts_with(b"\x89PNG"), "a picture");

    fleet.ok(&["vm", "shutdown", "web", "--wait"])?;
    let log = fleet.ok(&["vm", "logs", "web"])?;
    ensure!(log.contains("shutdown -h -P +0") && !log.contains("power-button"), "by its agent: {log}");
    ensure!(fleet.vm("web")?.status.guest.is_none(), "a stopped guest says nothing");
    let stopped = fleet.run(&["vm", "guest", "ping", "web"])?;
    ensure!(stopped.status == 5 && stopped.stderr.contains("is Stopped"), "{}", stopped.stderr);
    Ok(())
}

/// The command has the output and the status of the program. It is refused if the spec does not allow it.
fn runs_programs(fleet: &Fleet) -> anyhow::Result<()> {
    let exec = ["vm", "guest", "exec", "web", "--", "sh", "-c"];
    let ran = fleet.run(&[&exec[..], &["echo out; echo err >&2; exit 7"]].concat())?;
    ensure!((ran.status, ran.stdout.as_str(), ran.stderr.as_str()) == (7, "out\n", "err\n"), "{ran:?}");
    let audit = fleet.ok(&["audit", "list"])?;
    ensure!(audit.lines().any(|line| line.contains("exec") && line.contains("web")), "{audit}");

    let document = fleet.dir().join("web.yaml");
    std::fs::write(&document, "kind: Vm\nmetadata: {name: web}\nspec: {guest_agent: {exec: false}}\n")?;
    fleet.ok(&["apply", "-f", &document.display().to_string(), "--force"])?;
    eventually("nobody may run programs in it", ASK_LIMIT, || {
        let ran = fleet.run(&[&exec[..], &["true"]].concat()).map_err(|e| e.to_string())?;
        let refused = ran.status == 5 && ran.stderr.contains("guest_agent.exec");
        if refused { Ok(()) } else { Err(format!("{ran:?}")) }
    })
}
