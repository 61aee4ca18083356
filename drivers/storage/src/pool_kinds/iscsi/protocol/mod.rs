//! Asks an iSCSI target for its LUNs and their sizes, and a server for its targets. Changes nothing there, and reads no data.
//!
//! DECISION: the agent asks by itself. libiscsi's `iscsi-ls` logs in to every target of a server, ends at the first one that does not
//! let it in, and rounds sizes; QEMU opens only a LUN whose number is known.

mod login;
mod pdu;
mod scsi;
mod session;
#[cfg(test)]
mod tests;

use std::io;

use dunlin_model::capabilities::Lun;
use dunlin_model::vm::DiskAuth;
use dunlin_model::vm::sector::LARGE_SECTOR_BYTES;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};

use pdu::Pdu;
use session::Session;

/// Opcode of a logout request, marked for immediate delivery.
const LOGOUT_REQUEST: u8 = 0x46;
/// Flags of a logout request: ends the whole session.
const CLOSE_SESSION: u8 = 0x80;
/// Opcode of a text request, marked for immediate delivery.
const TEXT_REQUEST: u8 = 0x44;
/// Flag of a request that is complete.
const FINAL: u8 = 0x80;
/// Offset of the tag by which a request continues an earlier answer, and the value for a new request.
const TARGET_TRANSFER_TAG: usize = 20;
const NO_TAG: u32 = u32::MAX;

/// Why a target does not say which LUNs it has. The text follows the name of the target.
#[derive(Debug, Error)]
pub enum IscsiError {
    /// The connection failed.
    #[error("{0}")]
    Connection(#[from] io::Error),
    /// The target refuses, with this reason.
    #[error("{0}")]
    Refused(String),
    /// There is no such target, or it is not for this host.
    #[error("its server has no target with this name, or does not expose it to this host")]
    NoTarget,
    /// The target is at another address.
    #[error("it redirects to {0}")]
    Moved(String),
    /// It is no iSCSI target, or uses something of the protocol that is not supported here.
    #[error("it does not answer as an iSCSI target: {0}")]
    Protocol(&'static str),
}

/// Names and password for a login.
#[derive(Clone, Copy, Debug)]
pub struct Login<'a> {
    /// Name of this side, the initiator.
    pub initiator: &'a str,
    /// Name of the target. Empty for the server itself.
    pub target: &'a str,
    /// User and password. None: the target needs no login.
    pub auth: Option<&'a DiskAuth>,
}

/// The LUNs that are disks, over a connection to the portal of their target.
pub async fn luns<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    login: &Login<'_>,
) -> Result<Vec<Lun>, IscsiError> {
    let mut session = Session::new(stream);
    login::log_in(&mut session, login).await?;
    let mut luns = Vec::new();
    for number in scsi::numbers(&mut session).await? {
        if let Some((bytes, sector_bytes)) = scsi::size(&mut session, number).await? {
            // QEMU shows guests sectors of 512 bytes for all other sizes.
            let sector_bytes = (sector_bytes == u64::from(LARGE_SECTOR_BYTES)).then_some(LARGE_SECTOR_BYTES);
            luns.push(Lun { number, size_mib: bytes >> 20, volume: None, sector_bytes });
        }
    }
    // The answers are complete: it does not matter if the target does not answer this.
    let _ = session.ask_anew(Pdu::new(LOGOUT_REQUEST, CLOSE_SESSION)).await;
    Ok(luns)
}

/// The names of the targets that a server shows to this side, over a connection to one of its portals.
pub async fn targets<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    login: &Login<'_>,
) -> Result<Vec<String>, IscsiError> {
    let mut session = Session::new(stream);
    login::log_in(&mut session, &Login { target: "", ..*login }).await?;
    let mut question = Pdu::new(TEXT_REQUEST, FINAL);
    question.set_number(TARGET_TRANSFER_TAG, NO_TAG);
    question.data = b"SendTargets=All\0".to_vec();
    let answer = session.ask_anew(question).await?;
    let texts = answer.data.split(|byte| *byte == 0).filter_map(|text| std::str::from_utf8(text).ok());
    Ok(texts.filter_map(|text| text.strip_prefix("TargetName=")).map(str::to_owned).collect())
}
