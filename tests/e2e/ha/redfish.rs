//! Tests Redfish against the emulator of sushy-tools, on loopback. It takes up to 11 s to switch, as a real BMC does.

use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};

use dunlin_tests::eventually;
use dunlin_tests::fleet::BOOT_LIMIT;

use super::bmc::MACHINE;
use super::site::Site;

struct Emulator(Child);

impl Drop for Emulator {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            tracing::error!("ending the Redfish emulator: {error}");
        }
    }
}

/// Starts the emulator, and makes it the BMC of a host. Its switch is connected to nothing.
fn emulate(site: &Site, host: &str) -> anyhow::Result<Emulator> {
    let (scratch, port) = (site.fleet.scratch(), TcpListener::bind("127.0.0.1:0")?.local_addr()?.port());
    let (config, password) = (scratch.join("redfish.conf"), scratch.join("password"));
    let system = format!("{{'uuid': '{MACHINE}', 'name': 'host', 'power_state': 'On', 'nics': []}}");
    std::fs::write(
        &config,
        format!(
            "SUSHY_EMULATOR_STATE_DIR = '{}'\nSUSHY_EMULATOR_FAKE_SYSTEMS = [{system}]\n",
            scratch.display()
        ),
    )?;
    std::fs::write(&password, "secret\n")?;
    let mut python = Command::new("python3");
    python
        .args([
            "-m",
            "sushy_tools.emulator.main",
            "--fake",
            "-i",
            "127.0.0.1",
            "-p",
            &port.to_string(),
            "--config",
        ])
        .arg(config);
    python
        .env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/redfish"))
        .stdin(Stdio::null());
    let emulator = Emulator(python.spawn()?);
    eventually("the emulator listens", BOOT_LIMIT, || {
        TcpStream::connect(("127.0.0.1", port)).map_err(|e| e.to_string())
    })?;
    let (address, password) = (format!("http://127.0.0.1:{port}"), password.display().to_string());
    let login = ["--bmc-user", "admin", "--bmc-password-file", &password, "--bmc-insecure"];
    site.fleet.ok(
        &[&["host", "set", host, "--bmc", &address, "--bmc-machine-uuid", MACHINE], &login[..]].concat()
    )?;
    Ok(emulator)
}

#[test]
fn an_admin_fences_a_host_and_switches_it_on() -> anyhow::Result<()> {
    let site = Site::start("short")?;
    let (fleet, host) = (&site.fleet, site.host()?);
    let _emulator = emulate(&site, &host)?;
    let power = || fleet.ok(&["host", "power", "status", &host]);
    assert!(power()?.trim_end().ends_with("on"));
    fleet.ok(&["ha", "suspend", "--for", "1h"])?;
    site.cut_power(&host)?;
    fleet.ok(&["host", "fence", &host])?;
    assert!(power()?.trim_end().ends_with("off"));
    site.await_other_host(&host)?;
    fleet.ok(&["host", "power", "on", &host])?;
    assert!(power()?.trim_end().ends_with("on"));
    Ok(())
}

mod long {
    use super::super::site::VM;
    use super::*;

    #[test]
    fn a_bmc_that_reports_a_running_host_as_off_is_not_believed() -> anyhow::Result<()> {
        let site = Site::start("short")?;
        let host = site.host()?;
        let _emulator = emulate(&site, &host)?;
        let fenced = site.fleet.run(&["host", "fence", &host])?;
        assert_ne!(fenced.status, 0, "{}", fenced.stdout);
        site.runs_on_for(1, || Ok(()))?;
        assert!(site.fleet.vm(VM)?.status.outage.is_none());
        Ok(())
    }
}
