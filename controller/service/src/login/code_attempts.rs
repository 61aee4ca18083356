//! Limits the guesses at a user's one-time codes, from whatever address. Only callers who know the password get that far, so nobody else
//! can lock the user out. The leader counts in memory.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use dunlin_model::{ErrorCode, Fault, Timestamp, UserId};

/// Attempts in a row without a wait: enough for typing errors.
const FREE_ATTEMPTS: u32 = 5;
/// The wait after these, until the app shows another code. It doubles with each further attempt.
const FIRST_WAIT_MS: u64 = 30_000;
/// The longest wait. At one guess an hour, a hit takes 38 years on average.
const WAIT_MAX_MS: u64 = 3_600_000;

/// For each user, the attempts since the last right code, and when the next one is allowed.
#[derive(Debug, Default)]
pub struct CodeAttempts(Mutex<BTreeMap<UserId, (u32, Timestamp)>>);

impl CodeAttempts {
    /// Counts an attempt before its code is checked, so that parallel requests get no more guesses.
    pub fn admit(&self, user: UserId, now: Timestamp) -> Result<(), Fault> {
        let mut users = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (attempts, next) = users.entry(user).or_default();
        if *next > now {
            let message =
                format!("too many wrong codes; try again in {} s", next.millis_since(now).div_ceil(1_000));
            return Err(Fault::new(ErrorCode::TooManyAttempts, message));
        }
        *attempts += 1;
        if let Some(excess) = attempts.checked_sub(FREE_ATTEMPTS) {
            *next = Timestamp(
                now.0 + FIRST_WAIT_MS.saturating_mul(2_u64.saturating_pow(excess)).min(WAIT_MAX_MS),
            );
        }
        Ok(())
    }

    /// Forgets the attempts of a user.
    pub fn succeeded(&self, user: UserId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&user);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_guessing_gets_few_attempts() {
        let (attempts, user) = (CodeAttempts::default(), UserId(uuid::Uuid::nil()));
        let admitted: Vec<u64> =
            (0..86_400).filter(|s| attempts.admit(user, Timestamp(s * 1_000)).is_ok()).collect();
        assert_eq!(admitted[..8], [0, 1, 2, 3, 4, 34, 94, 214]);
        assert_eq!(admitted.len(), 34);
        attempts.succeeded(user);
        assert_eq!(attempts.admit(user, Timestamp(86_400_000)), Ok(()));
    }
}
