//! What `init` and `join` check before they change anything. Each problem comes with the package or command that solves it.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;

use dunlin_commands::args::Format;
use dunlin_commands::failure::Failure;
use dunlin_commands::output::{self, table};
use dunlin_commands::verbs::enrol::machine::{self, Reached};
use dunlin_drivers::qemu::QemuConfig;
use dunlin_pki::JoinToken;
use serde::Serialize;

use super::service::{Service, run};

/// A larger difference between clocks is a warning, ms. It is measured in whole seconds.
const CLOCK_ODD_MS: u64 = 3_000;
/// A larger one is an error, ms, as for `doctor`: certificates would be renewed again and again.
const CLOCK_BROKEN_MS: u64 = 600_000;
const SET_CLOCK: &str = "apt install chrony, or timedatectl set-ntp true";
/// Where packages describe their firmware for QEMU.
const FIRMWARE: [&str; 2] = ["/etc/qemu/firmware", "/usr/share/qemu/firmware"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Grade {
    Error,
    Warning,
    Fine,
}

#[derive(Debug, Serialize)]
struct Finding {
    grade: Grade,
    check: &'static str,
    found: String,
    advice: String,
}

/// The findings so far.
#[derive(Debug, Default)]
pub(super) struct Checks(Vec<Finding>);

impl Checks {
    fn add(
        &mut self,
        grade: Grade,
        check: &'static str,
        found: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.0.push(Finding { grade, check, found: found.into(), advice: advice.into() });
    }

    pub(super) fn fine(&mut self, check: &'static str, found: impl Into<String>) {
        self.add(Grade::Fine, check, found, "");
    }

    pub(super) fn warning(
        &mut self,
        check: &'static str,
        found: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.add(Grade::Warning, check, found, advice);
    }

    pub(super) fn error(&mut self, check: &'static str, found: impl Into<String>, advice: impl Into<String>) {
        self.add(Grade::Error, check, found, advice);
    }

    pub(super) fn systemd(&mut self, services: &[&Service]) {
        // The test of sd_booted(3).
        if !Path::new("/run/systemd/system").is_dir() {
            let advice =
                "add --no-systemd: it starts the daemons, and prints the commands for your init system";
            return self.error("services", "this machine does not run systemd", advice);
        }
        for service in services {
            let unit = service.unit();
            if service.is_installed() {
                self.fine("services", format!("{unit} is installed"));
            } else {
                let advice = format!("apt install ./{unit}_*.deb, or install its units from charts/systemd");
                self.error("services", format!("{unit} is not installed"), advice);
            }
        }
    }

    /// Whether the address belongs to this machine.
    pub(super) fn address(&mut self, address: IpAddr) -> bool {
        let is_own = !address.is_unspecified() && TcpListener::bind((address, 0)).is_ok();
        if !is_own {
            let advice = "give --address one of those that `ip address` shows";
            self.error("address", format!("{address} is not an address of this machine"), advice);
        } else if address.is_loopback() {
            self.warning("address", format!("no other machine can reach {address}"), "give --address");
        } else {
            self.fine("address", format!("other machines reach this one at {address}"));
        }
        is_own
    }

    pub(super) fn port(&mut self, address: SocketAddr) {
        let port = address.port();
        match TcpListener::bind(address) {
            Ok(_) => self.fine("ports", format!("{address} is free")),
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                let advice = format!("stop what `ss -ltnp sport = {port}` shows, or give --port");
                self.error("ports", format!("{address} is in use"), advice);
            }
            Err(error) => self.error("ports", format!("cannot listen on {address}: {error}"), "give --port"),
        }
    }

    /// Tries each controller of the token, and compares the clock with the first that answers. Returns what that one has shown.
    pub(super) async fn controllers(&mut self, token: &JoinToken) -> Option<Reached> {
        let (mut first, mut failures) = (None, Vec::new());
        for address in &token.controllers {
            match machine::probe(token, address).await {
                Ok(reached) => {
                    self.fine("controllers", format!("{address} answers"));
                    first = first.or(Some(reached));
                }
                Err(failure) => failures.push(failure.to_string()),
            }
        }
        let grade = if first.is_some() { Grade::Warning } else { Grade::Error };
        for failure in failures {
            let advice = "check `dunlin controller list` on a controller, and that firewalls let this machine reach its API port";
            self.add(grade, "controllers", failure, advice);
        }
        if let Some(ahead_ms) = first.and_then(|reached| reached.ahead_ms) {
            self.clock_difference(ahead_ms);
        }
        first
    }

    fn clock_difference(&mut self, ahead_ms: i64) {
        let apart_ms = ahead_ms.unsigned_abs();
        if apart_ms <= CLOCK_ODD_MS {
            return self.fine("clock", "it agrees with the cluster's");
        }
        let grade = if apart_ms > CLOCK_BROKEN_MS { Grade::Error } else { Grade::Warning };
        let way = if ahead_ms > 0 { "ahead of" } else { "behind" };
        self.add(grade, "clock", format!("it is {} s {way} the cluster's", apart_ms / 1_000), SET_CLOCK);
    }

    /// Asks systemd whether the kernel's clock is synchronised, by whatever program.
    pub(super) fn clock_source(&mut self) {
        match run("timedatectl", &["show", "--property=NTPSynchronized", "--value"]).as_deref().map(str::trim)
        {
            Ok("yes") => self.fine("clock", "it is synchronised"),
            _ => self.warning("clock", "it is not known to be synchronised", SET_CLOCK),
        }
    }

    /// What the agent with this configuration needs.
    pub(super) fn host(&mut self, config: &dunlin_agent::Config) {
        if config.qemu {
            self.qemu(config);
        }
        if config.manages_networks {
            let lost = "VMs on managed networks cannot run here";
            self.program(Grade::Warning, "networks", ("ip", "-V", "iproute2"), lost);
            self.program(Grade::Warning, "networks", ("nft", "--version", "nftables"), lost);
        }
    }

    fn qemu(&mut self, config: &dunlin_agent::Config) {
        let usual = QemuConfig::new(&config.data_dir);
        let program = config.qemu_program.as_ref().unwrap_or(&usual.binary).display().to_string();
        self.program(Grade::Error, "qemu", (&program, "--version", "qemu-system-x86"), "no VM can run");
        self.program(Grade::Error, "qemu", ("qemu-img", "--version", "qemu-utils"), "no disk can be made");
        if usual.kvm.exists() {
            self.fine("kvm", format!("{} exists", usual.kvm.display()));
        } else {
            let advice = "enable VT-x or AMD-V in the firmware, then modprobe kvm_intel or kvm_amd";
            self.warning(
                "kvm",
                format!("there is no {}: VMs are emulated, and slow", usual.kvm.display()),
                advice,
            );
        }
        if has_uefi() {
            self.fine("firmware", "UEFI firmware is installed");
        } else {
            self.warning(
                "firmware",
                "there is no UEFI firmware: only VMs with a BIOS can run",
                "apt install ovmf",
            );
        }
        self.program(
            Grade::Warning,
            "firmware",
            ("swtpm", "--version", "swtpm"),
            "VMs with a TPM cannot run",
        );
    }

    fn program(
        &mut self,
        grade: Grade,
        check: &'static str,
        (name, flag, package): (&str, &str, &str),
        lost: &str,
    ) {
        match run(name, &[flag]) {
            Ok(_) => self.fine(check, format!("{name} is installed")),
            Err(_) => {
                self.add(
                    grade,
                    check,
                    format!("{name} is missing: {lost}"),
                    format!("apt install {package}"),
                );
            }
        }
    }

    /// Prints every finding on standard output, or with `is_brief` only problems on standard error. Fails if one is an error.
    pub(super) fn report(&self, format: Format, is_brief: bool) -> Result<(), Failure> {
        let grade = |finding: &Finding| format!("{:?}", finding.grade).to_lowercase();
        if is_brief {
            for finding in self.0.iter().filter(|finding| finding.grade != Grade::Fine) {
                let Finding { check, found, advice, .. } = finding;
                output::remark(&format!("{}: {check}: {found}\n    {advice}", grade(finding)));
            }
        } else if matches!(format, Format::Json | Format::Yaml) {
            output::value(format, &serde_json::json!({"findings": self.0}))?;
        } else {
            let row =
                |one: &Finding| vec![grade(one), one.check.to_owned(), one.found.clone(), one.advice.clone()];
            output::line(&table::columns(&["GRADE", "CHECK", "FOUND", "ADVICE"], self.0.iter().map(row)))?;
        }
        if self.0.iter().any(|finding| finding.grade == Grade::Error) {
            return Err(Failure::Sick(
                "this machine has not passed the checks; nothing was changed".to_owned(),
            ));
        }
        Ok(())
    }
}

fn has_uefi() -> bool {
    let mut files = FIRMWARE.iter().flat_map(std::fs::read_dir).flatten().flatten();
    let describes_it = |text: String| text.contains("\"uefi\"") && text.contains("\"x86_64\"");
    files.any(|file| std::fs::read_to_string(file.path()).is_ok_and(describes_it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_are_graded_by_their_difference() {
        for (ahead_ms, grade, found) in [
            (999, Grade::Fine, "agrees"),
            (-20_000, Grade::Warning, "20 s behind"),
            (3_600_000, Grade::Error, "3600 s ahead"),
        ] {
            let mut checks = Checks::default();
            checks.clock_difference(ahead_ms);
            assert!(checks.0[0].grade == grade && checks.0[0].found.contains(found), "{checks:?}");
        }
    }
}
