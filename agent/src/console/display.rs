//! Carries a VNC or SSH connection between a guest and a tunnel. Each side sends only as fast as the other reads.

use dunlin_drivers::hypervisor::Duplex;
use dunlin_proto::v1;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::Streaming;

use super::{Chunks, send};

/// Bytes read at a time: a full picture has megabytes, and should not take hundreds of messages.
const READ_BYTES: usize = 64 << 10;

/// Returns when either side has closed the connection.
pub(super) async fn relay(
    display: Box<dyn Duplex>,
    chunks: &Chunks,
    incoming: &mut Streaming<v1::TunnelChunk>,
) -> std::io::Result<()> {
    let (mut output, mut input) = tokio::io::split(display);
    let outwards = async {
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let count = output.read(&mut buffer).await?;
            if count == 0 || !send(chunks, &buffer[..count]).await {
                return Ok(());
            }
        }
    };
    let inwards = async {
        while let Ok(Some(chunk)) = incoming.message().await {
            input.write_all(&chunk.data).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = outwards => ended,
        ended = inwards => ended,
    }
}
