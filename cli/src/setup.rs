//! `init` and `join`: make this machine a part of a cluster, with services that start at boot. `leave` undoes them.
//!
//! ```text
//!   init: checks --> controller founds the cluster -----------> context --> host --> network `default`
//!   join: checks --> controller: certificate, start, learner --> context --> host --> voter
//! ```
//! Nothing is changed before all checks have passed. What is done is read from the daemons' own files and from the cluster, and recorded
//! nowhere else: so a command that is run again continues where it was.

mod addresses;
mod args;
mod checks;
mod cleanup;
mod env_file;
mod leave;
mod new_address;
mod plan;
mod portal;
mod preflight;
mod service;
mod steps;

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use dunlin_client::{Contexts, Fleet};
use dunlin_commands::args::Format;
use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_commands::verbs::enrol::machine::Seat;
use dunlin_commands::verbs::enrol::{self, machine, token};
use dunlin_model::network::Subnet;
use dunlin_model::{ErrorCode, Kind, Role};

pub(crate) use self::args::{InitArgs, JoinArgs, LeaveArgs, SetAddressArgs};
use self::checks::Checks;
pub(crate) use self::leave::leave;
pub(crate) use self::new_address::set_address;
use self::plan::Plan;
use self::portal::Portal;
use self::service::Service;
use crate::local;

/// Life of the token with which the host on a controller's machine joins at once, s.
const HOST_TOKEN_TTL_S: u64 = 60;

/// Founds a cluster with this machine as its controller and host.
pub(crate) async fn init(args: &InitArgs, contexts: &Path, format: Format) -> Result<(), Failure> {
    let plan = Plan::new(&args.machine, true, !args.no_host, contexts)?;
    if let Some(subnet) = args.subnet {
        local::default_network(subnet).validate()?;
    }
    let mut checks = Checks::default();
    let address = check_founder(&plan, &mut checks)?;
    let api = address.map(|address| SocketAddr::new(address, plan.args.port));
    let endpoints: Vec<_> = api.iter().map(|api| format!("https://{api}")).collect();
    plan.check(address, &endpoints, &mut checks)?;
    checks.report(format, !plan.args.check)?;
    let Some(api) = api.filter(|_| !plan.args.check) else { return Ok(()) };

    if !plan.controller.has_joined() {
        let mut options = steps::controller_options(steps::FOUNDER, api);
        options.extend(args.cluster.iter().map(|name| format!("--cluster={name}")));
        plan.controller.write_options(&options)?;
    }
    plan.controller.start()?;
    let fleet = finish_controller(&plan, api.ip()).await?;
    if plan.is_host {
        create_network(&fleet, args.subnet).await?;
    }
    let portal = Portal::invite(&fleet, api).await;
    conclude(&plan, api.ip(), Some(&fleet), Some(&portal), format).await
}

/// Joins the cluster of a token, as what the token says.
pub(crate) async fn join(
    args: &JoinArgs,
    from_environment: Option<String>,
    contexts: &Path,
    format: Format,
) -> Result<(), Failure> {
    let token = args.token(from_environment)?;
    let is_controller = token.role == Role::Controller;
    let plan = Plan::new(&args.machine, is_controller, !is_controller || token.also_host, contexts)?;
    let mut checks = Checks::default();
    for service in [&plan.controller, &plan.agent] {
        Plan::check_cluster(service, std::slice::from_ref(&token.fingerprint), &mut checks)?;
    }
    let (answering, reached): (Vec<_>, Vec<_>) = checks.controllers(&token).await.into_iter().unzip();
    let address = plan.known_address()?.or(reached.first().map(|reached| reached.from));
    let api = address.map(|address| SocketAddr::new(address, plan.args.port));
    if let Some(api) =
        api.filter(|api| is_controller && !plan.controller.has_joined() && machine::names(&token, *api))
    {
        let advice = "if that one is lost, run `dunlin controller remove ID`, and create a new token";
        checks.error("cluster", format!("the cluster has a controller at {api} already"), advice);
    }
    let endpoints = token.endpoints();
    plan.check(address, &endpoints, &mut checks)?;
    if let Some(api) = api {
        preflight::check(&plan, &token, &answering, api, &mut checks).await?;
    }
    checks.report(format, !plan.args.check)?;
    let Some(api) = api.filter(|_| !plan.args.check) else { return Ok(()) };

    if !is_controller {
        let options = plan.agent_options(api.ip(), &endpoints)?;
        steps::start_host(&plan.agent, &options, async || Ok(token.text())).await?;
        return conclude(&plan, api.ip(), None, None, format).await;
    }
    if !plan.controller.has_joined() {
        steps::admit_controller(&plan.controller, &token, api).await?;
    }
    // The vote comes last, so that the quorum never depends on a machine whose join has failed.
    steps::add_controller(&plan.controller, &endpoints, Seat::Learner).await?;
    let fleet = finish_controller(&plan, api.ip()).await?;
    steps::add_controller(&plan.controller, &endpoints, Seat::Voter).await?;
    conclude(&plan, api.ip(), Some(&fleet), None, format).await
}

