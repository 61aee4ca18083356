//! Reads from the headers of a request who calls and how long the client waits, in the same way for every protocol.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{Extensions, HeaderMap};
use tonic::transport::server::TcpConnectInfo;

use dunlin_service::caller::{Caller, FORWARDED};
use dunlin_service::calls::{Arrived, Node, callers};

/// Header of a client's trace (W3C Trace Context).
pub const TRACEPARENT: &str = "traceparent";
/// Header of the time that a client waits (gRPC over HTTP/2, "Requests").
const TIMEOUT: &str = "grpc-timeout";
/// Header in which reverse proxies list the addresses that a request came from.
const FORWARDED_FOR: &str = "x-forwarded-for";

/// The client of a request that has that header.
#[derive(Clone, Copy)]
struct ForwardedClient(IpAddr);

/// The caller of a request, as `authenticate` has found out; an unknown one if it was not asked.
pub fn caller(extensions: &Extensions) -> Arc<Caller> {
    let known = extensions.get::<Arc<Caller>>().cloned();
    known.unwrap_or_else(|| Arc::new(Caller::nobody("the caller is not known")))
}

/// What the headers of a request say about the call.
pub fn arrived(headers: &HeaderMap, extensions: &Extensions) -> Arrived {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    Arrived {
        caller: caller(extensions),
        client: client(extensions),
        timeout: text(TIMEOUT).and_then(timeout),
        forwarded: headers.contains_key(FORWARDED),
        traceparent: text(TRACEPARENT).map(str::to_owned),
    }
}

/// The address that a request comes from; none on the local socket.
pub(super) fn client(extensions: &Extensions) -> Option<IpAddr> {
    let forwarded = extensions.get::<ForwardedClient>().map(|client| client.0);
    forwarded.or_else(|| Some(extensions.get::<TcpConnectInfo>()?.remote_addr?.ip()))
}

/// Makes [`client`] return the address that a trusted proxy has passed on.
pub(super) fn resolve_proxy(node: &Node, request: &mut Request) {
    let lines = request.headers().get_all(FORWARDED_FOR).iter();
    let list = lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect::<Vec<_>>().join(",");
    if let Some(peer) = client(request.extensions()).filter(|_| !list.is_empty()) {
        request.extensions_mut().insert(ForwardedClient(callers::forwarded_client(node, peer, &list)));
    }
}

/// Reads a timeout: up to eight digits and a unit.
fn timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 {
        return None;
    }
    let amount: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(amount * 3600),
        "M" => Duration::from_secs(amount * 60),
        "S" => Duration::from_secs(amount),
        "m" => Duration::from_millis(amount),
        "u" => Duration::from_micros(amount),
        "n" => Duration::from_nanos(amount),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A timeout is read in every unit. One that cannot be read counts as not given.
    #[test]
    fn timeouts_are_read() {
        let check = |text: &str, expect_ms: Option<u64>| {
            assert_eq!(timeout(text), expect_ms.map(Duration::from_millis), "{text}");
        };
        check("2S", Some(2000));
        check("150m", Some(150));
        check("3000u", Some(3));
        check("1H", Some(3_600_000));
        for wrong in ["", "S", "x", "123456789S", "5d", "é"] {
            check(wrong, None);
        }
    }
}
