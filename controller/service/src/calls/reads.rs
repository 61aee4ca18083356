//! Reads one object, or lists of them. Each answer is from one revision, and contains only what the caller may see.

use std::sync::Arc;

use dunlin_model::fields::Projection;
use dunlin_model::pool::PoolStatus;
use dunlin_model::rights::Verb;
use dunlin_model::selector::{FieldSelector, LabelSelector};
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Labels, Name, Object, Revision};
use dunlin_state::rights::{Grants, widest};
use dunlin_state::{Rejected, State};
use serde_json::Value;
use uuid::Uuid;

use super::call::Call;
use super::leader::{self, Consistency};
use super::node::Node;
use super::pages::{self, Place};
use super::{access, own_names};
use crate::audit::Entry;
use crate::caller::Caller;
use crate::fault;

/// Most objects in one answer. For more, a client asks for the next page.
const PAGE_MAX: usize = 1_000;
/// Most bytes of one answer: below the 4 MiB that gRPC clients take by default.
const PAGE_BYTES_MAX: usize = 3 << 20;

/// Which objects to list. Empty texts were not given.
#[derive(Clone, Debug)]
pub struct ListQuery {
    pub kind: Kind,
    /// Labels that the objects must have.
    pub labels: Labels,
    pub label_selector: String,
    pub field_selector: String,
    /// Fields that are shown; empty for all.
    pub fields: String,
    /// Objects on a page; 0 for as many as fit.
    pub limit: u64,
    /// The token that came with the page before; empty for the first.
    pub page_token: String,
    pub consistency: Consistency,
}

impl ListQuery {
    /// All objects of that kind.
    pub fn of(kind: Kind) -> Self {
        Self {
            kind,
            labels: Labels::new(),
            label_selector: String::new(),
            field_selector: String::new(),
            fields: String::new(),
            limit: 0,
            page_token: String::new(),
            consistency: Consistency::default(),
        }
    }
}

/// An object as clients get it: without its secrets, without what it says about objects that they may not see, and with what is not stored
/// but computed when it is read.
pub(super) fn show(node: &Node, state: &State, grants: &Grants, object: &Object) -> Object {
    let mut shown = object.clone();
    shown.redact();
    if let Object::Vm(vm) = &mut shown {
        vm.status.same_macs = state.same_macs(vm);
        vm.status.conditions = state.vm_conditions(vm);
        let host = vm.status.host.and_then(|host| state.host(host));
        vm.status.needs_restart =
            vm.needs_restart(host.and_then(|host| host.status.capabilities.driver(vm.spec.driver)));
    }
    if let Object::Host(host) = &mut shown {
        host.status.conditions = State::host_conditions(host);
    }
    if let Object::Project(project) = &mut shown {
        project.status.used = state.used(&project.metadata.name);
    }
    if let Object::Pool(pool) = &mut shown {
        pool.status.verbs = pool.spec.verbs();
        pool.status.room = state.room_of_pool(pool);
        pool.status.luns = state.luns_of_pool(pool);
        pool.status.hosts = state.hosts_of_pool(pool);
        // They are in `status.luns` already.
        pool.status.hosts.values_mut().for_each(|seen| seen.luns.clear());
        let now = node.time.now();
        for (name, plan) in pool.spec.plans() {
            let status = pool.status.schedules.entry(name).or_default();
            (status.next, status.selects_nothing) =
                (plan.timetable().next_after(now), state.selects_no_vm(plan));
        }
        pool.status.next_verification = pool.spec.verify.as_ref().and_then(|times| times.next_after(now));
        hide_in_pool(state, grants, &mut pool.status);
    }
    if let Object::Cluster(cluster) = &mut shown {
        cluster.status.leader = node.leader();
    }
    shown
}

/// Removes the names of other projects' objects from the status of a storage pool, which every project can read.
fn hide_in_pool(state: &State, grants: &Grants, status: &mut PoolStatus) {
    let sees = |kind, name: &Name| {
        grants.sees_all(kind)
            || state.object_named(kind, name).is_some_and(|object| grants.sees(state, object))
    };
    status.overdue.retain(|vm, _| sees(Kind::Vm, vm));
    status.schedules.values_mut().for_each(|schedule| schedule.skipped.retain(|vm, _| sees(Kind::Vm, vm)));
    // Without its volume, a LUN would seem to be free.
    status.luns.retain(|lun| lun.volume.as_ref().is_none_or(|volume| sees(Kind::Volume, volume)));
}

