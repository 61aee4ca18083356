//! What all connections to one controller share.

use std::sync::Arc;

use dunlin_service::calls::Node;
use tokio::sync::Semaphore;

use crate::relay::Relays;

/// Connections at once, over all transports: twice as many as may wait for their login.
const CONNECTIONS_MAX: usize = 8_192;

#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) node: Arc<Node>,
    pub(crate) relays: Arc<Relays>,
    /// One permit for each connection.
    pub(crate) room: Arc<Semaphore>,
}

impl Server {
    pub(crate) fn new(node: &Arc<Node>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            relays: Relays::new(node),
            room: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        })
    }
}
