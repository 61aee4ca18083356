//! API tokens and passwords. They have calls of their own, and the cluster never shows them again.

use dunlin_client::{idempotency_key, v1};
use dunlin_commands::failure::Failure;
use dunlin_commands::verbs::rights::new_token;
use dunlin_model::{Fault, Kind};
use serde_json::Value;

use super::check::taken;
use super::replacement::SAME_NAME;
use super::{Cluster, Instance, Provider, text};
use crate::journal::Entry;
use crate::plan;
use crate::value::items;

/// Default lifetime of a token, s: 30 days, as on the command line.
const TOKEN_TTL_S: u64 = 2_592_000;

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
        let request = v1::CreateApiTokenRequest {
            name: text(&planned["name"]).to_owned(),
            user: text(&planned["user"]).to_owned(),
            roles: items(&planned["roles"]).iter().map(|role| text(role).to_owned()).collect(),
            project: planned["project"].as_str().map(str::to_owned),
            ttl_s: planned.get("ttl_s").map_or(TOKEN_TTL_S, |ttl_s| ttl_s.as_u64().unwrap_or_default()),
            token: new_token()?,
        };
        fleet.access(async |mut client| client.create_api_token(request.clone()).await).await?;
        let token = fleet.get(Kind::ApiToken, &path).await?;
        self.note_created(instance, id, &token);
        instance.private.cluster = cluster.uid;
        instance.state = plan::resolve(&resource.block, planned, &instance.private.baseline);
        instance.state["token"] = request.token.into();
        Ok(())
    }
}

impl Cluster {
    /// Gives the user of this state its password, or takes it away. If that fails, the state gets back the old one.
    pub(super) async fn set_password(&self, state: &mut Value, old: Value) -> Result<(), Fault> {
        let request = v1::SetPasswordRequest {
            user: text(&state["name"]).to_owned(),
            password: text(&state["password"]).to_owned(),
            old_password: text(&old).to_owned(),
        };
        let set =
            self.session.fleet.access(async |mut client| client.set_password(request.clone()).await).await;
        set.map(drop).inspect_err(|_| state["password"] = old)
    }
}
