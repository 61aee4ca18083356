//! Messages of iSCSI, as RFC 7143 has them in section 11: a header of 48 bytes, and data. Knows no session.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Length of the header with which every message begins.
const HEADER_BYTES: usize = 48;
/// The data of a message is padded to a multiple of this, bytes.
const WORD_BYTES: usize = 4;
/// Longest data of a message, bytes. The login tells the target so; no answer that is needed here is as long.
pub(super) const DATA_BYTES_MAX: usize = 64 << 10;

/// Offset of the tag that says to which request a message belongs.
pub(super) const TASK_TAG: usize = 16;
/// Offset of an answer's own number.
pub(super) const STAT_SN: usize = 24;
/// Offsets in a request: the number of the next command, and that of the next answer.
pub(super) const CMD_SN: usize = 24;
pub(super) const EXP_STAT_SN: usize = 28;

/// One message.
#[derive(Clone, Debug)]
pub(super) struct Pdu {
    pub(super) header: [u8; HEADER_BYTES],
    pub(super) data: Vec<u8>,
}

impl Pdu {
    pub(super) fn new(code: u8, flags: u8) -> Self {
        let mut header = [0; HEADER_BYTES];
        (header[0], header[1]) = (code, flags);
        Self { header, data: Vec::new() }
    }

    /// The kind of message, without the mark for immediate delivery.
    pub(super) const fn opcode(&self) -> u8 {
        self.header[0] & 0x3f
    }

    pub(super) const fn flags(&self) -> u8 {
        self.header[1]
    }

    pub(super) fn number(&self, at: usize) -> u32 {
        self.header[at..at + WORD_BYTES].iter().fold(0, |number, byte| (number << 8) | u32::from(*byte))
    }

    pub(super) fn set_number(&mut self, at: usize, number: u32) {
        self.header[at..at + WORD_BYTES].copy_from_slice(&number.to_be_bytes());
    }

    /// The value of a key in a text message.
    pub(super) fn value(&self, key: &str) -> Option<&str> {
        let texts = self.data.split(|byte| *byte == 0).filter_map(|text| std::str::from_utf8(text).ok());
        texts.filter_map(|text| text.split_once('=')).find(|(name, _)| *name == key).map(|(_, value)| value)
    }

    pub(super) async fn write(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut bytes = self.header.to_vec();
        // The length has three bytes, which are enough for the requests of this side.
        let [.., high, middle, low] = self.data.len().to_be_bytes();
        bytes[5..8].copy_from_slice(&[high, middle, low]);
        bytes.extend(&self.data);
        bytes.resize(bytes.len().next_multiple_of(WORD_BYTES), 0);
        to.write_all(&bytes).await?;
        to.flush().await
    }

    pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        from.read_exact(&mut header).await?;
        // More parts of the header may follow, which are not needed here.
        let more = usize::from(header[4]) * WORD_BYTES;
        let length = header[5..8].iter().fold(0, |length, byte| (length << 8) | usize::from(*byte));
        if length > DATA_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "it sends more than it was asked for"));
        }
        let mut data = vec![0; more + length.next_multiple_of(WORD_BYTES)];
        from.read_exact(&mut data).await?;
        data.drain(..more);
        data.truncate(length);
        Ok(Self { header, data })
    }
}
