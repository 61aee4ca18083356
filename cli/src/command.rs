//! The command line: a noun and then a verb, as with kubectl. The arguments of the verbs are defined where the verbs are.

use clap::{Args, Parser, Subcommand};
use dunlin_commands::args::Format;
use dunlin_model::Kind;

use crate::daemon::{AgentArgs, DaemonArgs, LeaseDaemonArgs};
use crate::local::{DownArgs, NatDaemonArgs, UpArgs};
use crate::offline::{self, RestoreArgs};
use crate::setup::{InitArgs, JoinArgs, LeaveArgs, SetAddressArgs};
use dunlin_commands::verbs::Session;
use dunlin_commands::verbs::access::LoginArgs;
use dunlin_commands::verbs::apply::{ApplyArgs, DeleteArgs, DocumentArgs};
use dunlin_commands::verbs::audit::AuditVerb;
use dunlin_commands::verbs::authority::CaVerb;
use dunlin_commands::verbs::backup::BackupArgs;
use dunlin_commands::verbs::balance::BalanceVerb;
use dunlin_commands::verbs::boxed::{self, Running};
use dunlin_commands::verbs::cluster::ClusterVerb;
use dunlin_commands::verbs::context::ContextVerb;
use dunlin_commands::verbs::controller::ControllerVerb;
use dunlin_commands::verbs::driver::DriverVerb;
use dunlin_commands::verbs::enrol::AdminVerb;
use dunlin_commands::verbs::enrol::token::TokenVerb;
use dunlin_commands::verbs::explain::ExplainArgs;
use dunlin_commands::verbs::get::GetArgs;
use dunlin_commands::verbs::ha::HaVerb;
use dunlin_commands::verbs::host::HostVerb;
use dunlin_commands::verbs::image::ImageVerb;
use dunlin_commands::verbs::pool::PoolVerb;
use dunlin_commands::verbs::record::{EventVerb, RecordVerb, TaskVerb};
use dunlin_commands::verbs::rights::{ApiTokenVerb, BindingVerb, ProjectVerb, RoleVerb, UserVerb};
use dunlin_commands::verbs::simulate::SimulateArgs;
use dunlin_commands::verbs::snapshot::SnapshotVerb;
use dunlin_commands::verbs::template::TemplateVerb;
use dunlin_commands::verbs::vm::VmVerb;
use dunlin_commands::verbs::volume::VolumeVerb;

/// Heading for options that every command has, so that they are not listed among the command's own.
const GLOBAL: &str = "Global options";

