//! Actions that prepare a second site: recovery plans, and pools that allow failovers.

use dunlin_model::{Kind, Object};
use serde_json::json;

use super::super::Ask;
use super::site::{FOLLOWED, name, object, patch};
use super::turn::{Done, Turn};

/// Creates, changes or deletes a plan.
pub(super) fn write(turn: &mut Turn<'_>) -> Done {
    let (pool, rpo_min) =
        (turn.dice.pick(&[FOLLOWED, FOLLOWED, FOLLOWED, "nas", "p3"]), turn.dice.pick(&[15, 15, 60, 0]));
    let spec =
        json!({"pool": pool, "rpo_min": rpo_min, "networks": {"lan": turn.dice.pick(&["dmz", "missing"])}});
    // A plan makes its pool allow failovers.
    turn.step.named.extend(turn.site.state.pool_named(&name(pool)).map(|pool| pool.metadata.uid.0));
    turn.leave_project();
    let Ok(plan) = turn.existing(Kind::RecoveryPlan, |_| true) else {
        turn.request(Ask::Create(object(Kind::RecoveryPlan, "second", &spec)?))?;
        turn.step.accepted.push("RecoveryPlan");
        return Ok(());
    };
    if turn.dice.one_in(3) {
        return turn.delete(&plan);
    }
    turn.request(patch(Kind::RecoveryPlan, plan.uid().to_string(), json!({"spec": spec}))).map(drop)
}

pub(super) fn set_failover(turn: &mut Turn<'_>) -> Done {
    let is_any = turn.dice.one_in(3);
    let pool = turn.existing(Kind::Pool, |pool| is_any || pool.name().as_str() == "nas")?;
    let failover = !matches!(&*pool, Object::Pool(pool) if pool.spec.failover);
    turn.leave_project();
    turn.request(patch(Kind::Pool, pool.uid().to_string(), json!({"spec": {"failover": failover}})))?;
    turn.step.accepted.push("failover");
    Ok(())
}

/// What these actions add to the kinds of write that must have been accepted.
pub(super) const KINDS: [&str; 2] = ["RecoveryPlan", "failover"];
