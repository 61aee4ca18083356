//! Tests Redfish with redirects and a certificate from the factory, and IPMI with an operator's account.

use std::io::Write as _;
use std::net::UdpSocket;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dunlin_tests::fleet::{BOOT_LIMIT, Output};
use dunlin_tests::{Fleet, eventually};
use serde_json::json;

use super::server::{Request, SelfSigned, response, serve};
use super::{PASSWORD, file, start};

const MACHINE: &str = "a1234567-89ab-cdef-a123-456789abcdef";

/// Gives the host that BMC, and reads its power.
fn status(fleet: &Fleet, address: &str, password: &str, more: &[&str]) -> anyhow::Result<Output> {
    let password = file(fleet, "password", password)?;
    let login = ["--bmc-user", "op", "--bmc-password-file", &password, "--bmc-machine-uuid", MACHINE];
    fleet.ok(&[&["host", "set", "host-1", "--bmc", address], &login[..], more].concat())?;
    fleet.run(&["host", "power", "status", "host-1"])
}

#[track_caller]
fn assert_fails(output: &Output, cause: &str) {
    assert!(output.status != 0 && output.stderr.contains(cause), "{output:?}");
}

/// A BMC that redirects every path without a slash at its end, as iLO 4 does. It takes `delay` to list its systems.
fn redfish(certificate: &SelfSigned, delay: Duration) -> anyhow::Result<String> {
    let (certificate, is_on) = (certificate.clone(), Arc::new(AtomicBool::new(true)));
    let address = serve(move |stream| {
        let mut stream = certificate.accept(stream)?;
        let request = Request::read(&mut stream)?;
        let moved = |to: &str| response(&format!("301 Moved\r\nlocation: {to}"), "");
        let reply = match request.target.split_once(' ').unwrap_or_default() {
            _ if !request.headers.contains_key("authorization") => response("401 Unauthorized", ""),
            (_, "/elsewhere") => moved("https://127.0.0.1:1/system/"),
            (_, "/circle") => moved("/circle"),
            (_, path) if !path.ends_with('/') => moved(&format!("{path}/")),
            ("GET", "/redfish/v1/Systems/") => {
                std::thread::sleep(delay);
                response("200 OK", &json!({"Members": [{"@odata.id": "/system"}]}).to_string())
            }
            ("GET", "/system/") => {
                let power = if is_on.load(Ordering::SeqCst) { "On" } else { "Off" };
                let actions = json!({"#ComputerSystem.Reset": {"target": "/reset"}});
                response(
                    "200 OK",
                    &json!({"UUID": MACHINE, "PowerState": power, "Actions": actions}).to_string(),
                )
            }
            ("POST", "/reset/") => {
                is_on.store(!request.body.contains("ForceOff"), Ordering::SeqCst);
                response("200 OK", "")
            }
            _ => response("404 Not Found", ""),
        };
        Ok(stream.write_all(&reply)?)
    })?;
    Ok(format!("https://{address}"))
}

#[test]
fn redfish_follows_redirects_of_a_bmc_with_a_pinned_certificate() -> anyhow::Result<()> {
    let fleet = start(1)?;
    let (own, other) = (SelfSigned::new(&fleet, "own")?, SelfSigned::new(&fleet, "other")?);
    let (address, pin) = (redfish(&own, Duration::ZERO)?, ["--bmc-ca", own.file.as_str()]);
    assert_fails(&status(&fleet, &address, PASSWORD, &[])?, "--bmc-ca");
    assert_fails(&status(&fleet, &address, PASSWORD, &["--bmc-ca", &other.file])?, "--bmc-ca");
    assert_fails(&status(&fleet, &format!("{address}/elsewhere"), PASSWORD, &pin)?, "outside of");
    assert_fails(&status(&fleet, &format!("{address}/circle"), PASSWORD, &pin)?, "redirects");
    assert!(status(&fleet, &address, PASSWORD, &pin)?.ok()?.contains("the power is on"));
    fleet.agent("host-1")?.kill()?;
    assert!(fleet.ok(&["host", "power", "off", "host-1"])?.contains("the power is off"));
    Ok(())
}

/// OpenIPMI's simulator.
struct Simulator(Child);

impl Drop for Simulator {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            tracing::error!("ending ipmi_sim: {error}");
        }
    }
}

#[test]
fn ipmi_works_for_an_operator_and_says_why_a_login_fails() -> anyhow::Result<()> {
    let fleet = start(1)?;
    let (port, guid) = (UdpSocket::bind("127.0.0.1:0")?.local_addr()?.port(), MACHINE.replace('-', ""));
    let switch = file(&fleet, "switch", "echo power:1\n")?;
    let lan = format!(
        "name \"bmc\"\nset_working_mc 0x20\nstartlan 1\naddr 127.0.0.1 {port}\npriv_limit operator\nguid {guid}\nendlan\n\
         chassis_control \"sh {switch}\"\nuser 2 true \"op\" \"{PASSWORD}\" operator 10 none md5\n"
    );
    let machine = format!(
        "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_set_guid 0x20 {guid}\nmc_enable 0x20\n"
    );
    let mut simulator = Command::new("ipmi_sim");
    simulator.args([
        "-n",
        "-c",
        &file(&fleet, "lan", &lan)?,
        "-f",
        &file(&fleet, "machine", &machine)?,
        "-s",
    ]);
    let _simulator = Simulator(simulator.arg(fleet.scratch()).stdin(Stdio::null()).spawn()?);

    let address = format!("ipmi://127.0.0.1:{port}");
    let operator = ["--bmc-cipher-suite", "3", "--bmc-privilege", "operator"];
    eventually("the BMC reports the power", BOOT_LIMIT, || {
        status(&fleet, &address, PASSWORD, &operator).and_then(Output::ok).map_err(|e| e.to_string())
    })?;
    assert_eq!(fleet.json(&["host", "show", "host-1"])?["spec"]["bmc"]["privilege"], "operator");
    assert_fails(&status(&fleet, &address, "wrong", &operator)?, "the password is wrong");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn redfish_waits_for_a_slow_bmc() -> anyhow::Result<()> {
        let fleet = start(1)?;
        let certificate = SelfSigned::new(&fleet, "own")?;
        let address = redfish(&certificate, Duration::from_secs(25))?;
        assert!(status(&fleet, &address, PASSWORD, &["--bmc-insecure"])?.ok()?.contains("the power is on"));
        Ok(())
    }
}
