//! The consoles of a VM: how they are opened, and positions in the log of the serial one.

/// Which console is opened, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsoleMode {
    /// Connected to the guest, for input and output.
    Interactive,
    /// Read the log of the guest's output.
    Log,
    /// Read the log, and then follow new output.
    LogFollow,
    /// Connected to the display. The data are those of the VNC protocol (RFC 6143).
    Display,
    /// Connected to TCP port 22 of the guest, on an overlay.
    Ssh,
}

impl ConsoleMode {
    /// Whether the client is connected to a running guest, and can send input to it.
    #[must_use]
    pub const fn takes_input(self) -> bool {
        matches!(self, Self::Interactive | Self::Display | Self::Ssh)
    }
}

/// A position in the log of a serial console. Each host that the VM was on has a log of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPlace {
    /// Which log. Only the host that has the log can interpret this.
    pub log: String,
    /// Position in the log, bytes from its beginning.
    pub offset: u64,
}