/// Why the user has no current context, and what to do about it.
pub(crate) fn why_no_context(contexts: &Path) -> &'static str {
    if Contexts::read(contexts).is_ok_and(|known| !known.contexts.is_empty()) {
        return "no context is selected; see `dunlin context list`, and run `dunlin context use NAME`";
    }
    let root = Path::new("/");
    match Service::controller(root, false).identity.shown.try_exists() {
        Err(_) => {
            "this machine is a controller, but your user has no context; run the command with sudo, or use `dunlin login`"
        }
        Ok(true) => {
            "this machine is a controller, but you have no context; run `dunlin admin enroll --data-dir /var/lib/dunlin`"
        }
        Ok(false) if Service::agent(root, false).has_joined() => {
            "this machine is only a host; run the command on a controller, or use `dunlin login` or `dunlin context join`"
        }
        Ok(false) => {
            "this machine is not part of a cluster; run `sudo dunlin init` to create one, or `sudo dunlin join TOKEN`. For a remote \
             cluster, use `dunlin login`, `dunlin context join` or --endpoint"
        }
    }
}

/// Checks that this machine belongs to no cluster but one that it has founded alone, and returns its address.
fn check_founder(plan: &Plan<'_>, checks: &mut Checks) -> Result<Option<IpAddr>, Failure> {
    if let Some(own) = plan.existing_controller()?.filter(|own| own.join || own.members.len() > 1) {
        let found = format!("this machine is controller {} of a cluster already", own.id);
        checks.error(
            "cluster",
            found,
            "`dunlin leave` takes it out of that cluster; `dunlin join` continues an interrupted join",
        );
    }
    Plan::check_cluster(&plan.agent, &plan.controller.fingerprints()?, checks)?;
    if let Some(address) = plan.known_address()? {
        return Ok(Some(address));
    }
    match &addresses::candidates(&addresses::interfaces(), &addresses::routes())[..] {
        [only] => return Ok(Some(*only)),
        [] => checks.error("address", "this machine has only loopback addresses", "pass --address"),
        several => {
            let several = several.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            let found = format!("this machine has no default route, and several addresses: {several}");
            checks.error("address", found, "pass --address with the one that other machines can reach");
        }
    }
    Ok(None)
}

/// What follows once the controller has the state: the admin's context, and the host beside it.
async fn finish_controller(plan: &Plan<'_>, address: IpAddr) -> Result<Fleet, Failure> {
    let fleet = steps::local_fleet(&plan.controller).await?;
    steps::create_context(&plan.controller, &fleet, plan.name.clone(), plan.context).await?;
    if plan.is_host {
        let options = plan.agent_options(address, &enrol::controllers(&fleet).await?)?;
        let token = async || Ok(token::create(&fleet, Role::Host, HOST_TOKEN_TTL_S).await?.0);
        steps::start_host(&plan.agent, &options, token).await?;
    }
    Ok(fleet)
}

/// Creates the network `default`, unless the cluster is in use: it would change what the VMs that exist are connected to.
async fn create_network(fleet: &Fleet, subnet: Option<Subnet>) -> Result<(), Failure> {
    if !fleet.list(Kind::Vm, false).await?.objects.is_empty() {
        return Ok(());
    }
    let Some(subnet) = subnet.or_else(|| addresses::free_subnet(&addresses::routes())) else {
        output::remark(
            "warning: no subnet is free for the network default: run this command again with --subnet",
        );
        return Ok(());
    };
    match local::create_default_network(fleet, subnet).await {
        Ok(true) => output::remark(&format!("network default created, with the subnet {subnet}")),
        Err(failure) if failure.code() != Some(ErrorCode::AlreadyExists) => return Err(failure),
        _ => {}
    }
    Ok(())
}

/// Says what this machine is now, and what to do next.
async fn conclude(
    plan: &Plan<'_>,
    address: IpAddr,
    fleet: Option<&Fleet>,
    portal: Option<&Portal>,
    format: Format,
) -> Result<(), Failure> {
    if plan.args.no_systemd {
        output::remark(
            "the daemons are running, but will not start at boot: configure your init system to run and supervise these commands",
        );
        for service in plan.services() {
            service
                .commands()?
                .iter()
                .for_each(|command| output::remark(&format!("    dunlin {}", command.join(" "))));
        }
    }
    let controller = plan.existing_controller()?.map(|own| own.id);
    let host = plan.agent.host()?.map(|config| config.name);
    if matches!(format, Format::Json | Format::Yaml) {
        return output::value(
            format,
            &serde_json::json!({"address": address, "controller": controller, "host": host, "portal": portal.map(Portal::json)}),
        );
    }
    let roles = [controller.map(|id| format!("controller {id}")), host.map(|name| format!("host {name}"))];
    output::line(&format!(
        "this machine is ready, as {}",
        roles.into_iter().flatten().collect::<Vec<_>>().join(" and ")
    ))?;
    let Some(fleet) = fleet else { return Ok(()) };
    let (state, role) = match enrol::controllers(fleet).await?.len() {
        1 => ("one controller; with three it survives the loss of any one".to_owned(), "both"),
        2 => (
            "two controllers and needs both; with a third it survives the loss of any one".to_owned(),
            "both",
        ),
        count => (format!("{count} controllers and survives the loss of any {}", (count - 1) / 2), "host"),
    };
    output::line(&format!(
        "the cluster has {state}\nto add a machine:\n    dunlin token create --for {role}    # here\n    dunlin join TOKEN                 # there, as root\nto prove the hosts, their storage and networks:\n    dunlin selftest"
    ))?;
    portal.map_or(Ok(()), |portal| output::line(&portal.text()))
}
