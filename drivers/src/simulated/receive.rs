//! The destination of a simulated migration: waits for the right source and receives the guest. It never runs the guest by itself.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::migration::Endpoint;
use dunlin_model::observed::EndCause;
use dunlin_model::{Incarnation, VmId};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::record::{Record, State};
use super::table::{Entry, Host, failed};
use super::wire::{Frame, WIRE_VERSION};
use crate::DriverError;
use crate::error::DriverErrorKind;

/// A connection that sends nothing for this long is closed, so that it cannot block the source.
const HELLO_DEADLINE: Duration = Duration::from_secs(5);

/// Listens on a free port at `listen`, or on the port that this names.
pub(super) fn bind(host: &Host, listen: &str) -> Result<(TcpListener, SocketAddr), DriverError> {
    let refuse = |e: std::io::Error| {
        failed("start", DriverErrorKind::Refused, format!("cannot listen on {listen}: {e}"))
    };
    let address = listen.parse::<SocketAddr>().or_else(|_| listen.parse().map(|ip| SocketAddr::new(ip, 0)));
    let address = address.map_err(std::io::Error::other).map_err(refuse)?;
    let listener = std::net::TcpListener::bind(address).map_err(refuse)?;
    listener.set_nonblocking(true).map_err(refuse)?;
    let _runtime = host.runtime.enter();
    let listener = TcpListener::from_std(listener).map_err(refuse)?;
    let bound = listener.local_addr().map_err(refuse)?;
    Ok((listener, bound))
}

/// Starts a task that waits for the source.
pub(super) fn await_source(host: &Arc<Host>, entry: &mut Entry, listener: TcpListener, bound: SocketAddr) {
    let record = &entry.record;
    let disks = if record.disks.iter().any(|disk| !disk.shared) { bound.to_string() } else { String::new() };
    entry.endpoint =
        Some(Endpoint { memory: format!("tcp:{bound}"), disks, blank_disks: Default::default() });
    entry.task = Some(host.spawn(receive(Arc::clone(host), record.vm, record.incarnation, listener)));
}

async fn receive(host: Arc<Host>, vm: VmId, incarnation: Incarnation, listener: TcpListener) {
    let mut stream = loop {
        let Ok((mut stream, peer)) = listener.accept().await else { continue };
        match timeout(HELLO_DEADLINE, Frame::read(&mut stream)).await {
            Ok(Ok(hello)) if is_expected(&host, vm, &hello) => break stream,
            refused => tracing::warn!(%vm, %peer, ?refused, "not the source of this guest"),
        }
    };
    drop(listener);
    let arrived = take(&host, vm, &mut stream).await;
    let ended = host.change(vm, "start", |record, now| {
        if record.incarnation != incarnation || !matches!(record.state, State::Incoming { .. }) {
            return Err(failed("start", DriverErrorKind::Refused, "the guest is no longer expected"));
        }
        match arrived {
            Ok((memory, powering_off)) => {
                record.memory = memory;
                record.power_off_at_ms = powering_off.then_some(now);
                record.state = State::Arrived;
            }
            Err(why) => record.end(now, EndCause::Died, &format!("the migration stream failed: {why}")),
        }
        Ok(())
    });
    if let Err(error) = ended {
        tracing::warn!(%vm, %error, "could not store the result of a migration");
    }
}

/// Whether this is the expected source. If so, the record says that receiving has begun before any more is read.
fn is_expected(host: &Host, vm: VmId, hello: &Frame) -> bool {
    let expected = |record: &Record| match hello {
        Frame::Hello { version, vm, incarnation, mem_mib, shown } => {
            let peer = if let State::Incoming { peer, .. } = &record.state { peer.as_ref() } else { None };
            *version == WIRE_VERSION
                && shown.as_ref() == peer
                && *vm == record.vm
                && *incarnation < record.incarnation
                && *mem_mib == record.mem_mib
        }
        _ => false,
    };
    let noted = host.change(vm, "start", |record, _| {
        let is_expected = expected(record);
        if let State::Incoming { receiving, .. } = &mut record.state {
            *receiving = is_expected;
        }
        Ok(is_expected)
    });
    noted.is_ok_and(|(is_expected, _)| is_expected)
}

async fn take(host: &Host, vm: VmId, stream: &mut TcpStream) -> Result<(super::Memory, bool), String> {
    loop {
        match Frame::read(stream).await.map_err(|e| e.to_string())? {
            Frame::Switch { memory, powering_off } => {
                host.fault(vm, "arrive").map_err(|e| e.message)?;
                return Ok((memory, powering_off));
            }
            Frame::Progress { .. } => {}
            Frame::Hello { .. } => return Err("a second hello".to_owned()),
        }
    }
}
