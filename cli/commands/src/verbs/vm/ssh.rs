//! `vm ip` and `vm ssh`: the addresses of a guest, and a way to it for a machine that has no route to them.

mod boot;
mod key_probe;
mod route;

use std::net::IpAddr;
use std::time::Duration;

use clap::Args;
use dunlin_model::vm::Vm;
use dunlin_model::{ErrorCode, Fault, Kind, Object};
use serde_json::json;
use tokio::process::Command;

use self::boot::BootWait;
use crate::args::{Format, whole};
use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;
use crate::verbs::shared::vms::fetch;

/// Default of `--wait-s`. Without KVM the first boot of a cloud image takes ten minutes on a busy host.
const BOOT_WAIT_S: u64 = 900;
/// The options of ssh(1) that take a value.
const OPTIONS_WITH_VALUE: &str = "BbcDEeFIiJLlmOoPpQRSWw";
/// What was being done if ssh cannot be run.
const STARTING_SSH: &str = "starting ssh (package openssh-client)";

#[derive(Debug, Args)]
pub struct IpArgs {
    /// Name of the VM
    name: String,
    /// Only IPv4 addresses
    #[arg(short = '4', long, conflicts_with = "ipv6")]
    ipv4: bool,
    /// Only IPv6 addresses
    #[arg(short = '6', long)]
    ipv6: bool,
}

#[derive(Debug, Args)]
pub struct SshArgs {
    /// Name or address of the VM, and the user to log in as [default: the --user of `vm create`]
    #[arg(value_name = "[USER@]VM")]
    target: String,
    /// Instead of running ssh, connect stdin and stdout to the guest's port 22, for ProxyCommand
    #[arg(long, conflicts_with = "arguments")]
    stdio: bool,
    /// Wait at most this many seconds for the guest to boot; 0 tries once
    #[arg(
        long,
        default_value_t = BOOT_WAIT_S,
        value_name = "SECONDS",
        allow_negative_numbers = true,
        value_parser = whole::<u64>("0 and up")
    )]
    wait_s: u64,
    /// Options for ssh, and a command
    #[arg(last = true)]
    arguments: Vec<String>,
}

pub(super) async fn ip(session: &Session, args: &IpArgs) -> Result<(), Failure> {
    let vm = fetch(session, &args.name).await?;
    let mut addresses = vm.status.addresses();
    addresses.retain(|address| if address.is_ipv4() { !args.ipv6 } else { !args.ipv4 });
    match session.format {
        Format::Json | Format::Yaml => output::value(session.format, &json!({ "addresses": addresses })),
        _ if addresses.is_empty() => Err(no_address(&vm)),
        _ => addresses.iter().map(IpAddr::to_string).try_for_each(|address| output::line(&address)),
    }
}

fn no_address(vm: &Vm) -> Failure {
    let message = format!(
        "no address is known for VM {}: this requires a network with a subnet, or a guest agent",
        vm.metadata.name
    );
    Fault::new(ErrorCode::WrongState, message).into()
}

pub(super) async fn ssh(session: &Session, args: &SshArgs) -> Result<(), Failure> {
    let (user, name) =
        args.target.rsplit_once('@').map_or((None, args.target.as_str()), |(user, name)| (Some(user), name));
    let name = resolve(session, name).await?;
    let mut wait = BootWait::new(session, &name, Duration::from_secs(args.wait_s));
    if args.stdio {
        return wait.tunnel().await?.carry((tokio::io::stdin(), tokio::io::stdout())).await;
    }
    let (vm, route) = wait.login(user, &args.arguments).await?;
    let user = user.or_else(|| default_user(&vm).filter(|_| !names_user(&args.arguments)));
    let run = async |options: Vec<String>| {
        let mut ssh = Command::new("ssh");
        ssh.arg(format!("-oHostKeyAlias={}", host_key_alias(&vm))).args(options);
        ssh.args(user.into_iter().flat_map(|user| ["-l", user])).arg(vm.metadata.name.as_str());
        ssh.args(&args.arguments).kill_on_drop(true).status().await.map_err(Failure::io(STARTING_SSH))
    };
    let status = route.serve(session.format, wait.time_left(), run).await?;
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(0) => Ok(()),
        code => Err(Failure::Ended(code.unwrap_or(u8::MAX))),
    }
}

/// The VM that a name or an address stands for: Vagrant gives its proxy only the address. Those that guests report do not count, since a
/// guest can report any.
async fn resolve(session: &Session, target: &str) -> Result<String, Failure> {
    let Ok(address) = target.parse::<IpAddr>() else { return Ok(target.to_owned()) };
    let vms = session.fleet.list(Kind::Vm, false).await?.objects;
    let has_address = |vm: &Vm| vm.status.ports.iter().any(|port| port.addresses().any(|own| own == address));
    let mut found = vms.iter().filter(|object| {
        object.name().as_str() == target || matches!(object, Object::Vm(vm) if has_address(vm))
    });
    let fault = match (found.next(), found.next()) {
        (Some(only), None) => return Ok(only.uid().to_string()),
        (Some(_), Some(_)) => {
            Fault::new(ErrorCode::WrongState, format!("{address} matches several VMs; name one"))
        }
        (None, _) => Fault::new(ErrorCode::NotFound, format!("no VM was assigned the address {address}")),
    };
    Err(fault.into())
}

/// The host key is known by the uid of the VM, because names and addresses are used again.
fn host_key_alias(vm: &Vm) -> String {
    format!("dunlin-{}", vm.metadata.uid)
}

fn default_user(vm: &Vm) -> Option<&str> {
    Some(vm.spec.cloud_init.as_ref()?.user.as_str()).filter(|user| !user.is_empty())
}

/// Do the options before the command name a user? ssh takes the first user that it is given, so a default must then be left out.
fn names_user(arguments: &[String]) -> bool {
    let mut arguments = arguments.iter();
    while let Some(letters) = arguments.next().and_then(|argument| argument.strip_prefix('-')) {
        let Some(at) = letters.find(|letter| OPTIONS_WITH_VALUE.contains(letter)) else { continue };
        let (option, value) = letters[at..].split_at(1);
        let value = if value.is_empty() { arguments.next().map_or("", String::as_str) } else { value };
        let keyword = value.split(['=', ' ']).next().unwrap_or_default();
        if option == "l" || (option == "o" && keyword.eq_ignore_ascii_case("user")) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_in_the_options_but_not_in_the_command() {
        let names = |line: &str| names_user(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        for line in ["-l root", "-i key -vlroot id", "-t -o user=root", "-oUser=root"] {
            assert!(names(line), "{line}");
        }
        for line in ["ls -l", "-i -l ls -l", "-oUserKnownHostsFile=hosts", "-Flocal", "-i"] {
            assert!(!names(line), "{line}");
        }
    }
}
