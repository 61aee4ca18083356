//! The task that owns one guest. All its verbs, events and its end pass through it, one at a time.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::Incarnation;
use dunlin_model::observed::EndCause;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Site;
use super::backend::{Backend, Fault, GuestEvent, Live, Place, ProcessEnd};
use super::fork::PendingOwner;
use super::record::Record;
use super::{START_DEADLINE, console};
use crate::clock::now_ms;
use crate::error::DriverErrorKind;
pub(super) use crate::guest_state::State;
use crate::hypervisor::{DriverResult, Guest, Notice};
use crate::on_own_thread;
use crate::process::{KillOnDrop, Process};

/// How long a killed process may take to end. One that waits for a broken disk cannot be killed at all.
const DEATH_DEADLINE: Duration = Duration::from_secs(30);
/// How long a restart counts as the guest's reaction to its power button, ms. As long as a caller waits for a
/// shutdown, the button is pressed every two seconds.
const PRESS_COUNTS_MS: u64 = 10_000;
/// How many events may wait for the owner. A guest has few, and a sender of more waits.
const EVENTS_MAX: usize = 16;
/// Most tries of one start. Of the guests that compete for something, one wins each time, and a try takes 50 ms.
const FORKS_MAX: u32 = 8;

/// A verb for the owner of a guest, and the channel for the answer.
#[derive(Debug)]
pub(super) struct Ask {
    pub(super) verb: Verb,
    pub(super) reply: Reply,
}

type Reply = oneshot::Sender<DriverResult<Answer>>;

#[derive(Clone, Debug)]
pub(super) enum Verb {
    Shutdown,
    RebootOnShutdown(bool),
    Reset,
    Destroy,
    Pause,
    Resume,
    AdoptIncarnation(Incarnation),
}

impl Verb {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Shutdown => "shutdown",
            Self::RebootOnShutdown(_) => "reboot_on_shutdown",
            Self::Reset => "reset",
            Self::Destroy => "destroy",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::AdoptIncarnation(_) => "adopt_incarnation",
        }
    }
}

#[derive(Debug)]
pub(super) enum Answer {
    Done,
    Guest(Box<Guest>),
}

/// The owner of one guest.
#[derive(Debug)]
pub(super) struct Owner<B> {
    site: Arc<Site<B>>,
    pub(super) place: Place,
    pub(super) record: Record,
    /// `None` until the guest runs for the first time.
    live: Option<Live>,
    asks: mpsc::Receiver<Ask>,
    state: watch::Sender<State>,
    events: Option<mpsc::Receiver<GuestEvent>>,
    /// Tasks that receive the guest's events and serve its console. They end with it.
    tasks: Vec<JoinSet<()>>,
    resumed_at_ms: Option<u64>,
    /// Answers that are sent once the process has ended.
    at_end: Vec<Reply>,
}

impl<B: Backend> Owner<B> {
    pub(super) fn new(pending: PendingOwner<B>, record: Record) -> Self {
        let PendingOwner { site, place, asks, state } = pending;
        Self {
            site,
            place,
            record,
            live: None,
            asks,
            state,
            events: None,
            tasks: Vec::new(),
            resumed_at_ms: None,
            at_end: Vec::new(),
        }
    }

    /// Runs until the guest has ended or the driver is dropped.
    pub(super) async fn run(mut self) {
        loop {
            let goes_on = tokio::select! {
                // Verbs come first: a process that was told to end must not be taken for one that died.
                biased;
                ask = self.asks.recv() => match ask {
                    Some(ask) => self.take(ask).await,
                    None => return,
                },
                end = gone(self.live.clone()) => {
                    self.note_failed_reboot();
                    self.finish(&end).await
                }
                event = next(&mut self.events) => self.hear(event).await,
            };
            self.publish();
            if !goes_on {
                // The caller may have given up.
                self.at_end.drain(..).for_each(|reply| drop(reply.send(Ok(Answer::Done))));
                return;
            }
        }
    }

