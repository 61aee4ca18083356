//! Watches: a client is sent every change after a revision, in order.
//!
//! A watch reads changes from the ring buffer of the state, as fast as its client takes them. If the client falls so far behind that the
//! buffer no longer has the next change, the watch ends with `compacted`, as for a client that comes too late.
//!
//! An object that the client may no longer see is reported as deleted: when it moves to another project, or the client loses a right.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::selector::{FieldSelector, LabelSelector};
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Name, Object, Revision};
use dunlin_raft::fleet::View;
use dunlin_state::changes::{Change, Compacted, Owner, Transfer};
use dunlin_state::rights::Grants;
use futures_util::Stream;
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use super::access;
use super::call::Call;
use super::leader::{self, Consistency};
use super::node::Node;
use super::reads::{reader, selectable, show};
use super::short_names::ShortNames;
use super::streams;
use crate::caller::Caller;
use crate::metrics;

/// Changes taken from the ring at once, except that those of one revision stay together.
const BATCH: usize = 256;
/// Most objects that are reported one by one when the client's rights change. For more, a new list is cheaper.
const RIGHTS_CHANGES_MAX: usize = 4_096;
/// How often a watch without changes tells its client how far it has come: often enough that the ring buffer still has that place.
const BOOKMARK_EVERY: Duration = Duration::from_secs(5);

/// What to watch.
#[derive(Clone, Debug, Default)]
pub struct WatchQuery {
    /// Empty: every kind.
    pub kinds: Vec<Kind>,
    /// Only changes after this revision; 0: all that are still kept.
    pub after: Revision,
    /// Empty: any name.
    pub name: String,
    pub label_selector: String,
    pub field_selector: String,
}

/// One event of a watch.
#[derive(Clone, Debug)]
pub struct WatchEvent {
    pub what: What,
    pub revision: Revision,
    /// It is the last event of that revision.
    pub complete: bool,
}

/// What has happened.
#[derive(Clone, Debug)]
pub enum What {
    /// The object was created or changed. This is what it is now.
    Put(Box<Object>),
    /// The object was deleted, no longer matches the selector, or may no longer be seen.
    Deleted(Box<Object>),
    /// There is nothing more to send up to this revision.
    Bookmark,
}

/// Parses a selector over fields, which needs exactly one kind.
fn fields(kinds: &[Kind], text: &str) -> Result<FieldSelector, Invalid> {
    match kinds {
        [kind] => FieldSelector::parse(*kind, text),
        _ if text.is_empty() => FieldSelector::parse(Kind::Vm, ""),
        _ => Err(Invalid::new("field_selector", "needs exactly one kind", "one kind in kinds")),
    }
}

struct Watching {
    node: Arc<Node>,
    caller: Arc<Caller>,
    /// The state in which changes were last looked for, and the rights that the caller had then.
    view: View,
    grants: Grants,
    kinds: BTreeSet<Kind>,
    name: Option<Name>,
    labels: LabelSelector,
    fields: FieldSelector,
    /// Only with a selector: the objects that matched when the watch began, or that the client was sent since, without those that it was
    /// told are gone.
    shown: BTreeSet<Uuid>,
    /// The revision at which the watch began. An object may have matched before its older changes, so the client may know it.
    began: Revision,
    /// The revision up to which every change was sent or did not match.
    cursor: Revision,
    queue: VecDeque<WatchEvent>,
    views: watch::Receiver<View>,
    bookmark_at: Instant,
    ended: bool,
    _place: streams::Place,
}

