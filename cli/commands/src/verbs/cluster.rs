//! Commands for the cluster.

mod backup_flags;
mod login_flags;

use clap::{Args, Subcommand};
use dunlin_client::Listed;
use dunlin_model::capabilities::DriverName;
use dunlin_model::cluster::{BalanceMode, Cluster, ClusterSpec, MigrationTls, PlacementPolicy};
use dunlin_model::hours::Hours;
use dunlin_model::power_saving::IDLE_S;
use dunlin_model::vm::VmSpec;
use dunlin_model::{Fault, Invalid, Kind, Object};
use dunlin_proto::v1;
use dunlin_scheduler::Baseline;

use self::backup_flags::BackupFlags;
use self::login_flags::LoginFlags;
use super::network::RangeFlags;
use super::shared::flags::{set, word};
use super::shared::isolation_flags::{IsolationFlags, Switch};
use super::shared::listing;
use super::shared::migration_flags::MigrationFlags;
use super::vm::create;
use super::vm::flags::new_vm::NewVmFlags;
use super::{Session, controller, ha};
use crate::args::{Format, key_value, once, whole};
use crate::backup_key;
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads};
use crate::output::{self, Surroundings};

#[derive(Debug, Subcommand)]
pub enum ClusterVerb {
    /// Show the cluster and its leader
    Show,
    /// Change cluster settings
    Set(Box<ClusterSetArgs>),
    /// List the scheduler's scores and filters, with the weight of each score
    Policy,
    /// Find the CPU model that every host supports, as used by `set --cpu-baseline auto`
    Baseline,
    /// Raise the feature level once all controllers and agents support the next one
    Upgrade {
        /// Feature level to raise the cluster to [default: the highest that any controller supports]
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        to: Option<u32>,
        /// Upgrade even if hosts are offline and their agents' feature level is unknown
        #[arg(long)]
        force: bool,
        /// Only check whether the level could be raised
        #[arg(long)]
        dry_run: bool,
    },
    /// Show which settings of a new cluster this one lacks, and whom each would affect
    Defaults {
        /// Only these settings [default: all]
        names: Vec<String>,
        /// Adopt them
        #[arg(long)]
        adopt: bool,
    },
    /// Set the cluster's time to that of the leader's clock, after it has followed a wrong one
    CorrectTime {
        /// Only show both times
        #[arg(long)]
        dry_run: bool,
    },
    /// Count how many more VMs of a given size fit
    Capacity(Box<CapacityArgs>),
}

