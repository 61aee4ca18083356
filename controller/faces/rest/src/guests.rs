//! Questions to running guests.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use dunlin_model::guest::{AgentCommand, GuestAnswer, GuestQuestion, KeyPress, MemoryRange, Program, Ran};
use dunlin_model::{ErrorCode, Fault};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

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

/// A command of qemu-guest-agent.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AgentCommandRequest {
    /// Its name, such as `guest-get-time`.
    name: String,
    /// Its arguments.
    #[serde(default)]
    arguments: Map<String, Value>,
}

/// The result of such a command.
#[derive(Serialize, JsonSchema)]
pub(super) struct AgentCommandResponse {
    /// What the guest agent has returned. Do not trust its texts.
    result: Value,
}

/// Keys to press together.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SendKeysRequest {
    /// Their names, as in `ctrl-alt-delete`.
    keys: String,
    /// How long they are held, up to 10000. 0: the hypervisor decides.
    #[serde(default)]
    hold_ms: u32,
}

/// The content of a guest's memory.
#[derive(Serialize, JsonSchema)]
pub(super) struct ReadMemoryResponse {
    /// The bytes, in base64.
    data: String,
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

pub(super) fn command(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let AgentCommandRequest { name, arguments } = incoming.body().await?;
        let question = GuestQuestion::Command(AgentCommand::new(&name, &arguments.into())?);
        let GuestAnswer::Returned(text) = ask(rest, &mut incoming, question).await? else {
            return Err(another());
        };
        let result = serde_json::from_str(&text).map_err(|_| another())?;
        Ok(json(StatusCode::OK, &AgentCommandResponse { result }))
    })
}

pub(super) fn send_keys(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let SendKeysRequest { keys, hold_ms } = incoming.body().await?;
        ask(rest, &mut incoming, GuestQuestion::Press(KeyPress::named(&keys, hold_ms)?)).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    })
}

pub(super) fn read_memory(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let range: MemoryRange = incoming.body().await?;
        range.validate()?;
        match ask(rest, &mut incoming, GuestQuestion::ReadMemory(range)).await? {
            GuestAnswer::Memory(bytes) => {
                Ok(json(StatusCode::OK, &ReadMemoryResponse { data: BASE64_STANDARD.encode(bytes) }))
            }
            _ => Err(another()),
        }
    })
}

pub(super) fn counters(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        match ask(rest, &mut incoming, GuestQuestion::Statistics).await? {
            GuestAnswer::Statistics(statistics) => Ok(json(StatusCode::OK, &statistics)),
            _ => Err(another()),
        }
    })
}
