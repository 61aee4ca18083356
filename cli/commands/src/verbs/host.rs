//! Commands for hosts.

mod devices;
mod inspect;
pub mod maintain;
pub mod power;
pub mod set;
mod topology;

use clap::Subcommand;
use dunlin_client::idempotency_key;
use dunlin_model::bmc::PowerAction;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::task::{Act, Task};
use dunlin_model::{ErrorCode, Kind, Object, Role};
use dunlin_proto::v1;

use self::maintain::MaintainArgs;
use self::power::PowerVerb;
use self::set::HostSetArgs;
use super::load::{self, StatsArgs};
use super::shared::listing;
use super::shared::objects::delete;
use super::shared::tasks::follow_task;
use super::{Session, authority, driver};
use crate::args::{ListArgs, WaitArgs};
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads, age, mib};
use crate::output::{self, Surroundings};

#[derive(Debug, Subcommand)]
pub enum HostVerb {
    /// List hosts
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one host and the capabilities that its agent probed
    Show { name: String },
    /// Show a host's usage history: CPU, memory, disks and network
    Stats(StatsArgs),
    /// Show a host's NUMA nodes, with their cores, huge pages and pinned VMs
    #[command(visible_alias = "numa")]
    Topology { name: String },
    /// List a host's disks, partitions and file systems
    Disks { name: String },
    /// List PCI and USB devices, with their IOMMU groups, classes and VMs
    Devices {
        /// Name of the host [default: all hosts]
        name: Option<String>,
    },
    /// List a host's network interfaces and their addresses
    #[command(visible_alias = "nics")]
    Interfaces { name: String },
    /// Show the end of Dunlin's log on a host, or of its system journal
    #[command(alias = "log")]
    Logs(inspect::LogsArgs),
    /// Stop placing new VMs on hosts
    Cordon {
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Resume placing new VMs on hosts
    Uncordon {
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Change the rack, zone, taints, resources, labels or BMC of a host
    Set(Box<HostSetArgs>),
    /// Query or control a host's power through its BMC
    #[command(subcommand)]
    Power(PowerVerb),
    /// Force a host off through its BMC, regardless of what is running on it; its VMs on shared storage then start on other hosts
    Fence(power::OffArgs),
    /// Confirm that an unreachable host is powered off; its VMs on shared storage then start on other hosts
    ///
    /// Use this only after verifying that the host is off, or its VMs may end up running twice. The host stays in the cluster and rejoins automatically.
    ConfirmOff {
        name: String,
        /// Proceed even if the host is still sending heartbeats; its lease is revoked, and its VMs start elsewhere once it expires
        #[arg(long)]
        force: bool,
    },
    /// Cordon hosts and migrate all their VMs away
    Drain {
        #[arg(required = true)]
        names: Vec<String>,
        /// Only show where each VM would go and which VMs do not fit
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Patch or reboot hosts in waves: drain them, run their maintenance programs, and wait until they are healthy
    ///
    /// Shows the plan first, and stops at the first failure. `dunlin task pause`, `resume` and `cancel` control it.
    Maintain(MaintainArgs),
    /// Revoke a host's certificates and disconnect it; it can rejoin only with a new token
    Revoke { name: String },
    /// Remove a host from the cluster
    Remove {
        name: String,
        /// Remove the host even if it has VMs. Use only if it is permanently off: its VMs can then start on other hosts, and data stored
        /// only there is lost
        #[arg(long)]
        force: bool,
    },
}

pub async fn run(session: &Session, verb: HostVerb) -> Result<(), Failure> {
    match verb {
        HostVerb::List(args) => listing::run(session, Kind::Host, &args).await,
        HostVerb::Show { name } => driver::host(session, &session.fleet.get(Kind::Host, &name).await?),
        HostVerb::Topology { name } => topology::run(session, &name).await,
        HostVerb::Stats(args) => load::stats(session, Kind::Host, &args).await,
        HostVerb::Disks { name } => inspect::disks(session, name).await,
        HostVerb::Devices { name } => devices::run(session, name).await,
        HostVerb::Interfaces { name } => inspect::interfaces(session, name).await,
        HostVerb::Logs(args) => inspect::logs(session, args).await,
        HostVerb::Cordon { names } => cordon(session, &names, true, "cordoned").await,
        HostVerb::Uncordon { names } => cordon(session, &names, false, "uncordoned").await,
        HostVerb::Set(args) => set::run(session, *args).await,
        HostVerb::Power(verb) => power::power(session, verb).await,
        HostVerb::Fence(power::OffArgs { name, force }) => {
            power::run(session, &name, Act::Power { action: PowerAction::Fence, force }).await
        }
        HostVerb::ConfirmOff { name, force } => {
            power::run(session, &name, if force { Act::ForceConfirmOff } else { Act::ConfirmOff }).await
        }
        HostVerb::Drain { names, dry_run: true, .. } => drain_plan(session, names).await,
        HostVerb::Drain { names, wait, .. } => drain(session, names, wait).await,
        HostVerb::Maintain(args) => maintain::run(session, args).await,
        HostVerb::Revoke { name } => authority::revoke(session, Role::Host, name).await,
        HostVerb::Remove { name, force } => {
            let gone = delete(session, Kind::Host, &name, force).await?;
            output::done(session.format, "removed", &gone)
        }
    }
}

async fn drain_plan(session: &Session, hosts: Vec<String>) -> Result<(), Failure> {
    let request = v1::PlanDrainRequest { hosts };
    let plan = session.fleet.advise(async |mut client| client.plan_drain(request.clone()).await).await?;
    output::advice::drain(session.format, &plan.try_into()?)
}

/// Starts all drains at the same time, so that the VMs of one host do not move to another one that is drained too. Starts none if a
/// name does not exist.
async fn drain(session: &Session, names: Vec<String>, wait: WaitArgs) -> Result<(), Failure> {
    let mut hosts = Vec::new();
    for name in names {
        hosts.push(session.fleet.get(Kind::Host, &name).await?);
    }
    let (mut tasks, mut refusal) = (Vec::new(), None);
    for begun in futures_util::future::join_all(hosts.iter().map(|host| begin_drain(session, host))).await {
        let (task, what) = match begun {
            Ok(begun) => begun,
            Err(failure) => {
                refusal.get_or_insert(failure);
                continue;
            }
        };
        if wait.wait {
            output::remark(&format!("task {} {what}", task.name()));
            tasks.push(task);
        } else {
            output::done(session.format, what, &task)?;
        }
    }
    refusal.map_or(Ok(()), Err)?;
    for task in tasks {
        follow_task(session, task, Act::Drain.as_str(), wait).await?;
    }
    Ok(())
}

/// Returns the task, and what to say about it.
async fn begin_drain(session: &Session, host: &Object) -> Result<(Object, &'static str), Failure> {
    match session.fleet.start_task(Kind::Host, host.name().as_str(), Act::Drain, &idempotency_key()).await {
        Err(fault) if fault.code == ErrorCode::WrongState => {
            Ok((drain_of(session, host).await?.ok_or(fault)?, "(drain) is already running"))
        }
        begun => Ok((begun?, "(drain) started")),
    }
}

/// The task that is draining the host now.
async fn drain_of(session: &Session, host: &Object) -> Result<Option<Object>, Failure> {
    let is_it = |object: &Object| match object {
        Object::Task(Task { spec, status, .. }) => {
            spec.act == Act::Drain && spec.uid == host.uid() && !status.phase.is_terminal()
        }
        _ => false,
    };
    Ok(session.fleet.list(Kind::Task, false).await?.objects.into_iter().find(is_it))
}

async fn cordon(session: &Session, names: &[String], cordoned: bool, what: &str) -> Result<(), Failure> {
    let edit = |object: &mut Object| {
        if let Object::Host(Host { spec, .. }) = object {
            spec.cordoned = cordoned;
        }
    };
    for name in names {
        output::done(session.format, what, &session.fleet.update(Kind::Host, name, edit).await?)?;
    }
    Ok(())
}

impl Columns for Host {
    fn heads(&self) -> Heads {
        (
            &["NAME", "PHASE", "VMS", "CPUS", "MEMORY", "DRIVERS", "AGE"],
            &["ADDRESS", "KERNEL", "CPU MODEL", "AGENT", "MESSAGE"],
        )
    }

    fn cells(&self, around: &Surroundings) -> Cells {
        let status = &self.status;
        let phase = match (status.phase, self.spec.cordoned) {
            (HostPhase::Joining, _) => "Joining".to_owned(),
            (HostPhase::Up, false) => "Up".to_owned(),
            (HostPhase::Up, true) => "Up,Cordoned".to_owned(),
            (HostPhase::Down, false) => "Down".to_owned(),
            (HostPhase::Down, true) => "Down,Cordoned".to_owned(),
        };
        let is_fenced = status.lease.powered_off.is_some() || !status.lease.fenced.is_empty();
        let phase = match status.standby {
            Some(standby) if standby.woken.is_some() => "Standby,Booting".to_owned(),
            Some(_) if self.spec.cordoned => "Standby,Cordoned".to_owned(),
            Some(_) => "Standby".to_owned(),
            None if is_fenced => format!("{phase},Fenced"),
            None => phase,
        };
        let way = |d: &dunlin_model::capabilities::DriverCapabilities| {
            let usable = d.accels.iter().filter(|probe| probe.usable);
            let accels: Vec<_> = usable.map(|probe| probe.accel.to_string()).collect();
            let how = if d.away.is_empty() { accels.join(",") } else { "away".to_owned() };
            format!("{}({how})", d.name)
        };
        let capabilities = &status.capabilities;
        let narrow = vec![
            self.metadata.name.to_string(),
            phase,
            status.reserved.vms.to_string(),
            format!("{}/{}", status.reserved.cpus, capabilities.cpus),
            format!("{}/{}", mib(status.reserved.mem_mib), mib(capabilities.mem_mib)),
            capabilities.drivers.iter().map(way).collect::<Vec<_>>().join(" "),
            age(self.metadata.created, around),
        ];
        let more = vec![
            capabilities.address.clone(),
            capabilities.kernel.clone(),
            capabilities.cpu_model.clone(),
            status.agent_version.clone(),
            status.message.clone(),
        ];
        (narrow, more)
    }
}
