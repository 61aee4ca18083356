//! Loads, and their history.

use axum::http::StatusCode;
use dunlin_model::load::{LoadQuery, Loads};
use dunlin_service::calls::{CALL_DEADLINE, Question, load_history};

use super::incoming::Incoming;
use super::param::{BY, LABEL_SELECTOR, NAMES, SPAN, TOP};
use super::questions::answer;
use super::{Rest, Served, json};

pub(super) fn list(rest: &Rest, incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let names = incoming.text(&NAMES);
        let query = LoadQuery {
            kind: incoming.kind(),
            names: names
                .split(',')
                .map(str::trim)
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
                .collect(),
            label_selector: incoming.text(&LABEL_SELECTOR),
            by: incoming.text(&BY),
            limit: incoming.number(&TOP)?.unwrap_or(0),
        };
        Ok(json(StatusCode::OK, &answer::<Loads>(rest, incoming, Question::ListLoad(query)).await?))
    })
}

pub(super) fn history(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let (span_s, call) =
            (incoming.number(&SPAN)?.unwrap_or(0), incoming.call(&rest.node, CALL_DEADLINE)?);
        let history =
            load_history::get(&rest.node, &call, (incoming.kind(), &incoming.name()), span_s).await?;
        Ok(json(StatusCode::OK, &history))
    })
}
