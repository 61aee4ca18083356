//! Supports clients of older releases, which refuse a whole answer if they do not know a single value in it.
//!
//! A client sends its feature level with each call, and gets objects without anything that this level lacks. What it was not shown, it
//! cannot replace.

use dunlin_model::{ErrorCode, Fault, Level, Object};
use dunlin_proto::LEVEL_KEY;
use dunlin_service::calls::writes::{Applied, Ask, Patched};
use dunlin_service::calls::{Call, Node, reads as objects};
use tonic::Request;

/// The feature level of the command line of release 0.2, which does not send it.
const UNSAID: Level = Level(2);
/// How the user agent of that command line begins: it is the name of its gRPC library. Programs in other languages may send correlation ids
/// that look the same.
const UNSAID_AGENT: &str = "tonic/";
/// Length of the correlation ids of that command line: the first half of a random UUID.
const UNSAID_DIGITS: usize = 16;
/// The position of the UUID's version in these ids, and which version it is.
const UNSAID_VERSION: (usize, u8) = (12, b'4');

/// The feature level that the client reads.
pub(super) fn reads<T>(call: &Call, request: &Request<T>) -> Level {
    let text = |key: &str| request.metadata().get(key).and_then(|value| value.to_str().ok());
    let is_by_tonic = || text("user-agent").is_some_and(|agent| agent.starts_with(UNSAID_AGENT));
    match text(LEVEL_KEY).and_then(|said| said.parse().ok()) {
        // Another controller reads everything that its cluster has, and itself adapts the answer for its client.
        _ if call.forwarded => Level::NEWEST,
        Some(level) => Level(level),
        None if is_by_tonic() && is_unsaid(&call.caller.correlation) => UNSAID,
        None => Level::NEWEST,
    }
}

fn is_unsaid(correlation: &str) -> bool {
    let (at, version) = UNSAID_VERSION;
    let is_digit = |c: &u8| matches!(c, b'0'..=b'9' | b'a'..=b'f');
    let digits = correlation.as_bytes();
    digits.len() == UNSAID_DIGITS && digits[at] == version && digits.iter().all(is_digit)
}

/// The object without what the client cannot read. Refused if the client does not know the kind.
pub(super) fn readable(object: Object, level: Level) -> Result<Object, Fault> {
    let (kind, name) = (object.kind(), object.name().clone());
    object.at(level).ok_or_else(|| {
        let kind = kind.to_string().to_ascii_lowercase();
        unsupported(&format!("show {kind} {name}"))
    })
}

/// Refuses a patch or a document that would replace what its client was not shown, and so delete it unintentionally.
pub(super) fn refuse_unseen(node: &Node, call: &Call, level: Level, ask: &Ask) -> Result<(), Fault> {
    let (Ask::Patch(Patched { kind, name, patch, .. })
    | Ask::Apply(Applied { kind, name, document: patch, .. })) = ask
    else {
        return Ok(());
    };
    if level >= Level::NEWEST {
        return Ok(());
    }
    let seen = objects::seen(node, call, (*kind, name))?;
    match seen.and_then(|object| object.unseen(patch, level)) {
        Some(setting) => Err(unsupported(&format!("show all of spec.{setting}, and would lose some of it"))),
        None => Ok(()),
    }
}

fn unsupported(cannot: &str) -> Fault {
    let message = format!("this client has an older release, which cannot {cannot}: use a newer one");
    Fault::new(ErrorCode::Unsupported, message)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_service::caller::Caller;
    use dunlin_service::calls::{Arrived, CALL_DEADLINE, CallPlaces};

    use super::*;

    /// The level that a client sends counts. One that sends none reads everything, unless it is the command line of release 0.2.
    #[test]
    fn clients_read_what_they_say() {
        let ask = |agent: &'static str, said: Option<&'static str>, correlation: &str, forwarded| {
            let caller = Caller { correlation: correlation.to_owned(), ..Caller::nobody("a test") };
            let came = Arrived {
                caller: Arc::new(caller),
                client: None,
                timeout: None,
                forwarded,
                traceparent: None,
            };
            let call = Call::admit(&CallPlaces::default(), came, CALL_DEADLINE).unwrap();
            let mut request = Request::new(());
            request.metadata_mut().insert("user-agent", agent.parse().unwrap());
            if let Some(said) = said {
                request.metadata_mut().insert(LEVEL_KEY, said.parse().unwrap());
            }
            reads(&call, &request)
        };
        let check = |said, correlation: &str, forwarded, expect: Level| {
            assert_eq!(ask("tonic/0.14.9", said, correlation, forwarded), expect, "{said:?} {correlation}");
        };
        let old = "0f3c9a7be12d4c55";
        check(None, old, false, Level(2));
        check(None, old, true, Level::NEWEST);
        check(Some("3"), old, false, Level(3));
        check(Some("1"), "", false, Level::OLDEST);
        check(Some("x"), "", false, Level::NEWEST);
        for other in ["", "0f3c9a7b", "0f3c9a7be12d7c55", "0F3C9A7BE12D4C55", "my-own-deployment"] {
            check(None, other, false, Level::NEWEST);
        }
        assert_eq!(ask("grpc-go/1.76.0", None, old, false), Level::NEWEST, "any program may have such an id");
    }
}
