//! Lists of objects: filtered, searched, sorted and counted. Each page is from one revision, and has only what the caller may see.

mod candidates;

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_model::fields::Projection;
use dunlin_model::listing::{self, Search, Sort};
use dunlin_model::rights::Verb;
use dunlin_model::selector::{FieldSelector, LabelSelector};
use dunlin_model::{Fault, Invalid, Kind, Name, Object, Revision};
use dunlin_raft::fleet::View;
use dunlin_state::rights::{Grants, Scope};
use serde::Serialize;
use serde_json::Value;

use super::call::Call;
use super::leader;
use super::list_query::ListQuery;
use super::node::Node;
use super::pages::{self, Place};
use super::reads::{json, reader, selectable, show};

/// Most objects in one answer. For more, a client asks for the next page.
const PAGE_MAX: usize = 1_000;
/// Most bytes of one answer: below the 4 MiB that gRPC clients take by default.
const PAGE_BYTES_MAX: usize = 3 << 20;

/// One page of a list.
#[derive(Debug)]
pub struct Page<Item> {
    pub revision: Revision,
    pub items: Vec<Item>,
    /// The token of the next page, when there is one.
    pub next: Option<String>,
    pub totals: Option<Totals>,
}

/// How many objects a list has.
#[derive(Debug, Default, Serialize)]
pub struct Totals {
    /// On all pages.
    pub total: u64,
    /// By phase, as if the list had no filter for phases: so a page can show what choosing another phase would give.
    pub phases: BTreeMap<&'static str, u64>,
}

/// An object on a page, before it is written in the format of the protocol.
#[derive(Debug)]
pub enum Listed {
    Whole(Box<Object>),
    /// Only some of its fields.
    Part(Value),
}

/// One page of a list: of the newest revision, or of that at which the list was begun. `write` writes an object in the format in which it
/// will be sent, and returns its length in bytes as well, since that decides where the page ends.
pub async fn list<Item: Send + 'static>(
    node: &Arc<Node>,
    call: &Call,
    query: &ListQuery,
    write: impl Fn(Listed) -> (Item, usize) + Send + 'static,
) -> Result<Page<Item>, Fault> {
    let (view, after) = if query.page_token.is_empty() {
        (leader::view(node, call, query.consistency).await?, None)
    } else {
        let place = pages::place(query)?;
        (node.pages.at(place.revision)?, Some(place.after))
    };
    let mut wanted = Wanted::of(query)?;
    // Later pages show what is allowed now, not what was allowed when the list was begun.
    let rights_as_of = if after.is_some() { node.replica.read() } else { view.clone() };
    let grants = reader(node, &call.caller, &rights_as_of, query.kind, "")?;
    if grants.namespace(query.kind).is_some() {
        wanted.sort = Sort::parse_for_project(&query.sort)?;
    }
    let sees_all = grants.sees_all(query.kind);
    let listing =
        Listing { node: Arc::clone(node), state: view, sees_all, grants, query: query.clone(), wanted };
    node.scan(move || listing.page(after.as_ref(), write)).await
}

/// A query, parsed.
struct Wanted {
    labels: LabelSelector,
    fields: FieldSelector,
    search: Search,
    /// Empty: any.
    phases: Vec<usize>,
    sort: Sort,
    projection: Projection,
    limit: usize,
}

impl Wanted {
    fn of(query: &ListQuery) -> Result<Self, Invalid> {
        Ok(Self {
            labels: LabelSelector::parse(&query.label_selector)?,
            fields: FieldSelector::parse(query.kind, &query.field_selector)?,
            search: Search::parse(&query.search)?,
            phases: listing::parse_phases(query.kind, &query.phase)?,
            sort: Sort::parse(&query.sort)?,
            projection: Projection::parse(query.kind, &query.fields)?,
            limit: usize::try_from(query.limit)
                .ok()
                .filter(|limit| (1..=PAGE_MAX).contains(limit))
                .unwrap_or(PAGE_MAX),
        })
    }

