//! A whole cluster on this machine, which `up` starts and `down` removes. Controllers and agents are normal processes of this binary. As
//! root, each agent gets its own network namespace, otherwise an address of the loopback network.

mod args;
mod namespace;
mod network;
mod process;
mod record;
mod subnet;
mod way_out;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Contexts, Fleet, IdentityFiles, check_name, idempotency_key};
use dunlin_model::capabilities::DriverName;
use dunlin_model::host::HostPhase;
use dunlin_model::{ControllerId, Invalid, Kind, Object};
use dunlin_pki::{Clock, Keyring, Trust, read_roots, read_shown};
use dunlin_proto::v1;
use tokio::time::Instant;

pub(crate) use self::args::{DownArgs, Namespaces, NatDaemonArgs, UpArgs};
pub(crate) use self::network::{create_default_network, default_network};
pub(crate) use self::process::{Daemon, stop_daemon};
use self::record::FleetRecord;
pub(crate) use self::way_out::keep_open;
use dunlin_commands::connect::connect;
use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_commands::verbs::enrol::{self, Place};

/// Limit for all controllers and agents to start. It takes a second, and much longer on a busy machine with cold caches.
const UP_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between checks for what is still missing.
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// Lifetime of the token for an agent that is being started, s.
const TOKEN_TTL_S: u64 = 600;
/// Prefixes of the daemons' folders in the folder of the cluster.
const FOLDERS: [&str; 3] = ["controller-", "host-", NAT_DAEMON];
/// The command and the folder of the daemon that keeps the way out open.
const NAT_DAEMON: &str = "nat-daemon";

/// Starts all daemons that do not run, waits until all hosts are up, and makes the cluster the current context.
pub(crate) async fn up(args: UpArgs, contexts: &Path) -> Result<(), Failure> {
    refuse_even(args.controllers)?;
    let dir = absolute(&args.dir)?;
    let is_new = FleetRecord::read(&dir)?.is_none();
    let plan = recorded_or_new(&args, &dir)?;
    let endpoints = plan.endpoints();
    Contexts::vacant(contexts, &plan.context, &endpoints, args.force)?;
    std::fs::create_dir_all(&dir).map_err(Failure::io(format!("creating {}", dir.display())))?;
    // Written first, so that `down` finds everything that an interrupted `up` has made.
    plan.write(&dir)?;
    if plan.namespaces {
        namespace::make(&plan)?;
    }
    identities(&plan, &dir)?;
    let mut daemons = start_controllers(&plan, &dir)?;
    if plan.has_way_out {
        daemons.extend(way_out::open(&plan, &dir).await?);
    }
    // The local sockets need no certificate.
    let sockets: Vec<_> = (1..=plan.controllers).map(|id| enrol::socket(&data(&dir, id))).collect();
    let local = connect(&sockets, None)?;
    until_controllers_answer(&local, &daemons).await?;
    let place = Place { contexts, name: &plan.context, force: args.force };
    let keyring = admin(&local, &dir, place).await?;
    let mut known = Contexts::read(contexts)?;
    known.set(&plan.context, endpoints.clone());
    known.write(contexts)?;
    let fleet = connect(&endpoints, Some(&keyring))?;
    daemons.extend(start_agents(&plan, &dir, &fleet).await?);
    until_hosts_are_up(&fleet, usize::from(plan.hosts), &daemons).await?;
    if is_new && plan.namespaces && plan.hosts > 0 {
        // The namespaces have no other subnet than that between them.
        let subnet = if plan.subnet.starts_with("10.78.") { "10.79.0.0/16" } else { "10.78.0.0/16" };
        create_default_network(&fleet, subnet.parse()?).await?;
    }
    output::remark(&format!(
        "{} controllers and {} hosts are up; stop them with `dunlin down`, or see them with `dunlin portal`",
        plan.controllers, plan.hosts
    ));
    Ok(())
}

fn refuse_even(controllers: u8) -> Result<(), Invalid> {
    if !controllers.is_multiple_of(2) {
        return Ok(());
    }
    let problem = format!("{controllers} controllers tolerate no more failures than {}", controllers - 1);
    Err(Invalid::new("--controllers", problem, "1, 3 or 5"))
}

/// The cluster in this folder, or a new one with the given options.
fn recorded_or_new(args: &UpArgs, dir: &Path) -> Result<FleetRecord, Failure> {
    if let Some(known) = FleetRecord::read(dir)? {
        remark_difference(&known, args, dir);
        return Ok(known);
    }
    refuse_used(dir)?;
    plan(args, dir)
}

