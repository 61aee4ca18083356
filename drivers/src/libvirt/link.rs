//! Keeps the connection to the daemon up as long as the driver exists, and handles the daemon's events.
//!
//! ```text
//!  connect --> register for events --> look at every guest --> Up: events --> look at that guest
//!     ^                                                         |
//!     +---- wait, or a verb needs it <--------- Down <----------+ the daemon ends: guests go on, their state is unknown
//! ```

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::{Name, VmId};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, watch};
use tokio::time::{interval, sleep, timeout};
use uuid::Uuid;

use super::client::{Client, ClientError, ClientResult};
use super::migration::Migrations;
use super::offers::{Offers, offers};
use super::stale_containers::{self, StaleContainers};
use super::wire::calls::{
    DomainDestroy, DomainGetState, DomainGetXml, DomainIsActive, DomainState, RegisterDomainEvent,
};
use super::wire::events::{EVENTS, Event, lifecycle};
use super::wire::fault::NO_DOMAIN;
use super::wire::types::Domain;
use super::{LibvirtConfig, console, fail, failed};
use crate::error::DriverErrorKind;
use crate::hypervisor::{DriverResult, Presence};
use crate::libvirt::guests::Guests;
use crate::libvirt::states::state;

/// Pause between two attempts to connect, unless a verb needs the connection.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// How long a verb waits for a connection. A restart of libvirtd takes a second or two, and its first look at a QEMU takes four.
const LINK_PATIENCE: Duration = Duration::from_secs(45);

/// How long it may take to connect and to look at all guests: thousands of calls of a millisecond each.
const UP_MAX: Duration = Duration::from_secs(90);
/// The reason for having no connection before the first attempt has ended.
const CONNECTING: &str = "not connected yet";

/// The state of the connection.
#[derive(Clone, Debug)]
pub(super) enum Link {
    /// Not connected: the number of attempts so far, and why the last one failed.
    Down(u64, String),
    /// Connected, with what the hypervisor offers.
    Up(Client, Arc<Offers>),
}

/// What all parts of the driver share.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) config: LibvirtConfig,
    pub(super) guests: Arc<Guests>,
    pub(super) link: watch::Sender<Link>,
    pub(super) presence: watch::Sender<Presence>,
    pub(super) migrations: Migrations,
    pub(super) stale_containers: StaleContainers,
    kick: Notify,
}

impl Site {
    pub(super) fn new(config: LibvirtConfig, guests: Guests) -> Self {
        let link = watch::Sender::new(Link::Down(0, CONNECTING.to_owned()));
        let presence = watch::Sender::new(Presence::Away(format!("{}: {CONNECTING}", config.uri_text)));
        Self {
            config,
            guests: Arc::new(guests),
            link,
            presence,
            migrations: Migrations::default(),
            stale_containers: StaleContainers::default(),
            kick: Notify::new(),
        }
    }

    /// The connection. Waits for it if there is none.
    pub(super) async fn connected(&self, verb: &'static str) -> DriverResult<(Client, Arc<Offers>)> {
        let mut link = self.link.subscribe();
        let first = match &*link.borrow() {
            Link::Down(attempt, _) => Some(*attempt),
            Link::Up(..) => None,
        };
        if first.is_some() {
            self.kick.notify_one();
        }
        // An attempt that is under way may have begun before the daemon was back, so the next one counts.
        let settled = |link: &Link| match link {
            Link::Up(client, _) => !client.is_closed(),
            Link::Down(attempt, _) => first.is_some_and(|first| *attempt > first + 1),
        };
        let words = match timeout(LINK_PATIENCE, link.wait_for(settled)).await {
            Ok(Ok(found)) => match &*found {
                Link::Up(client, offers) => return Ok((client.clone(), Arc::clone(offers))),
                Link::Down(_, words) => words.clone(),
            },
            Ok(Err(_)) => "the driver is closed".to_owned(),
            Err(_) => format!("no connection within {} s", LINK_PATIENCE.as_secs()),
        };
        Err(fail(verb, DriverErrorKind::Transient, words))
    }

    pub(super) async fn client(&self, verb: &'static str) -> DriverResult<Client> {
        Ok(self.connected(verb).await?.0)
    }

    /// Asks for the state of a guest, and publishes it if it has changed.
    pub(super) async fn look(&self, client: &Client, vm: VmId, verb: &'static str) -> DriverResult<()> {
        self.look_unless(client, vm, verb, |_| false).await
    }

