//! What hosts have reported to this leader, for the reconcilers to read. In memory only, and only from the current term.

use std::sync::{Arc, Mutex, PoisonError};

use dunlin_model::ha::lease::LeaseReport;
use dunlin_model::observed::{Report, SendState, UnmanagedVm};
use dunlin_model::{ControllerId, HostId, Timestamp};
use dunlin_state::State;
use tokio::sync::{Notify, watch};

use crate::clock::ClusterTime;
use dunlin_reconcile::{Measured, News, Observed};

/// The reports of all hosts.
#[derive(Debug)]
pub struct HostReports {
    own: ControllerId,
    time: Arc<ClusterTime>,
    reports: Mutex<Reports>,
    /// Changes with every report.
    news: watch::Sender<u64>,
    /// Changes when measurements come in, which the balancer waits for.
    measured: watch::Sender<u64>,
    switch_over: Notify,
}

#[derive(Debug, Default)]
struct Reports {
    term: u64,
    /// A change copies this only if somebody still reads the present value.
    observed: Arc<Observed>,
}

impl HostReports {
    pub fn new(own: ControllerId, time: Arc<ClusterTime>) -> Self {
        let (news, measured) = (watch::Sender::new(0), watch::Sender::new(0));
        Self { own, time, reports: Mutex::default(), news, measured, switch_over: Notify::new() }
    }

    /// Begins a new term, and forgets what was reported in an older one. Does nothing when the term has begun already.
    fn begin(&self, term: u64) {
        let mut reports = self.lock();
        if reports.term < term {
            let observed = Arc::new(Observed::new(self.time.now()).led_by(self.own));
            *reports = Reports { term, observed };
        }
    }

    /// Notes that this controller leads in a term: for the first time, or after it was cut off from the majority.
    pub fn lead(&self, term: u64) {
        self.begin(term);
        Arc::make_mut(&mut self.lock().observed).lead_again(self.time.now());
    }

    /// Notes that a session has opened.
    pub fn open(&self, term: u64, host: HostId, session: u64) {
        self.begin(term);
        self.change(|observed| {
            observed.open(host, session, self.time.now());
            News { any: true, desired: true }
        });
    }

    /// Like [`Self::open`], for a session that an earlier leader has committed. Returns false, and does nothing, if the host has had a
    /// session in this term: reports of the two could not be told apart.
    pub fn resume(&self, term: u64, host: HostId, session: u64) -> bool {
        self.begin(term);
        let resume = |observed: &mut Observed| {
            let is_first = !observed.has_had_session(host);
            if is_first {
                observed.open(host, session, self.time.now());
            }
            News { any: is_first, desired: is_first }
        };
        self.change_in(term, resume).any
    }

    /// Notes that a session of that term has ended.
    pub fn close(&self, term: u64, host: HostId, session: u64) {
        self.change_in(term, |observed| {
            observed.close(host, session, self.time.now());
            News { any: true, desired: true }
        });
    }

    /// Takes in a report. Returns what may have changed with it.
    pub fn take_in(&self, host: HostId, session: u64, report: Report, now: Timestamp) -> News {
        let is_stopped = report.vms.iter().any(|vm| matches!(vm.send, Some((_, SendState::AtSwitchover(_)))));
        let news = self.change(|observed| observed.take_in_at(host, session, report, now));
        if is_stopped && news.any {
            self.switch_over.notify_one();
        }
        news
    }

    /// Returns when a migrating guest was reported as stopped: it waits for its hand-over.
    pub async fn switch_over(&self) {
        self.switch_over.notified().await;
    }

    /// Takes in the unmanaged guests of a host. That wakes nobody, since nothing is done about them until somebody asks.
    pub fn unmanaged(&self, host: HostId, session: u64, vms: Vec<UnmanagedVm>) {
        self.change(|observed| {
            observed.take_unmanaged(host, session, vms);
            News::default()
        });
    }

    /// Takes in what a host reports of its lease daemon.
    pub fn lease(&self, host: HostId, session: u64, report: LeaseReport) {
        self.change(|observed| {
            observed.take_lease(host, session, report);
            News { any: true, desired: false }
        });
    }

    /// Notes whether fencing is held back, for the forecast.
    pub fn set_fencing_held(&self, is_held: bool) {
        let mut reports = self.lock();
        if reports.observed.is_fencing_held() != is_held {
            Arc::make_mut(&mut reports.observed).set_fencing_held(is_held);
        }
    }

    /// Forgets acts whose tasks are over.
    pub fn forget_acts(&self, state: &State) {
        self.change(|observed| {
            observed.forget_acts(state);
            News::default()
        });
    }

    /// Takes in measurements of guests, made at `at_ms` by the host's clock.
    pub fn measured(&self, host: HostId, at_ms: u64, samples: &[Measured]) {
        let now = self.time.now();
        let mut reports = self.lock();
        if Arc::make_mut(&mut reports.observed).measured(host, at_ms, samples, now) {
            self.measured.send_modify(|count| *count += 1);
        }
    }

    /// Notifies of new measurements.
    pub fn watch_measured(&self) -> watch::Receiver<u64> {
        self.measured.subscribe()
    }

    /// Everything that is reported now.
    pub fn snapshot(&self) -> Arc<Observed> {
        Arc::clone(&self.lock().observed)
    }

    /// Notifies of new reports.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.news.subscribe()
    }

    fn change(&self, change: impl FnOnce(&mut Observed) -> News) -> News {
        self.announce(change(Arc::make_mut(&mut self.lock().observed)))
    }

    /// The same, unless the term is over.
    fn change_in(&self, term: u64, change: impl FnOnce(&mut Observed) -> News) -> News {
        let mut reports = self.lock();
        self.announce(if reports.term == term {
            change(Arc::make_mut(&mut reports.observed))
        } else {
            News::default()
        })
    }

    fn announce(&self, news: News) -> News {
        if news.any {
            self.news.send_modify(|count| *count += 1);
        }
        news
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Reports> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
