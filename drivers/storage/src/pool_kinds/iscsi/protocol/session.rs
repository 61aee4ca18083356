//! A session with a target: numbers the requests, and finds their answers. There is one request at a time.

use tokio::io::{AsyncRead, AsyncWrite};

use super::IscsiError;
use super::pdu::{CMD_SN, EXP_STAT_SN, Pdu, STAT_SN, TASK_TAG};

/// Opcodes of messages that a target sends unasked: to see whether this side is there, and to report events.
const UNSOLICITED: [u8; 2] = [0x20, 0x32];
/// Opcode by which a target rejects a message.
const REJECT: u8 = 0x3f;
/// Opcode of data, and the flag of its last part, which alone has a number of its own.
pub(super) const DATA_IN: u8 = 0x25;
pub(super) const HAS_STATUS: u8 = 0x01;
/// Most unasked messages that are passed over before an answer. A target that sends more does not answer.
const UNSOLICITED_MAX: usize = 100;

/// A session over one connection.
#[derive(Debug)]
pub(super) struct Session<S> {
    stream: S,
    /// The tag of the last request, which its answers have too. All requests of a login have the same.
    tag: u32,
    /// Number of the next command.
    pub(super) command: u32,
    /// Number of the next answer.
    answer: u32,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Session<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, tag: 0, command: 1, answer: 0 }
    }

    /// Sends a request with a new tag, and waits for the first answer.
    pub(super) async fn ask_anew(&mut self, request: Pdu) -> Result<Pdu, IscsiError> {
        self.tag = self.tag.wrapping_add(1);
        self.ask(request).await
    }

    /// Sends a request with the last tag, and waits for the first answer.
    pub(super) async fn ask(&mut self, mut request: Pdu) -> Result<Pdu, IscsiError> {
        request.set_number(TASK_TAG, self.tag);
        request.set_number(CMD_SN, self.command);
        request.set_number(EXP_STAT_SN, self.answer);
        request.write(&mut self.stream).await?;
        self.more().await
    }

    /// The next answer to the last request.
    pub(super) async fn more(&mut self) -> Result<Pdu, IscsiError> {
        for _ in 0..UNSOLICITED_MAX {
            let pdu = Pdu::read(&mut self.stream).await?;
            if UNSOLICITED.contains(&pdu.opcode()) {
                continue;
            }
            if pdu.opcode() == REJECT || pdu.number(TASK_TAG) != self.tag {
                return Err(IscsiError::Protocol("its answer does not belong to the request"));
            }
            if pdu.opcode() != DATA_IN || pdu.flags() & HAS_STATUS != 0 {
                self.answer = pdu.number(STAT_SN).wrapping_add(1);
            }
            return Ok(pdu);
        }
        Err(IscsiError::Protocol("it sends other messages instead of an answer"))
    }
}
