//! Questions to running guests.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use dunlin_model::guest::{GuestAnswer, GuestQuestion, Program, Ran};
use dunlin_model::{ErrorCode, Fault};
use schemars::JsonSchema;
use serde::Serialize;

use super::incoming::Incoming;
use super::problem::Refused;
use super::{Rest, Served, json};
use dunlin_service::calls::guests::{self, patience};

/// Frozen file systems.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Frozen {
    /// Number of frozen file systems.
    file_systems: u32,
}

/// Thawed file systems.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Thawed {
    /// Whether they were frozen until now.
    stood_still: bool,
}

/// How a program in a guest ended.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Ran")]
pub(super) struct RanShown {
    /// Its exit status. If a signal ended it: 128 plus the number of the signal.
    status: u32,
    /// Its standard output. Bytes that are not UTF-8 are shown as U+FFFD.
    stdout: String,
    /// Its standard error, in the same way.
    stderr: String,
    /// Whether the output is incomplete: a guest agent keeps only the beginning of a long one.
    truncated: bool,
}

async fn ask(rest: &Rest, incoming: &mut Incoming, question: GuestQuestion) -> Result<GuestAnswer, Refused> {
    let call = incoming.call(&rest.node, patience(&question))?;
    let vm = incoming.name();
    Ok(guests::ask(&rest.node, &call, &vm, &question).await?)
}

fn another() -> Refused {
    Fault::new(ErrorCode::Internal, "the guest's response does not match the request").into()
}

pub(super) fn look(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        match ask(rest, &mut incoming, GuestQuestion::Look).await? {
            GuestAnswer::Facts(facts) => Ok(json(StatusCode::OK, &facts)),
            _ => Err(another()),
        }
    })
}

pub(super) fn ping(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        ask(rest, &mut incoming, GuestQuestion::Ping).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    })
}

pub(super) fn freeze(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        match ask(rest, &mut incoming, GuestQuestion::Freeze).await? {
            GuestAnswer::Frozen(file_systems) => Ok(json(StatusCode::OK, &Frozen { file_systems })),
            _ => Err(another()),
        }
    })
}

pub(super) fn thaw(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        match ask(rest, &mut incoming, GuestQuestion::Thaw).await? {
            GuestAnswer::Thawed(stood_still) => Ok(json(StatusCode::OK, &Thawed { stood_still })),
            _ => Err(another()),
        }
    })
}

pub(super) fn run(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let program: Program = incoming.body().await?;
        let Ran { status, stdout, stderr, truncated } =
            match ask(rest, &mut incoming, GuestQuestion::Run(program)).await? {
                GuestAnswer::Ran(ran) => ran,
                _ => return Err(another()),
            };
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        let shown = RanShown { status, stdout: text(stdout), stderr: text(stderr), truncated };
        Ok(json(StatusCode::OK, &shown))
    })
}

pub(super) fn screenshot(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let GuestAnswer::Picture(png) = ask(rest, &mut incoming, GuestQuestion::Screenshot).await? else {
            return Err(another());
        };
        let kind = [(header::CONTENT_TYPE, HeaderValue::from_static("image/png"))];
        let response: Response = (kind, png).into_response();
        Ok(response)
    })
}
