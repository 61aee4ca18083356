//! Decompresses data while they are read.

use std::io::{self, Read};
use std::process::{Child, Command, Stdio};

use dunlin_appliance::disk::Sparse;
use flate2::read::MultiGzDecoder;

/// Decompressed data.
pub(super) enum Unpacked {
    Gzip(Box<dyn Read + Send>),
    /// The output of a program.
    Program(&'static str, Child),
}

impl Unpacked {
    /// `packer` is the program that has compressed them.
    pub(super) fn start(packer: &'static str, mut packed: impl Read + Send + 'static) -> io::Result<Self> {
        if packer == "gzip" {
            return Ok(Self::Gzip(Box::new(MultiGzDecoder::new(packed))));
        }
        let (output, mut input) = io::pipe()?;
        let child = Command::new(packer)
            .arg("-dc")
            .stdin(output)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();
        let child = child.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => io::Error::new(
                io::ErrorKind::InvalidData,
                format!("it is compressed, and `{packer}` is not installed on this machine"),
            ),
            _ => error,
        })?;
        // If this fails, the program finds its input cut off.
        std::thread::spawn(move || io::copy(&mut packed, &mut input));
        Ok(Self::Program(packer, child))
    }
}

impl Read for Unpacked {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (program, child) = match self {
            Self::Gzip(decoder) => return decoder.read(buffer),
            Self::Program(program, child) => (program, child),
        };
        let count = child.stdout.as_mut().map_or(Ok(0), |stdout| stdout.read(buffer))?;
        if count == 0 && !buffer.is_empty() && !child.wait()?.success() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("`{program}` reports that it is damaged or truncated"),
            ));
        }
        Ok(count)
    }
}

impl Sparse for Unpacked {}

impl Drop for Unpacked {
    fn drop(&mut self) {
        if let Self::Program(_, child) = self {
            // It may have ended already.
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}
