//! Applies documents, several of them in each call. Reads the stored objects first, and uploads the data of images.
//!
//! The leader merges the documents. This module prints nothing but the progress of images.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use dunlin_client::{Fleet, idempotency_key};
use dunlin_model::image::{Image, ImageSpec};
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Name, Object, merge};
use dunlin_proto::v1::apply_outcome::Choice;
use dunlin_proto::{is_unknown_call, read, v1};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tonic::Response;

use super::files::Document;
use crate::cloud_init;
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::verbs::shared::document::within;
use crate::verbs::shared::objects::in_pool;
use crate::verbs::{Session, image};

/// Most documents in one call. A controller needs some milliseconds to merge them, and blocks a thread meanwhile.
const TOGETHER: usize = 64;
/// Largest size of the documents in one call, bytes: half of what a controller accepts. Larger ones are sent one by one.
const TOGETHER_BYTES_MAX: usize = 2 << 20;
/// Calls at the same time: while the changes of one are written to the log, others are merged.
const AT_ONCE: usize = 4;
/// If there are at least this many documents of a kind, all objects of that kind are listed once, which is cheaper than reading each of
/// them.
const LISTED_FROM: usize = 32;

/// How documents are merged with the stored objects.
#[derive(Clone, Copy)]
pub(super) struct How<'a> {
    /// The field manager that owns their fields afterwards.
    pub(super) manager: &'a str,
    /// Whether fields of other field managers are taken over.
    pub(super) force: bool,
    pub(super) dry_run: bool,
}

/// An object before and after it was applied.
pub(super) type Applied = (Option<Object>, Object);

/// Data about objects before they are applied.
#[derive(Default)]
struct Known {
    /// The stored objects of the kind, by the names that documents use and [`alias_project`]. None if each is read separately.
    stored: Option<BTreeMap<(String, Option<Name>), Object>>,
    /// Names of objects that earlier documents would have created if this were no dry run.
    promised: RefCell<BTreeSet<String>>,
}

/// A document that is about to be sent.
struct Asked {
    before: Option<Object>,
    value: Value,
    request: v1::ApplyRequest,
}