    fn guest(&self) -> Guest {
        self.record.guest(self.live.as_ref().map(|live| live.process.id.pid), self.resumed_at_ms)
    }

    /// Publishes the state of the guest if it has changed.
    pub(super) fn publish(&self) {
        let guest = self.guest();
        let changed = self.state.send_if_modified(|state| {
            let same = matches!(state, State::Up(known) if **known == guest);
            *state = State::Up(Box::new(guest.clone()));
            !same
        });
        if changed {
            // An error means that nobody listens. `list` returns the state.
            let _ = self.site.notices.send(Notice { guest });
        }
    }

    /// Writes the record without blocking other guests.
    pub(super) async fn store(&self, durable: bool) -> Result<(), Fault> {
        let (dir, record) = (self.place.dir.clone(), self.record.clone());
        if !durable {
            return Ok(dir.store(&record, false)?);
        }
        let stored = tokio::task::spawn_blocking(move || dir.store(&record, true)).await;
        Ok(stored.expect("the store does not panic")?)
    }

    /// Logs a failure that no caller waits for.
    fn note(&self, result: Result<(), Fault>) {
        if let Err(fault) = result {
            tracing::warn!(vm = %self.record.vm, error = fault.message, "guest");
        }
    }

    async fn take(&mut self, Ask { verb, reply }: Ask) -> bool {
        let name = verb.name();
        tracing::debug!(vm = %self.record.vm, verb = name, "asked");
        let done = match verb {
            Verb::Destroy => return self.destroy(reply).await,
            Verb::Shutdown => self.shutdown().await.map(|()| Answer::Done),
            Verb::RebootOnShutdown(reboot) => {
                self.record.reboot_on_shutdown = reboot;
                self.store(true).await.map(|()| Answer::Done)
            }
            Verb::Reset => self.reset().await.map(|()| Answer::Done),
            Verb::Pause => self.pause().await.map(|()| Answer::Guest(Box::new(self.guest()))),
            Verb::Resume => self.resume().await.map(|()| Answer::Guest(Box::new(self.guest()))),
            Verb::AdoptIncarnation(incarnation) => {
                self.adopt_incarnation(incarnation).await.map(|()| Answer::Done)
            }
        };
        self.publish();
        // The caller may have given up.
        let _ = reply.send(done.map_err(|fault| fault.of(B::NAME, name)));
        true
    }

    async fn destroy(&mut self, reply: Reply) -> bool {
        self.record.ending = Some((EndCause::Told, String::new()));
        // A full disk is no reason to refuse. Without this record, the guest will only look as if it had died.
        let stored = self.store(false).await;
        self.note(stored);
        self.at_end.push(reply);
        match &self.live {
            Some(live) => {
                self.site.backend.kill(live);
                true
            }
            None => self.finish("it never ran").await,
        }
    }

    /// Whether a restart of the guest is to end it, because many guests restart when their power button is pressed. If the guest has
    /// ignored the button for long, a restart has another reason.
    fn is_shutting_down(&self) -> bool {
        let is_recent = now_ms().saturating_sub(self.record.pressed_ms) < PRESS_COUNTS_MS;
        self.record.pressed && is_recent && !self.record.reboot_on_shutdown
    }

    fn running(&self) -> Result<Live, Fault> {
        match &self.live {
            Some(live) if !self.record.paused => Ok(live.clone()),
            _ => Err(Fault::refused("the guest is paused")),
        }
    }

    async fn shutdown(&mut self) -> Result<(), Fault> {
        let live = self.running()?;
        (self.record.pressed, self.record.pressed_ms) = (true, now_ms());
        self.store(true).await?;
        self.site.backend.press(&live).await
    }

    async fn reset(&mut self) -> Result<(), Fault> {
        let live = self.running()?;
        // The guest is meant to run again after a reset.
        (self.record.pressed, self.record.resetting) = (false, true);
        self.store(true).await?;
        self.site.backend.kill(&live);
        Ok(())
    }

