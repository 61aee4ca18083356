//! Tests displays with a viewer that misbehaves. `python` has one that works.

mod long {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::net::TcpStream;
    use std::process::Stdio;

    use anyhow::{Context as _, ensure};
    use dunlin_tests::fleet::BOOT_LIMIT;
    use dunlin_tests::process::Process;
    use dunlin_tests::{Fleet, FleetOptions, console};

    /// Asks for the whole screen, changed or not (RFC 6143, 7.5.3).
    const UPDATE_REQUEST: [u8; 10] = [3, 0, 0, 0, 0, 0, 2, 208, 1, 144];
    /// Screens that one viewer reads while the other reads none. Each has a megabyte.
    const SCREENS: usize = 100;
    const SCREEN_BYTES: u64 = 720 * 400 * 4;
    /// What a daemon may grow by: far less than these screens.
    const GROWTH_KIB_MAX: u64 = 40 << 10;

    /// Connects without a password, as one of several viewers (RFC 6143, 7.1 and 7.3).
    fn connect(address: &str) -> anyhow::Result<TcpStream> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(BOOT_LIMIT))?;
        for (count, reply) in [(12, &b"RFB 003.008\n"[..]), (2, &[1]), (4, &[1])] {
            stream.read_exact(&mut vec![0; count])?;
            stream.write_all(reply)?;
        }
        Ok(stream)
    }

    #[test]
    fn real_qemu_a_viewer_that_stops_reading_holds_nobody_up() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 1, drivers: "qemu" })?;
        fleet.import_guest()?;
        let vm = fleet.create_ticking("web", "empty=64,format=qcow2", &["--vnc", "auto"])?;
        ensure!(fleet.guests(&vm).iter().any(|qemu| qemu.mentions("usb-tablet")), "it has no tablet");
        let follower = fleet.endpoints()?.remove(usize::try_from(fleet.leader()? % 3)?);
        let words = ["--endpoint", &follower, "vm", "display", "web", "--no-viewer"];
        let mut display = fleet.command(&words)?.stdout(Stdio::piped()).spawn()?;
        let url = BufReader::new(display.stdout.take().context("no pipe")?)
            .lines()
            .next()
            .context("no address")??;
        let address = url.trim_start_matches("vnc://");
        let as_guest = || {
            rustix::thread::set_thread_uid(rustix::thread::Uid::from_raw(
                *dunlin_model::isolation::GUEST_UIDS.end(),
            ))?;
            std::net::TcpStream::connect(address)?.read(&mut [0])
        };
        let greeting_bytes =
            std::thread::scope(|scope| scope.spawn(as_guest).join()).expect("the thread ends")?;
        ensure!(greeting_bytes == 0, "a guest reaches the display");

        let daemons =
            [fleet.controller(1)?, fleet.controller(2)?, fleet.controller(3)?, fleet.agent("host-1")?];
        let sizes = || daemons.iter().map(Process::rss_kib).collect::<anyhow::Result<Vec<_>>>();
        let (mut stalled, mut reading, before) = (connect(address)?, connect(address)?, sizes()?);
        for _ in 0..SCREENS {
            stalled.write_all(&UPDATE_REQUEST)?;
            reading.write_all(&UPDATE_REQUEST)?;
            ensure!(std::io::copy(&mut (&reading).take(SCREEN_BYTES), &mut std::io::sink())? == SCREEN_BYTES);
        }
        console(&fleet, "web", "sh echo $((6*7))x", "42x", BOOT_LIMIT)?;
        let after = sizes()?;
        display.kill()?;
        display.wait()?;
        ensure!(
            before.iter().zip(&after).all(|(before, after)| *after < before + GROWTH_KIB_MAX),
            "{before:?} {after:?}"
        );
        Ok(())
    }
}
