//! Issues and revokes certificates, and changes the authorities that sign and are trusted.
//!
//! ```text
//!   Install (founding) -> one authority signs -- Rotate -> the new signs, both are believed -- Drop -> the new alone
//!   holder: nothing -- Join, with a token --> issued -- Renew, with a certificate --> issued ... -- Revoke --> refused
//!                                               ^------------------ Join, with a token ------------------------+
//! ```

use std::sync::Arc;

use dunlin_model::cluster::Cluster;
use dunlin_model::event::EventLevel;
use dunlin_model::identity::{Authority, Issued};
use dunlin_model::{ControllerId, ErrorCode, HostId, Identity, Level, Role};

use crate::command::{Ask, TrustChange};
use crate::draft::Draft;
use crate::trust::{Counters, FOUNDING_SERIALS, Holder, Trust};
use crate::{Rejected, machine_admins, timed_action, token};

/// Number of certificates remembered of one holder: most renew one at a time, and an admin has a few machines.
const ISSUED_KEPT: usize = 8;

pub(crate) fn change(draft: &mut Draft, change: &TrustChange) -> Result<(), Rejected> {
    let cluster = cluster(draft)?;
    draft.take::<Cluster>(cluster)?;
    match change {
        TrustChange::Install { authority, issued } => install(draft, authority, issued),
        TrustChange::Join { token_sha256, identity, ask, machine } => {
            join(draft, token_sha256, (identity, *machine), ask)
        }
        TrustChange::Renew { identity, serial, ask } => renew(draft, identity, *serial, ask),
        TrustChange::Revoke { identity } => revoke(draft, identity),
        TrustChange::Rotate { authority } => rotate(draft, authority),
        TrustChange::Drop { authority, force } => drop_authority(draft, authority, *force),
    }
}

fn cluster(draft: &Draft) -> Result<dunlin_model::ClusterId, Rejected> {
    let uid = draft.state.cluster().map(|cluster| cluster.metadata.uid);
    uid.ok_or_else(|| Rejected::new(ErrorCode::WrongState, "the cluster is not founded yet"))
}

fn install(draft: &mut Draft, authority: &Authority, issued: &[(Identity, Issued)]) -> Result<(), Rejected> {
    let trust: &mut Trust = &mut draft.state.trust;
    match trust.signer() {
        Some(known) if known.id == authority.id => return Ok(()),
        Some(_) => {
            return Err(Rejected::new(
                ErrorCode::AlreadyExists,
                "the cluster already has a certificate authority",
            ));
        }
        None => {}
    }
    trust.authorities = Arc::new(vec![authority.clone()]);
    trust.counters = Counters { serial: FOUNDING_SERIALS, epoch: 1 };
    for (identity, issued) in issued {
        let holder = Holder { issued: vec![issued.clone()], ..Holder::default() };
        trust.holders.insert(identity.clone(), holder);
    }
    Ok(())
}

fn join(
    draft: &mut Draft,
    token_sha256: &str,
    (identity, machine): (&Identity, Option<ControllerId>),
    ask: &Ask,
) -> Result<(), Rejected> {
    let trust: &Trust = &draft.state.trust;
    if trust.issued(identity, &ask.key_sha256).is_some() {
        return Ok(());
    }
    if identity.role() == Role::Host {
        return Err(Rejected::new(ErrorCode::InvalidArgument, "a host cannot join as a controller or admin"));
    }
    token::check(draft, token_sha256, identity.role())?;
    let now = draft.now();
    let holder = draft.state.trust.holders.get(identity);
    let holds = |holder: &Holder| {
        holder.issued.iter().any(|issued| issued.serial >= holder.floor && issued.expires > now)
    };
    if identity.role() == Role::Controller && holder.is_some_and(holds) {
        let message = format!("{identity} exists already; if it is gone for good, revoke it first");
        return Err(Rejected::new(ErrorCode::AlreadyExists, message));
    }
    issue(draft, identity, ask)?;
    if let Some(controller) = machine {
        machine_admins::record(draft, identity, controller);
    }
    draft.state.tokens.remove(&token_sha256.to_owned());
    tell(draft, EventLevel::Normal, "IdentityJoined", format!("{identity} has joined"))
}

/// Records a certificate under the next serial number.
pub(crate) fn issue(draft: &mut Draft, identity: &Identity, ask: &Ask) -> Result<(), Rejected> {
    let at = draft.now();
    let trust: &mut Trust = &mut draft.state.trust;
    let signer = trust.signer().map_or("", |signer| signer.id.as_str());
    if signer != ask.authority {
        return Err(Rejected::new(
            ErrorCode::WrongState,
            "another authority signs certificates now; try again",
        ));
    }
    trust.counters.serial += 1;
    let holder = trust.holders.entry(identity.clone()).or_default();
    let Ask { key_sha256, authority, expires } = ask.clone();
    holder.issued.push(Issued { serial: trust.counters.serial, key_sha256, authority, at, expires });
    let surplus = holder.issued.len().saturating_sub(ISSUED_KEPT);
    holder.issued.drain(..surplus);
    Ok(())
}

