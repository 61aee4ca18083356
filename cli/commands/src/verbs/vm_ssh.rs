//! `vm ip` and `vm ssh`: the addresses of a guest, and a way to it for a machine that has no route to them.

use std::net::{IpAddr, Ipv4Addr};

use clap::Args;
use dunlin_model::vm::Vm;
use dunlin_model::{ErrorCode, Fault};
use dunlin_proto::v1::ConsoleMode;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::process::Command;

use super::vm::fetch;
use super::vm_display::carry;
use super::{Session, console};
use crate::args::Format;
use crate::failure::Failure;
use crate::output;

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
    /// The VM, and the user in it
    #[arg(value_name = "[USER@]VM")]
    target: String,
    /// Start no ssh, but connect stdin and stdout to the guest's port 22, for ProxyCommand
    #[arg(long, conflicts_with = "arguments")]
    stdio: bool,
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
        "no address of VM {} is known: that needs a network with a subnet, or a guest agent",
        vm.metadata.name
    );
    Fault::new(ErrorCode::WrongState, message).into()
}

pub(super) async fn ssh(session: &Session, args: &SshArgs) -> Result<(), Failure> {
    let (user, name) =
        args.target.rsplit_once('@').map_or((None, args.target.as_str()), |(user, name)| (Some(user), name));
    let vm = fetch(session, name).await?;
    let tunnel = console::open_stream(session, name, ConsoleMode::Ssh).await;
    if args.stdio {
        return carry(tunnel?, (tokio::io::stdin(), tokio::io::stdout())).await;
    }
    let tunnel = match tunnel {
        // A guest on a LAN is reached like any other machine.
        Err(Failure::Fleet(fault)) if fault.code == ErrorCode::Unsupported => {
            let address = *vm.status.addresses().first().ok_or_else(|| no_address(&vm))?;
            return run_ssh(&vm, user, &[format!("HostName={address}")], &args.arguments).await;
        }
        tunnel => tunnel?,
    };
    let listener =
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(Failure::io("opening a local port"))?;
    let port = listener.local_addr().map_err(Failure::io("opening a local port"))?.port();
    let relay = async move {
        let (mut stream, _) = listener.accept().await.map_err(Failure::io("waiting for ssh"))?;
        stream.set_nodelay(true).map_err(Failure::io("setting up the connection"))?;
        carry(tunnel, stream.split()).await
    };
    // ssh ends by itself when the tunnel does, and restores the terminal.
    let relay = async {
        relay.await.unwrap_or_else(|failure| output::failed(session.format, &failure));
        std::future::pending().await
    };
    let options = ["HostName=127.0.0.1", &format!("Port={port}"), "ProxyCommand=none", "ControlPath=none"]
        .map(str::to_owned);
    tokio::select! {
        ended = run_ssh(&vm, user, &options, &args.arguments) => ended,
        never = relay => never,
    }
}

/// The host key is known by the uid of the VM, because names and addresses are used again.
async fn run_ssh(
    vm: &Vm,
    user: Option<&str>,
    options: &[String],
    arguments: &[String],
) -> Result<(), Failure> {
    let mut ssh = Command::new("ssh");
    ssh.arg(format!("-oHostKeyAlias=dunlin-{}", vm.metadata.uid))
        .args(options.iter().map(|option| format!("-o{option}")));
    ssh.args(user.into_iter().flat_map(|user| ["-l", user])).arg(vm.metadata.name.as_str()).args(arguments);
    let status = ssh
        .kill_on_drop(true)
        .status()
        .await
        .map_err(Failure::io("starting ssh (package openssh-client)"))?;
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(0) => Ok(()),
        code => Err(Failure::Ended(code.unwrap_or(u8::MAX))),
    }
}
