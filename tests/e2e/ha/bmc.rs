//! A BMC from OpenIPMI's simulator, on loopback. Its power switch kills the processes of a host.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::Context;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, eventually};

use super::site::Site;

pub(super) const MACHINE: &str = "a1234567-89ab-cdef-a123-456789abcdef";
pub(super) const PASSWORD: &str = "bmc-pass-4711";

pub(super) struct SimulatedBmc {
    child: Child,
    folder: PathBuf,
    port: u16,
}

impl SimulatedBmc {
    /// The power goes off `delay_s` after the request.
    pub(super) fn start(site: &Site, host: &str, delay_s: u32) -> anyhow::Result<Self> {
        let port = UdpSocket::bind("127.0.0.1:0")?.local_addr()?.port();
        let folder = site.fleet.scratch().join(format!("bmc-{port}"));
        fs::create_dir(&folder)?;
        let pids: Vec<String> = site.processes(host)?.iter().map(|process| process.pid.to_string()).collect();
        let (pids, guid, dir) = (pids.join(" "), MACHINE.replace('-', ""), folder.display());
        let switch = format!(
            "#!/bin/sh\ncase \"$*\" in\n*'get power') [ -e {dir}/off ] && echo power:0 || echo power:1 ;;\n\
             *'set power 1') rm {dir}/off && : >{dir}/on ;;\n\
             *'set shutdown 1') : >{dir}/shutdown; kill {pids}; : >{dir}/off ;;\n\
             *'set power 0') mkdir {dir}/asked && (sleep {delay_s}; kill -9 {pids}; : >{dir}/off) >/dev/null 2>&1 & ;;\nesac\n"
        );
        let lan = format!(
            "name \"bmc\"\nset_working_mc 0x20\nstartlan 1\naddr 127.0.0.1 {port}\npriv_limit admin\nguid {guid}\nendlan\n\
             chassis_control \"{dir}/switch\"\nuser 2 true \"admin\" \"{PASSWORD}\" admin 10 none md5\n"
        );
        let machine = format!(
            "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_set_guid 0x20 {guid}\nmc_enable 0x20\n"
        );
        for (file, text) in
            [("switch", switch), ("lan", lan), ("machine", machine), ("password", format!("{PASSWORD}\r\n"))]
        {
            fs::write(folder.join(file), text)?;
        }
        fs::set_permissions(folder.join("switch"), fs::Permissions::from_mode(0o700))?;
        let mut simulator = Command::new("ipmi_sim");
        simulator
            .args(["-n", "-c", "lan", "-f", "machine", "-s", "."])
            .current_dir(&folder)
            .stdin(Stdio::null());
        let bmc = Self { child: simulator.spawn().context("starting ipmi_sim")?, folder, port };
        eventually("the BMC listens", BOOT_LIMIT, || {
            let sockets = fs::read_to_string("/proc/net/udp").map_err(|e| e.to_string())?;
            sockets.contains(&format!("0100007F:{port:04X} ")).then_some(()).ok_or("it does not".to_owned())
        })?;
        Ok(bmc)
    }

    /// Makes it the BMC of a host whose machine has that UUID.
    pub(super) fn assign(&self, fleet: &Fleet, host: &str, machine: &str) -> anyhow::Result<()> {
        let (address, file) =
            (format!("ipmi://127.0.0.1:{}", self.port), self.folder.join("password").display().to_string());
        let login = ["--bmc-user", "admin", "--bmc-password-file", &file, "--bmc-cipher-suite", "3"];
        fleet
            .ok(&[&["host", "set", host, "--bmc", &address, "--bmc-machine-uuid", machine], &login[..]]
                .concat())
            .map(drop)
    }

    pub(super) fn was_shut_down(&self) -> bool {
        self.folder.join("shutdown").exists()
    }

    /// Waits until the power has been switched on again, which works only while it is off.
    pub(super) fn await_power_cycle(&self) -> anyhow::Result<()> {
        eventually("the host is switched on again", BOOT_LIMIT, || {
            self.folder.join("on").exists().then_some(()).ok_or_else(|| format!("it is on: {}", self.is_on()))
        })
    }

    pub(super) fn is_on(&self) -> bool {
        !self.folder.join("off").exists()
    }
}

impl Drop for SimulatedBmc {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            tracing::error!("ending ipmi_sim: {error}");
        }
    }
}