/// The object of that kind and name, or uid, in this controller's copy of the state, if the caller may see it.
pub fn seen(node: &Node, call: &Call, (kind, text): (Kind, &str)) -> Result<Option<Arc<Object>>, Fault> {
    let view = node.replica.read();
    let grants = access::grants(node, &call.caller, &view)?;
    let found = find(&view, kind, text).ok();
    Ok(found.filter(|object| grants.sees(&view, object)).cloned())
}

/// The object of that kind and name, or uid. A uid is looked for first, since another object may have it as its name.
pub(super) fn find<'a>(state: &'a State, kind: Kind, text: &str) -> Result<&'a Arc<Object>, Fault> {
    if let (Kind::Cluster, "") = (kind, text) {
        let cluster = state.objects_of(kind).next();
        return cluster
            .ok_or_else(|| Fault::new(ErrorCode::Unavailable, "the cluster is still being created"));
    }
    if let Some(found) = own_names::of_owner(state, kind, text) {
        return found;
    }
    let name: Name = text.parse()?;
    let by_uid = Uuid::parse_str(text).ok().and_then(|uid| state.object(kind, uid));
    let found = match by_uid {
        None => own_names::only(state, kind, &name)?,
        found => found,
    };
    found.ok_or_else(|| fault::rejected(state.unknown(kind, text)))
}

/// Reads the object of that kind and name, or uid.
pub async fn get(
    node: &Node,
    call: &Call,
    (kind, text): (Kind, &str),
    consistency: Consistency,
) -> Result<Object, Fault> {
    let state = &leader::view(node, call, consistency).await?;
    let found = visible(node, &call.caller, state, (kind, text), Verb::Read.as_str())?;
    Ok(show(node, state, &access::grants(node, &call.caller, state)?, found))
}

/// The object that a caller names, to do `verb` with it. One that he may not see is reported as missing.
pub(super) fn visible<'a>(
    node: &Node,
    caller: &Caller,
    state: &'a State,
    (kind, text): (Kind, &str),
    verb: &str,
) -> Result<&'a Arc<Object>, Fault> {
    let grants = reader(node, caller, state, kind, text)?;
    let found = own_names::settled(state, &grants, (kind, text)).and_then(|meant| find(state, kind, &meant));
    let found = found.map_err(|fault| access::hide(fault, &grants))?;
    if !grants.sees(state, found) {
        let fault = fault::rejected(Rejected::not_found(kind, text));
        let entry = Entry::of(caller, verb).about(&kind.to_string(), text, None);
        return Err(access::refuse(node, entry, fault));
    }
    Ok(found)
}

/// As [`get`], for a name that may not have been readable. A caller who may read nothing of that kind is told that instead. `said` is the
/// name for the audit log.
pub async fn get_one(
    node: &Node,
    call: &Call,
    (kind, said): (Kind, &str),
    text: Result<&str, Invalid>,
    consistency: Consistency,
) -> Result<Object, Fault> {
    let right = (Verb::Read, kind, widest(kind));
    let text = access::first(node, &call.caller, (right, said), text.map_err(Fault::from))?;
    get(node, call, (kind, text), consistency).await
}

/// The rights of a caller, if he may read anything of that kind.
pub(super) fn reader(
    node: &Node,
    caller: &Caller,
    state: &State,
    kind: Kind,
    name: &str,
) -> Result<Grants, Fault> {
    let grants = access::grants(node, caller, state)?;
    if !grants.sees_any(kind) {
        // Refuses with the right message, and writes that to the audit log.
        access::authorise(node, caller, state, (Verb::Read, kind, widest(kind)), name)?;
    }
    Ok(grants)
}

/// One page of a list.
#[derive(Debug)]
pub struct Page<Item> {
    pub revision: Revision,
    pub items: Vec<Item>,
    /// The token of the next page, when there is one.
    pub next: Option<String>,
}

