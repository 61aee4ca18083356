//! Watches a kind of objects, or a single object beginning with its present state.

use dunlin_model::{ErrorCode, Fault, Kind, Object, Revision};
use dunlin_proto::{GrpcFault as _, v1};

use crate::fleet::{Fleet, RETRY_PAUSE};

/// A watch that continues at another controller, from the last revision that it has seen, if it loses its own.
#[derive(Debug)]
pub struct Watch {
    fleet: Fleet,
    request: v1::WatchRequest,
    stream: tonic::Streaming<v1::WatchEvent>,
}

/// A change of an object.
#[derive(Clone, Debug)]
pub struct Change {
    /// The object after the change or, if it was deleted, before it.
    pub object: Object,
    /// Whether the object was deleted, or does not match the watch any more.
    pub deleted: bool,
}

impl Fleet {
    /// Starts a watch on any controller.
    pub async fn watch(&self, request: v1::WatchRequest) -> Result<Watch, Fault> {
        let stream = self.call(async |mut client| client.watch(request.clone()).await).await?;
        Ok(Watch { fleet: self.clone(), request, stream })
    }

    /// Watches an object, beginning with its present state.
    pub fn watch_object(&self, object: Object) -> ObjectWatch {
        ObjectWatch { fleet: self.clone(), last: object, watch: None }
    }

    /// Watches an object from the change that gave it this state, which saves reading it again. If that is too long ago, it begins with the
    /// present state.
    pub async fn watch_changes(&self, object: Object) -> ObjectWatch {
        let request = watch_request(object.kind(), Revision(object.revision().0.saturating_sub(1)));
        let watch = self.watch(v1::WatchRequest { name: object.name().to_string(), ..request }).await.ok();
        ObjectWatch { watch, ..self.watch_object(object) }
    }
}

impl Watch {
    /// Waits for the next change, without a time limit.
    pub async fn next(&mut self) -> Result<Change, Fault> {
        loop {
            let event = match self.stream.message().await {
                Ok(Some(event)) => event,
                Ok(None) => {
                    self.resume().await?;
                    continue;
                }
                Err(status) => {
                    let fault = Fault::from_status(&status);
                    if fault.code == ErrorCode::Compacted {
                        return Err(fault);
                    }
                    self.resume().await?;
                    continue;
                }
            };
            // A revision can change several objects, so it is complete only after the last of them.
            let seen = if event.complete { event.revision } else { event.revision.saturating_sub(1) };
            self.request.after_revision = self.request.after_revision.max(seen);
            let deleted = event.r#type() == v1::watch_event::Type::Deleted;
            if let Some(object) = event.object {
                return Ok(Change { object: Object::try_from(object)?, deleted });
            }
        }
    }

    async fn resume(&mut self) -> Result<(), Fault> {
        tokio::time::sleep(RETRY_PAUSE).await;
        let request = self.request.clone();
        self.stream = self.fleet.call(async |mut client| client.watch(request.clone()).await).await?;
        Ok(())
    }
}

/// Watches a single object. If the history since its last change is not available any more, the object is read again, and watched from the
/// revision of that read.
#[derive(Debug)]
pub struct ObjectWatch {
    fleet: Fleet,
    last: Object,
    watch: Option<Watch>,
}

impl ObjectWatch {
    /// The object's kind and name, for messages.
    pub(crate) fn title(&self) -> String {
        format!("{} {}", self.last.kind().to_string().to_lowercase(), self.last.name())
    }

    /// The first call returns the present state, later ones wait for a change. Ends with the deletion of the object.
    pub async fn next(&mut self) -> Result<Change, Fault> {
        let change = loop {
            let Some(watch) = &mut self.watch else {
                match self.begin().await {
                    Err(fault) if fault.code == ErrorCode::Compacted => {
                        tokio::time::sleep(RETRY_PAUSE).await;
                        continue;
                    }
                    begun => break begun?,
                }
            };
            match watch.next().await {
                Err(fault) if fault.code == ErrorCode::Compacted => self.watch = None,
                change => break change?,
            }
        };
        let is_gone = change.deleted || change.object.uid() != self.last.uid();
        if is_gone && let Some(renamed) = self.renamed().await {
            (self.last, self.watch) = (renamed.clone(), None);
            return Ok(Change { object: renamed, deleted: false });
        }
        if change.object.uid() != self.last.uid() {
            // The name now belongs to another object.
            return Ok(Change { object: self.last.clone(), deleted: true });
        }
        self.last = change.object.clone();
        Ok(change)
    }

    /// The object, if it has another name by now.
    async fn renamed(&self) -> Option<Object> {
        let kind = Some(self.last.kind()).filter(|kind| kind.facts().renames)?;
        let found = Box::pin(self.fleet.get(kind, &self.last.uid().to_string())).await.ok()?;
        (found.name() != self.last.name()).then_some(found)
    }

    async fn begin(&mut self) -> Result<Change, Fault> {
        let (kind, name) = (self.last.kind(), self.last.name().to_string());
        let ask = v1::ListRequest {
            kind: v1::Kind::from(kind).into(),
            field_selector: format!("metadata.name={name}"),
            ..v1::ListRequest::default()
        };
        let listed = self.fleet.select(ask).await?;
        let request = watch_request(kind, listed.revision);
        self.watch = Some(self.fleet.watch(v1::WatchRequest { name, ..request }).await?);
        let found = listed.objects.into_iter().next();
        let deleted = found.is_none();
        Ok(Change { object: found.unwrap_or_else(|| self.last.clone()), deleted })
    }
}

/// A request to watch all changes of a kind after a revision.
pub fn watch_request(kind: Kind, after: Revision) -> v1::WatchRequest {
    v1::WatchRequest {
        kinds: vec![v1::Kind::from(kind).into()],
        after_revision: after.0,
        ..v1::WatchRequest::default()
    }
}