/// Applies documents, and calls `tell` with each result in their order. Documents of one kind are sent together, because those of the next
/// kind may need them, but images one by one because of their data. Ends with the first error that `tell` returns; see [`in_turn`].
pub(super) async fn each(
    session: &Session,
    documents: &[Document],
    how: How<'_>,
    mut tell: impl FnMut(usize, Result<Applied, Failure>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (mut known, mut told) = (Known::default(), 0);
    for alike in documents.chunk_by(|one, other| one.kind == other.kind) {
        let kind = alike[0].kind;
        known.stored = None;
        if alike.len() >= LISTED_FROM {
            let stored = session.fleet.list(kind, false).await?.objects.into_iter();
            known.stored =
                Some(stored.map(|object| ((path(&object), alias_project(&object)), object)).collect());
        }
        let (count, at_once) = if kind == Kind::Image { (1, 1) } else { (TOGETHER, AT_ONCE) };
        let under_way = alike.chunks(count).map(|some| together(session, some, how, &known));
        in_turn(under_way, at_once, |outcomes| {
            let mut end = Ok(());
            for outcome in outcomes {
                end = end.and(tell(told, outcome));
                told += 1;
            }
            end
        })
        .await?;
    }
    Ok(())
}

/// The name of an object as in [`Document::path`].
fn path(object: &Object) -> String {
    match object {
        Object::Volume(volume) => format!("{}/{}", volume.spec.pool, volume.short_name()),
        _ => object.short_name().to_string(),
    }
}

/// The project that a document has to name to mean this object by its short name.
fn alias_project(object: &Object) -> Option<Name> {
    object.project().filter(|_| object.short_name() != object.name()).cloned()
}

/// The object that a document is about: that in its project, or else the one that has its name in the cluster.
async fn stored(fleet: &Fleet, document: &Document, known: &Known) -> Result<Option<Object>, Fault> {
    let (kind, path) = (document.kind, document.path());
    for project in document.project().map(Some).into_iter().chain([None]) {
        let found = match (&known.stored, project) {
            (Some(all), project) => Ok(all.get(&(path.clone(), project)).cloned()),
            (None, Some(project)) => in_pool(fleet.get_in(&project, kind, &path).await, &path).map(Some),
            (None, None) => in_pool(fleet.get(kind, &path).await, &path).map(Some),
        };
        if !matches!(found, Ok(None) | Err(Fault { code: ErrorCode::NotFound, .. })) {
            return found;
        }
    }
    Ok(None)
}

/// Runs several futures at once, and calls `tell` with each result in their order. After the first error that `tell` returns no further one
/// is started. Those that are already running will have an effect, so their results are awaited and passed to `tell` too.
pub(super) async fn in_turn<F: Future>(
    things: impl Iterator<Item = F>,
    at_once: usize,
    mut tell: impl FnMut(F::Output) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (mut end, ended) = (Ok(()), Cell::new(false));
    let mut settled = futures_util::stream::iter(things.take_while(|_| !ended.get())).buffered(at_once);
    while let Some(outcome) = settled.next().await {
        end = end.and(tell(outcome));
        ended.set(end.is_err());
    }
    end
}

/// Applies some documents in one call, and returns the result of each.
async fn together(
    session: &Session,
    documents: &[Document],
    how: How<'_>,
    known: &Known,
) -> Vec<Result<Applied, Failure>> {
    let mut asked = join_all(documents.iter().map(|document| ask(session, document, how, known))).await;
    let requests = asked.iter_mut().flatten().map(|asked| std::mem::take(&mut asked.request)).collect();
    let fleet = match documents {
        [document] if document.kind == Kind::Image => session.fleet.for_transfers(),
        _ if known.stored.is_some() => session.fleet.for_batches(),
        _ => session.fleet.clone(),
    };
    let mut answers = send(&fleet, requests).await.into_iter();
    let mut outcomes = Vec::new();
    for (document, asked) in documents.iter().zip(asked) {
        let asked = match asked {
            Ok(asked) => asked,
            Err(failure) => {
                outcomes.push(Err(failure));
                continue;
            }
        };
        let answer = answers.next().unwrap_or_else(|| Err(silent()));
        let answer = judged(&session.fleet, document, &asked, answer).await;
        outcomes.push(conclude(document, asked, answer, how.dry_run, &known.promised));
    }
    outcomes
}

/// The request for a document, with the stored object.
async fn ask(session: &Session, document: &Document, how: How<'_>, known: &Known) -> Result<Asked, Failure> {
    let before = stored(&session.fleet, document, known).await?;
    let value = match document.kind {
        Kind::Image => with_bytes(session, document, before.as_ref(), how.dry_run).await?,
        _ => {
            let mut value = document.value.clone();
            cloud_init::settle_document(&mut value).map_err(|e| within(&document.origin, e))?;
            value
        }
    };
    let request = v1::ApplyRequest {
        idempotency_key: idempotency_key(),
        kind: v1::Kind::from(document.kind).into(),
        name: document
            .project()
            .filter(|_| document.shares_name)
            .map_or_else(|| document.name.clone(), |project| format!("{project}/{}", document.name)),
        document: value.to_string(),
        field_manager: how.manager.to_owned(),
        force: how.force,
        dry_run: how.dry_run,
        revision: 0,
    };
    Ok(Asked { before, value, request })
}

/// Sends documents, and returns the answer to each.
async fn send(fleet: &Fleet, documents: Vec<v1::ApplyRequest>) -> Vec<Result<Object, Fault>> {
    if go_together(&documents)
        && let Some(answers) = send_at_once(fleet, &documents).await
    {
        return answers;
    }
    join_all(documents.iter().map(|document| send_alone(fleet, document))).await
}

/// Can they be sent in one call? It is not tried if they are too large, because the refusal would be in the audit log.
fn go_together(documents: &[v1::ApplyRequest]) -> bool {
    let bytes: usize = documents.iter().map(|asked| asked.document.len()).sum();
    documents.len() > 1 && bytes <= TOGETHER_BYTES_MAX
}

async fn send_alone(fleet: &Fleet, document: &v1::ApplyRequest) -> Result<Object, Fault> {
    fleet.object(async |mut client| client.apply(document.clone()).await).await
}

/// Sends all documents in one call. None if each needs a call of its own, because together they are too large or the controller is older.
/// Nothing is created twice then, because each document has its idempotency key.
async fn send_at_once(fleet: &Fleet, documents: &[v1::ApplyRequest]) -> Option<Vec<Result<Object, Fault>>> {
    let request = v1::ApplyManyRequest { documents: documents.to_vec() };
    let answer = fleet.call(async |mut client| match client.apply_many(request.clone()).await {
        Err(status) if is_unknown_call(&status) => Ok(Response::new(v1::ApplyManyResponse::default())),
        answer => answer,
    });
    match answer.await {
        Ok(answer) if answer.outcomes.len() == documents.len() => {
            let outcomes = answer.outcomes.into_iter().zip(documents);
            Some(join_all(outcomes.map(|(told, document)| settle(fleet, document, told))).await)
        }
        Ok(_) => None,
        Err(fault) if fault.code == ErrorCode::TooLarge => None,
        Err(fault) => Some(vec![Err(fault); documents.len()]),
    }
}

/// The result for one document. If a retry may help, the document is sent again by itself.
async fn settle(fleet: &Fleet, document: &v1::ApplyRequest, told: v1::ApplyOutcome) -> Result<Object, Fault> {
    match told.choice {
        Some(Choice::Object(object)) => Ok(Object::try_from(object)?),
        Some(Choice::Failure(failure)) => match Fault::from(failure) {
            fault if fault.code.retryable() => send_alone(fleet, document).await,
            fault => Err(fault),
        },
        Some(Choice::Reference(_)) => whole(fleet, document).await,
        None => Err(silent()),
    }
}

/// The resulting object, if the common answer had no room for it. After a dry run it cannot be read, so that is repeated for this document
/// alone.
async fn whole(fleet: &Fleet, document: &v1::ApplyRequest) -> Result<Object, Fault> {
    if document.dry_run {
        return send_alone(fleet, document).await;
    }
    fleet.get(read(document.kind, "kind")?, &document.name).await
}

fn silent() -> Fault {
    Fault::new(ErrorCode::Internal, "the controller sent no result for this object")
}

/// The answer to a document. An older controller reports new fields as unknown; the error is then about the feature level.
async fn judged(
    fleet: &Fleet,
    document: &Document,
    Asked { before, value, .. }: &Asked,
    answer: Result<Object, Fault>,
) -> Result<Object, Fault> {
    if let Err(Fault { code: ErrorCode::InvalidArgument, .. }) = &answer
        && let Ok(whole) = laid_over(document, before.as_ref(), value)
    {
        fleet.refuse_newer(whole.level()).await?;
    }
    answer
}

/// Converts the answer to the result for the object.
fn conclude(
    document: &Document,
    Asked { before, value, .. }: Asked,
    answer: Result<Object, Fault>,
    dry_run: bool,
    promised: &RefCell<BTreeSet<String>>,
) -> Result<Applied, Failure> {
    let lacks = |fault: &Fault| {
        let named =
            fault.details.object.as_ref().is_some_and(|object| promised.borrow().contains(&object.name));
        dry_run && named && fault.code == ErrorCode::NotFound
    };
    let after = match answer {
        Err(fault) if lacks(&fault) => laid_over(document, before.as_ref(), &value)?,
        settled => settled.map_err(|fault| {
            let message = format!("{}: {}", document.origin, fault.message);
            Fault { message, ..fault }
        })?,
    };
    // The caller may see an object of that name in a project that the document is not about.
    let before = before.filter(|before| after.uid().is_nil() || before.uid() == after.uid());
    if dry_run && before.is_none() && is_needed(document.kind) {
        promised.borrow_mut().insert(document.name.clone());
    }
    Ok((before, after))
}

/// Can other objects in the same files refer to objects of this kind?
pub(super) fn is_needed(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Image | Kind::Pool | Kind::Volume | Kind::Network | Kind::SecurityGroup | Kind::DeviceClass
    )
}

