//! Objects of every kind: list, get, create, replace, patch, delete.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use dunlin_model::fields::Projection;
use dunlin_model::{Fault, Invalid, Kind, Name, Object, Revision, document};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::condition::at_one_of;
use super::incoming::{Incoming, unsupported};
use super::param::{
    CONSISTENCY, DRY_RUN, FIELD_MANAGER, FIELD_SELECTOR, FIELDS, FORCE, IMAGES, LABEL_SELECTOR, LIMIT,
    PAGE_TOKEN, PHASE, PROJECT, SEARCH, SKIP, SORT, TOTALS, VERSION, VOLUMES,
};
use super::problem::Refused;
use super::{Rest, Served, json as answer, place};
use dunlin_service::calls::lists::{self, Listed, Totals};
use dunlin_service::calls::writes::{self, Applied, Ask, Deletion, Move, Patched, WriteOptions, Written};
use dunlin_service::calls::{CALL_DEADLINE, Consistency};
use dunlin_service::calls::{ListQuery, reads};

/// Media type of a merge patch (RFC 7396).
pub(super) const MERGE_PATCH: &str = "application/merge-patch+json";
/// Media type of a document that is applied, as Kubernetes calls it.
pub(super) const APPLY_PATCH: &str = "application/apply-patch+json";

pub(super) fn get(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let projection = Projection::parse(incoming.kind(), &incoming.text(&FIELDS))?;
        let (kind, name, consistency) = (incoming.kind(), incoming.name(), consistency(&incoming)?);
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        let object = reads::get(&rest.node, &call, (kind, &name), consistency).await?;
        if incoming.knows(object.revision()) {
            return Ok((StatusCode::NOT_MODIFIED, [(header::ETAG, etag(&object))]).into_response());
        }
        let json = projection.of(reads::json(&object));
        Ok(tagged(answer(StatusCode::OK, &json), &object))
    })
}

pub(super) fn list(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let query = ListQuery {
            consistency: consistency(&incoming)?,
            limit: incoming.number(&LIMIT)?.unwrap_or(0),
            label_selector: incoming.text(&LABEL_SELECTOR),
            field_selector: incoming.text(&FIELD_SELECTOR),
            search: incoming.text(&SEARCH),
            phase: incoming.text(&PHASE),
            project: incoming.text(&PROJECT),
            sort: incoming.text(&SORT),
            offset: incoming.number(&SKIP)?.unwrap_or(0),
            totals: incoming.flag(&TOTALS)?,
            fields: incoming.text(&FIELDS),
            page_token: incoming.text(&PAGE_TOKEN),
            ..ListQuery::of(incoming.kind())
        };
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        let page = lists::list(&rest.node, &call, &query, item).await?;
        let (items, next_page_token) = (page.items, page.next);
        let list =
            List { kind: "List", revision: page.revision, items, next_page_token, totals: page.totals };
        Ok(answer(StatusCode::OK, &list))
    })
}

/// A list, as it is sent.
#[derive(Serialize)]
struct List {
    kind: &'static str,
    revision: Revision,
    items: Vec<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_page_token: Option<String>,
    #[serde(flatten)]
    totals: Option<Totals>,
}

/// An object in a list as JSON, and its length in bytes.
fn item(listed: Listed) -> (Box<RawValue>, usize) {
    let text = match listed {
        Listed::Whole(object) => serde_json::value::to_raw_value(&object),
        Listed::Part(fields) => serde_json::value::to_raw_value(&fields),
    };
    let text = text.expect("objects have string keys");
    let length = text.get().len();
    (text, length)
}

/// The write that a request asks for, which begins when it is awaited.
pub(super) fn writing<'a>(
    rest: &'a Rest,
    incoming: &mut Incoming,
    dry_run: bool,
    ask: Ask,
) -> Result<BoxFuture<'a, Result<Written, Fault>>, Refused> {
    let options = WriteOptions { key: incoming.key(), dry_run };
    let call = incoming.call(&rest.node, CALL_DEADLINE)?;
    Ok(Box::pin(writes::write(&rest.node, call, options, Ok(ask))))
}