    fn is_in_phase(&self, phase: Option<usize>) -> bool {
        self.phases.is_empty() || phase.is_some_and(|phase| self.phases.contains(&phase))
    }
}

/// One query of one caller, at one revision.
struct Listing {
    node: Arc<Node>,
    state: View,
    grants: Grants,
    sees_all: bool,
    query: ListQuery,
    wanted: Wanted,
}

impl Listing {
    fn page<Item>(&self, after: Option<&Name>, write: impl Fn(Listed) -> (Item, usize)) -> Page<Item> {
        let (objects, totals) = self.objects(after);
        let (mut items, mut bytes, revision) = (Vec::new(), 0, self.state.revision());
        for object in objects.iter().take(self.wanted.limit) {
            let (item, length) = write(self.item(object));
            bytes += length;
            if bytes > PAGE_BYTES_MAX && !items.is_empty() {
                break;
            }
            items.push(item);
        }
        let next = (items.len() < objects.len()).then(|| {
            self.node.pages.keep(&self.state);
            pages::token(&self.query, &Place { revision, after: objects[items.len() - 1].name().clone() })
        });
        Page { revision, items, next, totals }
    }

    /// The objects of the page that follows the one called `after`, and one more if there is another page.
    fn objects(&self, after: Option<&Name>) -> (Vec<&Object>, Option<Totals>) {
        let (query, wanted, mut buffer) = (&self.query, &self.wanted, String::new());
        let skip = if after.is_some() { 0 } else { usize::try_from(query.offset).unwrap_or(usize::MAX) };
        let (needed, known) = (skip.saturating_add(wanted.limit + 1), self.known_totals());
        let must_count = query.totals && known.is_none();
        let (count, candidates) = match candidates::by_field(&self.state, query.kind, wanted) {
            Some(few) => (0, few),
            None => candidates::by_project_or_phase(
                &self.state,
                query.kind,
                query.project.parse().ok().or_else(|| self.grants.namespace(query.kind).cloned()),
                if must_count { &[] } else { &wanted.phases },
            ),
        };
        // In the order of names the work ends with the page, after about `needed * all / count` objects.
        let are_dense = needed.saturating_mul(self.state.count(query.kind)) < count.saturating_mul(count);
        let has_short_names = query.kind.is_namespaced() && self.grants.namespace(query.kind).is_some();
        if ["", "name"].contains(&query.sort.as_str()) && !has_short_names && !must_count && are_dense {
            let by_name = self.state.objects_by_name(query.kind, after).map(|object| &**object);
            let found = by_name.filter(|object| {
                wanted.is_in_phase(listing::phase(object)) && self.matches(object, &mut buffer)
            });
            return (found.skip(skip).take(wanted.limit + 1).collect(), known);
        }
        let last = after.and_then(|name| self.state.object_named(query.kind, name));
        let mut counts = BTreeMap::new();
        // One pass, because most of the time goes into fetching each object from memory.
        let found = candidates.map(|object| &**object).filter(|object| {
            if !self.matches(object, &mut buffer) {
                return false;
            }
            let phase = listing::phase(object);
            *counts.entry(phase).or_default() += 1;
            wanted.is_in_phase(phase) && last.is_none_or(|last| wanted.sort.compare(object, last).is_gt())
        });
        let page = sorted_part(smallest(found, wanted.sort, needed), wanted.sort, skip, wanted.limit + 1);
        (page, if must_count { Some(self.totals(counts.into_iter())) } else { known })
    }

    /// The totals, if they are requested and the state has them: for whole projects and phases that the caller sees.
    fn known_totals(&self) -> Option<Totals> {
        let (query, wanted) = (&self.query, &self.wanted);
        let project = (!query.project.is_empty()).then(|| query.project.parse::<Name>()).transpose().ok()?;
        let sees_project = |project| {
            query.kind == Kind::Vm
                && self.grants.selected().is_none()
                && self.grants.may(Verb::Read, Kind::Vm, Scope::Project(project))
        };
        let is_whole = query.labels.is_empty()
            && query.search.is_empty()
            && wanted.labels.is_any()
            && wanted.fields.is_any();
        (query.totals && is_whole && (self.sees_all || project.as_ref().is_some_and(sees_project)))
            .then(|| self.totals(self.state.count_by_phase(query.kind, project.clone())))
    }

