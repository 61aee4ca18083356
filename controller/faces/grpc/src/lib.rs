//! gRPC: serves the API in `proto/dunlin/v1`, and asks other controllers through the same API.
//!
//! ```text
//!  request --read--> types of the model --> service --> types of the model --write--> answer
//!  service --Question--> `Peers` --the same request, marked as passed on--> the controller that leads
//! ```
//! Decides nothing. An error becomes a status with its public code.

mod access;
mod advisor;
mod asking;
mod blobs;
mod console;
mod excess;
mod fleet;
mod identities;
mod imports;
mod monitor;
mod older;
mod operator;
mod others;
mod outcomes;
mod peers;
mod questions;
mod setup;
mod standard;
mod translate;
mod volumes;
mod words;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::{ErrorCode, Fault};
use futures_util::Stream;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

pub use excess::refuse_excess;
pub use identities::join_at;
pub use peers::Peers;

use dunlin_front as front;
use dunlin_service::calls::{Call, Node};

/// Largest message that is received or sent, bytes. Objects are far smaller; lists and image data are divided to fit.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn streamed<T>(parts: impl Stream<Item = Result<T, Status>> + Send + 'static) -> Response<Streamed<T>> {
    Response::new(Box::pin(parts))
}

/// All gRPC services, except that for agents.
pub fn services(node: &Arc<Node>) -> Routes {
    let node = || Arc::clone(node);
    Routes::new(fleet::service(node()))
        .add_service(advisor::service(node()))
        .add_service(operator::service(node()))
        .add_service(monitor::service(node()))
        .add_service(identities::service(node()))
        .add_service(setup::service(node()))
        .add_service(access::service(node()))
        .add_service(standard::health(node()))
        .add_service(standard::reflection().build_v1().expect("the descriptors were compiled"))
        .add_service(standard::reflection().build_v1alpha().expect("the descriptors were compiled"))
}

/// Admits a call, before anything else is done for it.
fn admit<T>(node: &Node, request: &Request<T>, most: Duration) -> Result<Call, Fault> {
    Call::admit(&node.calls, front::arrived(request.metadata().as_ref(), request.extensions()), most)
}

/// The error when the other side ends a stream before it has said what it wants.
fn cut_short(what: &str) -> Fault {
    Fault::new(ErrorCode::InvalidArgument, format!("the stream ended before {what}"))
}