#[derive(Debug, Args)]
pub struct ClusterSetArgs {
    /// Placement policy for new VMs: spread, pack or power_saving
    #[arg(long)]
    placement: Option<String>,
    /// Override the policy's weight for a score, 0 to 100; none restores the default. `cluster policy` lists the scores
    #[arg(long = "weight", value_name = "SCORE=WEIGHT", value_parser = key_value)]
    weights: Vec<(String, String)>,
    /// Filters to disable, replacing the current list; none to enable all
    #[arg(long, value_name = "FILTER", value_delimiter = ',')]
    without: Option<Vec<String>>,
    /// vCPUs that may be allocated, as a percentage of physical CPUs, 100 to 10000
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("100 to 10000"))]
    cpu_overcommit_percent: Option<u32>,
    /// Memory that may be allocated, as a percentage of physical memory, 100 to 1000
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("100 to 1000"))]
    mem_overcommit_percent: Option<u32>,
    /// Memory reserved on each host, MiB
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u64>("0 to 1048576"))]
    host_reserve_mib: Option<u64>,
    /// Percentage of memory reserved on each host, 0 to 50; the larger of the two reserves applies
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("0 to 50"))]
    host_reserve_percent: Option<u32>,
    /// Host memory overhead per VM, on top of guest memory, MiB, 0 to 4096
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u64>("0 to 4096"))]
    vm_overhead_mib: Option<u64>,
    /// Maximum number of simultaneous migrations per host, 1 to 64
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("1 to 64"))]
    migrations_per_host: Option<u32>,
    /// Maximum number of simultaneous migrations in the whole cluster, 1 to 4096
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("1 to 4096"))]
    migrations_per_fleet: Option<u32>,
    /// Encryption of live migrations: required or off
    #[arg(long)]
    migration_tls: Option<String>,
    /// Default CPU model for VMs, effective at their next start: a model, auto for the best one that all hosts support, or none
    /// for each host's own
    #[arg(long, value_name = "MODEL")]
    cpu_baseline: Option<String>,
    /// Number of host failures to reserve capacity for, 0 to 64
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("0 to 64"))]
    spare_hosts: Option<u32>,
    /// How long a host may run highly available VMs without reaching a controller or their storage: default (15s), short (6s) for
    /// good networks, or 6s to 120s. A shorter lease makes restarts quicker
    #[arg(long, value_name = "TIME", value_parser = ha::lease_s)]
    ha_lease: Option<u32>,
    /// Balancer mode: off, recommend or auto
    #[arg(long)]
    balance: Option<String>,
    /// Balancing level, 1 to 5: higher levels migrate VMs for smaller gains
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("1 to 5"))]
    balance_level: Option<u32>,
    /// When auto mode may migrate VMs, e.g. 22:00-06:00 (UTC) or 'sat,sun 00:00-24:00 Europe/Berlin'; always for no limit. Outside these
    /// hours it only makes recommendations
    #[arg(long, value_name = "HOURS")]
    balance_hours: Option<String>,
    /// Power off hosts that have a BMC once they have been empty this long, e.g. 30m, or never; they are powered on again when needed
    #[arg(long, value_name = "TIME")]
    power_off_after: Option<String>,
    /// Number of empty hosts that stay on for new VMs while others are switched off, 0 to 1000
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u32>("0 to 1000"))]
    ready_hosts: Option<u32>,
    /// Keep the dedicated CPUs, huge pages and NUMA nodes of domain XML and imports. On in new clusters
    #[arg(long, ignore_case = true)]
    import_pinning: Option<Switch>,
    /// Give libvirt's clients the rules of libvirtd where release 0.4 had others. On in new clusters
    #[arg(long, ignore_case = true)]
    strict_libvirt: Option<Switch>,
    /// Refuse moves and copies between projects that look like mistakes, instead of warning. On in new clusters
    #[arg(long, ignore_case = true)]
    strict_projects: Option<Switch>,
    #[command(flatten)]
    migration: MigrationFlags,
    #[command(flatten)]
    restrictions: IsolationFlags,
    #[command(flatten)]
    ranges: RangeFlags,
    #[command(flatten)]
    login: LoginFlags,
    #[command(flatten)]
    backups: BackupFlags,
}

/// `cluster capacity`.
#[derive(Debug, Args)]
pub struct CapacityArgs {
    #[command(flatten)]
    flags: NewVmFlags,
    /// Number of hosts that may fail at once, 0 to 16; shows whether all VMs would still fit elsewhere
    #[arg(long, default_value_t = 1, allow_negative_numbers = true, value_parser = whole::<u32>("0 to 16"))]
    failures: u32,
}

/// None: the verb is no operation of the leader.
async fn begin_operation(
    session: &Session,
    verb: &ClusterVerb,
) -> Option<Result<tonic::Streaming<v1::OperationNews>, Fault>> {
    use controller::Client;
    let fleet = &session.fleet;
    Some(match *verb {
        ClusterVerb::Upgrade { to, force, dry_run } => {
            let request = v1::UpgradeRequest { force, dry_run, to: to.unwrap_or(0) };
            fleet.operate(async |mut client: Client| client.upgrade(request).await).await
        }
        ClusterVerb::Defaults { ref names, adopt } => {
            let request = v1::AdoptDefaultsRequest { names: names.clone(), dry_run: !adopt };
            fleet.operate(async |mut client: Client| client.adopt_defaults(request.clone()).await).await
        }
        ClusterVerb::CorrectTime { dry_run } => {
            fleet
                .operate(async |mut client: Client| {
                    client.correct_time(v1::CorrectTimeRequest { dry_run }).await
                })
                .await
        }
        _ => return None,
    })
}