fn renew(draft: &mut Draft, identity: &Identity, serial: u64, ask: &Ask) -> Result<(), Rejected> {
    let gone = matches!(identity, Identity::Host(uid) if draft.state.host(*uid).is_none());
    if gone || !draft.state.trust.admits(identity, serial) {
        let message = format!("the certificate of {identity} was revoked");
        return Err(Rejected::new(ErrorCode::Unauthenticated, message));
    }
    if draft.state.trust.issued(identity, &ask.key_sha256).is_some() {
        return Ok(());
    }
    issue(draft, identity, ask)
}

fn revoke(draft: &mut Draft, identity: &Identity) -> Result<(), Rejected> {
    if let Identity::Host(uid) = identity {
        // `host::revoked` changes the host object.
        refuse_host(draft, *uid);
        return Ok(());
    }
    if !draft.state.trust.holders.contains_key(identity) {
        return Err(Rejected::new(ErrorCode::NotFound, format!("{identity} has no certificate")));
    }
    refuse_all(draft, identity);
    timed_action::end_authorship(draft, identity);
    tell(draft, EventLevel::Warning, "IdentityRevoked", format!("{identity} was revoked"))
}

/// Refuses every certificate that a host has by now.
pub(crate) fn refuse_host(draft: &mut Draft, host: HostId) {
    refuse_all(draft, &Identity::Host(host));
}

fn refuse_all(draft: &mut Draft, identity: &Identity) {
    let level = draft.state.level();
    let trust: &mut Trust = &mut draft.state.trust;
    trust.counters.epoch += 1;
    let floor = trust.counters.serial + 1;
    let holder = trust.holders.entry(identity.clone()).or_default();
    holder.floor = floor;
    holder.machines.clear();
    if level >= Level::REVOKED_KEPT {
        // A revoked holder is remembered for long. Its newest certificate is enough to know the authority of all.
        let surplus = holder.issued.len().saturating_sub(1);
        holder.issued.drain(..surplus);
    }
}

fn rotate(draft: &mut Draft, authority: &Authority) -> Result<(), Rejected> {
    let now = draft.now();
    let trust: &mut Trust = &mut draft.state.trust;
    match trust.authorities() {
        [] => {
            return Err(Rejected::new(ErrorCode::WrongState, "the cluster has no certificate authority yet"));
        }
        [_] => {}
        [old, ..] => {
            let users = trust.users(&old.id, now).count();
            let message = format!(
                "the last rotation has not ended: {users} hosts, controllers or admins still have certificates of authority {}; see `dunlin ca show`",
                old.id
            );
            return Err(Rejected::new(ErrorCode::WrongState, message));
        }
    }
    Arc::make_mut(&mut trust.authorities).push(authority.clone());
    trust.counters.epoch += 1;
    let mut message = format!("authority {} signs from now on", authority.id);
    if draft.state.level() >= Level::RECORDED_SETTINGS {
        message.push_str("; take a new backup of the cluster, since hosts will not trust an older one");
    }
    tell(draft, EventLevel::Normal, "AuthorityRotated", message)
}

fn drop_authority(draft: &mut Draft, id: &str, force: bool) -> Result<(), Rejected> {
    let now = draft.now();
    let trust: &mut Trust = &mut draft.state.trust;
    let Some(at) = trust.authorities.iter().position(|authority| authority.id == id) else { return Ok(()) };
    if at + 1 == trust.authorities.len() {
        return Err(Rejected::new(
            ErrorCode::InUse,
            format!("authority {id} signs new certificates; rotate first"),
        ));
    }
    let users: Vec<String> = trust.users(id, now).map(ToString::to_string).collect();
    if !force && !users.is_empty() {
        let message = format!("these have certificates of authority {id} only: {}", users.join(", "));
        return Err(Rejected::new(ErrorCode::InUse, message));
    }
    Arc::make_mut(&mut trust.authorities).remove(at);
    trust.counters.epoch += 1;
    let how = draft.worded("is no longer trusted", "is not believed any more");
    tell(draft, EventLevel::Normal, "AuthorityDropped", format!("authority {id} {how}"))
}

/// Adds an event about the cluster.
fn tell(draft: &mut Draft, level: EventLevel, reason: &str, message: String) -> Result<(), Rejected> {
    let uid = cluster(draft)?;
    let cluster = draft.take::<Cluster>(uid)?;
    draft.event(level, reason, &cluster, message);
    draft.put_anew(cluster);
    Ok(())
}

pub(crate) fn forget_outlived(draft: &mut Draft) {
    let now = draft.now();
    let trust: &Trust = &draft.state.trust;
    let outlived = trust.holders.iter().filter(|(who, holder)| trust.outlived(who, holder, draft.state, now));
    let outlived: Vec<Identity> = outlived.map(|(identity, _)| identity.clone()).collect();
    for identity in outlived {
        draft.state.trust.holders.remove(&identity);
    }
}
