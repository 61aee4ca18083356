//! The protocols in which a controller is reached, on one port: gRPC, REST, the sessions of agents, and the files of the portal.
//!
//! ```text
//!  connection --> front: who calls --> grpc | rest | session | libvirt --> dunlin-service
//! ```
//! A face turns its protocol into calls of the service, and their results into answers. It decides nothing, and knows no other face. gRPC,
//! REST and the port are crates of their own, so that a change to one compiles neither of the others.

use std::sync::Arc;

use axum::Router;

use dunlin_rest as rest;
use dunlin_service::calls::Node;
use dunlin_session::Gate;
pub use {dunlin_front as front, dunlin_grpc as grpc, dunlin_libvirt as libvirt};

/// All services of a controller, for one port.
pub fn router(node: &Arc<Node>, libvirt: &libvirt::Face) -> Router {
    let grpc =
        grpc::services(node).add_service(Gate::service(Arc::clone(node))).add_service(libvirt.tunnel());
    let grpc = grpc.prepare().into_axum_router().layer(axum::middleware::from_fn(grpc::refuse_excess));
    let router = rest::fallback(grpc.merge(rest::router(node)));
    let router = router.layer(axum::middleware::from_fn(dunlin_portal::serve));
    // Added after them, so that it is in front of all of them.
    let router = router.layer(axum::middleware::from_fn_with_state(Arc::clone(node), front::authenticate));
    router.layer(axum::middleware::from_fn(front::discard_unread))
}