pub(super) fn create(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        incoming.expect_json()?;
        let dry_run = incoming.flag(&DRY_RUN)?;
        let body = incoming.json().await?;
        let ask = match incoming.kind() {
            Kind::Migration => Ask::Migrate(migration(&body)?),
            kind => Ask::Create(document::object(kind, &body)?),
        };
        made(writing(rest, &mut incoming, dry_run, ask)?.await?, dry_run)
    })
}

pub(super) fn domain_xml(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let (name, call) = (incoming.name(), incoming.call(&rest.node, CALL_DEADLINE)?);
        let xml = match reads::get(&rest.node, &call, (Kind::Vm, &name), Consistency::Linearizable).await? {
            Object::Vm(vm) => dunlin_domain_xml::write(&vm).map_err(|e| e.to_string()),
            other => Err(format!("is a {}", other.kind())),
        };
        let xml = xml.map_err(|problem| Invalid::new(name, problem, "a VM that domain XML can describe"))?;
        // Users write the elements in its metadata, so a browser must not render it.
        Ok((
            [(header::CONTENT_TYPE, "text/xml; charset=utf-8"), (header::CONTENT_DISPOSITION, "attachment")],
            xml,
        )
            .into_response())
    })
}

pub(super) fn replace(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        incoming.expect_json()?;
        let dry_run = incoming.flag(&DRY_RUN)?;
        let revisions = incoming.if_match()?;
        let name = name_in_cluster(rest, &mut incoming).await?;
        let mut body = incoming.json().await?;
        named(&mut body, &name)?;
        let mut object = document::object(incoming.kind(), &body)?;
        let omitted = writes::Kept::omitted(incoming.kind(), &body["spec"]);
        if !omitted.is_empty() {
            let call = incoming.call(&rest.node, CALL_DEADLINE)?;
            Box::pin(writes::keep_omitted(&rest.node, &call, &mut object, &omitted)).await?;
        }
        if revisions == [Revision(0)] && object.revision() == Revision(0) {
            let missing = Invalid::new(
                "If-Match",
                "is missing, and so is metadata.revision",
                "the revision that was read",
            );
            return Err(Refused::new(StatusCode::PRECONDITION_REQUIRED, missing.into()));
        }
        let written = at_one_of(revisions, |revision| {
            let mut object = object.clone();
            if revision != Revision(0) {
                object.set_revision(revision);
            }
            writing(rest, &mut incoming, dry_run, Ask::Update(object))
        });
        shown(written.await?)
    })
}

/// Changes a part of an object: by a merge patch, or by a document, whose fields its field manager owns afterwards.
pub(super) fn patch(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let dry_run = incoming.flag(&DRY_RUN)?;
        let force = incoming.flag(&FORCE)?;
        let media_type = incoming.media_type().to_owned();
        let revisions = incoming.if_match()?;
        let (kind, name) = (incoming.kind(), incoming.name());
        match media_type.as_str() {
            "application/json" | MERGE_PATCH => {
                let patch = incoming.json().await?;
                let written = at_one_of(revisions, |revision| {
                    let (name, patch) = (name.clone(), patch.clone());
                    let ask = Ask::Patch(Patched { kind, name, patch, revision });
                    writing(rest, &mut incoming, dry_run, ask)
                });
                shown(written.await?)
            }
            APPLY_PATCH => {
                let name = name_in_cluster(rest, &mut incoming).await?;
                let mut document = incoming.json().await?;
                if !name.is_empty() {
                    named(&mut document, &name)?;
                }
                let manager = incoming.text(&FIELD_MANAGER);
                let asked = Applied { kind, name, document, manager, force, revision: Revision(0) };
                let written = at_one_of(revisions, |revision| {
                    let ask = Ask::Apply(Applied { revision, ..asked.clone() });
                    writing(rest, &mut incoming, dry_run, ask)
                });
                shown(written.await?)
            }
            other => Err(unsupported(other, &format!("{MERGE_PATCH} or {APPLY_PATCH}"))),
        }
    })
}