/// Starts the controllers that do not run yet.
fn start_controllers(plan: &FleetRecord, dir: &Path) -> Result<Vec<Daemon>, Failure> {
    let mut daemons = Vec::new();
    for id in 1..=plan.controllers {
        let daemon = controller(plan, dir, id)?;
        if daemon.start()? {
            output::remark(&format!("controller {id} started: https://{}", plan.api_address(id)));
        }
        daemons.push(daemon);
    }
    Ok(daemons)
}

/// Starts the agents and lease daemons that do not run yet. A host that has not joined gets a token.
async fn start_agents(plan: &FleetRecord, dir: &Path, fleet: &Fleet) -> Result<Vec<Daemon>, Failure> {
    let mut daemons = Vec::new();
    for number in 1..=plan.hosts {
        let mut daemon = agent(plan, dir, number)?;
        if !has_identity(&dir.join(format!("host-{number}/data/identity.pem")))? {
            daemon.token = Some(token(fleet).await?);
        }
        if plan.drivers.contains(&DriverName::Qemu) {
            let lease_daemon = lease_daemon(dir, number)?;
            lease_daemon.start()?;
            daemons.push(lease_daemon);
        }
        if daemon.start()? {
            output::remark(&format!("host host-{number} started: address {}", plan.host_address(number)));
        }
        daemons.push(daemon);
    }
    Ok(daemons)
}

/// Stops all processes of the cluster, including guests, and removes its namespaces and files. Other files in the folder are kept.
pub(crate) async fn down(args: &DownArgs, contexts: &Path) -> Result<(), Failure> {
    let dir = absolute(&args.dir)?;
    let Some(plan) = FleetRecord::read(&dir)? else {
        output::remark(&format!("there is no cluster in {}", dir.display()));
        return Ok(());
    };
    // Stops the agents first, because they would restart their guests.
    let stopped = process::stop_all(&dir)?;
    if plan.namespaces {
        namespace::remove(&plan)?;
    }
    // After the bridge is gone: of two clusters that end together, the later one then sees that nobody needs forwarding.
    if plan.has_way_out {
        way_out::close(&plan).await?;
    }
    let is_empty = remove(&dir)?;
    // The context may belong to another cluster by now.
    if Contexts::read(contexts)?.is_at(&plan.context, &plan.endpoints()) {
        dunlin_commands::verbs::context::delete(contexts, &plan.context)?;
    }
    let rest = if is_empty { "" } else { ", except files that `up` did not create" };
    output::remark(&format!("stopped {stopped} processes, removed {}{rest}", dir.display()));
    Ok(())
}

/// Refuses a folder with other files, because they could be overwritten or deleted.
fn refuse_used(dir: &Path) -> Result<(), Failure> {
    let mut entries = match std::fs::read_dir(dir) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(Failure::io(format!("reading {}", dir.display())))?,
    };
    if entries.next().is_none() {
        return Ok(());
    }
    let problem = format!("{} contains other files", dir.display());
    Err(Invalid::new("--dir", problem, "an empty folder, or one that does not exist yet").into())
}

/// Removes the files of [`up`] and of the daemons, the record last. Returns whether the folder is now empty.
fn remove(dir: &Path) -> Result<bool, Failure> {
    let removing = |path: &Path| Failure::io(format!("removing {}", path.display()));
    for entry in std::fs::read_dir(dir).map_err(removing(dir))?.flatten() {
        let (path, name) = (entry.path(), entry.file_name());
        let is_ours = FOLDERS.iter().any(|folder| name.to_string_lossy().starts_with(folder));
        if is_ours && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            std::fs::remove_dir_all(&path).map_err(removing(&path))?;
        }
    }
    FleetRecord::remove(dir)?;
    match std::fs::remove_dir(dir) {
        Err(e) if e.kind() == std::io::ErrorKind::DirectoryNotEmpty => Ok(false),
        removed => removed.map(|()| true).map_err(removing(dir)),
    }
}

/// Is there a certificate that has not expired?
fn has_identity(path: &Path) -> Result<bool, Failure> {
    Ok(read_shown(path)?.is_some_and(|shown| shown.expires > Clock::system().now()))
}

fn data(dir: &Path, id: u8) -> PathBuf {
    dir.join(format!("controller-{id}/data"))
}

/// Creates the certificates of the controllers before their first start.
fn identities(plan: &FleetRecord, dir: &Path) -> Result<(), Failure> {
    if data(dir, 1).join("tls/identity.pem").exists() {
        return Ok(());
    }
    let ids = (1..=plan.controllers).map(|id| ControllerId(u64::from(id)));
    let hosts = ids.map(|id| (id, plan.controller_host())).collect();
    let bundles = dunlin_controller::bundle(Clock::system().now(), &hosts)?;
    // The first controller is written last: its files show that all are complete.
    for (id, bundle) in bundles.iter().rev() {
        bundle.write(&dir.join(format!("controller-{id}/data/tls")))?;
    }
    Ok(())
}