/// The object after a dry run, calculated here because it refers to an object that would only be created. The cluster refuses such
/// references.
fn laid_over(document: &Document, before: Option<&Object>, value: &Value) -> Result<Object, Invalid> {
    let mut whole = before.map_or_else(|| json!({}), Object::intent);
    let said = json!({"metadata": {"labels": value.pointer("/metadata/labels")}, "spec": value.get("spec")});
    merge::overlay(&mut whole, &said, &merge::Fields::new());
    if whole["metadata"]["labels"].is_null() {
        whole["metadata"] = json!({});
    }
    whole["metadata"]["name"] = document.name.as_str().into();
    dunlin_model::document::object(document.kind, &whole).map_err(|e| within(&document.origin, e))
}

/// The document of an image. If it names a file or URL, the data is uploaded and its hash added. It stays unchanged if it contains a hash,
/// or if the stored image was made from the same URL.
async fn with_bytes(
    session: &Session,
    document: &Document,
    before: Option<&Object>,
    dry_run: bool,
) -> Result<Value, Failure> {
    let mut value = document.value.clone();
    let text =
        |name: &str| value.pointer(&format!("/spec/{name}")).and_then(Value::as_str).map(str::to_owned);
    let (Some(source), None) = (text("source"), text("sha256")) else { return Ok(value) };
    refuse_pool(&value).map_err(|e| within(&document.origin, e))?;
    if let Some(Object::Image(Image { spec, .. })) = before
        && image::is_url(&source)
        && spec.source == source
    {
        // The values from the first time are added again, because `apply` removes fields that are missing in the document.
        let mut whole = json!({ "spec": spec });
        merge::patch(&mut whole, &json!({ "spec": value["spec"] }));
        value["spec"] = whole["spec"].take();
        return Ok(value);
    }
    let project = text("project")
        .map(|project| project.parse())
        .transpose()
        .map_err(|e| within(&document.origin, e))?;
    image::refuse_project(session, project.as_ref()).await?;
    let arch = text("arch").map(|arch| arch.parse()).transpose().map_err(|e| within(&document.origin, e))?;
    let format = text("format");
    let mut progress = Progress::new(&format!("image {}", document.name));
    let file = document.folder.join(&source);
    let spec = if dry_run {
        image::examine(&source, &file, format.as_deref(), &mut progress).await?
    } else {
        image::store(session, &source, &file, format.as_deref(), &mut progress).await?
    };
    drop(progress);
    value["spec"] =
        serde_json::to_value(ImageSpec { project, arch, ..spec }).expect("specs have string keys");
    Ok(value)
}

