//! Receives copies of disks from the hosts that make them. Nothing is stored here: a piece is read when the one before it was passed on.

use std::time::Duration;

use dunlin_model::image::ImageFormat;
use dunlin_model::{ErrorCode, Fault};
use dunlin_proto::{OrFault as _, v1};
use dunlin_service::hosts::{DiskCopy, DiskOrder, DiskPart, DiskParts};
use tokio_util::sync::DropGuard;
use tonic::Streaming;

use super::connection::{AgentConnection, listen};

/// During long work an agent sends its progress every ten seconds. One that has sent nothing for so long has gone.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Has a host copy a disk of a snapshot, and returns the copy.
pub(super) async fn read(agent: &AgentConnection, host: &str, order: DiskOrder) -> Result<DiskParts, Fault> {
    let DiskOrder { vm, snapshot, disk, sha256, offset, pool, unhashed, vmdk } = order;
    let snapshot = Some(snapshot.into());
    let snapshot_disk = Some(v1::SnapshotDiskOrder {
        snapshot,
        disk: disk.to_string(),
        sha256,
        offset,
        pool,
        unhashed,
        vmdk,
    });
    let order = v1::OpenTunnel { vm_uid: vm.to_string(), snapshot_disk, ..v1::OpenTunnel::default() };
    read_copy(agent, host, order).await
}

/// Has a host make the copy that `order` describes, and returns it.
pub(super) async fn read_copy(
    agent: &AgentConnection,
    host: &str,
    order: v1::OpenTunnel,
) -> Result<DiskParts, Fault> {
    let dialled = agent.dial_back(host, order).await.map_err(|fault| said_by(host, fault))?;
    let listening = listen(dialled.to_agent);
    let rest = Rest { host: host.to_owned(), left_bytes: None };
    let incoming = Incoming { from_agent: dialled.from_agent, rest, _listening: listening };
    Ok(Box::pin(futures_util::stream::try_unfold(incoming, |mut incoming| async move {
        let part = incoming.take().await?;
        Ok::<_, Fault>(part.map(|part| (part, incoming)))
    })))
}

/// Adds the name of the host to the refusal of its agent.
pub(super) fn said_by(host: &str, fault: Fault) -> Fault {
    match fault.code {
        ErrorCode::WrongState => Fault::new(fault.code, format!("host {host}: {}", fault.message)),
        _ => fault,
    }
}

struct Incoming {
    from_agent: Streaming<v1::TunnelChunk>,
    rest: Rest,
    _listening: DropGuard,
}

impl Incoming {
    async fn take(&mut self) -> Result<Option<DiskPart>, Fault> {
        if self.rest.left_bytes == Some(0) {
            return Ok(None);
        }
        let chunk = tokio::time::timeout(SILENCE_MAX, self.from_agent.message()).await;
        let silence = format!("has sent nothing for {} s", SILENCE_MAX.as_secs());
        let chunk = chunk.map_err(|_| self.rest.broken(&silence))?.or_fault()?;
        self.rest.read(chunk).map(Some)
    }
}

/// What a host has yet to send.
#[derive(Debug)]
struct Rest {
    host: String,
    /// None until the copy is complete.
    left_bytes: Option<u64>,
}

impl Rest {
    /// Reads a chunk. None is the end of the stream, and comes too early: after the last byte nobody reads on.
    fn read(&mut self, chunk: Option<v1::TunnelChunk>) -> Result<DiskPart, Fault> {
        let chunk = chunk.ok_or_else(|| self.broken("closed the connection before everything was sent"))?;
        if !chunk.error.is_empty() {
            let code = chunk.code.parse().unwrap_or(ErrorCode::WrongState);
            return Err(Fault::new(code, format!("host {}: {}", self.host, chunk.error)));
        }
        if let Some(v1::DiskCopy { sha256, size_bytes, offset, disk_bytes, format }) = chunk.copy {
            let format = dunlin_proto::read(format, "format").unwrap_or(ImageFormat::Qcow2);
            self.left_bytes = Some(size_bytes.saturating_sub(offset));
            return Ok(DiskPart::Whole(DiskCopy { sha256, size_bytes, offset, disk_bytes, format }));
        }
        if let Some(left_bytes) = &mut self.left_bytes {
            *left_bytes = left_bytes.saturating_sub(chunk.data.len() as u64);
            return Ok(DiskPart::Data(chunk.data));
        }
        let v1::DiskCopyProgress { percent, doing } = chunk.progress.unwrap_or_default();
        Ok(DiskPart::Making { percent, doing })
    }

    fn broken(&self, how: &str) -> Fault {
        Fault::new(ErrorCode::Unavailable, format!("host {} {how}", self.host))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Progress, the copy and its data are told apart. An error keeps its code and gets the name of the host. If the stream ends before the
    /// last byte, the client may try again.
    #[test]
    fn an_early_end_is_noticed() {
        let mut rest = Rest { host: "h1".to_owned(), left_bytes: None };
        let chunk = v1::TunnelChunk::default;
        let progress = Some(v1::DiskCopyProgress { percent: 7, doing: "copying".to_owned() });
        let making = rest.read(Some(v1::TunnelChunk { progress, ..chunk() })).unwrap();
        assert_eq!(making, DiskPart::Making { percent: 7, doing: "copying".to_owned() });
        let (sha256, disk_bytes) = ("ab".to_owned(), 1 << 20);
        let copy =
            Some(v1::DiskCopy { sha256: sha256.clone(), size_bytes: 10, offset: 6, disk_bytes, format: 0 });
        let whole = rest.read(Some(v1::TunnelChunk { copy, ..chunk() })).unwrap();
        assert_eq!(
            whole,
            DiskPart::Whole(DiskCopy {
                sha256,
                size_bytes: 10,
                offset: 6,
                disk_bytes,
                format: ImageFormat::Qcow2
            })
        );
        let data = || Some(v1::TunnelChunk { data: vec![1, 2], ..chunk() });
        assert_eq!(rest.read(data()).unwrap(), DiskPart::Data(vec![1, 2]));
        assert_eq!(rest.left_bytes, Some(2));
        let early = rest.read(None).unwrap_err();
        assert!(early.code.retryable() && early.message.contains("host h1"), "{early}");
        rest.read(data()).unwrap();
        assert_eq!(rest.left_bytes, Some(0), "now it may end");

        let (error, code) = ("no room".to_owned(), "no_capacity".to_owned());
        let refused = rest.read(Some(v1::TunnelChunk { error, code, ..chunk() })).unwrap_err();
        assert_eq!((refused.code, refused.message.as_str()), (ErrorCode::NoCapacity, "host h1: no room"));
    }
}
