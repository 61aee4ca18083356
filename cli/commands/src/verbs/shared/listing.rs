//! `list` for every kind, and `list --watch`.

use dunlin_client::{Change, Listed, watch_request};
use dunlin_model::project::is_default;
use dunlin_model::selector::{FieldSelector, LabelSelector};
use dunlin_model::{ErrorCode, Kind, Name, Object, Revision, Timestamp};
use dunlin_proto::v1;

use crate::args::{Format, ListArgs};
use crate::failure::Failure;
use crate::output::table::{self, Columns};
use crate::output::terminal::sanitized;
use crate::output::{self, Surroundings};
use crate::verbs::Session;

/// Prints the objects. With `--watch` it then prints changes until it is interrupted or its output is closed.
pub(crate) async fn run(session: &Session, kind: Kind, args: &ListArgs) -> Result<(), Failure> {
    run_in_order(session, kind, args, None).await
}

/// The same in the order of a time, if one is given, and not of the names. A limit then leaves out the oldest.
pub(crate) async fn run_in_order(
    session: &Session,
    kind: Kind,
    args: &ListArgs,
    time_of: Option<fn(&Object) -> Timestamp>,
) -> Result<(), Failure> {
    let around = Surroundings { shows_labels: args.show_labels, ..surroundings(session, kind).await? };
    let ask = ask(kind, args)?;
    let time_of = time_of.filter(|_| args.sort.is_empty());
    let Listed { revision, objects: items, more } = match time_of {
        None => session.fleet.select(ask.clone()).await?,
        Some(time_of) => {
            let mut all = session.fleet.select(v1::ListRequest { limit: 0, ..ask.clone() }).await?;
            all.objects.retain(|object| time_of(object) >= args.since);
            newest(all, args.limit, time_of)
        }
    };
    let around = Surroundings { shows_project: needs_project(session, &items).await, ..around };
    // With `--watch`, JSON has one object per line from the start, so that a reader needs only one parser.
    if args.watch && session.format == Format::Json {
        items.iter().try_for_each(|item| output::line(&output::value_of(item).to_string()))?;
    } else {
        print(session, revision, &items, &around)?;
    }
    if !args.watch {
        if more {
            let which = if time_of.is_some() { "newest" } else { "first" };
            output::remark(&format!("only the {which} {} are shown", items.len()));
        }
        return Ok(());
    }
    let mut after = revision;
    loop {
        let request = v1::WatchRequest {
            label_selector: args.selector.clone(),
            field_selector: args.field_selector.clone(),
            ..watch_request(kind, after)
        };
        let mut watch = session.fleet.watch(request).await?;
        loop {
            let change = match watch.next().await {
                Ok(change) => change,
                Err(fault) if fault.code == ErrorCode::Compacted => break,
                Err(fault) => return Err(fault.into()),
            };
            show(session, &change, &around)?;
            if output::is_unread() {
                return Ok(());
            }
        }
        after = session.fleet.select(v1::ListRequest { limit: 1, ..ask.clone() }).await?.revision;
        output::remark("some changes may have been missed; watching continues from now");
    }
}

/// Whether a table needs a column for the project: projects are in use, and the caller sees more than one.
async fn needs_project(session: &Session, items: &[Object]) -> bool {
    let Some(owned) = items.iter().find(|item| item.project().is_some_and(|project| !is_default(project)))
    else {
        return false;
    };
    let (kind, (narrow, wide)) = (owned.kind(), columns(owned).heads());
    let has_project = match session.format {
        Format::Table => narrow.contains(&"PROJECT"),
        Format::Wide => narrow.contains(&"PROJECT") || wide.contains(&"PROJECT"),
        Format::Json | Format::Yaml => true,
    };
    if has_project || matches!(kind, Kind::Project | Kind::Binding) || session.fleet.project().is_some() {
        return false;
    }
    let own = owned.project().map(Name::as_str);
    let account =
        session.fleet.access(async |mut client| client.show_account(v1::ShowAccountRequest {}).await);
    let is_wider = |right: &v1::Right| right.kind() == kind.into() && right.project.as_deref() != own;
    account.await.is_ok_and(|account| account.rights.iter().any(is_wider))
}

/// The newest `limit` objects, or all for 0, the oldest first.
fn newest(mut all: Listed, limit: u32, time_of: fn(&Object) -> Timestamp) -> Listed {
    all.objects.sort_by_key(time_of);
    let surplus = if limit == 0 { 0 } else { all.objects.len().saturating_sub(limit as usize) };
    all.objects.drain(..surplus);
    Listed { more: surplus > 0, ..all }
}

/// Makes a request from the arguments. Fails before anything is sent if a selector is not valid.
pub(crate) fn ask(kind: Kind, args: &ListArgs) -> Result<v1::ListRequest, Failure> {
    LabelSelector::parse(&args.selector)?;
    FieldSelector::parse(kind, &args.field_selector)?;
    let consistency = if args.stale { v1::Consistency::Stale } else { v1::Consistency::Linearizable };
    Ok(v1::ListRequest {
        kind: v1::Kind::from(kind).into(),
        consistency: consistency.into(),
        label_selector: args.selector.clone(),
        field_selector: args.field_selector.clone(),
        search: args.search.clone(),
        sort: args.sort.clone(),
        limit: args.limit,
        ..v1::ListRequest::default()
    })
}

/// What a table of this kind needs besides its objects. Without the right to see hosts, their names are missing.
pub(crate) async fn surroundings(session: &Session, kind: Kind) -> Result<Surroundings, Failure> {
    let mut around = Surroundings::at_this_moment();
    if kind == Kind::Migration && matches!(session.format, Format::Table | Format::Wide) {
        let hosts = match session.fleet.list(Kind::Host, true).await {
            Err(fault) if fault.code == ErrorCode::Forbidden => Vec::new(),
            listed => listed?.objects,
        };
        around.hosts = hosts.iter().map(|host| (host.uid(), host.name().to_string())).collect();
    }
    Ok(around)
}

macro_rules! columns {
    ($(
        $(#[$doc:meta])* $way:ident $kind:ident $id:ident $object:path [$($name:ident)*] $facts:expr;
    )*) => {
        /// The table columns of an object.
        fn columns(object: &Object) -> &dyn Columns {
            match object { $(Object::$kind(object) => object,)* }
        }
    };
}

dunlin_model::kinds!(columns);

/// Prints objects of one kind.
pub(crate) fn print(
    session: &Session,
    revision: Revision,
    items: &[Object],
    around: &Surroundings,
) -> Result<(), Failure> {
    output::list(session.format, revision, items, columns, around)
}

fn show(session: &Session, change: &Change, around: &Surroundings) -> Result<(), Failure> {
    match session.format {
        Format::Json => output::line(&output::marked(&change.object, change.deleted).to_string()),
        Format::Yaml => output::value(Format::Yaml, &output::marked(&change.object, change.deleted)),
        Format::Table | Format::Wide => {
            let now = Surroundings { now: Surroundings::at_this_moment().now, ..around.clone() };
            let cells =
                table::row(&change.object, columns(&change.object), session.format == Format::Wide, &now)
                    .join("  ");
            let mark = if change.deleted { "  (deleted)" } else { "" };
            output::line(&(sanitized(&cells) + mark))
        }
    }
}