    async fn pause(&mut self) -> Result<(), Fault> {
        if self.record.paused {
            return Ok(());
        }
        let live = self.running()?;
        self.site.backend.pause(&live).await?;
        self.record.paused = true;
        self.store(true).await
    }

    async fn resume(&mut self) -> Result<(), Fault> {
        if !self.record.paused {
            return Ok(());
        }
        match self.live.clone() {
            Some(live) => self.site.backend.resume(&live).await?,
            None => match timeout(START_DEADLINE, self.fork()).await {
                Ok(forked) => forked?,
                Err(_) => {
                    self.kill_now().await;
                    return Err(Fault::refused("the guest did not start in time"));
                }
            },
        }
        self.record.paused = false;
        self.resumed_at_ms = Some(now_ms());
        self.store(true).await
    }

    async fn adopt_incarnation(&mut self, incarnation: Incarnation) -> Result<(), Fault> {
        if incarnation < self.record.incarnation {
            let has = self.record.incarnation;
            return Err(Fault::refused(format!("it already has incarnation {has}")));
        }
        self.record.incarnation = incarnation;
        self.store(true).await
    }

    /// Starts the process, and waits until its machine runs. On failure no process is left.
    pub(super) async fn fork(&mut self) -> Result<(), Fault> {
        for _ in 1..FORKS_MAX {
            match self.fork_once().await {
                Err(fault)
                    if fault.kind == DriverErrorKind::Refused
                        && self.site.backend.may_start_again(&self.place) =>
                {
                    tracing::debug!(vm = %self.record.vm, error = fault.message, "the start is tried again");
                }
                done => return done,
            }
        }
        self.fork_once().await
    }

    async fn fork_once(&mut self) -> Result<(), Fault> {
        let busy = || Fault::new(DriverErrorKind::Busy, "an earlier process of this VM still exists");
        let lock = self.place.dir.lock()?.ok_or_else(busy)?;
        self.record.ever_ran = true;
        self.store(true).await?;
        self.start_tasks()?;
        let (site, place, words) = (Arc::clone(&self.site), self.place.clone(), self.record.words.clone());
        // On its own thread, because it opens the disks, and waits as long as one of them does not answer.
        let fork = move || Ok(site.backend.fork(&place, &words, &lock).map(KillOnDrop::new));
        let forked = on_own_thread(fork)
            .await
            .map_err(|e| Fault::new(DriverErrorKind::Transient, e.to_string()))??;
        let process = Arc::new(forked.owned());
        self.record.process = Some(process.id.clone());
        let live = Live { place: self.place.clone(), process };
        self.live = Some(live.clone());
        // Not durable: this is for a crash of the agent. A crash of the host also ends the process.
        self.store(false).await?;
        tokio::select! {
            event = next(&mut self.events) => match event {
                GuestEvent::Up => {
                    self.resumed_at_ms = Some(now_ms());
                    Ok(())
                }
                GuestEvent::Panicked(words) => {
                    self.kill_now().await;
                    Err(Fault::refused(words))
                }
            },
            end = gone(Some(live)) => {
                let process_end = self.site.backend.process_end(&self.place, &end);
                self.kill_now().await;
                match process_end {
                    ProcessEnd::Died(words) => Err(Fault::refused(words)),
                    ProcessEnd::PowerOff => Err(Fault::refused("the guest powered off before it had started")),
                }
            }
        }
    }

    /// Starts the tasks that receive events of the process and serve its console.
    fn start_tasks(&mut self) -> Result<(), Fault> {
        self.tasks.clear();
        let (tell, events) = mpsc::channel(EVENTS_MAX);
        self.events = Some(events);
        self.tasks.push(self.site.backend.listen(&self.place, tell)?);
        self.tasks.push(console::serve(&self.place, self.site.backend.console(&self.place))?);
        Ok(())
    }

    /// Takes over a process that was found.
    pub(super) async fn take_over(&mut self, process: Process) -> Result<(), Fault> {
        self.start_tasks()?;
        let live = Live { place: self.place.clone(), process: Arc::new(process) };
        self.record.process = Some(live.process.id.clone());
        self.record.paused = self.site.backend.is_paused(&live, self.record.paused).await;
        self.live = Some(live);
        // A full disk must not make a running guest look dead. The next agent finds it by its command line.
        let stored = self.store(false).await;
        self.note(stored);
        Ok(())
    }