pub async fn run(session: &Session, verb: ClusterVerb) -> Result<(), Failure> {
    if let Some(steps) = begin_operation(session, &verb).await {
        return controller::follow(steps?).await;
    }
    let Listed { revision, objects: clusters, .. } = session.fleet.list(Kind::Cluster, false).await?;
    let Some(object @ Object::Cluster(cluster)) = clusters.first() else {
        return Err(Failure::Local("the cluster is not founded yet".into()));
    };
    match verb {
        ClusterVerb::Show if matches!(session.format, Format::Table | Format::Wide) => {
            let around = Surroundings::at_this_moment();
            listing::print(session, revision, &clusters, &around)
        }
        ClusterVerb::Upgrade { .. } | ClusterVerb::Defaults { .. } | ClusterVerb::CorrectTime { .. } => {
            Ok(())
        }
        ClusterVerb::Show => output::object(session.format, object),
        ClusterVerb::Baseline => baseline(session).await,
        ClusterVerb::Set(args) => change(session, cluster, *args).await,
        ClusterVerb::Policy => policy(session.format, &cluster.spec),
        ClusterVerb::Capacity(args) => capacity(session, *args).await,
    }
}

async fn change(session: &Session, cluster: &Cluster, mut args: ClusterSetArgs) -> Result<(), Failure> {
    if let Some(model) = &mut args.cpu_baseline {
        *model = match model.as_str() {
            "none" => String::new(),
            "auto" => best(&found(session).await?)?.to_owned(),
            _ => std::mem::take(model),
        };
    }
    let generated = args.backups.generated_key(&cluster.spec.backups)?;
    let (change_backups, change) = (args.backups.change(generated.clone())?, args.change()?);
    let edit = |object: &mut Object| {
        let Object::Cluster(cluster) = object else { return };
        change(&mut cluster.spec);
        change_backups(&mut cluster.spec.backups);
    };
    let mut changed = session.fleet.update(Kind::Cluster, cluster.metadata.name.as_str(), edit).await?;
    let Some(key) = generated else { return output::done(session.format, "changed", &changed) };
    if let Object::Cluster(cluster) = &mut changed {
        cluster.spec.backups.key = Some(key.clone());
    }
    backup_key::done(session.format, "changed", &changed, &key)
}

