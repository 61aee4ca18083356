//! `vm display`: forwards a local port to the display of a VM, and starts a viewer on it.

use std::io::ErrorKind;
use std::net::SocketAddr;

use clap::Args;
use dunlin_drivers::qemu::may_be_guest;
use dunlin_proto::OrFault as _;
use dunlin_proto::v1::{self, ConsoleMode};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};

use super::console;
use crate::args::Format;
use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;

/// Viewers at the same time. Further ones wait until one has left.
const VIEWERS_MAX: usize = 16;
/// Bytes of a local program that are read at a time: what a pipe holds, since it may be uploading a file.
const INPUT_BYTES: usize = 64 << 10;

#[derive(Debug, Args)]
pub struct DisplayArgs {
    /// Name of the VM
    name: String,
    /// Address and port to listen on; anyone who can connect can use the display, but guests are blocked on a loopback address
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Do not start a viewer; print the address and serve the display until interrupted
    #[arg(long)]
    no_viewer: bool,
}

pub(super) async fn run(session: &Session, args: &DisplayArgs) -> Result<(), Failure> {
    // So that a refusal is the error of the command, and not a viewer that closes at once.
    drop(console::open_stream(session, &args.name, ConsoleMode::Display).await?);
    let listener = TcpListener::bind(args.listen).await.map_err(Failure::io("opening the local port"))?;
    let address = listener.local_addr().map_err(Failure::io("opening the local port"))?;
    match session.format {
        Format::Json | Format::Yaml => {
            output::value(session.format, &json!({"vm": args.name, "address": address}))?;
        }
        Format::Table | Format::Wide => output::line(&format!("vnc://{address}"))?,
    }
    let viewer = if args.no_viewer { None } else { start_viewer(address)? };
    let Some(mut viewer) = viewer else {
        output::remark("connect a VNC viewer to this address; stop with Ctrl-C");
        return serve(session, &args.name, &listener).await;
    };
    tokio::select! {
        failed = serve(session, &args.name, &listener) => failed,
        ended = viewer.wait() => {
            if ended.map_err(Failure::io("waiting for the viewer"))?.success() {
                return Ok(());
            }
            Err(Failure::Local("the viewer failed; use --no-viewer, and connect another one".into()))
        }
    }
}

/// Starts the first viewer that is installed.
fn start_viewer(address: SocketAddr) -> Result<Option<Child>, Failure> {
    let url = format!("vnc://{address}");
    // With one colon, these viewers would take the port for the number of a display.
    let with_port = url["vnc://".len()..].rsplit_once(':').map(|(host, port)| format!("{host}::{port}"));
    for (program, argument) in [("remote-viewer", Some(url)), ("vncviewer", with_port)] {
        match Command::new(program).args(argument).kill_on_drop(true).spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            started => return started.map(Some).map_err(Failure::io("starting the viewer")),
        }
    }
    Ok(None)
}

/// Serves each connection by a console of its own, so that a viewer that connects again finds the VM after a migration.
async fn serve(session: &Session, vm: &str, listener: &TcpListener) -> Result<(), Failure> {
    let mut viewers = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if viewers.len() < VIEWERS_MAX => {
                let (stream, _) = accepted.map_err(Failure::io("waiting for a viewer"))?;
                viewers.push(relay(session, vm, stream));
            }
            Some(ended) = viewers.next() => {
                if let Err(failure) = ended {
                    output::failed(session.format, &failure);
                }
            }
        }
    }
}

/// Returns when the viewer or the display has closed the connection.
async fn relay(session: &Session, vm: &str, mut viewer: TcpStream) -> Result<(), Failure> {
    let is_loopback = viewer.local_addr().is_ok_and(|own| own.ip().to_canonical().is_loopback());
    if is_loopback && may_be_guest(&viewer).await.map_err(Failure::io("identifying the connecting client"))? {
        return Ok(());
    }
    viewer.set_nodelay(true).map_err(Failure::io("setting up the connection"))?;
    carry(console::open_stream(session, vm, ConsoleMode::Display).await?, viewer.split()).await
}

/// Copies both ways between a console and a local program, until either has closed its end.
pub(crate) async fn carry(
    (input, mut output): console::Opened,
    (mut from_program, mut to_program): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
) -> Result<(), Failure> {
    let inwards = async {
        let mut buffer = vec![0; INPUT_BYTES];
        while let Ok(count @ 1..) = from_program.read(&mut buffer).await {
            let chunk = v1::ConsoleChunk { data: buffer[..count].to_vec(), ..Default::default() };
            if input.send(chunk).await.is_err() {
                // The other direction has the reason.
                std::future::pending::<()>().await;
            }
        }
        Ok(())
    };
    let outwards = async {
        while let Some(chunk) = output.message().await.or_fault()? {
            if to_program.write_all(&chunk.data).await.and(to_program.flush().await).is_err() {
                break;
            }
        }
        Ok(())
    };
    tokio::select! {
        ended = inwards => ended,
        ended = outwards => ended,
    }
}
