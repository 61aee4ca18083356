//! Whom the cluster trusts: its certificate authorities, and the holders of certificates.
//!
//! DECISION: a revocation is one number for each holder, and every certificate with a lower serial is refused. Unlike a
//! list of serials, it covers all certificates at once and never grows. A controller that lags behind accepts a revoked
//! certificate a moment longer, instead of refusing one that was just issued.
//!
//! DECISION: the private key of the authority is in the log and in the snapshots of every controller, so that any leader
//! can sign. Whoever can read the data directory of a controller can issue any certificate, so only its owner can read it.
//! No command and no API shows the key.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_model::identity::{Authority, Issued};
use dunlin_model::{ControllerId, Identity, Level, Timestamp};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::State;
use crate::command::Ask;

/// Serial numbers up to this one are for the founding controllers, whose certificates exist before there is a state to count them.
pub const FOUNDING_SERIALS: u64 = 1_000;
/// Time after which a holder is forgotten whose certificates have expired and were not revoked, ms. A day allows for clocks
/// that differ, and for people who ask.
const FORGOTTEN_AFTER_MS: u64 = 24 * 3600 * 1000;

/// The trusted authorities and the holders of certificates.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Trust {
    /// Oldest first; the last one signs.
    pub(crate) authorities: Arc<Vec<Authority>>,
    pub(crate) holders: OrdMap<Identity, Holder>,
    pub(crate) counters: Counters,
}

/// Counters of certificates and of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// The last serial number given.
    pub serial: u64,
    /// Counts changes after which certificates in use must be checked again: of authorities, and revocations.
    pub epoch: u64,
}

/// Somebody who has certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The holder's last certificates, newest last.
    pub issued: Vec<Issued>,
    /// Serials below this are refused.
    pub floor: u64,
    /// Of an admin: the controllers on whose machines it has certificates. Empty after a revocation.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub machines: BTreeSet<ControllerId>,
}

impl Trust {
    /// The trusted authorities, oldest first.
    #[must_use]
    pub fn authorities(&self) -> &[Authority] {
        &self.authorities
    }

    /// The authority that signs. None before the cluster is founded.
    #[must_use]
    pub fn signer(&self) -> Option<&Authority> {
        self.authorities.last()
    }

    /// Changes when certificates in use must be checked again: with authorities, and with every revocation.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.counters.epoch
    }

    /// All holders of certificates, by identity.
    pub fn holders(&self) -> impl Iterator<Item = (&Identity, &Holder)> {
        self.holders.iter()
    }

    /// Has this identity had a certificate that is still remembered?
    #[must_use]
    pub fn knows(&self, identity: &Identity) -> bool {
        self.holders.contains_key(identity)
    }

    /// Were its certificates ever revoked, or was it removed?
    #[must_use]
    pub fn was_revoked(&self, identity: &Identity) -> bool {
        self.holders.get(identity).is_some_and(|holder| holder.floor > 0)
    }

    /// Is a certificate with this serial number accepted? It is unless it was revoked.
    #[must_use]
    pub fn admits(&self, identity: &Identity, serial: u64) -> bool {
        self.holders.get(identity).is_none_or(|holder| serial >= holder.floor)
    }

    /// Is this the certificate that a host has got last? Or the one before, since the response to a renewal may have been lost. After a
    /// restore it may be newer than any that is known.
    #[must_use]
    pub fn is_last_of_host(&self, identity: &Identity, serial: u64) -> bool {
        let holder = self.holders.get(identity).filter(|_| matches!(identity, Identity::Host(_)));
        let oldest = holder.and_then(|holder| holder.issued.iter().rev().take(2).next_back());
        oldest.is_some_and(|oldest| serial >= oldest.serial)
    }

    /// The certificate issued for this key, unless it was revoked.
    #[must_use]
    pub fn issued(&self, identity: &Identity, key_sha256: &str) -> Option<&Issued> {
        let holder = self.holders.get(identity)?;
        holder.issued.iter().rfind(|issued| issued.key_sha256 == key_sha256 && issued.serial >= holder.floor)
    }

    /// The newest certificate of this holder, unless it was revoked.
    #[must_use]
    pub fn newest(&self, identity: &Identity) -> Option<&Issued> {
        let holder = self.holders.get(identity)?;
        holder.issued.last().filter(|issued| issued.serial >= holder.floor)
    }

    /// Holders whose newest certificate is of this authority, and is neither revoked nor expired at `now`.
    pub fn users<'a>(&'a self, authority: &'a str, now: Timestamp) -> impl Iterator<Item = &'a Identity> {
        let uses = move |holder: &Holder| {
            let newest = holder.issued.last().filter(|issued| issued.serial >= holder.floor);
            newest.is_some_and(|issued| issued.authority == authority && issued.expires > now)
        };
        self.holders.iter().filter(move |(_, holder)| uses(holder)).map(|(identity, _)| identity)
    }

    /// Can this holder be forgotten?
    pub(crate) fn outlived(
        &self,
        identity: &Identity,
        holder: &Holder,
        state: &State,
        now: Timestamp,
    ) -> bool {
        let last = holder.issued.iter().map(|issued| issued.expires).max().unwrap_or_default();
        let stands = matches!(identity, Identity::Host(uid) if state.host(*uid).is_some());
        // An expired certificate is valid again if a clock that was ahead is set right, so a revoked holder must be remembered.
        let believed = |issued: &Issued| self.authorities.iter().any(|known| known.id == issued.authority);
        let refused = holder.floor > 0 && holder.issued.iter().any(believed);
        if refused && state.level() >= Level::REVOKED_KEPT {
            return false;
        }
        !stands && now.millis_since(last) > FORGOTTEN_AFTER_MS
    }
}

impl State {
    /// The trusted authorities and the holders of certificates.
    #[must_use]
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// Are there holders to forget?
    pub(crate) fn has_outlived_holders(&self, now: Timestamp) -> bool {
        let trust: &Trust = &self.trust;
        trust.holders.iter().any(|(identity, holder)| trust.outlived(identity, holder, self, now))
    }

    /// Records the first certificate of a controller in a state that is restored from a backup, outside of the log. Returns
    /// its serial number.
    pub fn certify_restored(&mut self, identity: Identity, ask: Ask, at: Timestamp) -> u64 {
        let trust: &mut Trust = &mut self.trust;
        trust.counters.serial += 1;
        let Ask { key_sha256, authority, expires } = ask;
        let serial = trust.counters.serial;
        let holder = trust.holders.entry(identity).or_default();
        holder.issued.push(Issued { serial, key_sha256, authority, at, expires });
        serial
    }

    /// Removes all authorities and holders, for a state that becomes another cluster.
    pub fn believe_nobody(&mut self) {
        *self.trust = Trust::default();
    }
}
