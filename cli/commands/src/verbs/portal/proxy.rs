//! Serves one local port, which belongs to one cluster for as long as the command runs.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use dunlin_model::ErrorCode;
use futures_util::future::BoxFuture;
use http_body_util::{Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderName, HeaderValue, LOCATION, SET_COOKIE,
};
use hyper::server::conn::http1::Builder;
use hyper::{HeaderMap, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use super::clusters::Clusters;
use super::guard::Verdict;
use super::upstream::Upstream;

/// Connections at once. A browser has six, and one for each console.
const CONNECTIONS_MAX: usize = 256;
/// Lists the contexts. With `?open=NAME` it leads to the port of that one. The command responds itself, so this needs no cluster.
const CONTEXTS_PATH: &str = "/portal/contexts";
/// The context that a page shows. It may be left from an earlier command that had the port for another one.
const SHOWN_HEADER: &str = "dunlin-context";

type Reply = Response<Either<Incoming, Full<Bytes>>>;

pub(super) struct Proxy {
    pub(super) clusters: Arc<Clusters>,
    /// Empty if the command has another identity or other controllers than a context.
    pub(super) context: String,
    pub(super) upstream: Upstream,
}

impl Proxy {
    /// Boxed, because a request may start the server of another cluster.
    pub(super) fn serve(self: Arc<Self>, listener: TcpListener) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move {
            let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
            while let Ok(permit) = Arc::clone(&room).acquire_owned().await {
                let (stream, _) = listener.accept().await?;
                let proxy = Arc::clone(&self);
                tokio::spawn(async move {
                    let _ = stream.set_nodelay(true);
                    let service = hyper::service::service_fn(|request| async {
                        Ok::<_, Infallible>(proxy.respond(request).await)
                    });
                    let connection = Builder::new()
                        .timer(TokioTimer::new())
                        .serve_connection(TokioIo::new(stream), service);
                    // Browsers drop connections all the time.
                    let _ = connection.with_upgrades().await;
                    drop(permit);
                });
            }
            Ok(())
        })
    }

    async fn respond(&self, request: Request<Incoming>) -> Reply {
        match self.clusters.guard.judge(request.uri().path(), request.headers()) {
            Verdict::Forward => self.route(request).await,
            Verdict::LogIn(cookie) => {
                reply(StatusCode::SEE_OTHER, &[(LOCATION, "/"), (SET_COOKIE, &cookie)], String::new())
            }
            Verdict::Refuse(why) if request.uri().path().starts_with("/v1/") => {
                problem(ErrorCode::Unauthenticated, why)
            }
            Verdict::Refuse(why) => {
                reply(StatusCode::FORBIDDEN, &[(CONTENT_TYPE, "text/plain")], why.to_owned())
            }
        }
    }

    async fn route(&self, request: Request<Incoming>) -> Reply {
        let (uri, headers) = (request.uri(), request.headers());
        if headers.get(SHOWN_HEADER).is_some_and(|shown| decoded(shown.as_bytes()) != self.context) {
            return problem(
                ErrorCode::WrongState,
                "this address now belongs to another cluster; reload the page",
            );
        }
        let is_page = headers.get("sec-fetch-mode").is_some_and(|mode| mode == "navigate");
        let result = match (uri.path(), uri.query().and_then(|query| query.strip_prefix("open="))) {
            (CONTEXTS_PATH, None) => {
                Ok(data(&json!({"current": self.context, "names": self.clusters.names})))
            }
            (CONTEXTS_PATH, Some(name)) => {
                let port = self.clusters.open(&decoded(name.as_bytes())).await;
                port.map(|port| way_to(port, headers, is_page))
            }
            _ => match self.upstream.forward(request).await {
                Ok(response) => Ok(response.map(Either::Left)),
                Err(error) => Err(format!("no controller can be reached: {error}")),
            },
        };
        result.unwrap_or_else(
            |why| if is_page { self.choice(&why) } else { problem(ErrorCode::Unavailable, &why) },
        )
    }

    /// Stands in for the portal, which comes from a controller, so that the other clusters are still a click away.
    fn choice(&self, why: &str) -> Reply {
        let link = |name: &String| {
            let encoded = utf8_percent_encode(name, NON_ALPHANUMERIC);
            format!("<li><a href=\"{CONTEXTS_PATH}?open={encoded}\">{}</a></li>", escaped(name))
        };
        let links = self.clusters.names.iter().map(link).collect::<Vec<_>>().concat();
        let page = format!(
            "<!doctype html><html lang=\"en\"><meta name=\"color-scheme\" content=\"light dark\"><title>Dunlin</title>\
             <main><h1>The cluster is not available</h1><p>{}</p><ul>{links}</ul></main></html>",
            escaped(why)
        );
        let headers =
            [(CONTENT_TYPE, "text/html; charset=utf-8"), (CONTENT_SECURITY_POLICY, "default-src 'none'")];
        reply(StatusCode::SERVICE_UNAVAILABLE, &headers, page)
    }
}

/// Keeps the browser's name for this machine, to which its cookie belongs.
fn way_to(port: u16, headers: &HeaderMap, is_page: bool) -> Reply {
    let host =
        headers.get(HOST).and_then(|host| host.to_str().ok()?.parse::<hyper::http::uri::Authority>().ok());
    let url = format!("http://{}:{port}/", host.as_ref().map_or("127.0.0.1", |host| host.host()));
    if is_page {
        reply(StatusCode::SEE_OTHER, &[(LOCATION, &url)], String::new())
    } else {
        data(&json!({"url": url}))
    }
}

fn decoded(text: &[u8]) -> String {
    percent_decode(text).decode_utf8_lossy().into_owned()
}

/// For the content of an element, not for an attribute.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

fn data(body: &Value) -> Reply {
    reply(
        StatusCode::OK,
        &[(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")],
        body.to_string(),
    )
}

/// An error as the API has them, so that the portal can show it.
fn problem(code: ErrorCode, detail: &str) -> Reply {
    let status = StatusCode::from_u16(code.http()).unwrap_or(StatusCode::BAD_GATEWAY);
    let body = json!({"status": code.http(), "code": code, "detail": detail, "retryable": code.retryable()});
    reply(status, &[(CONTENT_TYPE, "application/problem+json")], body.to_string())
}

fn reply(status: StatusCode, headers: &[(HeaderName, &str)], body: String) -> Reply {
    let mut response = Response::new(Either::Right(Full::from(body)));
    *response.status_mut() = status;
    let headers =
        headers.iter().filter_map(|(name, value)| Some((name.clone(), HeaderValue::from_str(value).ok()?)));
    response.headers_mut().extend(headers);
    response
}
