//! The machines that this controller has turned away lately, for `doctor`. Only in memory: a machine that still runs tries again.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dunlin_model::Identity;
use dunlin_model::refusal::{RefusalCause, Refused};

/// How long a refusal is reported. Agents try every five seconds, and a machine that has stopped trying has another problem.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// The same for a copy, which ends after one attempt, and is started again only under systemd.
const COPY_KEPT_FOR: Duration = Duration::from_secs(600);
/// Most refusals that are kept: one for each host of the largest cluster. Anybody can cause them.
const REFUSALS_MAX: usize = 4_096;

type Known = BTreeMap<(Option<Identity>, String), (RefusalCause, Instant)>;

/// The last refusal of each identity at each address.
#[derive(Debug, Default)]
pub struct Refusals(Mutex<Known>);

impl Refusals {
    /// Records a refusal, and logs it unless it is known.
    pub fn note(&self, identity: Option<Identity>, address: String, cause: RefusalCause) {
        let mut known = self.known();
        let key = (identity, address);
        if known.len() >= REFUSALS_MAX && !known.contains_key(&key) {
            known.retain(|_, refusal| is_recent(*refusal));
            if known.len() >= REFUSALS_MAX {
                return;
            }
        }
        if !known.get(&key).is_some_and(|before| before.0 == cause && is_recent(*before)) {
            let identity = key.0.as_ref().map(ToString::to_string);
            tracing::warn!(identity, address = key.1, problem = cause.problem(), "a machine is turned away");
        }
        known.insert(key, (cause, Instant::now()));
    }

    pub fn recent(&self) -> Vec<Refused> {
        let mut known = self.known();
        known.retain(|_, refusal| is_recent(*refusal));
        let all = known.iter().map(|((identity, address), (cause, at))| Refused {
            identity: identity.clone(),
            address: address.clone(),
            cause: *cause,
            age_ms: u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX),
        });
        all.collect()
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_recent((cause, at): (RefusalCause, Instant)) -> bool {
    at.elapsed() < if cause == RefusalCause::Copy { COPY_KEPT_FOR } else { KEPT_FOR }
}
