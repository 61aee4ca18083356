//! The watchdog of this machine, which resets it unless it is fed. Source: Documentation/watchdog/watchdog-api.rst of Linux.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;

/// `_IOWR('W', 6, int)` in linux/watchdog.h.
const WDIOC_SETTIMEOUT: libc::Ioctl = 0xC004_5706;

/// A watchdog that is running. If it is dropped without [`Watchdog::disarm`], it goes on running, and can be armed again.
#[derive(Debug)]
pub struct Watchdog(File);

impl Watchdog {
    /// Starts the watchdog, or takes over a running one. Refuses one that would wait for longer than `timeout_s`.
    pub fn arm(device: &Path, timeout_s: u16) -> io::Result<Self> {
        let mut watchdog = Self(File::options().write(true).open(device)?);
        let mut seconds = libc::c_int::from(timeout_s);
        // SAFETY: the descriptor is open, and this request reads and writes one `int`, which lives until the call returns.
        let status = unsafe { libc::ioctl(watchdog.0.as_raw_fd(), WDIOC_SETTIMEOUT, &raw mut seconds) };
        let refusal = match status {
            0 if seconds <= timeout_s.into() => return watchdog.feed().map(|()| watchdog),
            0 => io::Error::other(format!("its shortest timeout is {seconds} s")),
            _ => io::Error::last_os_error(),
        };
        // Somebody may have named a file that is no watchdog.
        if refusal.raw_os_error() != Some(libc::ENOTTY) {
            watchdog.disarm()?;
        }
        Err(refusal)
    }

    /// Starts its timeout anew.
    pub fn feed(&mut self) -> io::Result<()> {
        self.0.write_all(b"1")
    }

    /// Stops it, by the "magic close". That has no effect on a driver that was loaded with `nowayout`.
    pub fn disarm(mut self) -> io::Result<()> {
        self.0.write_all(b"V")
    }

    /// Is the driver of this device known to refuse being stopped? It must not be armed on trial then.
    #[must_use]
    pub fn has_no_way_out(device: &Path) -> bool {
        let name = device.file_name().unwrap_or_default().to_string_lossy();
        // The old name stands for the first watchdog.
        let name = if name == "watchdog" { "watchdog0" } else { &name };
        std::fs::read_to_string(format!("/sys/class/watchdog/{name}/nowayout"))
            .is_ok_and(|text| text.trim() == "1")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_file_is_refused_and_left_alone() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert_eq!(Watchdog::arm(file.path(), 10).unwrap_err().raw_os_error(), Some(libc::ENOTTY));
        assert_eq!(std::fs::read(file.path()).unwrap(), b"");
    }
}
