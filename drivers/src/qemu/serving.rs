//! Serves a block node of a running guest over NBD, to the driver only.
//!
//! If one of QEMU's I/O threads serves a disk, it must not serve the export too: when the client of such an export disconnects, QEMU
//! 7.2 aborts, and the guest with it (`nbd_blockdev_client_closed` in its blockdev-nbd.c). So the export is created while vCPUs are
//! stopped, when all I/O threads have released their disks, and then keeps the disk from its thread (`fixed-iothread`). From then on
//! the guest uses the disk without its I/O thread, which is slower, until vCPUs are stopped once more after the end of the export.

use std::io;
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use serde_json::{Value, json};

use super::fault::Fault;
use super::owner::Owner;

/// Name of the socket, which exists only until the connection is made.
const SOCKET: &str = "disk.sock";

impl Owner {
    /// Serves a block node and returns the connection. `export` has the options of `block-export-add` that differ
    /// between callers. An earlier export ends.
    pub(super) async fn serve(&mut self, mut export: Value) -> Result<UnixStream, Fault> {
        self.stop_serving().await;
        let anchor = self.dir.anchor()?;
        let connected = connect(&self.dir.socket(SOCKET, &anchor));
        let failed = |source| Fault::File { verb: "cannot listen on", path: self.dir.file(SOCKET), source };
        let (listener, stream) = connected.map_err(failed)?;
        self.served = Some(stream.try_clone().map_err(failed)?);
        self.qmp.give("disk", listener.into()).await?;
        let server = json!({ "addr": { "type": "fd", "data": { "str": "disk" } }, "max-connections": 1 });
        self.qmp.run("nbd-server-start", server).await?;
        (export["type"], export["id"], export["name"]) = (json!("nbd"), json!("disk"), json!(""));
        (export["writable"], export["fixed-iothread"]) = (json!(false), json!(true));
        let were_halted = self.halt_threads().await?;
        let added = self.qmp.run("block-export-add", export).await;
        self.let_threads_go_on(were_halted).await?;
        added?;
        Ok(stream)
    }

    /// Ends the export, if there is one. QEMU 7.2 hangs for ever, and the guest with it, if the server is stopped while its client is still in
    /// the handshake: `nbd-server-stop` waits for the client, but does not run the loop that serves it. So the connection is closed first.
    pub(super) async fn stop_serving(&mut self) {
        if let Some(stream) = self.served.take() {
            // An error means that QEMU has closed it.
            let _ = stream.shutdown(Shutdown::Both);
            // QEMU's main loop has seen the end of the connection by the time that it answers.
            let _ = self.qmp.run("query-block-exports", json!({})).await;
        }
        // An error means that there was no export.
        let _ = self.qmp.run("nbd-server-stop", json!({})).await;
    }

    /// Has QEMU's I/O threads release their disks, which they do while vCPUs are stopped. Returns whether this has stopped the vCPUs.
    pub(super) async fn halt_threads(&mut self) -> Result<bool, Fault> {
        let threads = self.qmp.run("query-iothreads", json!({})).await?;
        let halts = self.running && threads.as_array().is_some_and(|all| !all.is_empty());
        if halts {
            self.qmp.run("stop", json!({})).await?;
            self.running = false;
        }
        Ok(halts)
    }

    /// Resumes the vCPUs if they were stopped for this. I/O threads then take back the disks that no export uses.
    pub(super) async fn let_threads_go_on(&mut self, were_halted: bool) -> Result<(), Fault> {
        if were_halted {
            self.qmp.run("cont", json!({})).await?;
            self.running = true;
            // Handle both events now, or they would be taken for a pause by somebody else.
            self.catch_up().await;
        }
        Ok(())
    }
}

/// Creates a socket and connects to it. The connection waits until QEMU accepts it. Nobody else can connect, since the path is removed.
fn connect(socket: &Path) -> io::Result<(UnixListener, UnixStream)> {
    let clear = || match std::fs::remove_file(socket) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    };
    clear()?;
    let listener = UnixListener::bind(socket)?;
    let stream = UnixStream::connect(socket)?;
    clear()?;
    Ok((listener, stream))
}