/// Run virtual machines and containers on a cluster of hosts.
#[derive(Debug, Parser)]
#[command(name = "dunlin", version = env!("DUNLIN_VERSION"), about, max_term_width = 110)]
pub(crate) struct Cli {
    /// Controllers to connect to; the first one that responds is used: https://host:port[,https://host:port...] or
    /// unix:SOCKET [env: DUNLIN_ENDPOINT]
    #[arg(long, short = 'e', global = true, value_delimiter = ',', help_heading = GLOBAL)]
    pub(crate) endpoint: Vec<String>,
    /// Context to use instead of the current one; lists and `doctor` take several, separated by commas
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub(crate) context: Option<String>,
    /// Run a list or `doctor` on the clusters of all contexts
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub(crate) all_contexts: bool,
    /// Work in this project: use its names, list only its objects and create new ones there. --project does the same on commands that
    /// have no such option of their own [env: DUNLIN_PROJECT]
    #[arg(long, short = 'n', alias = "namespace", value_name = "PROJECT", global = true, help_heading = GLOBAL)]
    pub(crate) in_project: Option<dunlin_model::Name>,
    /// Output format
    #[arg(long, short = 'o', global = true, value_enum, default_value_t = Format::Table, help_heading = GLOBAL)]
    pub(crate) output: Format,
    /// OpenTelemetry collector that receives traces over gRPC, e.g. http://127.0.0.1:4317 [env: DUNLIN_OTLP_ENDPOINT]
    #[arg(long, global = true, value_name = "URL", hide_short_help = true, help_heading = GLOBAL)]
    pub(crate) otlp_endpoint: Option<String>,
    #[command(subcommand)]
    pub(crate) noun: Noun,
    /// What all this was made from.
    #[arg(skip)]
    pub(crate) matches: clap::ArgMatches,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Noun {
    /// Create a cluster with this machine as its first controller and host
    ///
    /// Checks the machine, writes the service options to /etc/dunlin, starts them, and creates a context for you and the network
    /// `default`. After an interruption, run it again.
    Init(InitArgs),
    /// Join this machine to a cluster, as a host, a controller or both
    ///
    /// Checks the machine, writes the service options to /etc/dunlin, starts them, and waits until the controller is a voter and the
    /// host is up. After an interruption, run it again with the same token.
    Join(JoinArgs),
    /// Take this machine out of its cluster: undo `init` or `join`
    ///
    /// Removes its host and controller from the cluster, stops the services, and deletes their options, data and contexts. Refuses if VMs,
    /// data or the quorum would be lost. After an interruption, run it again.
    Leave(LeaveArgs),
    /// Move this machine's controller and host to a new IP address
    ///
    /// Run it once the machine has the address, on one controller at a time. Rewrites the service options and your contexts, restarts the
    /// services, and waits until the cluster has followed. VMs keep running.
    SetAddress(SetAddressArgs),
    /// Run a controller (daemon), or manage the cluster's controllers
    Controller(ControllerArgs),
    /// Run the agent of this host (daemon)
    Agent(AgentArgs),
    /// Run the lease daemon of this host, which freezes highly available VMs when the host is cut off (daemon)
    LeaseDaemon(LeaseDaemonArgs),
    /// Provide outbound NAT for a local cluster; started by `up` (daemon)
    #[command(hide = true)]
    NatDaemon(NatDaemonArgs),
    /// Start a whole cluster on this machine: controllers and agents
    Up(UpArgs),
    /// Stop the cluster that `up` started, with its guests, and remove what `up` created
    Down(DownArgs),
    /// Manage the cluster: settings, upgrades and capacity
    #[command(subcommand)]
    Cluster(ClusterVerb),
    /// Check the health of the cluster and suggest fixes
    ///
    /// Checks quorum, clocks, disks, free space, certificates, releases, hosts, drivers, VMs, high availability, MAC addresses,
    /// networks, storage pools, backups, alarms and notifiers.
    Doctor(dunlin_commands::verbs::doctor::DoctorArgs),
    /// Prove hosts, storage and networks with small guests
    ///
    /// On each host a guest starts, with UEFI and a TPM too, writes to each storage pool, reaches each network, is snapshotted, backed up
    /// and restored, and migrates to the next host. Other VMs are not disturbed, and all guests are deleted afterwards.
    Selftest(dunlin_commands::verbs::selftest::SelftestArgs),
    /// Save what a bug report needs, without secrets or user data
    ///
    /// One JSON file with the findings of `doctor`, releases, events, objects and logs. It works without a quorum.
    SupportBundle(dunlin_commands::verbs::support_bundle::SupportBundleArgs),
    /// Use the cluster from virsh, virt-manager and other libvirt clients
    #[command(subcommand)]
    Libvirt(dunlin_commands::verbs::libvirt::LibvirtVerb),
    /// Use the cluster from OpenTofu and Terraform
    #[command(subcommand)]
    Terraform(crate::terraform::TerraformVerb),
    /// Open the portal in a browser, logged in as the current context
    Portal(dunlin_commands::verbs::portal::PortalArgs),
    /// Show which VMs, hosts or storage pools have the highest load
    Top(dunlin_commands::verbs::load::TopArgs),
    /// Manage the hosts that run VMs
    #[command(subcommand)]
    Host(HostVerb),
    /// Log in as USER with a password, or without USER through the identity provider
    ///
    /// The password is prompted for, or read from standard input.
    Login(LoginArgs),
    /// Log out and end the session
    Logout,
    /// Show the current user and role bindings
    Whoami,
    /// Manage users (people and programs)
    #[command(subcommand)]
    User(UserVerb),
    /// Manage roles, which allow verbs on kinds of objects
    #[command(subcommand)]
    Role(RoleVerb),
    /// Manage bindings, which grant a role in one project or in the whole cluster
    #[command(subcommand)]
    Binding(BindingVerb),
    /// Manage projects, which own VMs and have quotas
    #[command(subcommand)]
    Project(ProjectVerb),
    /// Manage API tokens, which let programs act as a user
    #[command(subcommand)]
    ApiToken(ApiTokenVerb),
    /// Show, export and verify the audit log: who did what
    #[command(subcommand)]
    Audit(AuditVerb),
    /// Become an admin
    #[command(subcommand)]
    Admin(AdminVerb),
    /// Manage the cluster's certificate authority
    #[command(subcommand)]
    Ca(CaVerb),
    /// Show the hypervisor drivers of all hosts
    #[command(subcommand)]
    Driver(DriverVerb),
    /// Create one-time tokens for hosts, controllers and admins to join with
    #[command(subcommand)]
    Token(TokenVerb),
    /// Manage images: disks, kernels and initrds to start VMs from
    #[command(subcommand)]
    Image(ImageVerb),
    /// Manage storage pools: directories, Ceph pools, LUNs and buckets that hold disks and backups
    #[command(subcommand)]
    Pool(PoolVerb),
    /// Manage volumes: disks in storage pools that persist when their VMs are deleted
    #[command(subcommand)]
    Volume(VolumeVerb),
    /// Manage VMs and containers
    #[command(subcommand)]
    Vm(VmVerb),
    /// Take snapshots of VMs and revert to them
    #[command(subcommand)]
    Snapshot(SnapshotVerb),
    /// Manage networks: overlays across all hosts, and LANs with VLANs
    #[command(subcommand)]
    Network(dunlin_commands::verbs::network::NetworkVerb),
    /// Manage security groups: firewall rules for network cards
    #[command(subcommand, visible_alias = "sg")]
    SecurityGroup(dunlin_commands::verbs::security_group::SecurityGroupVerb),
    /// Reserve floating addresses, so that they stay with a project when its VMs are replaced
    #[command(subcommand)]
    FloatingAddress(dunlin_commands::verbs::floating_address::FloatingAddressVerb),
    /// Be the second site of another cluster: plans, forecasts, drills, failover and failback
    #[command(subcommand)]
    Site(dunlin_commands::verbs::site::SiteVerb),
    /// Connect to vSphere or oVirt, and see whether its VMs can come to this cluster
    #[command(subcommand)]
    Source(dunlin_commands::verbs::source::SourceVerb),
    /// Manage device classes: the GPUs and other PCI and USB devices that VMs can request
    #[command(subcommand)]
    DeviceClass(dunlin_commands::verbs::device_class::DeviceClassVerb),
    /// Manage notifiers, which send events to a webhook or by email
    #[command(subcommand)]
    Notifier(dunlin_commands::verbs::notifier::NotifierVerb),
    /// Manage templates: versioned configurations and disks for creating VMs
    #[command(subcommand)]
    Template(TemplateVerb),
    /// Show and cancel live migrations, current and past
    #[command(subcommand)]
    Migration(RecordVerb),
    /// Show, pause and cancel tasks, current and past: long-running and one-time operations
    #[command(subcommand)]
    Task(TaskVerb),
    /// Show events: what happened in the cluster
    #[command(subcommand)]
    Event(EventVerb),
    /// Save the entire cluster state to one file; for VM disks see `vm backup`
    Backup(BackupArgs),
    /// Restore a backup into the data directory of a new cluster's first controller
    Restore(RestoreArgs),
    /// Balance load across hosts by live migration
    #[command(subcommand)]
    Balance(BalanceVerb),
    /// Show what happens to VMs if their hosts fail, or suspend high availability
    #[command(subcommand)]
    Ha(HaVerb),
    /// Show objects of any kind
    Get(GetArgs),
    /// Create or update objects from files; fields never set in them are left unchanged
    Apply(ApplyArgs),
    /// Show what `apply` would change
    Diff(DocumentArgs),
    /// Delete the objects defined in files
    Delete(DeleteArgs),
    /// Explain why a VM, host or migration is in its current state
    Explain(ExplainArgs),
    /// Manage alarms, which warn when the load of hosts, VMs or storage pools stays high
    #[command(subcommand)]
    Alarm(dunlin_commands::verbs::alarm::AlarmVerb),
    /// Manage timed actions, which take snapshots of VMs, start them or shut them down on a timetable
    #[command(subcommand)]
    TimedAction(dunlin_commands::verbs::timed_action::TimedActionVerb),
    /// Manage the LDAP directories and Active Directory domains whose people can log in
    #[command(subcommand)]
    Directory(dunlin_commands::verbs::directory::DirectoryVerb),
    /// Show which VMs are too small, too large or idle by their history, and when the cluster will be full
    Advice,
    /// Replay the cluster's own history or recorded traces under other conditions, or plan a Ganeti cluster
    Simulate(SimulateArgs),
    /// Manage contexts, which determine which cluster `dunlin` connects to by default
    #[command(subcommand)]
    Context(ContextVerb),
    #[command(flatten)]
    Text(Text),
}

/// The commands that print a text which the program carries.
#[derive(Debug, Subcommand)]
pub(crate) enum Text {
    /// Print shell completions
    Completions {
        /// Shell to generate completions for
        shell: clap_complete::Shell,
    },
    /// Print the table of public error codes
    Errors,
    /// Print a page of the manual, or list its pages
    ///
    /// Needs no cluster. Every controller also serves the manual at /docs, with search, and the portal links to it.
    Manual {
        /// Name of the page, such as networks or docs/networks.md
        page: Option<String>,
    },
}

impl Noun {
    /// Runs a command that needs a session. `main` runs the daemons and the local cluster, because they need another runtime.
    pub(crate) fn run(self, session: &Session) -> Running<'_> {
        match self {
            Self::Cluster(verb) => boxed::cluster(session, verb),
            Self::Ca(verb) => boxed::authority(session, verb),
            Self::Host(verb) => boxed::host(session, verb),
            Self::Libvirt(verb) => boxed::libvirt(session, verb),
            Self::Portal(args) => boxed::portal(session, args),
            Self::Top(args) => boxed::top(session, args),
            Self::Doctor(args) => boxed::doctor(session, args),
            Self::Selftest(args) => boxed::selftest(session, args),
            Self::SupportBundle(args) => boxed::support_bundle(session, args),
            Self::Driver(verb) => boxed::driver(session, verb),
            Self::Login(args) => boxed::login(session, args),
            Self::Logout => boxed::logout(session),
            Self::Whoami => boxed::whoami(session),
            Self::User(verb) => boxed::user(session, verb),
            Self::Role(verb) => boxed::role(session, verb),
            Self::Binding(verb) => boxed::binding(session, verb),
            Self::Project(verb) => boxed::project(session, verb),
            Self::ApiToken(verb) => boxed::api_token(session, verb),
            Self::Audit(verb) => boxed::audit(session, verb),
            Self::Token(verb) => boxed::token(session, verb),
            Self::Image(verb) => boxed::image(session, verb),
            Self::Pool(verb) => boxed::pool(session, verb),
            Self::Volume(verb) => boxed::volume(session, verb),
            Self::Vm(verb) => boxed::vm(session, verb),
            Self::Snapshot(verb) => boxed::snapshot(session, verb),
            Self::Network(verb) => boxed::network(session, verb),
            Self::SecurityGroup(verb) => boxed::security_group(session, verb),
            Self::FloatingAddress(verb) => boxed::floating_address(session, verb),
            Self::Site(verb) => boxed::site(session, verb),
            Self::Source(verb) => boxed::source(session, verb),
            Self::DeviceClass(verb) => boxed::device_class(session, verb),
            Self::Notifier(verb) => boxed::notifier(session, verb),
            Self::Template(verb) => boxed::template(session, verb),
            Self::Migration(verb) => boxed::record(session, Kind::Migration, verb),
            Self::Task(verb) => boxed::task(session, verb),
            Self::Balance(verb) => boxed::balance(session, verb),
            Self::Ha(verb) => boxed::ha(session, verb),
            Self::Get(args) => boxed::get(session, args),
            Self::Apply(args) => boxed::apply(session, args),
            Self::Diff(args) => boxed::diff(session, args),
            Self::Delete(args) => boxed::delete(session, args),
            Self::Explain(args) => boxed::explain(session, args),
            Self::Alarm(verb) => boxed::alarm(session, verb),
            Self::TimedAction(verb) => boxed::timed_action(session, verb),
            Self::Directory(verb) => boxed::directory(session, verb),
            Self::Advice => boxed::advice(session),
            Self::Simulate(args) => boxed::replay(session, args),
            Self::Event(verb) => boxed::event(session, verb),
            Self::Controller(ControllerArgs { verb: Some(verb), .. }) => boxed::controller(session, verb),
            Self::Backup(args) => boxed::backup(session, args, offline::check),
            Self::Controller(_)
            | Self::Agent(_)
            | Self::LeaseDaemon(_)
            | Self::NatDaemon(_)
            | Self::Init(_)
            | Self::Join(_)
            | Self::Leave(_)
            | Self::SetAddress(_)
            | Self::Up(_)
            | Self::Down(_)
            | Self::Restore(_)
            | Self::Context(_)
            | Self::Admin(_)
            | Self::Terraform(_)
            | Self::Text(_) => Box::pin(async { Ok(()) }),
        }
    }
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct ControllerArgs {
    #[command(subcommand)]
    pub(crate) verb: Option<ControllerVerb>,
    #[command(flatten)]
    pub(crate) daemon: Option<DaemonArgs>,
}

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory as _};

    use super::Cli;

    /// Collects the help texts of a command and its subcommands, each with its position.
    fn texts(command: &Command, before: &str, found: &mut Vec<(String, String)>) {
        let name = format!("{before} {}", command.get_name());
        let about = command.get_about().into_iter().chain(command.get_long_about());
        found.extend(about.map(|text| (name.clone(), text.to_string())));
        for argument in command.get_arguments() {
            let help = argument.get_help().into_iter().chain(argument.get_long_help());
            found.extend(help.map(|text| (format!("{name} {}", argument.get_id()), text.to_string())));
        }
        command.get_subcommands().for_each(|verb| texts(verb, &name, found));
    }

    /// Every list has its short name, and to cut the power of a VM has the name that other products give it: there `destroy` may delete
    /// the VM.
    #[test]
    fn verbs_have_second_names() {
        let program = Cli::command();
        for noun in program.get_subcommands().filter(|noun| noun.find_subcommand("list").is_some()) {
            assert!(noun.find_subcommand("ls").is_some(), "{} has no ls", noun.get_name());
        }
        let cut = program.find_subcommand("vm").and_then(|vm| vm.find_subcommand("power-off"));
        assert_eq!(cut.map(Command::get_name), Some("destroy"));
    }

    /// Help texts say what the VMs of a verb are, and have one word for each thing: that of the glossary.
    #[test]
    fn help_texts_speak_one_language() {
        let mut found = Vec::new();
        texts(&Cli::command(), "", &mut found);
        for verb in ["backup", "restore", "start"] {
            let names = format!(" dunlin vm {verb} names");
            assert!(found.iter().any(|(place, _)| *place == names), "{names} has no help");
        }
        for (place, text) in &found {
            let mut words = text.split(|c: char| !c.is_alphanumeric());
            let other = words.find(|word| ["fleet", "fleets", "NIC", "NICs"].contains(word));
            assert_eq!(other, None, "{place}: {text}");
        }
    }
}
