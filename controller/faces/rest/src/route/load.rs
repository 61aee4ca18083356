//! Routes for the load of VMs, hosts and storage pools.

use axum::http::Method;
use dunlin_model::Kind;
use dunlin_model::load::{LoadHistory, Loads};

use super::{Answers, Route, Takes, act, noun, object_path, schema};
use crate::load;
use crate::param::{BY, LABEL_SELECTOR, NAMES, SPAN, TOP};

pub(super) fn of_kind(kind: Kind) -> [Route; 2] {
    let noun = noun(kind);
    [
        act(
            (Method::GET, &format!("/v1/load/{}", kind.facts().path)),
            Some(kind),
            (&format!("list_{noun}_load"), &format!("List the current load of every {noun}, highest first")),
            &[&NAMES, &LABEL_SELECTOR, &BY, &TOP],
            (Takes::Nothing, Answers::Json(schema::<Loads>)),
            load::list,
        ),
        act(
            (Method::GET, &format!("{}/load", object_path(kind))),
            Some(kind),
            (&format!("get_{noun}_load_history"), &format!("Get the load history of one {noun}")),
            &[&SPAN],
            (Takes::Nothing, Answers::Json(schema::<LoadHistory>)),
            load::history,
        ),
    ]
}