impl ClusterSetArgs {
    /// The changes, after all arguments have been parsed.
    fn change(self) -> Result<impl Fn(&mut ClusterSpec), Invalid> {
        self.refuse_nothing()?;
        // `simulate` writes this value with a hyphen, so both forms are accepted.
        let placement = self.placement.as_ref().map(|word| word.replace('-', "_"));
        let placement: Option<PlacementPolicy> =
            word("--placement", placement.as_deref(), "spread, pack or power_saving")?;
        let mode: Option<BalanceMode> = word("--balance", self.balance.as_deref(), "off, recommend or auto")?;
        let tls: Option<MigrationTls> =
            word("--migration-tls", self.migration_tls.as_deref(), "required or off")?;
        let hours = self.balance_hours.as_deref().map(balance_hours).transpose()?;
        let idle_s = self.power_off_after.as_deref().map(idle_s).transpose()?;
        let weights = self.weights.iter().map(|(name, text)| match text.as_str() {
            "none" => Ok((name.clone(), None)),
            text => {
                let wrong =
                    |_| Invalid::new("--weight", format!("{text:?} is not a weight"), "0 to 100, or none");
                text.parse::<u32>().map(|weight| (name.clone(), Some(weight))).map_err(wrong)
            }
        });
        let weights = weights.collect::<Result<Vec<_>, _>>()?;
        let migration = self.migration.change()?;
        let login = self.login.change()?;
        let restrict = self.restrictions.change()?;
        Ok(move |spec: &mut ClusterSpec| {
            migration(&mut spec.migration);
            login(&mut spec.login);
            restrict(&mut spec.isolation);
            set(&mut spec.import_pinning, self.import_pinning.map(|switch| switch == Switch::On));
            set(&mut spec.strict_libvirt, self.strict_libvirt.map(|switch| switch == Switch::On));
            set(&mut spec.strict_projects, self.strict_projects.map(|switch| switch == Switch::On));
            spec.networking = self.ranges.onto(spec.networking);
            set(&mut spec.placement, placement);
            for (name, weight) in &weights {
                match weight {
                    Some(weight) => drop(spec.weights.insert(name.clone(), *weight)),
                    None => drop(spec.weights.remove(name)),
                }
            }
            if let Some(without) = &self.without {
                spec.without = without.iter().filter(|name| *name != "none").cloned().collect();
            }
            set(&mut spec.cpu_overcommit_percent, self.cpu_overcommit_percent);
            set(&mut spec.mem_overcommit_percent, self.mem_overcommit_percent);
            set(&mut spec.host_reserve_mib, self.host_reserve_mib);
            set(&mut spec.headroom.host_reserve_percent, self.host_reserve_percent);
            set(&mut spec.headroom.vm_overhead_mib, self.vm_overhead_mib);
            set(&mut spec.migrations_per_host, self.migrations_per_host);
            set(&mut spec.migrations_per_fleet, self.migrations_per_fleet);
            set(&mut spec.migration_tls, tls);
            set(&mut spec.cpu_baseline, self.cpu_baseline.clone());
            set(&mut spec.spare_hosts, self.spare_hosts);
            set(&mut spec.ha.lease_s, self.ha_lease);
            set(&mut spec.balance.mode, mode);
            set(&mut spec.balance.level, self.balance_level);
            set(&mut spec.balance.hours, hours.clone());
            set(&mut spec.power_saving.idle_s, idle_s);
            set(&mut spec.power_saving.ready_hosts, self.ready_hosts);
        })
    }
}

fn idle_s(text: &str) -> Result<Option<u64>, Invalid> {
    if ["never", "none"].iter().any(|word| text.trim().eq_ignore_ascii_case(word)) {
        return Ok(None);
    }
    let seconds = ha::seconds(text).filter(|seconds| IDLE_S.contains(seconds));
    seconds.map(Some).ok_or_else(|| {
        Invalid::new("--power-off-after", format!("{text:?} is not allowed"), "1s to 7d, or never")
    })
}

fn balance_hours(text: &str) -> Result<Option<Hours>, Invalid> {
    if ["always", "none"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|e: Invalid| Invalid { field: "--balance-hours".to_owned(), ..e })
}

impl ClusterSetArgs {
    fn refuse_nothing(&self) -> Result<(), Invalid> {
        let numbers = [
            self.cpu_overcommit_percent,
            self.mem_overcommit_percent,
            self.migrations_per_host,
            self.migrations_per_fleet,
            self.spare_hosts,
            self.ha_lease,
            self.balance_level,
            self.ready_hosts,
            self.host_reserve_percent,
        ];
        let words = [
            &self.placement,
            &self.balance,
            &self.balance_hours,
            &self.power_off_after,
            &self.migration_tls,
            &self.cpu_baseline,
        ];
        let given = numbers.iter().any(Option::is_some)
            || words.into_iter().any(Option::is_some)
            || self.host_reserve_mib.or(self.vm_overhead_mib).is_some()
            || self.without.is_some()
            || self.import_pinning.is_some()
            || self.strict_libvirt.is_some()
            || self.strict_projects.is_some()
            || self.migration != MigrationFlags::default()
            || self.restrictions != IsolationFlags::default()
            || self.login != LoginFlags::default()
            || self.backups != BackupFlags::default()
            || self.ranges != RangeFlags::default()
            || !self.weights.is_empty();
        if given {
            return Ok(());
        }
        let allowed = "at least one flag; `dunlin cluster set --help` lists them";
        Err(Invalid::new("cluster set", "no changes were specified", allowed))
    }
}