    /// The same, but takes in nothing of a guest whose state is one of those.
    async fn look_unless(
        &self,
        client: &Client,
        vm: VmId,
        verb: &'static str,
        is_ignored: impl Fn(&DomainState) -> bool,
    ) -> DriverResult<()> {
        let ticket = self.guests.ticket();
        let asked = client.call(&DomainGetState { domain: domain(vm), flags: 0 }).await;
        let found = match asked {
            Ok(found) => Some(found),
            Err(error) if error.is(NO_DOMAIN) => None,
            Err(error) => return Err(failed(verb, &error)),
        };
        let found = match found {
            Some(found) if found.state == state::CRASHED && !is_active(client, vm, verb).await? => {
                Some(DomainState { state: state::SHUTOFF, reason: state::OFF_CRASHED })
            }
            found => found,
        };
        if found.as_ref().is_some_and(is_ignored) {
            return Ok(());
        }
        if found.as_ref().is_some_and(|found| found.state != state::SHUTOFF) {
            self.look_closer(client, vm).await;
        }
        self.guests.take_in(vm, ticket, found).await
    }

    /// Finds out the pid and the display of a guest. They stay the same as long as its process lives.
    async fn look_closer(&self, client: &Client, vm: VmId) {
        let (Some(record), Some(seen)) = (self.guests.record(vm), self.guests.seen(vm)) else { return };
        if record.ended.is_some() {
            return;
        }
        if seen.pid.is_none() {
            let pid = self.process(vm).await;
            self.guests.note(vm, |seen| seen.pid = pid);
        }
        if seen.vnc.is_none() && record.has_display {
            let xml = client.call(&DomainGetXml { domain: domain(vm), flags: 0 }).await.unwrap_or_default();
            let vnc = super::launch::display_of(&xml);
            self.guests.note(vm, |seen| seen.vnc = vnc);
        }
    }

    /// The process of a guest, if the daemon is on this machine.
    pub(super) async fn process(&self, vm: VmId) -> Option<u32> {
        let record = self.guests.record(vm).filter(|_| self.config.is_local())?;
        let sockets = self.config.uri.sockets();
        tokio::task::spawn_blocking(move || process_of(vm, &record.name, &sockets)).await.ok().flatten()
    }

    /// Looks at all guests except those for which `but` is true.
    pub(super) async fn look_at_all(
        &self,
        client: &Client,
        verb: &'static str,
        but: impl Fn(VmId) -> bool,
    ) -> DriverResult<()> {
        for vm in self.guests.all() {
            if !but(vm)
                && self.guests.record(vm).is_some_and(|record| record.started && record.ended.is_none())
            {
                self.look(client, vm, verb).await?;
            }
            self.guests.tell(vm);
        }
        Ok(())
    }
}

/// Connects and keeps the connection up, until the task is aborted.
pub(super) async fn keep_connected(site: Arc<Site>) {
    let mut attempt = 0;
    let mut trouble = String::new();
    loop {
        attempt += 1;
        let why = match once(&site).await {
            Ok(()) => "the connection has ended".to_owned(),
            Err(error) => error.to_string(),
        };
        if why != trouble {
            tracing::warn!(uri = %site.config.uri_text, %why, "no connection to libvirt");
            trouble.clone_from(&why);
        }
        let away = Presence::Away(format!("{}: {why}", site.config.uri_text));
        site.link.send_replace(Link::Down(attempt, why));
        site.presence.send_if_modified(|presence| {
            *presence != away && {
                *presence = away;
                true
            }
        });
        tokio::select! {
            () = sleep(RETRY_AFTER) => {}
            () = site.kick.notified() => {}
        }
    }
}

async fn once(site: &Arc<Site>) -> ClientResult<()> {
    let late = ClientError::Deadline { call: "CONNECT_OPEN", limit: UP_MAX };
    let (client, offers, mut events) = timeout(UP_MAX, connect(site)).await.unwrap_or(Err(late))?;
    site.link.send_replace(Link::Up(client.clone(), offers));
    site.presence.send_replace(Presence::Here);
    let (mut looks, mut lost) = (interval(stale_containers::LOOK_EVERY), BTreeSet::new());
    loop {
        let event = tokio::select! {
            event = events.recv() => event,
            _ = looks.tick() => {
                stale_containers::look_for_lost(site, &client, &mut lost).await;
                continue;
            }
        };
        match event {
            Ok(event) => hear(site, &client, &event).await,
            Err(RecvError::Lagged(_)) => {
                site.look_at_all(&client, "list", |_| false).await.map_err(|e| gone(&e))?;
            }
            Err(RecvError::Closed) => return Ok(()),
        }
    }
}

