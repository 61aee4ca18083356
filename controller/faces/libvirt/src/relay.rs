//! Relays displays to viewers, which connect to whatever address and port the XML of a domain names.
//!
//! A port belongs to one VM and one user, and admits only the address from which that user has read the XML.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_model::console::ConsoleMode;
use dunlin_model::vm::Vm;
use dunlin_model::{Fault, VmId};
use dunlin_service::caller::Caller;
use dunlin_service::calls::consoles::{self, ConsoleRequest};
use dunlin_service::calls::inventory::Inventory;
use dunlin_service::calls::{CALL_DEADLINE, Call, Node};
use futures_util::StreamExt as _;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout};
use tokio_util::io::ReaderStream;
use tokio_util::sync::CancellationToken;

use crate::outbox::Outbox;

/// How long a port stays open after the last connection that was told of it: time to start a viewer after `virsh vncdisplay`.
const LINGER: Duration = Duration::from_secs(60);
/// How often it is checked whether a port is still needed.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Whom a port is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Viewer {
    pub(crate) vm: VmId,
    pub(crate) user: String,
    pub(crate) address: IpAddr,
    /// The address of this controller that the client has dialled.
    pub(crate) dialled: IpAddr,
}

#[derive(Debug)]
struct Relay {
    port: u16,
    /// The last caller that was told of the port. Displays are opened with its rights.
    caller: Arc<Caller>,
    connections: Vec<Outbox>,
    needed_at: Instant,
}

#[derive(Debug)]
pub(crate) struct Relays {
    node: Arc<Node>,
    open: Mutex<BTreeMap<Viewer, Relay>>,
}

impl Relays {
    pub(crate) fn new(node: &Arc<Node>) -> Arc<Self> {
        Arc::new(Self { node: Arc::clone(node), open: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Viewer, Relay>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The port for a viewer. None if no port of the configured range is free.
    pub(crate) fn port(
        self: &Arc<Self>,
        viewer: &Viewer,
        caller: &Arc<Caller>,
        connection: &Outbox,
    ) -> Option<u16> {
        let mut open = self.lock();
        let (port, mut connections) = match open.remove(viewer) {
            Some(relay) => (relay.port, relay.connections),
            None => {
                let taken: BTreeSet<u16> = open.values().map(|relay| relay.port).collect();
                let mut free = self
                    .node
                    .config
                    .libvirt
                    .display_ports
                    .iter()
                    .flatten()
                    .filter(|port| !taken.contains(port));
                let (port, listener) =
                    free.find_map(|port| Some((port, listen(SocketAddr::new(viewer.dialled, port)).ok()?)))?;
                tokio::spawn(
                    self.node
                        .closing
                        .clone()
                        .run_until_cancelled_owned(Arc::clone(self).serve(viewer.clone(), listener)),
                );
                (port, Vec::new())
            }
        };
        connections.retain(|other| !other.is_closed() && !other.is_same(connection));
        connections.push(connection.clone());
        open.insert(
            viewer.clone(),
            Relay { port, caller: Arc::clone(caller), connections, needed_at: Instant::now() },
        );
        Some(port)
    }

    async fn serve(self: Arc<Self>, viewer: Viewer, listener: TcpListener) {
        loop {
            let accepted = timeout(CHECK_INTERVAL, listener.accept()).await;
            let Some(caller) = self.keep(&viewer) else { return };
            match accepted {
                Ok(Ok((stream, from))) if from.ip() == viewer.address && stream.set_nodelay(true).is_ok() => {
                    let mut call = Call::on_behalf_of(caller, CALL_DEADLINE);
                    call.client = Some(viewer.address);
                    if let Err(fault) = connect(&self.node, &call, viewer.vm, stream).await {
                        tracing::debug!(vm = %viewer.vm, why = fault.message, "could not relay a display");
                    }
                }
                // Most likely there are no file descriptors left.
                Ok(Err(_)) => tokio::time::sleep(CHECK_INTERVAL).await,
                Ok(Ok(_)) | Err(_) => {}
            }
        }
    }

    /// The caller of a port that is still needed. Any other is forgotten.
    fn keep(&self, viewer: &Viewer) -> Option<Arc<Caller>> {
        let mut open = self.lock();
        let relay = open.get_mut(viewer)?;
        let runs =
            |inventory: Inventory| inventory.get::<Vm>(viewer.vm.0).is_some_and(|vm| vm.status.id.is_some());
        if !relay.connections.iter().all(Outbox::is_closed)
            && Inventory::read(&self.node, &relay.caller).is_ok_and(runs)
        {
            relay.needed_at = Instant::now();
        }
        if relay.needed_at.elapsed() < LINGER {
            return Some(Arc::clone(&relay.caller));
        }
        open.remove(viewer);
        None
    }
}

fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Opens the display of a VM, and leaves a task that copies both ways until either side closes.
pub(crate) async fn connect(
    node: &Arc<Node>,
    call: &Call,
    vm: VmId,
    viewer: impl AsyncRead + AsyncWrite + Send + 'static,
) -> Result<(), Fault> {
    let ((input, mut output), left) = (tokio::io::split(viewer), CancellationToken::new());
    let leaving = left.clone().drop_guard();
    let input = futures_util::stream::unfold(
        (ReaderStream::new(input), leaving),
        |(mut input, leaving)| async move { Some((input.next().await?.ok()?.to_vec(), (input, leaving))) },
    );
    let request = ConsoleRequest { vm: vm.to_string(), mode: ConsoleMode::Display, places: Vec::new() };
    let mut parts = consoles::open(node, call, request, input.boxed()).await?;
    tokio::spawn(left.run_until_cancelled_owned(async move {
        while let Some(Ok(part)) = parts.next().await {
            output.write_all(&part.data).await?;
        }
        output.shutdown().await
    }));
    Ok(())
}
