//! The beginning of a handshake, which shows whether an NBD server answers.

use std::io;

use super::{FIXED_NEWSTYLE, INIT, OPTION, option, take, wrong};

/// Size of the greeting with which a server begins, bytes. That of the old protocol is longer.
pub(crate) const GREETING_BYTES: usize = 18;
/// The option that asks about an export without opening it.
const INFO: u32 = 6;

/// What to send after this greeting to ask about an export. `None` for a server of an older protocol, which need not answer options.
pub(crate) fn info_request(mut greeting: &[u8], export: &str) -> io::Result<Option<Vec<u8>>> {
    if u64::from_be_bytes(take(&mut greeting)?) != INIT {
        return Err(wrong("a non-NBD greeting"));
    }
    let (style, flags) = (u64::from_be_bytes(take(&mut greeting)?), u16::from_be_bytes(take(&mut greeting)?));
    if style != OPTION || flags & FIXED_NEWSTYLE == 0 {
        return Ok(None);
    }
    let length = u32::try_from(export.len()).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    // The name is followed by the number of details that are asked for.
    let data = [&length.to_be_bytes()[..], export.as_bytes(), &0_u16.to_be_bytes()].concat();
    Ok(Some([&u32::from(FIXED_NEWSTYLE).to_be_bytes()[..], &option(INFO, &data)].concat()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A current server is asked about the export, an old one is not, and one of another protocol is refused.
    #[test]
    fn a_greeting_decides_the_request() {
        let request = info_request(b"NBDMAGICIHAVEOPT\0\x03", "db").unwrap().unwrap();
        assert_eq!(request, b"\0\0\0\x01IHAVEOPT\0\0\0\x06\0\0\0\x08\0\0\0\x02db\0\0");
        assert_eq!(info_request(b"NBDMAGICIHAVEOPT\0\0", "db").unwrap(), None);
        info_request(b"SSH-2.0-OpenSSH_9.", "db").unwrap_err();
    }
}