/// Begins a watch.
pub async fn watch(
    node: &Arc<Node>,
    call: &Call,
    query: WatchQuery,
) -> Result<impl Stream<Item = Result<WatchEvent, Fault>> + Send + use<>, Fault> {
    let place = node.streams.enter(call.client)?;
    let node = Arc::clone(node);
    let kinds = query.kinds;
    let labels = LabelSelector::parse(&query.label_selector)?;
    let fields = fields(&kinds, &query.field_selector)?;
    let name = if query.name.is_empty() { None } else { Some(query.name.parse()?) };
    let view = node.replica.read();
    match kinds.as_slice() {
        [] => drop(access::grants(&node, &call.caller, &view)?),
        kinds => kinds.iter().try_for_each(|kind| reader(&node, &call.caller, &view, *kind, "").map(drop))?,
    }
    let (view, cursor) = begin_after(&node, call, view, query.after).await?;
    let views = node.replica.watch();
    let grants = access::grants(&node, &call.caller, &view)?;
    let mut watching = Watching {
        node,
        labels,
        fields,
        shown: BTreeSet::new(),
        began: view.revision(),
        view,
        grants,
        caller: Arc::clone(&call.caller),
        kinds: kinds.into_iter().collect(),
        name,
        cursor,
        queue: VecDeque::new(),
        views,
        bookmark_at: Instant::now() + BOOKMARK_EVERY,
        ended: false,
        _place: place,
    };
    if watching.has_selector() {
        let node = Arc::clone(&watching.node);
        watching = node.scan(|| watching.with_matching_objects()).await?;
    }
    Ok(futures_util::stream::unfold(watching, Watching::next))
}

/// The state that a watch begins with, and the revision after which it sends changes: as asked for, or the oldest that is kept.
async fn begin_after(
    node: &Node,
    call: &Call,
    mut view: View,
    after: Revision,
) -> Result<(View, Revision), Fault> {
    if after > view.revision() {
        // Another controller may have named this revision, and this one be behind.
        view = leader::view(node, call, Consistency::Linearizable).await?;
    }
    if after > view.revision() {
        let problem = format!("{after} is newer than the last revision");
        let allowed = format!("0 to {}", view.revision());
        return Err(Invalid::new("after_revision", problem, allowed).into());
    }
    let cursor = if after == Revision(0) { view.oldest_revision() } else { after };
    view.changes_after(cursor).map(drop).map_err(|e| compacted(&e))?;
    Ok((view, cursor))
}

impl Watching {
    fn with_matching_objects(mut self) -> Self {
        let matching = self
            .objects()
            .filter(|object| self.labels.matches(object.labels()) && self.matches(&self.show(object)));
        self.shown = matching.map(|object| object.uid()).collect();
        self
    }

    async fn next(mut self) -> Option<(Result<WatchEvent, Fault>, Self)> {
        loop {
            if let Some(event) = self.queue.pop_front() {
                metrics::WATCH_EVENTS.inc();
                self.bookmark_at = Instant::now() + BOOKMARK_EVERY;
                return Some((Ok(event), self));
            }
            if self.ended {
                return None;
            }
            if let Err(fault) = self.take_in() {
                return self.end(fault);
            }
            if !self.queue.is_empty() {
                continue;
            }
            tokio::select! {
                changed = self.views.changed() => if changed.is_err() {
                    return self.end(stopping());
                },
                () = tokio::time::sleep_until(self.bookmark_at) => {
                    self.queue.push_back(bookmark(self.cursor));
                }
                () = self.node.closing.clone().cancelled_owned() => return self.end(stopping()),
            }
        }
    }

    fn end(mut self, fault: Fault) -> Option<(Result<WatchEvent, Fault>, Self)> {
        self.ended = true;
        Some((Err(fault), self))
    }

    /// Moves the next matching changes into the queue.
    fn take_in(&mut self) -> Result<(), Fault> {
        let view = self.views.borrow_and_update().clone();
        let changes = view.changes_after(self.cursor).map_err(|e| compacted(&e))?;
        // Checked for every batch: a caller who has lost his rights is sent nothing more.
        let grants = access::grants(&self.node, &self.caller, &view)?;
        if grants != self.grants {
            self.change_rights(grants)?;
        }
        self.view = view.clone();
        let mut reached = None;
        for change in changes {
            if reached != Some(change.revision) {
                // All events of the previous revision are in the queue, and the last one is marked as such.
                if let Some(last) = self.queue.back_mut() {
                    last.complete = true;
                }
                if self.queue.len() >= BATCH {
                    self.cursor = reached.unwrap_or(self.cursor);
                    return Ok(());
                }
            }
            reached = Some(change.revision);
            self.take(change);
        }
        if let Some(last) = self.queue.back_mut() {
            last.complete = true;
        }
        self.cursor = self.cursor.max(view.revision());
        Ok(())
    }

