//! Deletes rules and their security groups. Terraform deletes the rules first, although VMs may still be in the group, and may stay there if
//! the apply fails. So the rules of a group that is to go, and those that name it, stay until it does.

use dunlin_commands::failure::Failure;
use dunlin_model::{Kind, Object};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{Instance, Provider, text};
use crate::journal::Entry;
use crate::part;
use crate::value::has_unknown;

/// So many plans that delete a group are remembered. Of a saved plan that is older, the rules go before their group.
const PLANS_MAX: usize = 256;

fn has_vms(group: &Object) -> bool {
    matches!(group, Object::SecurityGroup(group) if group.status.vms > 0)
}

impl Provider {
    /// Notes that the plan of this run deletes a group. Other plans may run before it is applied.
    pub(super) fn record_group_ending(&self, group: Uuid) {
        let (mut plans, run) = (self.plans_ending(group), self.seen().pending.run.clone());
        plans.retain(|plan| *plan != run);
        plans.push(run);
        plans.drain(..plans.len().saturating_sub(PLANS_MAX));
        self.journal.write(self.plans_id(group), &Entry::EndingIn(plans));
    }

    fn plans_id(&self, group: Uuid) -> Uuid {
        self.journal.id(&format!("plans that end {group}"))
    }

    fn plans_ending(&self, group: Uuid) -> Vec<String> {
        if let Some(Entry::EndingIn(plans)) = self.journal.read(self.plans_id(group)) {
            plans
        } else {
            Vec::new()
        }
    }

    /// Is the group deleted by this run, or by the saved plan that it applies?
    fn is_group_ending(&self, group: &Object, saved: Option<&str>) -> bool {
        let run = self.seen().pending.run.clone();
        self.plans_ending(group.uid()).iter().any(|plan| *plan == run || Some(plan.as_str()) == saved)
    }

    pub(super) fn forget_group(&self, group: Uuid) {
        self.journal.remove(self.plans_id(group));
    }

    /// Does the plan replace the group of a rule, or the one that the `old` rule names?
    pub(super) async fn loses_group(&self, old: &Value, config: &Value) -> Result<bool, Failure> {
        let uid = &config["security_group_uid"];
        let Some(uid) = uid.as_str().filter(|_| old["group"].is_string() && old["group"] != config["group"])
        else {
            return Ok(has_unknown(uid));
        };
        let Some(group) = self.cluster()?.find(Kind::SecurityGroup, uid).await? else { return Ok(false) };
        self.is_peer_ending(&group, old, None).await
    }

    async fn is_peer_ending(
        &self,
        group: &Object,
        rule: &Value,
        saved: Option<&str>,
    ) -> Result<bool, Failure> {
        let Some((project, peer)) = group.project().zip(rule["group"].as_str()) else { return Ok(false) };
        let peer = self.cluster()?.find(group.kind(), &format!("{project}/{peer}")).await?;
        Ok(peer.is_some_and(|peer| has_vms(&peer) && self.is_group_ending(&peer, saved)))
    }

    pub(super) async fn remove_rule(&self, instance: &mut Instance, group: &Object) -> Result<(), Failure> {
        let (id, saved) = (text(&instance.state["id"]), instance.private.planned_by.as_deref());
        let is_ending = self.is_group_ending(group, saved);
        let is_needed = has_vms(group)
            && (instance.private.is_group_replaced
                || is_ending
                || self.is_peer_ending(group, &instance.state, saved).await?);
        self.seen().with_left_rules.extend(is_needed.then(|| group.uid()));
        let change = |stored: &Object| match part::owners(stored, id).saturating_sub(1) {
            0 if !is_needed => Ok(part::with(stored, id, None)?),
            others => Ok(part::with_owners(stored.clone(), id, others)),
        };
        let [_, after] =
            *self.cluster()?.modify(group.kind(), &group.uid().to_string(), change, false).await?;
        if is_needed {
            let detail = "VMs are still in the group. If it is not deleted after all, the next apply removes the rule.";
            instance.warnings.push(("The rule stays until its group is deleted", detail.to_owned()));
        } else if part::owners(&after, id) > 0 && !is_ending {
            let detail = "Another resource has an equal rule. If that one is in no state any more, run `dunlin security-group revoke`.";
            instance.warnings.push(("The rule stays in its group", detail.to_owned()));
        }
        Ok(())
    }

    /// Removes such rules where they would keep a group from being deleted. Without VMs in it, they allow nothing.
    pub(super) async fn release_group(&self, uid: &str, saved: Option<&str>) -> Result<(), Failure> {
        let (cluster, kind) = (self.cluster()?, Kind::SecurityGroup);
        let Some(found) = cluster.find(kind, uid).await? else { return Ok(()) };
        let selector = match &found {
            Object::SecurityGroup(group) if group.status.vms == 0 => {
                format!("spec.project={}", group.spec.project)
            }
            _ => return Ok(()),
        };
        let change = |stored: &Object| {
            let mut changed = stored.clone();
            if let Object::SecurityGroup(group) = &mut changed {
                group.spec.rules.retain(|rule| {
                    rule.group.as_ref().is_none_or(|peer| peer != found.short_name() && peer != found.name())
                });
            }
            changed
        };
        for other in cluster.select(kind, &json!({ "field_selector": selector })).await? {
            let has_left_rules = self.seen().with_left_rules.contains(&other.uid());
            if (has_left_rules || self.is_group_ending(&other, saved)) && change(&other) != other {
                // It may be gone by now. If not, the deletion says what is in its way.
                let _ =
                    cluster.modify(kind, &other.uid().to_string(), |stored| Ok(change(stored)), false).await;
            }
        }
        Ok(())
    }
}
