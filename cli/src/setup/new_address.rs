//! `set-address`: rewrites the options and contexts of this machine, and restarts its services. The cluster follows by itself.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use dunlin_client::{Contexts, Fleet, endpoint};
use dunlin_commands::args::MemberArg;
use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_commands::verbs::enrol::{self, machine};
use dunlin_model::Invalid;
use tokio::net::TcpStream;

use super::args::SetAddressArgs;
use super::checks::is_local;
use super::service::Service;
use super::steps;
use crate::daemon::{self, AgentArgs, DaemonArgs};

/// How long a controller may take to accept a connection: two lost packets.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn set_address(args: &SetAddressArgs, contexts: &Path) -> Result<(), Failure> {
    let [controller, agent] = args.installation.services()?;
    if !controller.has_joined() && !agent.has_joined() {
        return Err(Failure::Local(
            "this machine is not part of a cluster: pass --address to `dunlin init` or `dunlin join`"
                .to_owned(),
        ));
    }
    if let Some(address) = args.address.filter(|address| !is_local(*address)) {
        let problem = format!("{address} is not an address of this machine");
        return Err(Invalid::new("ADDRESS", problem, "an address listed by `ip address`").into());
    }
    let mut target = args.controller.as_deref().map(endpoint).transpose()?;
    if target.is_some() && controller.has_joined() {
        return Err(
            Invalid::new("--controller", "this machine is a controller itself", "only ADDRESS").into()
        );
    }
    if let Some(target) = &target {
        refuse_silent(target).await?;
    }
    if args.address.is_some_and(|address| address.is_loopback()) && !is_on_loopback(&controller, &agent)? {
        return Err(Invalid::new(
            "ADDRESS",
            "no other machine can reach a loopback address",
            "an address on your network",
        )
        .into());
    }
    if let Some(address) = args.address.filter(|_| controller.has_joined()) {
        target = Some(move_controller(&controller, address, contexts).await?);
    }
    if agent.has_joined() {
        move_agent(&agent, args.address, target).await?;
    }
    Ok(())
}

async fn refuse_silent(endpoint: &str) -> Result<(), Invalid> {
    let address = endpoint.trim_start_matches("https://");
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    connected.unwrap_or_else(|late| Err(late.into())).map(drop).map_err(|error| {
        Invalid::new(
            "--controller",
            format!("cannot reach {address}: {error}; nothing was changed"),
            "a running controller",
        )
    })
}

fn is_on_loopback(controller: &Service, agent: &Service) -> Result<bool, Failure> {
    if controller.has_joined() {
        return Ok(controller.member()?.api.parse::<SocketAddr>().is_ok_and(|api| api.ip().is_loopback()));
    }
    Ok(agent.parse::<AgentArgs>(&agent.options()?)?.address.is_loopback())
}

/// Returns the new endpoint.
async fn move_controller(service: &Service, address: IpAddr, contexts: &Path) -> Result<String, Failure> {
    let options = service.options()?;
    let options = controller_options(&service.parse(&options)?, options, address)?;
    let (old, new) = (service.member()?, daemon::own_member(&service.parse(&options)?)?);
    let (old_endpoint, new_endpoint) = (endpoint(&old.api)?, endpoint(&new.api)?);
    // Before the options, which are the only record of the old address after an interruption.
    let (mut known, ours) = (Contexts::read(contexts)?, steps::contexts_of(service, contexts)?);
    for (_, context) in known.contexts.iter_mut().filter(|(name, _)| ours.contains(name)) {
        context.endpoints.retain(|endpoint| ![&old_endpoint, &new_endpoint].contains(&endpoint));
        context.endpoints.insert(0, new_endpoint.clone());
    }
    known.write(contexts)?;
    restart(service, &options)?;

    let fleet = Fleet::new(&[enrol::socket(&service.data_dir)], None)?;
    service.wait(async || machine::is_recorded(&fleet, &new).await).await.inspect_err(|_| {
        output::remark(&format!(
            "the cluster follows once a majority of its controllers reaches {} and {}",
            new.api, new.raft
        ));
    })?;
    output::line(&format!("controller {} is now at {}", new.id, new.api))?;
    if enrol::controllers(&fleet).await?.len() == 1 {
        output::line(&format!(
            "it is the only controller, so other machines cannot learn its address; run there:\n    \
             dunlin set-address --controller {0}    # on each other host\n    \
             dunlin context set NAME {0} --force    # on each client",
            new.api
        ))?;
    }
    Ok(new_endpoint)
}

