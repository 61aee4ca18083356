//! Ends the credentials on the machine of a controller that was removed, and says which ones cannot be ended that way.

use dunlin_model::numbers::listed;
use dunlin_model::{ControllerId, Identity, Role, Timestamp};
use dunlin_state::{Command, State, Trust, TrustChange};

use super::node::Node;
use crate::caller::Caller;

/// Whose certificates are on that machine: its admins, and then the controller.
pub(super) fn identities(trust: &Trust, id: ControllerId) -> Vec<Identity> {
    let admins = trust.machine_admins().filter(|(_, controller)| *controller == id);
    admins.map(|(admin, _)| admin.clone()).chain([Identity::Controller(id)]).collect()
}

/// What the removal means for access to the cluster, one sentence each.
pub(super) fn consequences(trust: &Trust, id: ControllerId, now: Timestamp) -> Vec<String> {
    let is_valid = |admin: &&Identity| trust.newest(admin).is_some_and(|issued| issued.expires > now);
    let admins = trust.holders().map(|(identity, _)| identity).filter(|one| one.role() == Role::Admin);
    let on_machine = identities(trust, id);
    let (revoked, others): (Vec<_>, Vec<_>) =
        admins.filter(is_valid).partition(|admin| on_machine.contains(admin));
    let mut sentences: Vec<_> = revoked
        .iter()
        .map(|admin| format!("{admin}, the admin identity on its machine, is now revoked everywhere"))
        .collect();
    if !revoked.is_empty() && others.is_empty() {
        sentences.push(
            "no other admin has a certificate: to get one, run `dunlin admin enroll` on another controller's machine"
                .to_owned(),
        );
    }
    let is_elsewhere = |admin: &&Identity| trust.machine_admins().any(|(known, _)| known == *admin);
    let unknown: Vec<_> =
        others.into_iter().filter(|admin| !is_elsewhere(admin)).map(ToString::to_string).collect();
    if revoked.is_empty() && !unknown.is_empty() {
        sentences.push(format!(
            "if its machine has the certificate of one of these admins, revoke it with `dunlin ca revoke`: {}",
            unknown.join(", ")
        ));
    }
    let authority = trust.signer().map_or("ID", |signer| &signer.id);
    sentences.push(format!(
        "controller {id} held the CA key: if others could access its disks, replace the key with `dunlin ca rotate`; the \
         old one is trusted until nobody uses it, or until `dunlin ca rotate --drop {authority}`"
    ));
    sentences
}

/// What the revocation of an identity means for the timed actions that it has written. None: it has none.
pub(super) fn stopped_actions(state: &State, identity: &Identity) -> Option<String> {
    let names = listed(state.actions_of_admin(identity).map(|action| &action.metadata.name))?;
    Some(format!(
        "these timed actions of {identity} skip their VMs until somebody takes them over with `dunlin timed-action resume NAME`: {names}"
    ))
}

/// Whether the request of this caller came over a connection that the revocation of these identities cuts.
pub(super) fn cuts_off(identities: &[Identity], caller: &Caller) -> bool {
    caller.peer.as_ref().is_some_and(|peer| {
        identities.contains(&peer.identity)
            || peer.via.is_some_and(|via| identities.contains(&Identity::Controller(via)))
    })
}

/// Revokes the certificates of an identity. Returns what the user has to do if that fails.
pub(super) async fn revoke(node: &Node, term: u64, identity: Identity) -> Option<String> {
    let change = TrustChange::Revoke { identity: identity.clone() };
    match node.replica.propose_in_term(term, &Command::Trust(change)).await {
        Ok(Ok(_)) => None,
        Ok(Err(refused)) => {
            tracing::debug!(%identity, %refused, "had no certificate to revoke");
            None
        }
        Err(error) => {
            tracing::warn!(%identity, %error, "its certificate could not be revoked");
            Some(format!("{identity} could not be revoked: run `dunlin ca revoke {identity}`"))
        }
    }
}