/// Prints the current policy: all scores with their weights, and all filters that can be switched off.
fn policy(format: Format, spec: &ClusterSpec) -> Result<(), Failure> {
    let policy = dunlin_scheduler::Policy::from(spec);
    match format {
        Format::Json | Format::Yaml => output::value(format, &policy),
        Format::Table | Format::Wide => {
            let mut text = format!("policy {}\n", policy.name);
            for term in dunlin_scheduler::policy::TERMS {
                text.push_str(&format!("score {} has weight {}\n", term.name(), policy.weight(*term)));
            }
            for reason in dunlin_scheduler::filter::OPTIONAL {
                let asked = if policy.without.contains(reason) { "is disabled" } else { "is enabled" };
                text.push_str(&format!("filter {reason:?} {asked}\n"));
            }
            output::line(&text)
        }
    }
}

async fn found(session: &Session) -> Result<Baseline, Failure> {
    let hosts = session.fleet.list(Kind::Host, false).await?.objects;
    let hosts = hosts.iter().filter_map(|object| match object {
        Object::Host(host) => Some(host),
        _ => None,
    });
    Ok(dunlin_scheduler::baseline(hosts))
}

fn best(found: &Baseline) -> Result<&str, Invalid> {
    let none = || {
        let problem = "no host can run VMs with KVM, or the hosts have no CPU model in common";
        Invalid::new("--cpu-baseline", problem, "a model name, or none")
    };
    found.model.as_deref().ok_or_else(none)
}

async fn baseline(session: &Session) -> Result<(), Failure> {
    let found = found(session).await?;
    if matches!(session.format, Format::Json | Format::Yaml) {
        return output::value(session.format, &found);
    }
    let mut text = format!("{} ({})\n", best(&found)?, found.level);
    if let Some((model, hosts)) = &found.better {
        let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
        text.push_str(&format!("the next better model, {model}, is not supported by {}\n", hosts.join(", ")));
    }
    output::line(text.trim_end())
}

/// The default driver if any host has it, and otherwise the one that most hosts have.
async fn usual_driver(session: &Session, default: DriverName) -> DriverName {
    // The request itself reports what keeps the hosts from being listed.
    let hosts = session.fleet.list(Kind::Host, true).await.map(|listed| listed.objects).unwrap_or_default();
    let mut drivers = Vec::new();
    for host in &hosts {
        let Object::Host(host) = host else { continue };
        drivers.extend(host.status.capabilities.drivers.iter().map(|driver| driver.name));
    }
    let count = |driver: &DriverName| drivers.iter().filter(|other| *other == driver).count();
    if drivers.contains(&default) {
        default
    } else {
        drivers.iter().copied().max_by_key(count).unwrap_or(default)
    }
}

async fn capacity(session: &Session, args: CapacityArgs) -> Result<(), Failure> {
    let mut spec = VmSpec { arch: None, ..VmSpec::new(args.flags.spec()?.mem_mib) };
    spec.driver = usual_driver(session, spec.driver).await;
    args.flags.apply(&mut spec)?;
    spec.validate()?;
    let labels = once("--label", &args.flags.settings.labels)?;
    let flavour = create::example("flavour", labels, spec)?;
    let request = v1::CapacityRequest { vm: Some(flavour.into()), failures: args.failures };
    let told = session.fleet.advise(async |mut client| client.count_capacity(request.clone()).await).await?;
    output::advice::capacity(session.format, &told.try_into()?)
}

impl Columns for Cluster {
    fn heads(&self) -> Heads {
        (&["NAME", "PLACEMENT", "LEADER", "CONTROLLERS"], &["UID"])
    }

    fn cells(&self, _: &Surroundings) -> Cells {
        let leader = self.status.leader.map_or_else(|| "unknown".to_owned(), |id| id.to_string());
        let each = |c: &dunlin_model::cluster::Controller| format!("{}={}", c.id, c.endpoint);
        let controllers = self.status.controllers.iter().map(each).collect::<Vec<_>>().join(" ");
        let placement = format!("{:?}", self.spec.placement).to_lowercase();
        let narrow = vec![self.metadata.name.to_string(), placement, leader, controllers];
        (narrow, vec![self.metadata.uid.to_string()])
    }
}