/// An object on a page, before it is written in the format of the protocol.
#[derive(Debug)]
pub enum Listed {
    Whole(Box<Object>),
    /// Only some of its fields.
    Part(Value),
}

/// The filters of a list, and the fields that it shows.
struct Wanted {
    labels: LabelSelector,
    fields: FieldSelector,
    projection: Projection,
}

impl Wanted {
    fn of(query: &ListQuery) -> Result<Self, Invalid> {
        Ok(Self {
            labels: LabelSelector::parse(&query.label_selector)?,
            fields: FieldSelector::parse(query.kind, &query.field_selector)?,
            projection: Projection::parse(query.kind, &query.fields)?,
        })
    }

    /// The object as it will be shown, if the field selector matches it.
    fn item(&self, node: &Node, state: &State, grants: &Grants, object: &Object) -> Option<Listed> {
        let shown = show(node, state, grants, object);
        if self.fields.is_any() && self.projection.is_all() {
            return Some(Listed::Whole(Box::new(shown)));
        }
        let whole = json(&shown);
        if !self.fields.matches(&whole) {
            return None;
        }
        Some(match self.projection.is_all() {
            true => Listed::Whole(Box::new(shown)),
            false => Listed::Part(self.projection.of(whole)),
        })
    }
}

/// One page of a list: of the newest revision, or of that at which the list was begun. `write` writes an object in the format in which it
/// will be sent, and returns its length in bytes as well, since that decides where the page ends.
pub async fn list<Item>(
    node: &Node,
    call: &Call,
    query: &ListQuery,
    write: impl Fn(Listed) -> (Item, usize) + Send,
) -> Result<Page<Item>, Fault> {
    let (view, after) = if query.page_token.is_empty() {
        (leader::view(node, call, query.consistency).await?, None)
    } else {
        let place = pages::place(query)?;
        (node.pages.at(place.revision)?, Some(place.after))
    };
    let (items, next) = page(node, &call.caller, &view, (query, after.as_ref()), write)?;
    let revision = view.revision();
    let next = next.map(|after| {
        node.pages.keep(&view);
        pages::token(query, &Place { revision, after })
    });
    Ok(Page { revision, items, next })
}

/// The objects after `after`, as many as were asked for and fit on a page. If there are more, also the name of the last one.
fn page<Item>(
    node: &Node,
    caller: &Caller,
    state: &State,
    (query, after): (&ListQuery, Option<&Name>),
    write: impl Fn(Listed) -> (Item, usize),
) -> Result<(Vec<Item>, Option<Name>), Fault> {
    let wanted = Wanted::of(query)?;
    // Later pages show what is allowed now, not what was allowed when the list was begun.
    let grants = match after {
        None => reader(node, caller, state, query.kind, "")?,
        Some(_) => reader(node, caller, &node.replica.read(), query.kind, "")?,
    };
    let all = grants.sees_all(query.kind);
    let limit = match usize::try_from(query.limit) {
        Ok(asked @ 1..=PAGE_MAX) => asked,
        _ => PAGE_MAX,
    };
    let chosen = |object: &&Arc<Object>| {
        carries(object.labels(), &query.labels)
            && wanted.labels.matches(object.labels())
            && (all || grants.sees(state, object))
    };
    let (mut items, mut bytes, mut last) = (Vec::new(), 0, None::<&Name>);
    for object in state.objects_by_name(query.kind, after).filter(chosen) {
        let Some(listed) = wanted.item(node, state, &grants, object) else { continue };
        let (item, length) = write(listed);
        bytes += length;
        if let Some(last) = last
            && (items.len() == limit || bytes > PAGE_BYTES_MAX)
        {
            return Ok((items, Some(last.clone())));
        }
        last = Some(object.name());
        items.push(item);
    }
    Ok((items, None))
}

/// An object as JSON.
pub fn json(object: &Object) -> Value {
    serde_json::to_value(object).expect("objects have string keys")
}

fn carries(labels: &Labels, wanted: &Labels) -> bool {
    wanted.iter().all(|(key, value)| labels.get(key) == Some(value))
}
