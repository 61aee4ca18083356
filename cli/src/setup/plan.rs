//! What this machine is to become, and whether it can.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use dunlin_client::{Contexts, check_name};
use dunlin_commands::failure::Failure;
use dunlin_commands::verbs::enrol::Place;
use dunlin_model::meta::validate_labels;
use dunlin_model::{Invalid, Name};

use super::args::{METRICS_PORT_OFFSET, MachineArgs};
use super::checks::{Checks, is_local};
use super::cleanup::Cleanup;
use super::service::Service;
use super::{env_file, steps};
use crate::daemon::{self, AgentArgs, DaemonArgs};

#[derive(Debug)]
pub(super) struct Plan<'a> {
    pub(super) args: &'a MachineArgs,
    pub(super) name: Name,
    pub(super) is_controller: bool,
    pub(super) is_host: bool,
    pub(super) controller: Service,
    pub(super) agent: Service,
    pub(super) context: Place<'a>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(
        args: &'a MachineArgs,
        is_controller: bool,
        is_host: bool,
        contexts: &'a Path,
    ) -> Result<Self, Failure> {
        check_name(&args.save_as)?;
        env_file::validate(&args.agent_options)?;
        if !is_host && !args.agent_options.is_empty() {
            return Err(Invalid::new("AGENT_OPTIONS", "this machine will not be a host", "none").into());
        }
        let [controller, agent] = Service::both(args.root.as_deref(), !args.no_systemd)?;
        if Cleanup::interrupted(&controller)?.is_some() {
            return Err(Failure::Local(
                "`dunlin leave` was interrupted on this machine: run it again first".to_owned(),
            ));
        }
        let name = match &args.name {
            Some(name) => name.clone(),
            None => {
                daemon::node_name().map_err(|invalid| Invalid { field: "--name".to_owned(), ..invalid })?
            }
        };
        let context = Place { contexts, name: &args.save_as, force: false };
        Ok(Self { args, name, is_controller, is_host, controller, agent, context })
    }

    /// The services that are to run.
    pub(super) fn services(&self) -> Vec<&Service> {
        self.is_controller
            .then_some(&self.controller)
            .into_iter()
            .chain(self.is_host.then_some(&self.agent))
            .collect()
    }

    /// The options of a controller that belongs to a cluster already.
    pub(super) fn existing_controller(&self) -> Result<Option<DaemonArgs>, Failure> {
        if !self.controller.has_joined() {
            return Ok(None);
        }
        Ok(Some(self.controller.parse(&self.controller.options()?)?))
    }

    /// The address of this machine, if it was given now or when its controller was set up.
    pub(super) fn known_address(&self) -> Result<Option<IpAddr>, Failure> {
        let listens =
            self.existing_controller()?.map(|args| args.listen.ip()).filter(|ip| !ip.is_unspecified());
        Ok(self.args.address.or(listens))
    }

    /// The options of the agent: those in its file if it has joined, or else new ones.
    pub(super) fn agent_options(
        &self,
        address: IpAddr,
        endpoints: &[String],
    ) -> Result<Vec<String>, Failure> {
        if self.agent.has_joined() {
            return self.agent.options();
        }
        let given = &self.args.agent_options;
        let metrics = SocketAddr::from((Ipv4Addr::LOCALHOST, self.args.port + METRICS_PORT_OFFSET));
        let own = [
            ("--name", self.name.to_string()),
            ("--address", address.to_string()),
            ("--metrics-listen", metrics.to_string()),
        ];
        let own = own
            .into_iter()
            .filter(|(flag, _)| !given.iter().any(|word| word.split('=').next() == Some(flag)));
        let controllers = endpoints.iter().map(|endpoint| ("--controller", endpoint.clone()));
        Ok(controllers
            .chain(own)
            .flat_map(|(flag, value)| [flag.to_owned(), value])
            .chain(given.iter().cloned())
            .collect())
    }

    /// Refuses a service that belongs to another cluster than the one with these authorities.
    pub(super) fn check_cluster(
        service: &Service,
        fingerprints: &[String],
        checks: &mut Checks,
    ) -> Result<(), Failure> {
        if service.has_joined() && !service.fingerprints()?.iter().any(|known| fingerprints.contains(known)) {
            let found = format!("this machine's {} belongs to another cluster", service.noun);
            checks.error("cluster", found, "run `dunlin leave` first");
        }
        Ok(())
    }

    /// The checks that `init` and `join` share. `endpoints` are those of the cluster. Without an address, that has been reported.
    pub(super) fn check(
        &self,
        address: Option<IpAddr>,
        endpoints: &[String],
        checks: &mut Checks,
    ) -> Result<(), Failure> {
        if !self.args.no_systemd {
            checks.systemd(&self.services());
            checks.clock_source();
        }
        let address = address.filter(|address| checks.address(*address));
        if self.is_controller {
            self.check_controller(address, endpoints, checks)?;
        }
        if self.is_host {
            let options = self.agent_options(address.unwrap_or(Ipv4Addr::LOCALHOST.into()), endpoints)?;
            let config = daemon::agent_config(self.agent.parse::<AgentArgs>(&options)?)?;
            if let Some(metrics) = config.metrics_listen.filter(|_| !self.agent.has_joined()) {
                checks.port(metrics);
            }
            validate_labels(&config.labels)?;
            checks.host(&config);
        }
        for service in self.services().into_iter().filter(|service| service.has_joined()) {
            let (noun, file) = (service.noun, service.options_file.display());
            let found = format!("the {noun} has joined before, and keeps its options");
            checks.warning(
                "options",
                found,
                format!(
                    "for a new address run `dunlin set-address`; for other changes edit {file} and restart it"
                ),
            );
        }
        Ok(())
    }

    fn check_controller(
        &self,
        address: Option<IpAddr>,
        endpoints: &[String],
        checks: &mut Checks,
    ) -> Result<(), Failure> {
        if let Some(address) = address.filter(|_| !self.controller.has_joined()) {
            let api = SocketAddr::new(address, self.args.port);
            checks.port(api);
            checks.port(steps::raft_address(api));
        }
        if let Some(old) = self.existing_controller()?.map(|own| own.listen.ip())
            && !old.is_unspecified()
            && !is_local(old)
        {
            let found = format!("the controller is set up for {old}, which this machine no longer has");
            checks.error("address", found, "run `dunlin set-address NEW_ADDRESS`");
        }
        let vacant = Contexts::vacant(self.context.contexts, self.context.name, endpoints, false);
        if let (Err(taken), false) = (vacant, steps::is_context_of(&self.controller, self.context)?) {
            let advice =
                format!("pass --as with another name, or run `dunlin context delete {}`", self.context.name);
            checks.error("context", taken.to_string(), advice);
        }
        Ok(())
    }
}
