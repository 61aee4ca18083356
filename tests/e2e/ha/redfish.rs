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

/// Makes a self-signed certificate for loopback. Returns its file and that of its key.
fn certificate(folder: &std::path::Path) -> anyhow::Result<[String; 2]> {
    let [certificate, key] = ["bmc.pem", "bmc.key"].map(|name| folder.join(name).display().to_string());
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=bmc \
                   -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    crate::share::run(
        "openssl",
        &[request.split(' ').collect(), vec!["-out", &certificate, "-keyout", &key]].concat(),
    )?;
    Ok([certificate, key])
}

/// Starts the emulator, and makes it the BMC of a host. Its switch is connected to nothing.
fn emulate(site: &Site, host: &str, verifies: bool) -> anyhow::Result<Emulator> {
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
    let [certificate, key] = certificate(scratch)?;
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
        .arg(config)
        .args(["--ssl-certificate", &certificate, "--ssl-key", &key]);
    python
        .env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/redfish"))
        .stdin(Stdio::null());
    let emulator = Emulator(python.spawn()?);
    eventually("the emulator listens", BOOT_LIMIT, || {
        TcpStream::connect(("127.0.0.1", port)).map_err(|e| e.to_string())
    })?;
    let (address, password) = (format!("https://127.0.0.1:{port}"), password.display().to_string());
    let login = ["--bmc-user", "admin", "--bmc-password-file", &password];
    let trust = if verifies { vec!["--bmc-ca", &certificate] } else { vec!["--bmc-insecure"] };
    site.fleet.ok(&[
        &["host", "set", host, "--bmc", &address, "--bmc-machine-uuid", MACHINE],
        &login[..],
        &trust,
    ]
    .concat())?;
    Ok(emulator)
}

#[test]
fn an_admin_fences_a_host_and_switches_it_on() -> anyhow::Result<()> {
    let site = Site::start("short")?;
    let (fleet, host) = (&site.fleet, site.host()?);
    let _emulator = emulate(&site, &host, true)?;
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
        let _emulator = emulate(&site, &host, false)?;
        for _ in 0..2 {
            let fenced = site.fleet.run(&["host", "fence", &host])?;
            assert_ne!(fenced.status, 0, "{}", fenced.stdout);
            site.runs_on_for(1, || Ok(()))?;
            assert!(site.fleet.vm(VM)?.status.outage.is_none());
        }
        Ok(())
    }
}
