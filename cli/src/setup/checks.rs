//! What `init` and `join` check before they change anything. Each problem comes with the package or command that solves it.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;

use dunlin_agent::Network;
use dunlin_commands::args::Format;
use dunlin_commands::failure::Failure;
use dunlin_commands::output::{self, table};
use dunlin_commands::verbs::enrol::machine::{self, Reached};
use dunlin_drivers::libvirt::LibvirtConfig;
use dunlin_drivers::qemu::{QemuConfig, has_uefi};
use dunlin_model::{ErrorCode, Fault};
use dunlin_pki::JoinToken;
use dunlin_program::distribution;
use serde::Serialize;

use super::service::{Service, runs_systemd};
use crate::program::run;

/// A larger difference between clocks is a warning, ms. It is measured in whole seconds.
const CLOCK_ODD_MS: u64 = 3_000;
/// A larger one is an error, ms, as for `doctor`: certificates would be renewed again and again.
const CLOCK_BROKEN_MS: u64 = 600_000;
const SET_CLOCK: &str = "install chrony, or run timedatectl set-ntp true";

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
    /// Set if the cluster has refused the join.
    #[serde(skip)]
    code: Option<ErrorCode>,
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
        self.0.push(Finding { grade, check, found: found.into(), advice: advice.into(), code: None });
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

    pub(super) fn refusal(&mut self, check: &'static str, fault: Fault, advice: &str) {
        self.0.push(Finding {
            grade: Grade::Error,
            check,
            found: fault.message,
            advice: advice.to_owned(),
            code: Some(fault.code),
        });
    }

    pub(super) fn systemd(&mut self, services: &[&Service]) {
        if !runs_systemd() {
            let advice =
                "add --no-systemd: it starts the daemons, and prints the commands for your init system";
            return self.error("services", "this machine does not run systemd", advice);
        }
        for service in services {
            let unit = service.unit();
            if service.is_installed() {
                self.fine("services", format!("{unit} is installed"));
            } else {
                let file = if distribution().is_enterprise_linux() { "-*.rpm" } else { "_*.deb" };
                let install = distribution().install(&[&format!("./{unit}{file}")]);
                let advice = format!("{install}, or install its units from charts/systemd");
                self.error("services", format!("{unit} is not installed"), advice);
            }
        }
    }

    /// Whether the address belongs to this machine.
    pub(super) fn address(&mut self, address: IpAddr) -> bool {
        let is_own = is_local(address);
        if !is_own {
            let advice = "pass --address with an address listed by `ip address`";
            self.error("address", format!("{address} is not an address of this machine"), advice);
        } else if address.is_loopback() {
            self.warning("address", format!("no other machine can reach {address}"), "pass --address");
        } else {
            self.fine("address", format!("other machines reach this one at {address}"));
        }
        is_own
    }

    pub(super) fn port(&mut self, address: SocketAddr) {
        let port = address.port();
        match TcpListener::bind(address) {
            Ok(_) if is_closed_by_firewalld(port) => {
                let advice =
                    format!("firewall-cmd --permanent --add-port={port}/tcp && firewall-cmd --reload");
                self.warning(
                    "firewall",
                    format!("the default zone of firewalld does not open port {port}"),
                    advice,
                );
            }
            Ok(_) => self.fine("ports", format!("{address} is free")),
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                let advice = format!("stop the process shown by `ss -ltnp sport = {port}`, or pass --port");
                self.error("ports", format!("{address} is in use"), advice);
            }
            Err(error) => self.error("ports", format!("cannot listen on {address}: {error}"), "pass --port"),
        }
    }

    /// Tries each controller of the token, and compares the clock with the first that answers. Returns all that answer.
    pub(super) async fn controllers(&mut self, token: &JoinToken) -> Vec<(String, Reached)> {
        let (mut answering, mut failures) = (Vec::new(), Vec::new());
        for address in &token.controllers {
            match machine::probe(token, address).await {
                Ok(reached) => {
                    self.fine("controllers", format!("{address} answers"));
                    answering.push((address.clone(), reached));
                }
                Err(failure) => failures.push(failure.to_string()),
            }
        }
        let grade = if answering.is_empty() { Grade::Error } else { Grade::Warning };
        for failure in failures {
            let advice = "check `dunlin controller list` on a controller, and that firewalls let this machine reach its API port";
            self.add(grade, "controllers", failure, advice);
        }
        if let Some(ahead_ms) = answering.first().and_then(|(_, reached)| reached.ahead_ms) {
            self.clock_difference(ahead_ms);
        }
        answering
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
        if config.lxc {
            self.program(
                Grade::Warning,
                "drivers",
                ("lxc-start", "--version", "lxc"),
                "containers cannot run",
            );
        }
        if config.uml {
            self.program(
                Grade::Warning,
                "drivers",
                ("linux.uml", "--version", "user-mode-linux"),
                "UML guests cannot run",
            );
        }
        if let Some(Err(invalid)) =
            config.libvirt.as_ref().map(|uri| LibvirtConfig::new(config.data_dir.clone(), uri))
        {
            self.error("drivers", invalid.to_string(), "correct --libvirt-uri");
        }
        if let Some(address) =
            config.migration_address.as_ref().filter(|address| !address.parse().is_ok_and(is_local))
        {
            self.warning(
                "address",
                format!("{address} is not an address of this machine"),
                "correct --migration-address",
            );
        }
        for (name, network) in &config.networks {
            if let Network::Bridge(bridge) = network
                && !Path::new("/sys/class/net").join(bridge).exists()
            {
                self.warning(
                    "networks",
                    format!("bridge {bridge} for network {name} does not exist"),
                    "create it, or correct --network",
                );
            }
        }
        if config.manages_networks {
            let lost = "VMs on managed networks cannot run here";
            self.program(Grade::Warning, "networks", ("ip", "-V", "iproute2"), lost);
            self.program(Grade::Warning, "networks", ("nft", "--version", "nftables"), lost);
        }
    }

    fn qemu(&mut self, config: &dunlin_agent::Config) {
        let usual = QemuConfig::new(&config.data_dir);
        let facts = usual.arch.facts();
        let program = config.qemu_program.as_ref().unwrap_or(&usual.binary).display().to_string();
        self.program(Grade::Error, "qemu", (&program, "--version", facts.package), "no VM can run");
        self.program(
            Grade::Error,
            "qemu",
            ("qemu-img", "--version", "qemu-utils"),
            "disks cannot be created",
        );
        if usual.kvm.exists() {
            self.fine("kvm", format!("{} exists", usual.kvm.display()));
        } else {
            let advice = if usual.arch.is_x86() {
                "enable VT-x or AMD-V in the firmware, then modprobe kvm_intel or kvm_amd"
            } else {
                "the firmware has to start the kernel at EL2; `dmesg | grep -i kvm` says why KVM is off"
            };
            self.warning(
                "kvm",
                format!("there is no {}: VMs are emulated, and slow", usual.kvm.display()),
                advice,
            );
        }
        if has_uefi(usual.arch, false) {
            self.fine("firmware", "UEFI firmware is installed");
        } else {
            let (grade, left) = if facts.has_bios {
                (Grade::Warning, "only VMs with a BIOS")
            } else {
                (Grade::Error, "no VM")
            };
            let advice = distribution().install(facts.uefi_package.as_slice());
            self.add(grade, "firmware", format!("there is no UEFI firmware: {left} can run"), advice);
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
                    distribution().install(&[package]),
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
        let Some(first) = self.0.iter().find(|finding| finding.grade == Grade::Error) else { return Ok(()) };
        let message = "this machine has not passed the checks; nothing was changed";
        // A refusal has the exit status that the join itself would have had.
        Err(match first.code.filter(|_| is_brief) {
            Some(code) => Fault::new(code, message).into(),
            None => Failure::Sick(message.to_owned()),
        })
    }
}

fn is_closed_by_firewalld(port: u16) -> bool {
    let succeeds = |option: &str| run("firewall-cmd", &[option]).is_ok();
    succeeds("--state") && !succeeds(&format!("--query-port={port}/tcp"))
}

/// Whether the address belongs to this machine.
pub(super) fn is_local(address: IpAddr) -> bool {
    !address.is_unspecified() && TcpListener::bind((address, 0)).is_ok()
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
