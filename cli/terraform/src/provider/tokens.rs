//! Creates API tokens. They have a call of their own, and the cluster never shows their secret again.

use dunlin_client::idempotency_key;
use dunlin_commands::failure::Failure;
use dunlin_commands::verbs::rights::new_token;
use dunlin_model::Kind;
use serde_json::Value;

use super::check::taken;
use super::replacement::SAME_NAME;
use super::{Instance, Provider};
use crate::journal::Entry;
use crate::plan;

impl Provider {
    /// Every setting of a token is fixed, so an update changes only the state, as after an import.
    pub(super) async fn apply_token(&self, instance: &mut Instance, planned: &Value) -> Result<(), Failure> {
        if !instance.state.is_null() {
            instance.state = planned.clone();
            return Ok(());
        }
        let (resource, cluster) = (instance.resource, self.cluster()?);
        let (fleet, id, path) =
            (&cluster.session.fleet, self.journal_id(resource, planned), resource.path(planned));
        match (cluster.find(Kind::ApiToken, &path).await?, self.journal.read(id)) {
            (Some(holder), _) if self.is_replaced(&holder) => {
                return Err(Failure::Local(SAME_NAME.to_owned()));
            }
            // Its secret was lost with the apply that has created it.
            (Some(holder), Some(Entry::Created(uid))) if holder.uid() == uid => {
                fleet.delete(Kind::ApiToken, &uid.to_string(), false, &idempotency_key()).await?;
            }
            (Some(_), _) => return Err(taken(resource, planned).into()),
            (None, _) => {}
        }
        let secret = new_token()?;
        cluster.create_token(planned, &secret).await?;
        let token = fleet.get(Kind::ApiToken, &path).await?;
        self.note_created(instance, id, &token);
        instance.private.cluster = cluster.uid;
        instance.state = plan::resolve(&resource.block, planned, &instance.private.baseline);
        instance.state["token"] = secret.into();
        Ok(())
    }
}
