//! Tests with a stock Debian guest: the part `debian` of the long tier. Each subject has a file in `debian/long`.
//!
//! Every test begins with [`dunlin_tests::sealed::run`], so that the guest reaches nothing outside. A boot takes minutes of CPU: let one
//! guest serve all checks of a subject.

mod long {
    mod hardware;
    mod login;
    mod networks;
    mod readme;

    use std::path::PathBuf;
    use std::time::Duration;

    use anyhow::ensure;
    use dunlin_tests::fleet::guest_dir;

    /// Limit for the first boot of the emulated guest on a busy machine.
    const BOOT_LIMIT: Duration = Duration::from_secs(20 * 60);
    /// Limit for a login and a command in the guest.
    const COMMAND_LIMIT: Duration = Duration::from_secs(3 * 60);

    fn image() -> anyhow::Result<PathBuf> {
        let image = guest_dir()?.join("debian/debian.qcow2");
        ensure!(image.is_file(), "the Debian guest is not built: tests/guest/debian");
        Ok(image)
    }
}
