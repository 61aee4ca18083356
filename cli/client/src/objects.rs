//! Reads, lists and writes objects. Every write has an idempotency key: sent again with the same key, it has the same answer and no further
//! effect.

use dunlin_model::project::is_default;
use dunlin_model::task::Act;
use dunlin_model::vm::Power;
use dunlin_model::{ErrorCode, Fault, Kind, Level, Name, Object, Revision, merge};
use dunlin_proto::v1;
use v1::fleet_client::FleetClient;

use crate::fleet::{AuthorizedChannel, Fleet};

/// How often a list is started again if its later pages are not available any more. More often is not useful, because the controllers would
/// have to change that often.
const LIST_TRIES_MAX: usize = 3;

/// How often an update is repeated if somebody else has changed the object meanwhile.
const STALE_TRIES_MAX: usize = 5;

/// The feature level of release 0.2. All supported controllers know everything up to it.
const KNOWN_TO_ALL: Level = Level(2);

/// The result of a list.
#[derive(Debug)]
pub struct Listed {
    /// The revision that the list shows. A watch can continue from it.
    pub revision: Revision,
    /// The objects, sorted by name.
    pub objects: Vec<Object>,
    /// Whether there are more objects than the requested number.
    pub more: bool,
}

impl Fleet {
    /// Like [`Fleet::call`], for an answer that is an object.
    pub async fn object<F>(&self, call: F) -> Result<Object, Fault>
    where
        F: AsyncFn(FleetClient<AuthorizedChannel>) -> Result<tonic::Response<v1::Object>, tonic::Status>,
    {
        Ok(Object::try_from(self.call(call).await?)?)
    }

    /// Returns an object by its name.
    pub async fn get(&self, kind: Kind, name: &str) -> Result<Object, Fault> {
        let request =
            v1::GetRequest { kind: v1::Kind::from(kind).into(), name: name.to_owned(), ..Default::default() };
        self.object(async |mut client| client.get(request.clone()).await).await
    }

    /// Returns an object by its name in a project. As in specs, `default` also stands for a member's only project.
    pub async fn get_in(&self, project: &Name, kind: Kind, name: &str) -> Result<Object, Fault> {
        if is_default(project) {
            return self.get(kind, name).await;
        }
        let found = self.in_project(project).get(kind, name).await?;
        if found.alias().is_none() {
            return Ok(found);
        }
        // Outside of its project it has another name.
        match self.get(kind, &found.uid().to_string()).await {
            Err(fault) if fault.code == ErrorCode::NotFound => Ok(found),
            outside => outside,
        }
    }

    /// Returns all objects of a kind.
    pub async fn list(&self, kind: Kind, stale: bool) -> Result<Listed, Fault> {
        let consistency = if stale { v1::Consistency::Stale } else { v1::Consistency::Linearizable };
        let request = v1::ListRequest {
            kind: v1::Kind::from(kind).into(),
            consistency: consistency.into(),
            ..v1::ListRequest::default()
        };
        self.select(request).await
    }

