//! A read-only NBD server for one disk: the fixed newstyle handshake without any extension, and simple replies.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufStream};

use super::{
    DISCONNECT, EXPORT_NAME, FIXED_NEWSTYLE, INIT, OPTION, OPTION_REPLY, READ, REQUEST, SIMPLE_REPLY, WRITE,
    ZEROES_BYTES,
};

/// Largest read, bytes: the limit that the protocol lets clients assume.
pub(super) const READ_BYTES_MAX: u32 = 32 << 20;
/// Transmission flags: there are flags, and the disk is read-only.
pub(super) const READ_ONLY: u16 = 0b11;
/// The reply to an option that the server does not have.
pub(super) const UNSUPPORTED: u32 = (1 << 31) + 1;
pub(super) const EINVAL: u32 = 22;

/// Serves a disk until its client disconnects. `read` takes an offset and a length. If that fails, its error is returned and the client
/// gets no reply.
pub async fn export<Failure, Read: Future<Output = Result<Vec<u8>, Failure>>>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    size_bytes: u64,
    read: impl Fn(u64, u32) -> Read,
) -> Result<(), Failure> {
    let mut connection = Connection(BufStream::new(stream));
    // A broken connection is the client's to report.
    let Ok(()) = connection.handshake(size_bytes).await else { return Ok(()) };
    while let Ok(Some(Request { kind, handle, offset, length })) = Request::read(&mut connection.0).await {
        let is_within = length <= READ_BYTES_MAX && offset.saturating_add(length.into()) <= size_bytes;
        let (error, data) =
            if kind == READ && is_within { (0, read(offset, length).await?) } else { (EINVAL, Vec::new()) };
        let reply = [&SIMPLE_REPLY.to_be_bytes()[..], &error.to_be_bytes(), &handle.to_be_bytes(), &data];
        let Ok(()) = connection.send(&reply).await else { break };
    }
    Ok(())
}

pub(super) struct Request {
    pub(super) kind: u16,
    pub(super) handle: u64,
    pub(super) offset: u64,
    pub(super) length: u32,
}

impl Request {
    /// The next request. None: the client is done, or does not speak NBD.
    pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Self>> {
        let (magic, _flags, kind) =
            (stream.read_u32().await?, stream.read_u16().await?, stream.read_u16().await?);
        let (handle, offset, length) =
            (stream.read_u64().await?, stream.read_u64().await?, stream.read_u32().await?);
        if kind == WRITE {
            skip(stream, length).await?;
        }
        Ok((magic == REQUEST && kind != DISCONNECT).then_some(Self { kind, handle, offset, length }))
    }
}

async fn skip(stream: &mut (impl AsyncRead + Unpin), length: u32) -> io::Result<u64> {
    tokio::io::copy(&mut stream.take(length.into()), &mut tokio::io::sink()).await
}

struct Connection<S>(BufStream<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    async fn handshake(&mut self, size_bytes: u64) -> io::Result<()> {
        self.send(&[&INIT.to_be_bytes(), &OPTION.to_be_bytes(), &FIXED_NEWSTYLE.to_be_bytes()]).await?;
        let _client_flags = self.0.read_u32().await?;
        while self.0.read_u64().await? == OPTION {
            let (option, length) = (self.0.read_u32().await?, self.0.read_u32().await?);
            skip(&mut self.0, length).await?;
            if option == EXPORT_NAME {
                return self
                    .send(&[&size_bytes.to_be_bytes(), &READ_ONLY.to_be_bytes(), &[0; ZEROES_BYTES]])
                    .await;
            }
            self.send(&[
                &OPTION_REPLY.to_be_bytes(),
                &option.to_be_bytes(),
                &UNSUPPORTED.to_be_bytes(),
                &[0; 4],
            ])
            .await?;
        }
        Err(io::ErrorKind::InvalidData.into())
    }

    async fn send(&mut self, parts: &[&[u8]]) -> io::Result<()> {
        for part in parts {
            self.0.write_all(part).await?;
        }
        self.0.flush().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `qemu-io` on a disk of two sectors: one of sevens, and a damaged one. Returns whether client and server have succeeded.
    async fn qemu_io(arguments: &[&str]) -> (bool, bool) {
        let folder = tempfile::tempdir().unwrap();
        let listener = tokio::net::UnixListener::bind(folder.path().join("disk")).unwrap();
        let read = async |offset, length| if offset == 0 { Ok(vec![7; length as usize]) } else { Err(()) };
        let server = async move { export(listener.accept().await.unwrap().0, 1024, read).await };
        let mut client = tokio::process::Command::new("qemu-io");
        client.current_dir(&folder).args(arguments).args(["-f", "raw", "nbd:unix:disk"]);
        let (client, server) = tokio::join!(client.output(), server);
        (client.unwrap().status.success(), server.is_ok())
    }

    #[tokio::test]
    async fn qemu_reads_but_cannot_write() {
        assert_eq!(qemu_io(&["-r", "-c", "read -P 7 0 512"]).await, (true, true));
        assert_eq!(qemu_io(&["-r", "-c", "read 512 512"]).await, (false, false));
        assert_eq!(qemu_io(&["-c", "write 0 512"]).await, (false, true));
    }
}