async fn move_agent(
    service: &Service,
    address: Option<IpAddr>,
    controller: Option<String>,
) -> Result<(), Failure> {
    let mut options = service.options()?;
    let old: AgentArgs = service.parse(&options)?;
    if let Some(address) = address {
        replace(&mut options, "--address", [address]);
        replace(&mut options, "--migration-address", old.migration_address.filter(|own| *own != old.address));
    }
    // The agent has stored the other controllers.
    if controller.is_some() {
        replace(&mut options, "--controller", controller);
    }
    restart(service, &options)?;
    service.wait(async || steps::is_host_ready(old.metrics_listen).await).await?;
    output::line(&format!("the host is up at {}", address.unwrap_or(old.address)))
}

fn restart(service: &Service, options: &[String]) -> Result<(), Failure> {
    service.write_options(options)?;
    service.stop()?;
    service.start()
}

/// The options with the new address wherever they had that of the API. Listeners on other or on all addresses stay.
fn controller_options(
    args: &DaemonArgs,
    mut options: Vec<String>,
    address: IpAddr,
) -> Result<Vec<String>, Invalid> {
    let own = daemon::own_member(args)?;
    let old = own.api.parse::<SocketAddr>().map_or(args.listen.ip(), |api| api.ip());
    let moved = |socket: SocketAddr| {
        if socket.ip() == old && !old.is_unspecified() {
            SocketAddr::new(address, socket.port())
        } else {
            socket
        }
    };
    let member = |MemberArg { id, api, raft }: &MemberArg| {
        let [api, raft] = [api, raft].map(|text| match text.parse() {
            Ok(socket) if *id == own.id => moved(socket).to_string(),
            _ => text.clone(),
        });
        format!("{id}={api}/{raft}")
    };
    replace(&mut options, "--listen", [moved(args.listen)]);
    replace(&mut options, "--raft-listen", [moved(args.raft_listen)]);
    replace(&mut options, "--libvirt-listen", args.libvirt_listen.map(moved));
    replace(&mut options, "--member", args.members.iter().map(member));
    Ok(options)
}

/// Gives an option these values in place of all that it has.
fn replace(options: &mut Vec<String>, flag: &str, values: impl IntoIterator<Item = impl ToString>) {
    let mut is_value = false;
    options.retain(|word| {
        !std::mem::replace(&mut is_value, word == flag) && word.split('=').next() != Some(flag)
    });
    options.extend(values.into_iter().flat_map(|value| [flag.to_owned(), value.to_string()]));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_address_changes() {
        for (before, after) in [
            (
                "--id 1 --member 1=127.0.0.1:7400/127.0.0.1:7401",
                "--id 1 --listen [fd00::9]:7400 --raft-listen [fd00::9]:7401 --member 1=[fd00::9]:7400/[fd00::9]:7401",
            ),
            (
                "--listen=0.0.0.0:1 --id 1 --raft-listen 10.9.0.1:2 --member=1=10.0.0.1:1/10.9.0.1:2 --member 2=10.0.0.1:3/b:4",
                "--id 1 --listen 0.0.0.0:1 --raft-listen 10.9.0.1:2 --member 1=[fd00::9]:1/10.9.0.1:2 --member 2=10.0.0.1:3/b:4",
            ),
        ] {
            let options: Vec<_> = before.split(' ').map(str::to_owned).collect();
            let args = Service::controller(Path::new("/"), false).parse(&options).unwrap();
            assert_eq!(
                controller_options(&args, options, "fd00::9".parse().unwrap()).unwrap().join(" "),
                after
            );
        }
    }
}
