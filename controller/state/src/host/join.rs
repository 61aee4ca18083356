//! Hosts that join with a token, for the first time or again.

use dunlin_model::event::EventLevel;
use dunlin_model::host::{Host, HostSpec, HostStatus};
use dunlin_model::identity::Issued;
use dunlin_model::{ErrorCode, HostId, Identity, Labels, Level, Name, Role, meta};

use crate::command::Ask;
use crate::draft::Draft;
use crate::reserve::recount;
use crate::{Rejected, State, certificates, token};

pub(crate) fn join(
    draft: &mut Draft,
    token_sha256: &str,
    uid: HostId,
    name: &Name,
    labels: &Labels,
    ask: &Ask,
) -> Result<(), Rejected> {
    let identity = Identity::Host(uid);
    let trust = &draft.state.trust;
    let repeated = trust.issued(&identity, &ask.key_sha256).is_some();
    if let Some(known) = draft.state.host(uid).cloned() {
        draft.answer(dunlin_model::Kind::Host, uid.0);
        if repeated {
            return Ok(());
        }
        return readmit(draft, token_sha256, known, ask);
    }
    token::check(draft, token_sha256, Role::Host)?;
    meta::validate_labels(labels)?;
    let (labels, spec) = take_over_settings(draft, name, labels)?;
    let metadata = draft.new_metadata::<Host, _>(uid, uid.0, name, &labels)?;
    certificates::issue(draft, &identity, ask)?;
    draft.state.tokens.remove(&token_sha256.to_owned());
    // VMs may still hold reservations on a host that was removed by force and comes back.
    let reserved = recount(draft.state, uid);
    let status = HostStatus { since: draft.now(), reserved, ..HostStatus::default() };
    let host = Host { metadata, spec, status };
    draft.event(EventLevel::Normal, "HostJoined", &host, "its agent has joined");
    draft.put(host);
    Ok(())
}

impl State {
    /// May a reinstalled machine take the place of this host? The admin says so by revoking it.
    #[must_use]
    pub fn is_replaceable(&self, host: &Host) -> bool {
        let identity = Identity::Host(host.metadata.uid);
        self.level() >= Level::REINSTALLED_HOSTS
            && self.trust.knows(&identity)
            && self.trust.newest(&identity).is_none()
    }
}

/// Labels and spec of a new host: those of a revoked host of its name, which is removed. That is refused while it has VMs or data.
fn take_over_settings(
    draft: &mut Draft,
    name: &Name,
    labels: &Labels,
) -> Result<(Labels, HostSpec), Rejected> {
    let Some(old) = draft.state.host_named(name).filter(|old| draft.state.is_replaceable(old)).cloned()
    else {
        return Ok((labels.clone(), HostSpec::default()));
    };
    super::remove(draft, old.metadata.uid, false)?;
    crate::pool::settle(draft);
    let labels = old.metadata.labels.into_iter().chain(labels.clone()).collect();
    meta::validate_labels(&labels)?;
    Ok((labels, old.spec))
}

/// Lets a host join again that has no valid certificate any more. That needs a new token, and so the consent of an admin.
///
/// A host that a restored cluster has not heard of may trust only a later authority. It needs no revocation, and leaves the token to the others.
fn readmit(draft: &mut Draft, token_sha256: &str, host: Host, ask: &Ask) -> Result<(), Rejected> {
    let identity = Identity::Host(host.metadata.uid);
    let now = draft.now();
    let holder = draft.state.trust.holders.get(&identity);
    let trust = &draft.state.trust;
    let is_dropped = |issued: &Issued| {
        draft.state.level() >= Level::DROPPED_AUTHORITIES
            && trust.signer().is_some()
            && trust.authorities().iter().all(|one| one.id != issued.authority)
    };
    let holds =
        |issued: &Issued, floor| issued.serial >= floor && issued.expires > now && !is_dropped(issued);
    let is_unheard = host.status.unheard && draft.state.level() >= Level::RECORDED_SETTINGS;
    if !is_unheard
        && holder.is_some_and(|holder| holder.issued.iter().any(|issued| holds(issued, holder.floor)))
    {
        let message = format!(
            "host {} has already joined with another key; revoke it first to let it join again",
            host.metadata.uid
        );
        return Err(Rejected::new(ErrorCode::Unauthenticated, message));
    }
    token::check(draft, token_sha256, Role::Host)?;
    certificates::issue(draft, &identity, ask)?;
    if !is_unheard {
        draft.state.tokens.remove(&token_sha256.to_owned());
    }
    let message = "its agent was let in again with a new token";
    draft.event(EventLevel::Normal, "HostReadmitted", &host, message);
    draft.put_anew(host);
    Ok(())
}