    fn totals(&self, by_phase: impl Iterator<Item = (Option<usize>, usize)>) -> Totals {
        let (names, mut totals) = (listing::phases(self.query.kind), Totals::default());
        for (phase, count) in by_phase {
            totals.total += if self.wanted.is_in_phase(phase) { count as u64 } else { 0 };
            totals.phases.extend(phase.map(|phase| (names[phase], count as u64)));
        }
        totals
    }

    /// Whether the caller sees the object, and it passes all filters but that for phases. The cheap ones come first.
    fn matches(&self, object: &Object, buffer: &mut String) -> bool {
        let (query, wanted, labels) = (&self.query, &self.wanted, object.labels());
        query.labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            && wanted.labels.matches(labels)
            && (query.project.is_empty()
                || object.project().is_some_and(|project| project.as_str() == query.project))
            && (self.sees_all || self.grants.sees(&self.state, object))
            && wanted.search.matches(object, buffer)
            && (wanted.fields.is_any() || wanted.fields.matches(&selectable(&self.shown(object))))
    }

    fn shown(&self, object: &Object) -> Object {
        show(&self.node, &self.state, &self.grants, object)
    }

    fn item(&self, object: &Object) -> Listed {
        match self.wanted.projection.is_all() {
            true => Listed::Whole(Box::new(self.shown(object))),
            false => Listed::Part(self.wanted.projection.of(json(&self.shown(object)))),
        }
    }
}

/// At least the first `count` objects in that order, unsorted. Most others are dropped after one comparison.
fn smallest<'a>(objects: impl Iterator<Item = &'a Object>, sort: Sort, count: usize) -> Vec<&'a Object> {
    let (mut kept, mut bound) = (Vec::new(), None);
    for object in objects {
        if bound.is_none_or(|bound| sort.compare(object, bound).is_lt()) {
            kept.push(object);
        }
        if kept.len() > count.saturating_mul(4) {
            bound = Some(*kept.select_nth_unstable_by(count, |a, b| sort.compare(a, b)).1);
            kept.truncate(count);
        }
    }
    kept
}

/// The `count` objects that follow the first `skip` in that order. The others are not sorted.
fn sorted_part(mut objects: Vec<&Object>, sort: Sort, skip: usize, count: usize) -> Vec<&Object> {
    let compare = |a: &&Object, b: &&Object| sort.compare(a, b);
    if skip >= objects.len() {
        return Vec::new();
    }
    if skip > 0 {
        objects.select_nth_unstable_by(skip, compare);
        objects.drain(..skip);
    }
    if count < objects.len() {
        objects.select_nth_unstable_by(count, compare);
        objects.truncate(count);
    }
    objects.sort_unstable_by(compare);
    objects
}

#[cfg(test)]
mod tests {
    use dunlin_model::{Kind, document};

    use super::*;

    #[test]
    fn a_page_is_that_part_of_the_sorted_list() {
        let vm = |number: u64| serde_json::json!({"metadata": {"name": format!("vm-{}", number * 37 % 200)}, "spec": {"mem_mib": 64 + number % 7}});
        let vms: Vec<Object> =
            (0..200).map(|number| document::object(Kind::Vm, &vm(number)).unwrap()).collect();
        for sort in ["name", "-name", "memory", "-memory"].map(|text| Sort::parse(text).unwrap()) {
            let mut sorted: Vec<&Object> = vms.iter().collect();
            sorted.sort_by(|a, b| sort.compare(a, b));
            for skip in [0, 7, 195] {
                assert_eq!(
                    sorted_part(smallest(vms.iter(), sort, skip + 5), sort, skip, 5),
                    sorted[skip..skip + 5]
                );
            }
        }
    }
}
