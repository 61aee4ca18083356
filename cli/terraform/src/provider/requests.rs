//! The requests to the cluster. A plan makes the same writes as its apply, as dry runs.

use dunlin_client::{idempotency_key, v1};
use dunlin_model::merge::difference;
use dunlin_model::vm::{Mac, VmPhase};
use dunlin_model::{ErrorCode, Fault, Kind, Object, Revision};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{Cluster, Instance, text};
use crate::value::items;
use crate::vm;

/// Default lifetime of a token, s: 30 days, as on the command line.
const TOKEN_TTL_S: u64 = 2_592_000;
/// How often an update is merged again because the object has changed meanwhile. A starting VM changes about four times.
const STALE_TRIES_MAX: usize = 8;

pub(super) fn is_deleting(object: &Object) -> bool {
    matches!(object, Object::Vm(vm) if vm.status.phase == VmPhase::Deleting)
}

impl Cluster {
    pub(super) async fn find(&self, kind: Kind, name: &str) -> Result<Option<Object>, Fault> {
        match self.session.fleet.get(kind, name).await {
            Err(fault) if fault.code == ErrorCode::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    pub(super) async fn select(&self, kind: Kind, selectors: &Value) -> Result<Vec<Object>, Fault> {
        let request = v1::ListRequest {
            kind: v1::Kind::from(kind).into(),
            label_selector: text(&selectors["label_selector"]).to_owned(),
            field_selector: text(&selectors["field_selector"]).to_owned(),
            search: text(&selectors["search"]).to_owned(),
            ..v1::ListRequest::default()
        };
        Ok(self.session.fleet.select(request).await?.objects)
    }

    pub(super) async fn is_read_only(&self) -> Result<bool, Fault> {
        let account = self
            .session
            .fleet
            .access(async |mut client| client.show_account(v1::ShowAccountRequest {}).await)
            .await?;
        let mut verbs = account.rights.iter().flat_map(v1::Right::verbs);
        Ok(!verbs.any(|verb| matches!(verb, v1::Verb::Create | v1::Verb::Update | v1::Verb::Any)))
    }

    pub(super) async fn create_token(&self, planned: &Value, secret: &str) -> Result<(), Fault> {
        let request = v1::CreateApiTokenRequest {
            name: text(&planned["name"]).to_owned(),
            user: text(&planned["user"]).to_owned(),
            roles: items(&planned["roles"]).iter().map(|role| text(role).to_owned()).collect(),
            project: planned["project"].as_str().map(str::to_owned),
            ttl_s: planned.get("ttl_s").map_or(TOKEN_TTL_S, |ttl_s| ttl_s.as_u64().unwrap_or_default()),
            token: secret.to_owned(),
        };
        self.session.fleet.access(async |mut client| client.create_api_token(request.clone()).await).await?;
        Ok(())
    }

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

    pub(super) async fn rehearse_creation(&self, object: Object) -> Result<Object, Fault> {
        let request = v1::CreateRequest {
            idempotency_key: idempotency_key(),
            object: Some(object.into()),
            dry_run: true,
        };
        self.session.fleet.object(async |mut client| client.create(request.clone()).await).await
    }

    pub(super) async fn rehearse_deletion(&self, kind: Kind, uid: &str) -> Result<(), Fault> {
        let request = v1::DeleteRequest {
            idempotency_key: idempotency_key(),
            kind: v1::Kind::from(kind).into(),
            name: uid.to_owned(),
            dry_run: true,
            ..v1::DeleteRequest::default()
        };
        self.session.fleet.call(async |mut client| client.delete(request.clone()).await).await.map(drop)
    }

    /// Makes the planned changes, and no others. Returns the object before and after.
    pub(super) async fn update(
        &self,
        instance: &Instance,
        planned: &Value,
        dry_run: bool,
    ) -> Result<Box<[Object; 2]>, Fault> {
        let Instance { resource, state, private, .. } = instance;
        let change =
            |stored: &Object| Ok(resource.changed_object(stored, &private.base, [state, planned])?);
        let [before, mut after] = *self.modify(resource.kind, text(&state["uid"]), change, dry_run).await?;
        if planned["name"] != state["name"] {
            let renamed = self
                .patch(&before, json!({"metadata": {"name": planned["name"]}}), Revision(0), dry_run)
                .await?;
            if !dry_run {
                after = renamed;
            }
        }
        Ok(Box::new([before, after]))
    }

    /// Reads, changes and writes an object. Returns it before and after.
    pub(super) async fn modify(
        &self,
        kind: Kind,
        name: &str,
        change: impl Fn(&Object) -> Result<Object, Fault>,
        dry_run: bool,
    ) -> Result<Box<[Object; 2]>, Fault> {
        let mut tries = 1;
        loop {
            let before = self.session.fleet.get(kind, name).await?;
            match Box::pin(self.replace_intent(&before, change(&before)?, dry_run)).await {
                Err(fault) if fault.code == ErrorCode::StaleRevision && tries < STALE_TRIES_MAX => tries += 1,
                after => return Ok(Box::new([before, after?])),
            }
        }
    }

    async fn replace_intent(
        &self,
        stored: &Object,
        mut wanted: Object,
        dry_run: bool,
    ) -> Result<Object, Fault> {
        let write = async |intent: Value| {
            self.patch(stored, difference(&stored.intent(), &intent), stored.revision(), dry_run).await
        };
        let (Object::Vm(had), Object::Vm(new)) = (stored, &mut wanted) else {
            return write(wanted.intent()).await;
        };
        // The cluster would give a new NIC the address of the one that was in its place.
        for nic in new.spec.nics.iter_mut().filter(|nic| nic.mac.is_none()) {
            let [a, b, c, d, ..] = Uuid::new_v4().into_bytes();
            nic.mac = Some(Mac([0x52, 0x54, a, b, c, d]));
        }
        let deferred =
            json!({"metadata": {"labels": new.metadata.labels}, "spec": vm::deferred(&had.spec, &new.spec)});
        // A spec that waits may have secrets that only the cluster knows, so it is changed and not dropped.
        if had.spec.next.is_some() && had.status.phase != VmPhase::Stopped {
            return write(deferred).await;
        }
        match write(wanted.intent()).await {
            Err(fault) if fault.code == ErrorCode::WrongState && had.status.phase.holds_reservation() => {
                write(deferred).await
            }
            result => result,
        }
    }

    async fn patch(
        &self,
        object: &Object,
        patch: Value,
        revision: Revision,
        dry_run: bool,
    ) -> Result<Object, Fault> {
        let request = v1::PatchRequest {
            idempotency_key: idempotency_key(),
            kind: v1::Kind::from(object.kind()).into(),
            name: object.uid().to_string(),
            patch: patch.to_string(),
            dry_run,
            revision: revision.0,
        };
        self.session.fleet.object(async |mut client| client.patch(request.clone()).await).await
    }
}