/// Refuses a storage pool for an image whose data is uploaded, because the controllers keep these.
fn refuse_pool(value: &Value) -> Result<(), Invalid> {
    if value.pointer("/spec/pool").is_none_or(Value::is_null) {
        return Ok(());
    }
    let allowed = "none; `dunlin image import NAME SOURCE --pool POOL` imports an image into a storage pool";
    Err(Invalid::new(
        "spec.pool",
        "an image created from a file or URL is stored on the controllers",
        allowed,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A requested pool is refused, and not ignored.
    #[test]
    fn a_file_becomes_no_image_in_a_pool() {
        let refused = |spec: Value| refuse_pool(&json!({"spec": spec})).map_err(|e| e.field).err();
        assert_eq!(refused(json!({"source": "disk.img"})), None);
        assert_eq!(refused(json!({"source": "disk.img", "pool": null})), None);
        assert_eq!(refused(json!({"source": "disk.img", "pool": "nas"})).as_deref(), Some("spec.pool"));
    }

    /// Several documents are sent in one call, but not more than a controller accepts.
    #[test]
    fn large_documents_go_alone() {
        let check = |count: usize, bytes: usize, expect: bool| {
            let document = v1::ApplyRequest { document: "x".repeat(bytes), ..v1::ApplyRequest::default() };
            assert_eq!(go_together(&vec![document; count]), expect, "{count} of {bytes} bytes");
        };
        check(1, 10, false);
        check(TOGETHER, 2 << 10, true);
        check(TOGETHER, 64 << 10, false);
    }

    /// After an error nothing further is started, but the results of what was running are reported.
    #[tokio::test]
    async fn what_was_begun_is_told() {
        let begun = Cell::new(0);
        let things = (0..9).map(|number| {
            let begun = &begun;
            async move {
                begun.set(begun.get() + 1);
                tokio::task::yield_now().await;
                number
            }
        });
        let mut told = Vec::new();
        let end = in_turn(things, 3, |number| {
            told.push(number);
            if number % 2 == 1 { Err(Failure::Local(format!("{number} is odd"))) } else { Ok(()) }
        });
        assert_eq!(end.await.unwrap_err().to_string(), "1 is odd");
        assert_eq!((told, begun.get()), (vec![0, 1, 2, 3], 4));
    }
}