/// The user's certificate for this cluster: the existing one, or a new one.
async fn admin(local: &Fleet, dir: &Path, place: Place<'_>) -> Result<Arc<Keyring>, Failure> {
    let files = IdentityFiles::of(place.contexts, place.name);
    let ours = read_roots(&data(dir, 1).join("tls/ca.pem"))?.map(Trust::Roots);
    if let Some(keyring) = files.open()?.filter(|keyring| Some(keyring.ring().trust) == ours)
        && has_identity(&files.shown)?
    {
        return Ok(keyring);
    }
    let name = "admin".parse().expect("a word is a name");
    enrol::enroll(local, name, None, place).await?;
    files.open()?.ok_or_else(|| Failure::Local("the identity that was just written is missing".into()))
}

/// An existing cluster is started unchanged. Reports options that differ from it.
fn remark_difference(known: &FleetRecord, args: &UpArgs, dir: &Path) {
    let (controllers, hosts, port) = (known.controllers, known.hosts, known.port);
    let renamed = args.save_as.as_ref().is_some_and(|name| *name != known.context);
    if renamed || (controllers, hosts, port) != (args.controllers, args.hosts, args.port) {
        output::remark(&format!(
            "{} already has a cluster of {controllers} controllers and {hosts} hosts, starting at port {port}, in the context {}: it is started \
             unchanged; for a different one, run `dunlin down` first or give another --dir",
            dir.display(),
            known.context
        ));
    }
    if args.isolated && known.has_way_out {
        output::remark(
            "this cluster was created without --isolated, and keeps its external connectivity until `dunlin down`",
        );
    }
}

fn plan(args: &UpArgs, dir: &Path) -> Result<FleetRecord, Failure> {
    let root = rustix::process::geteuid().is_root();
    if args.namespaces == Namespaces::Always && !root {
        return Err(Failure::Local("--namespaces always needs root".into()));
    }
    let namespaces = root && args.namespaces != Namespaces::Never;
    if args.isolated && !namespaces {
        output::remark(
            "--isolated needs namespaces: guests behind the hypervisor's NAT can reach anything this machine can",
        );
    }
    // Without namespaces, no network is changed.
    let routes = if namespaces { namespace::routes()? } else { String::new() };
    let subnet = subnet::choose(args.subnet.as_deref(), &routes)?;
    let ports = u16::from(args.controllers) * 2;
    if args.port == 0 || args.port.checked_add(ports - 1).is_none() {
        let (last, problem) =
            (u16::MAX - ports + 1, format!("{} leaves no room for {ports} ports", args.port));
        return Err(Invalid::new("--port", problem, format!("1 to {last}")).into());
    }
    let context = args.save_as.clone().unwrap_or_else(record::context);
    check_name(&context)?;
    let drivers: Vec<_> = args.drivers.iter().map(|driver| crate::daemon::driver_name(*driver)).collect();
    let has_real_guests = args.hosts > 0 && drivers.iter().any(|driver| *driver != DriverName::Test);
    Ok(FleetRecord {
        context,
        version: record::VERSION,
        controllers: args.controllers,
        hosts: args.hosts,
        port: args.port,
        namespaces,
        has_way_out: namespaces && has_real_guests && !args.isolated,
        subnet,
        tag: record::tag(dir),
        drivers,
    })
}

fn controller(plan: &FleetRecord, dir: &Path, id: u8) -> Result<Daemon, Failure> {
    let mut words = vec!["controller".to_owned(), "--own-session".to_owned()];
    let mut say = |flag: &str, value: String| words.extend([flag.to_owned(), value]);
    say("--id", id.to_string());
    say("--data-dir", dir.join(format!("controller-{id}/data")).display().to_string());
    say("--listen", plan.api_address(id));
    say("--raft-listen", plan.raft_address(id));
    // Any free port: a libvirt daemon on this machine may have the usual one.
    say("--libvirt-listen", format!("{}:0", plan.controller_host()));
    if plan.namespaces {
        say("--libvirt-display-ports", "5900-5999".to_owned());
    }
    for member in 1..=plan.controllers {
        say("--member", format!("{member}={}/{}", plan.api_address(member), plan.raft_address(member)));
    }
    Daemon::new(dir.join(format!("controller-{id}")), words, None)
}

