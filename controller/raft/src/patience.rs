//! Decides when a follower gives up on its leader, and a leader on its quorum.
//!
//! Silence is counted in this controller's own ticks, and a late tick counts like any other. So the patience of a controller grows with
//! its own lateness: after a stop or on a starved machine, it first reads what has arrived meanwhile.

use super::Timers;

/// Counts the ticks for which the last contact has stayed the same.
#[derive(Debug)]
pub(super) struct Patience<Contact> {
    contact: Option<Contact>,
    silent_ticks: u64,
    ticks_max: u64,
}

impl<Contact: PartialEq> Patience<Contact> {
    /// A tick is a heartbeat interval.
    pub(super) const fn new(timers: &Timers) -> Self {
        Self {
            contact: None,
            silent_ticks: 0,
            ticks_max: timers.leader_timeout_ms.div_ceil(timers.heartbeat_ms),
        }
    }

    /// Takes in the last contact. Another one than before ends the silence.
    pub(super) fn observe(&mut self, contact: Contact) {
        if self.contact.as_ref() != Some(&contact) {
            (self.contact, self.silent_ticks) = (Some(contact), 0);
        }
    }

    pub(super) const fn tick(&mut self) {
        self.silent_ticks += 1;
    }

    /// The first tick may come right after the contact, so it does not count.
    pub(super) const fn has_run_out(&self) -> bool {
        self.silent_ticks > self.ticks_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_contact_ends_the_silence() {
        let mut patience =
            Patience::new(&Timers { heartbeat_ms: 100, leader_timeout_ms: 1_050, ..Timers::default() });
        let mut ticks_until_out = |contact: u32| {
            patience.observe(contact);
            (0..).find(|_| {
                let was_out = patience.has_run_out();
                patience.tick();
                patience.observe(contact);
                was_out
            })
        };
        assert_eq!([1, 1, 2].map(&mut ticks_until_out), [Some(12), Some(0), Some(12)]);
    }
}