/// Whether a domain has a process. One that has crashed may still have one, which can write to its disks.
async fn is_active(client: &Client, vm: VmId, verb: &'static str) -> DriverResult<bool> {
    match client.call(&DomainIsActive { domain: domain(vm) }).await {
        Ok(active) => Ok(active != 0),
        Err(error) if error.is(NO_DOMAIN) => Ok(false),
        Err(error) => Err(failed(verb, &error)),
    }
}

fn gone(error: &crate::DriverError) -> ClientError {
    ClientError::Gone(error.to_string())
}

/// Connects and looks at all guests.
async fn connect(site: &Arc<Site>) -> ClientResult<(Client, Arc<Offers>, Receiver<Event>)> {
    let (client, events) = Client::open(&site.config.uri, site.config.login.as_ref()).await?;
    let offers = Arc::new(offers(&client, &site.config).await?);
    for (_, event) in EVENTS {
        match client.call(&RegisterDomainEvent { event: *event, domain: None }).await {
            Err(error) if error.fault().is_none() => return Err(error),
            // This driver of libvirt does not have the event, so there is nothing to hear.
            _ => {}
        }
    }
    site.look_at_all(&client, "list", |_| false).await.map_err(|e| gone(&e))?;
    console::serve_all(site, &offers);
    Ok((client, offers, events))
}

async fn hear(site: &Arc<Site>, client: &Client, event: &Event) {
    let vm = VmId(Uuid::from_bytes(event.domain().uuid));
    let Some(record) = site.guests.record(vm) else { return };
    if record.ended.is_some() && record.incoming.is_some() {
        // The agent has given up this incoming migration, but the source has completed it with the daemon. The guest must not run here.
        let _ = client.call(&DomainDestroy { domain: domain(vm) }).await;
        return;
    }
    let done = async {
        if let Event::Reboot(_) = event {
            // A container has another process after a reboot.
            site.guests.note(vm, |seen| seen.pid = None);
            site.guests
                .amend(vm, "list", |record| record.reboots += u32::from(record.ended.is_none()))
                .await?;
        }
        if let Event::Lifecycle(told) = event
            && told.event == lifecycle::SUSPENDED
        {
            site.guests.note(vm, |seen| seen.stopped_at_ms = Some(crate::clock::now_ms()));
        }
        if let Event::Lifecycle(told) = event
            && (told.event, told.detail) == (lifecycle::STOPPED, lifecycle::STOPPED_FAILED)
        {
            site.guests.note(vm, |seen| seen.failed = true);
        }
        let is_end = matches!(event, Event::Lifecycle(told) if told.event == lifecycle::STOPPED);
        // An end has an event of its own, which says more of it than the state does. This one may be from before.
        site.look_unless(client, vm, "list", |found| !is_end && found.state == state::SHUTOFF).await?;
        if let Event::Lifecycle(told) = event
            && is_end
        {
            stale_containers::clean_up(site, &told.domain, told.detail == lifecycle::STOPPED_SHUTDOWN);
        }
        Ok::<_, crate::DriverError>(())
    };
    if let Err(error) = done.await {
        tracing::warn!(%vm, %error, "could not handle an event from libvirt");
        site.guests.note(vm, |seen| seen.missed = true);
    }
}

/// A reference to the domain of a VM. libvirt finds it by the UUID alone.
pub(super) fn domain(vm: VmId) -> Domain {
    Domain { name: String::new(), uuid: *vm.0.as_bytes(), id: -1 }
}

/// Finds the process of a guest: the QEMU with this UUID, or the `libvirt_lxc` of the container with this name. It must be in the
/// same network namespace as the daemon, because during a migration between two daemons on one machine there are two such QEMUs.
fn process_of(vm: VmId, name: &Name, sockets: &[PathBuf]) -> Option<u32> {
    let network = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    let daemon = sockets.iter().find_map(|socket| {
        let stream = std::os::unix::net::UnixStream::connect(socket).ok()?;
        let peer = rustix::net::sockopt::socket_peercred(&stream).ok()?;
        network(&peer.pid.as_raw_nonzero().to_string())
    });
    let uuid = vm.to_string();
    std::fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
        let entry_name = entry.file_name();
        let number = entry_name.to_str()?;
        let pid = number.parse().ok()?;
        let command = std::fs::read(entry.path().join("cmdline")).ok()?;
        let mut words = command.split(|byte| *byte == 0);
        let keeps = words.next().is_some_and(|program| program.ends_with(b"/libvirt_lxc"));
        let (flag, its) = if keeps { ("--name", name.as_str()) } else { ("-uuid", uuid.as_str()) };
        let found = words.any(|word| word == flag.as_bytes()) && words.next() == Some(its.as_bytes());
        (found && (daemon.is_none() || network(number) == daemon)).then_some(pid)
    })
}