    /// Queues what the client may see of a change, and of the objects that get another owner by it.
    fn take(&mut self, change: &Change) {
        let Change { revision, object, deleted, owner, transfers, renamed } = change;
        for Transfer { object: moved, from, to } in transfers.iter().flat_map(|transfers| transfers.iter()) {
            match (self.sees(*from, moved), self.sees(*to, moved)) {
                (true, false) => self.send(*revision, moved, true),
                // The changed object itself follows below, as it is now.
                (false, true) if moved.uid() != object.uid() || moved.kind() != object.kind() => {
                    self.send(*revision, moved, false);
                }
                _ => {}
            }
        }
        if self.sees(*owner, object) {
            // For a watch of the old name it is gone.
            if let Some(before) = renamed.as_ref().filter(|_| !self.wants(object)) {
                self.send(*revision, before, true);
            }
            self.send(*revision, object, *deleted);
        }
    }

    /// Queues the objects that the client sees with only one of its old and new rights.
    fn change_rights(&mut self, grants: Grants) -> Result<(), Fault> {
        let differs =
            |object: &&Arc<Object>| self.grants.sees(&self.view, object) != grants.sees(&self.view, object);
        let changed: Vec<_> = self.objects().filter(differs).take(RIGHTS_CHANGES_MAX + 1).cloned().collect();
        if changed.len() > RIGHTS_CHANGES_MAX {
            let message =
                "the caller's rights have changed for too many objects; list again and watch from there";
            return Err(Fault::new(ErrorCode::Compacted, message));
        }
        let (gained, lost): (Vec<_>, Vec<_>) =
            changed.into_iter().partition(|object| grants.sees(&self.view, object));
        lost.iter().for_each(|object| self.send(self.cursor, object, true));
        self.grants = grants;
        gained.iter().for_each(|object| self.send(self.cursor, object, false));
        Ok(())
    }

    /// Queues an object, or that it is gone. One that no longer matches the selector is gone too, if the client knows of it.
    fn send(&mut self, revision: Revision, object: &Object, is_gone: bool) {
        if !self.wants(object) {
            return;
        }
        let shown = Box::new(self.show(object));
        let is_there = !is_gone && self.matches(&shown);
        if self.has_selector() {
            if is_there {
                self.shown.insert(object.uid());
            } else if !self.shown.remove(&object.uid()) && revision > self.began {
                return;
            }
        }
        let what = if is_there { What::Put(shown) } else { What::Deleted(shown) };
        self.queue.push_back(WatchEvent { what, revision, complete: false });
    }

    /// The objects of the watched kinds and name.
    fn objects(&self) -> impl Iterator<Item = &Arc<Object>> {
        let kinds = Kind::ALL.into_iter().filter(|kind| self.kinds.is_empty() || self.kinds.contains(kind));
        kinds.flat_map(|kind| self.view.objects_of(kind)).filter(|object| self.wants(object))
    }

    fn wants(&self, object: &Object) -> bool {
        let kind = self.kinds.is_empty() || self.kinds.contains(&object.kind());
        kind && self.name.as_ref().is_none_or(|name| {
            name == object.name()
                || ShortNames { state: &self.view, grants: &self.grants }.of(object) == Some(name)
        })
    }

    fn sees(&self, owner: Owner, object: &Object) -> bool {
        self.grants.sees_in(self.view.scope_of_owner(owner), object)
    }

    fn show(&self, object: &Object) -> Object {
        show(&self.node, &self.view, &self.grants, object)
    }

    fn has_selector(&self) -> bool {
        !self.labels.is_any() || !self.fields.is_any()
    }

    /// Takes the object as it is shown: fields that the client may not see must not be found by guessing either.
    fn matches(&self, shown: &Object) -> bool {
        self.labels.matches(shown.labels())
            && (self.fields.is_any() || self.fields.matches(&selectable(shown)))
    }
}

fn bookmark(revision: Revision) -> WatchEvent {
    WatchEvent { what: What::Bookmark, revision, complete: true }
}

fn compacted(error: &Compacted) -> Fault {
    metrics::WATCH_CUT.inc();
    Fault::new(ErrorCode::Compacted, error.to_string())
}

fn stopping() -> Fault {
    Fault::new(
        ErrorCode::Unavailable,
        "this controller is stopping; continue on another one from the last revision",
    )
}