    /// Returns the requested objects, page by page. If the other pages of that revision are not available any more, because another
    /// controller answers, the list is started again.
    pub async fn select(&self, mut ask: v1::ListRequest) -> Result<Listed, Fault> {
        // A controller of an older release ignores these fields. That shows in the missing total.
        ask.totals |= ask.offset > 0
            || [&ask.search, &ask.phase, &ask.project, &ask.sort].iter().any(|text| !text.is_empty());
        let most = usize::try_from(ask.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let (mut request, mut objects, mut begun) = (ask.clone(), Vec::new(), 1);
        loop {
            let page = match self.call(async |mut client| client.list(request.clone()).await).await {
                Err(fault) if fault.code == ErrorCode::Compacted && begun < LIST_TRIES_MAX => {
                    (request, objects, begun) = (ask.clone(), Vec::new(), begun + 1);
                    continue;
                }
                page => page?,
            };
            if ask.totals && page.total.is_none() {
                let message =
                    "the controller has an older release, which cannot search or sort lists: upgrade it";
                return Err(Fault::new(ErrorCode::Unsupported, message));
            }
            for object in page.objects {
                objects.push(Object::try_from(object)?);
            }
            if !page.more || objects.len() >= most {
                return Ok(Listed { revision: Revision(page.revision), objects, more: page.more });
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Refuses an object or task that needs a higher feature level than the cluster has. Controllers do the same, but those of an older
    /// release ignore unknown fields, and would create the object without them.
    pub async fn refuse_newer(&self, needs: Level) -> Result<(), Fault> {
        if needs <= KNOWN_TO_ALL {
            return Ok(());
        }
        let Ok(Object::Cluster(cluster)) = self.get(Kind::Cluster, "").await else { return Ok(()) };
        let refusal = needs.refusal(cluster.status.level);
        refusal.map_or(Ok(()), |message| Err(Fault::new(ErrorCode::WrongState, message)))
    }

    /// Creates an object from its name, labels and spec. Returns the stored object.
    pub async fn create(&self, object: impl Into<Object>, key: &str) -> Result<Object, Fault> {
        let object: Object = object.into();
        self.refuse_newer(object.level()).await?;
        let object = Some(object.into());
        let request = v1::CreateRequest { idempotency_key: key.to_owned(), object, dry_run: false };
        self.object(async |mut client| client.create(request.clone()).await).await
    }

    /// Reads an object, changes it and writes it back, and repeats that if somebody else has changed it meanwhile. Only the differences are
    /// sent, so fields that this release does not know are kept. Each attempt has its own idempotency key.
    pub async fn update(&self, kind: Kind, name: &str, edit: impl Fn(&mut Object)) -> Result<Object, Fault> {
        let (mut name, mut tries) = (name.to_owned(), 0);
        loop {
            let before = self.get(kind, &name).await?;
            let mut after = before.clone();
            edit(&mut after);
            // The name may pass to another object meanwhile.
            name = before.uid().to_string();
            let request = v1::PatchRequest {
                idempotency_key: idempotency_key(),
                kind: v1::Kind::from(kind).into(),
                name: name.clone(),
                patch: merge::difference(&before.intent(), &after.intent()).to_string(),
                dry_run: false,
                revision: before.revision().0,
            };
            match self.object(async |mut client| client.patch(request.clone()).await).await {
                Err(Fault { code: ErrorCode::StaleRevision, .. }) if tries < STALE_TRIES_MAX => tries += 1,
                // An older release refuses unknown fields with this error.
                Err(fault) if fault.code == ErrorCode::InvalidArgument => {
                    self.refuse_newer(after.level()).await?;
                    return Err(fault);
                }
                other => return other,
            }
        }
    }

    /// Deletes an object. `force` removes a host even if VMs are bound to it. Returns the last state; a VM is gone only when its host has
    /// removed it.
    pub async fn delete(&self, kind: Kind, name: &str, force: bool, key: &str) -> Result<Object, Fault> {
        let request = v1::DeleteRequest {
            idempotency_key: key.to_owned(),
            kind: v1::Kind::from(kind).into(),
            name: name.to_owned(),
            force,
            ..v1::DeleteRequest::default()
        };
        self.object(async |mut client| client.delete(request.clone()).await).await
    }

    /// Deletes a VM, and the volumes that it alone has and writes to.
    pub async fn delete_vm_with_volumes(&self, name: &str, key: &str) -> Result<Object, Fault> {
        let request = v1::DeleteRequest {
            idempotency_key: key.to_owned(),
            kind: v1::Kind::Vm.into(),
            name: name.to_owned(),
            volumes: true,
            ..v1::DeleteRequest::default()
        };
        self.object(async |mut client| client.delete(request.clone()).await).await
    }

    /// Starts, stops, pauses or resumes a VM. Returns it with its new spec. Its host acts on that later.
    pub async fn set_power(&self, vm: &str, power: Power, key: &str) -> Result<Object, Fault> {
        let request = v1::SetPowerRequest {
            idempotency_key: key.to_owned(),
            vm: vm.to_owned(),
            power: v1::Power::from(power).into(),
            ..v1::SetPowerRequest::default()
        };
        self.object(async |mut client| client.set_power(request.clone()).await).await
    }

    /// Starts a task, such as a reboot or a drain, and returns it.
    pub async fn start_task(&self, kind: Kind, name: &str, act: Act, key: &str) -> Result<Object, Fault> {
        self.request_task((kind, name), act, key, false).await
    }

    /// Only checks whether the task would be accepted. Its warnings are those of a real one.
    pub async fn try_task(&self, kind: Kind, name: &str, act: Act) -> Result<Object, Fault> {
        self.request_task((kind, name), act, &idempotency_key(), true).await
    }

    async fn request_task(
        &self,
        (kind, name): (Kind, &str),
        act: Act,
        key: &str,
        dry_run: bool,
    ) -> Result<Object, Fault> {
        // A controller of an older release would report a missing act.
        self.refuse_newer(act.level()).await?;
        let request = v1::StartTaskRequest {
            idempotency_key: key.to_owned(),
            kind: v1::Kind::from(kind).into(),
            name: name.to_owned(),
            act: Some(act.into()),
            dry_run,
        };
        self.object(async |mut client| client.start_task(request.clone()).await).await
    }
}

/// A new idempotency key. Use one for each intended change, for all attempts.
pub fn idempotency_key() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}