    /// Kills everything of the guest and waits until it is gone.
    pub(super) async fn kill_now(&mut self) {
        self.tasks.clear();
        self.events = None;
        if let Some(live) = self.live.take() {
            self.site.backend.kill(&live);
            // If it cannot be killed, it is found again by its command line.
            let _ = timeout(DEATH_DEADLINE, live.process.gone()).await;
        }
        let cleared = self.site.backend.clear(&self.place, self.record.process.as_ref()).await;
        self.note(cleared);
    }

    async fn hear(&mut self, event: GuestEvent) -> bool {
        let ending = match event {
            GuestEvent::Panicked(words) => Some((EndCause::Died, words)),
            GuestEvent::Up if self.is_shutting_down() => Some(shut_down()),
            GuestEvent::Up => {
                (self.record.pressed, self.record.reboot_on_shutdown) = (false, false);
                // Stored, because the caller that waits for a restart may be another process by then.
                self.record.reboots += 1;
                None
            }
        };
        let ends = ending.is_some();
        self.record.ending = ending.or(self.record.ending.take());
        let stored = self.store(false).await;
        self.note(stored);
        if let Some(live) = self.live.as_ref().filter(|_| ends) {
            self.site.backend.kill(live);
        }
        true
    }

    /// A guest that reboots within its process is set up anew, which can fail as its first start can. It then gets a new process.
    fn note_failed_reboot(&mut self) {
        if !self.site.backend.may_start_again(&self.place) {
            return;
        }
        if self.is_shutting_down() {
            self.record.ending.get_or_insert_with(shut_down);
        } else {
            self.record.resetting = true;
        }
    }

    /// Handles the end of the process: starts it again if that was asked for, otherwise records how it has ended.
    /// Returns whether the guest continues.
    pub(super) async fn finish(&mut self, end: &str) -> bool {
        let process_end = self.site.backend.process_end(&self.place, end);
        self.kill_now().await;
        let off = process_end == ProcessEnd::PowerOff;
        if self.record.ending.is_none() && (self.record.resetting || off && self.record.reboot_on_shutdown) {
            (self.record.resetting, self.record.reboot_on_shutdown) = (false, false);
            self.record.pressed = false;
            self.record.reboots += 1;
            match timeout(START_DEADLINE, self.fork()).await {
                Ok(Ok(())) => {
                    let stored = self.store(true).await;
                    self.note(stored);
                    return true;
                }
                failed => {
                    let words = failed.map_or("the guest did not start in time".to_owned(), |done| {
                        done.err().map(|fault| fault.message).unwrap_or_default()
                    });
                    self.kill_now().await;
                    self.record.ending = Some((EndCause::Died, format!("it did not restart: {words}")));
                }
            }
        }
        let seen = match process_end {
            ProcessEnd::PowerOff => (EndCause::GuestShutdown, "the guest powered itself off".to_owned()),
            ProcessEnd::Died(words) => (EndCause::Died, words),
        };
        self.record.ended = Some(self.record.ending.clone().unwrap_or(seen));
        let stored = self.store(true).await;
        self.note(stored);
        false
    }
}

fn shut_down() -> (EndCause, String) {
    (EndCause::GuestShutdown, "the guest shut itself down".to_owned())
}

/// Waits for the end of a process. Never returns if there is none.
async fn gone(live: Option<Live>) -> String {
    match live {
        Some(live) => live.process.gone().await,
        None => std::future::pending().await,
    }
}

/// Waits for the next event. Never returns if the guest cannot have any.
async fn next(events: &mut Option<mpsc::Receiver<GuestEvent>>) -> GuestEvent {
    if let Some(events) = events
        && let Some(told) = events.recv().await
    {
        return told;
    }
    std::future::pending().await
}