pub(super) fn delete(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let (kind, name) = (incoming.kind(), incoming.name());
        let (force, dry_run) = (incoming.flag(&FORCE)?, incoming.flag(&DRY_RUN)?);
        let volumes = incoming.flag(&VOLUMES)?;
        let (images, version) = (incoming.flag(&IMAGES)?, incoming.number(&VERSION)?);
        let written = at_one_of(incoming.if_match()?, |revision| {
            let ask =
                Ask::Delete(Deletion { kind, name: name.clone(), force, revision, images, version, volumes });
            writing(rest, &mut incoming, dry_run, ask)
        });
        shown(written.await?)
    })
}

/// The spec of a migration in a request. It has the name or the uid of the VM.
#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewMigration")]
pub(super) struct Wish {
    #[serde(default)]
    vm: String,
    #[serde(default)]
    vm_name: String,
    #[serde(default)]
    to: Option<Name>,
    #[serde(default)]
    limits: dunlin_model::migration::MigrationLimits,
}

fn migration(body: &Value) -> Result<Move, Invalid> {
    let written: document::Written<Wish> = document::read(body)?;
    let Wish { vm, vm_name, to, limits } = written.spec;
    let vm = if vm.is_empty() { vm_name } else { vm };
    Ok(Move { name: written.metadata.name, vm, to, limits })
}

/// The name of the object in the path, as it is unique in the cluster. In the path, the name of a snapshot may follow that of its VM, and
/// the name of a volume that of its storage pool.
async fn name_in_cluster(rest: &Rest, incoming: &mut Incoming) -> Result<String, Refused> {
    let name = incoming.name();
    let kind = incoming.kind();
    if !(kind == Kind::Snapshot || kind.is_namespaced()) || !name.contains('/') {
        return Ok(name);
    }
    let call = incoming.call(&rest.node, CALL_DEADLINE)?;
    let found = reads::get(&rest.node, &call, (kind, &name), Consistency::Linearizable).await?;
    Ok(found.name().to_string())
}

/// Puts the name from the path into the body. Refuses a body that has another one.
fn named(body: &mut Value, name: &str) -> Result<(), Invalid> {
    let refuse = |problem: &str| Invalid::new("metadata", problem, "an object of fields");
    let fields =
        body.as_object_mut().ok_or_else(|| Invalid::new("body", "is not an object", "a JSON object"))?;
    let metadata = fields.entry("metadata").or_insert_with(|| json!({}));
    let metadata = metadata.as_object_mut().ok_or_else(|| refuse("is not an object"))?;
    match metadata.get("name").and_then(Value::as_str) {
        Some(said) if !name.is_empty() && said != name => {
            Err(Invalid::new("metadata.name", format!("{said:?} is not the name in the path"), name))
        }
        None if !name.is_empty() => {
            metadata.insert("name".to_owned(), name.into());
            Ok(())
        }
        _ => Ok(()),
    }
}

pub(super) fn consistency(incoming: &Incoming) -> Result<Consistency, Invalid> {
    match incoming.text(&CONSISTENCY).as_str() {
        "" | "linearizable" => Ok(Consistency::Linearizable),
        "stale" => Ok(Consistency::Stale),
        other => {
            Err(Invalid::new(CONSISTENCY.name, format!("{other:?} is not known"), "linearizable or stale"))
        }
    }
}

/// The answer with an object as it is now; without one if a repeated request finds that it was deleted since.
pub(super) fn shown(written: Written) -> Result<Response, Refused> {
    let Some(object) = written.0 else { return Ok(StatusCode::NO_CONTENT.into_response()) };
    Ok(tagged(answer(StatusCode::OK, &object), &object))
}

/// The answer with a new object, and where it is.
pub(super) fn made(written: Written, dry_run: bool) -> Result<Response, Refused> {
    let object = match written.0 {
        Some(object) if !dry_run => object,
        _ => return shown(written),
    };
    let mut response = tagged(answer(StatusCode::CREATED, &object), &object);
    let location = format!("{}/{}", place(object.kind()), object.name());
    if let Ok(location) = HeaderValue::try_from(location) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

fn tagged(mut response: Response, object: &Object) -> Response {
    if let Ok(tag) = HeaderValue::try_from(etag(object)) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

fn etag(object: &Object) -> String {
    format!("\"{}\"", object.revision())
}