fn agent(plan: &FleetRecord, dir: &Path, number: u8) -> Result<Daemon, Failure> {
    let mut words = vec!["agent".to_owned(), "--own-session".to_owned()];
    let mut say = |flag: &str, value: String| words.extend([flag.to_owned(), value]);
    say("--data-dir", dir.join(format!("host-{number}/data")).display().to_string());
    say("--name", format!("host-{number}"));
    say("--address", plan.host_address(number));
    say("--maintenance-program", dir.join(format!("host-{number}/maintain")).display().to_string());
    let drivers: Vec<_> = plan.drivers.iter().map(ToString::to_string).collect();
    say("--driver", drivers.join(","));
    for id in 1..=plan.controllers {
        say("--controller", format!("https://{}", plan.api_address(id)));
    }
    // These hosts share the network of this machine, which `up` must not change.
    words.extend((!plan.namespaces).then(|| "--no-managed-networks".to_owned()));
    let namespace = plan.namespaces.then(|| plan.namespace(number));
    Daemon::new(dir.join(format!("host-{number}")), words, namespace)
}

/// Without a watchdog, because that would reset this machine, and without a namespace, because it uses no network.
fn lease_daemon(dir: &Path, number: u8) -> Result<Daemon, Failure> {
    let data = dir.join(format!("host-{number}/data")).display().to_string();
    let words = ["lease-daemon", "--own-session", "--data-dir", &data].map(str::to_owned);
    Daemon::new(dir.join(format!("host-{number}")), words.to_vec(), None)
}

async fn until_controllers_answer(fleet: &Fleet, daemons: &[Daemon]) -> Result<(), Failure> {
    let deadline = Instant::now() + UP_TIMEOUT;
    loop {
        daemons.iter().try_for_each(Daemon::check)?;
        match fleet.list(Kind::Cluster, false).await {
            Ok(found) if !found.objects.is_empty() => return Ok(()),
            Err(fault) if !fault.code.retryable() || Instant::now() > deadline => return Err(fault.into()),
            _ => tokio::time::sleep(POLL_PAUSE).await,
        }
    }
}

async fn token(fleet: &Fleet) -> Result<String, Failure> {
    let request = v1::CreateTokenRequest {
        idempotency_key: idempotency_key(),
        ttl_s: TOKEN_TTL_S,
        ..v1::CreateTokenRequest::default()
    };
    Ok(fleet.call(async |mut client| client.create_token(request.clone()).await).await?.token)
}

async fn until_hosts_are_up(fleet: &Fleet, wanted: usize, daemons: &[Daemon]) -> Result<(), Failure> {
    let deadline = Instant::now() + UP_TIMEOUT;
    loop {
        daemons.iter().try_for_each(Daemon::check)?;
        let hosts = fleet.list(Kind::Host, false).await?.objects;
        let up =
            |object: &&Object| matches!(object, Object::Host(host) if host.status.phase == HostPhase::Up);
        let count = hosts.iter().filter(up).count();
        if count >= wanted {
            return Ok(());
        }
        if Instant::now() > deadline {
            let why = format!(
                "only {count} of {wanted} hosts came up within {UP_TIMEOUT:?}; their logs are in the cluster's folder"
            );
            return Err(Failure::Local(why));
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

fn absolute(dir: &Path) -> Result<PathBuf, Failure> {
    std::path::absolute(dir).map_err(Failure::io(format!("finding {}", dir.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A folder in use is refused, and other files beside those of the cluster are kept.
    #[test]
    fn only_what_up_made_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("f");
        refuse_used(&dir).unwrap();
        for folder in ["controller-1/data", "host-1/data", "host-2", "photos"] {
            std::fs::create_dir_all(dir.join(folder)).unwrap();
        }
        for file in ["fleet.json", "host-list.txt", "photos/host-1", "host-1/log"] {
            std::fs::write(dir.join(file), "").unwrap();
        }
        assert!(refuse_used(&dir).is_err() && !remove(&dir).unwrap());
        let left = |dir: &Path| {
            let mut names: Vec<_> = std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name()).collect();
            names.sort();
            names
        };
        assert_eq!(
            (left(&dir), left(&dir.join("photos"))),
            (vec!["host-list.txt".into(), "photos".into()], vec!["host-1".into()])
        );
        std::fs::remove_dir_all(&dir).unwrap();
        std::fs::create_dir_all(dir.join("host-1")).unwrap();
        std::fs::write(dir.join("fleet.json"), "").unwrap();
        assert!(remove(&dir).unwrap() && !dir.exists());
    }

    /// A host or an admin with an expired certificate needs a new token.
    #[test]
    fn an_ended_certificate_does_not_hold() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("tls/identity.pem");
        assert!(!has_identity(&file).unwrap());
        let now = Clock::system().now();
        for (made, expect) in [(now, true), (dunlin_model::Timestamp(now.0 - (400 << 30)), false)] {
            let bundles =
                dunlin_controller::bundle(made, &[(ControllerId(1), "a".to_owned())].into()).unwrap();
            bundles[&ControllerId(1)].write(&root.path().join("tls")).unwrap();
            assert_eq!(has_identity(&file).unwrap(), expect);
        }
    }
}
