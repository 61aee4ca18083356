//! The watchdog of this machine, which resets it unless it is fed. Source: Documentation/watchdog/watchdog-api.rst of Linux.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;

/// `_IOWR('W', 6, int)` in linux/watchdog.h.
const WDIOC_SETTIMEOUT: libc::Ioctl = 0xC004_5706;
/// `_IOWR('W', 8, int)`.
const WDIOC_SETPRETIMEOUT: libc::Ioctl = 0xC004_5708;
/// `_IOR('W', 9, int)`.
const WDIOC_GETPRETIMEOUT: libc::Ioctl = 0x8004_5709;

/// A watchdog that is running. If it is dropped without [`Watchdog::disarm`], it goes on running, and can be armed again.
#[derive(Debug)]
pub struct Watchdog(File);

impl Watchdog {
    /// Starts the watchdog, or takes over a running one. Refuses one that would wait for longer than `timeout_s`, or act much sooner.
    pub fn arm(device: &Path, timeout_s: u16) -> io::Result<Self> {
        let mut watchdog = Self(File::options().write(true).open(device)?);
        let Err(refusal) = configure(|request, seconds| watchdog.ioctl(request, seconds), timeout_s.into())
        else {
            return watchdog.feed().map(|()| watchdog);
        };
        // Somebody may have named a file that is no watchdog.
        if refusal.raw_os_error() != Some(libc::ENOTTY) {
            watchdog.disarm()?;
        }
        Err(refusal)
    }

    /// Sends one of the requests above, and returns the value that the driver has put in its place.
    fn ioctl(&self, request: libc::Ioctl, mut seconds: libc::c_int) -> io::Result<libc::c_int> {
        // SAFETY: the descriptor is open, and these requests read and write at most one `int`, which lives until the call returns.
        let status = unsafe { libc::ioctl(self.0.as_raw_fd(), request, &raw mut seconds) };
        if status == 0 { Ok(seconds) } else { Err(io::Error::last_os_error()) }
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

/// Sets the timeout, and switches the pretimeout off: that of HPE's servers panics the kernel 9 s before the timeout.
fn configure(
    mut ioctl: impl FnMut(libc::Ioctl, libc::c_int) -> io::Result<libc::c_int>,
    timeout_s: libc::c_int,
) -> io::Result<()> {
    // Most drivers have no pretimeout, and refuse both requests about it. What counts is the value that is read back.
    let _ = ioctl(WDIOC_SETPRETIMEOUT, 0);
    let set_s = ioctl(WDIOC_SETTIMEOUT, timeout_s)?;
    if set_s > timeout_s {
        return Err(io::Error::other(format!("its shortest timeout is {set_s} s")));
    }
    match ioctl(WDIOC_GETPRETIMEOUT, 0) {
        // Half of the timeout is still several feeds.
        Ok(pretimeout_s) if pretimeout_s > set_s / 2 => {
            Err(io::Error::other(format!("its pretimeout of {pretimeout_s} s cannot be switched off")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Configures a driver with that pretimeout, and returns the one that it has then.
    fn configured(mut pretimeout_s: Option<libc::c_int>, is_fixed: bool) -> io::Result<Option<libc::c_int>> {
        let driver = |request, seconds| match (request, pretimeout_s) {
            (WDIOC_SETTIMEOUT, _) => Ok(seconds),
            (WDIOC_GETPRETIMEOUT, Some(current_s)) => Ok(current_s),
            (WDIOC_SETPRETIMEOUT, Some(_)) if !is_fixed => Ok(*pretimeout_s.insert(seconds)),
            _ => Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP)),
        };
        configure(driver, 10).map(|()| pretimeout_s)
    }

    #[test]
    fn a_pretimeout_is_switched_off_or_leaves_enough_time() {
        assert_eq!(configured(Some(9), false).unwrap(), Some(0));
        assert_eq!(configured(None, true).unwrap(), None);
        assert_eq!(configured(Some(1), true).unwrap(), Some(1));
        assert!(configured(Some(9), true).unwrap_err().to_string().contains("pretimeout of 9 s"));
    }

    #[test]
    fn a_plain_file_is_refused_and_left_alone() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert_eq!(Watchdog::arm(file.path(), 10).unwrap_err().raw_os_error(), Some(libc::ENOTTY));
        assert_eq!(std::fs::read(file.path()).unwrap(), b"");
    }
}
