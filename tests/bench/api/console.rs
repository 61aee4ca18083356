//! The echo of a key on the serial console through a controller that does not lead, compared with QEMU's own socket.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use dunlin_proto::v1;
use dunlin_tests::{Fleet, FleetOptions, client};
use tokio_stream::wrappers::ReceiverStream;

use super::ms_since;
use crate::median_and_worst;

const KEYS: usize = 201;
/// The guest prints this for nothing but an echo.
const KEY: u8 = b'~';
/// As between the keys of a fast typist, so that all processes have gone to sleep.
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    let vm = fleet.create_ticking("web", "empty=64", &[])?;
    fleet.ticks_in_boot("web", 1)?;
    let pattern = format!("*{}*/console*", vm.metadata.uid);
    let found = std::process::Command::new("find")
        .arg(fleet.dir())
        .args(["-type", "s", "-path", &pattern])
        .output()?;
    let (theirs, their_worst) = median_and_worst(at_socket(String::from_utf8(found.stdout)?.trim())?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (ours, our_worst) = median_and_worst(runtime.block_on(through_follower(&fleet))?);
    println!(
        "| QEMU's socket ms | worst | through a follower ms | worst | more ms | ratio |\n| --- | --- | --- | --- | --- | --- |"
    );
    println!(
        "| {theirs:.2} | {their_worst:.1} | {ours:.2} | {our_worst:.1} | {:.2} | {:.1} |",
        ours - theirs,
        ours / theirs
    );
    Ok(())
}

fn at_socket(path: &str) -> anyhow::Result<Vec<f64>> {
    let (mut socket, mut times, mut byte) = (UnixStream::connect(path)?, Vec::new(), [0]);
    for _ in 0..KEYS {
        std::thread::sleep(PAUSE);
        let began = Instant::now();
        socket.write_all(&[KEY])?;
        while socket.read_exact(&mut byte).map(|()| byte != [KEY])? {}
        times.push(ms_since(began));
    }
    Ok(times)
}

async fn through_follower(fleet: &Fleet) -> anyhow::Result<Vec<f64>> {
    let mut follower = client::of_each(fleet)?.remove(usize::try_from(fleet.leader()? % 3)?);
    let (keys, typed) = tokio::sync::mpsc::channel(1);
    let open = Some(v1::ConsoleOpen { vm: "web".to_owned(), ..Default::default() });
    keys.send(v1::ConsoleChunk { open, ..Default::default() }).await?;
    let (mut output, mut times) =
        (follower.console(ReceiverStream::new(typed)).await?.into_inner(), Vec::new());
    for _ in 0..KEYS {
        tokio::time::sleep(PAUSE).await;
        let began = Instant::now();
        keys.send(v1::ConsoleChunk { data: vec![KEY], ..Default::default() }).await?;
        while !output.message().await?.context("the console has ended")?.data.contains(&KEY) {}
        times.push(ms_since(began));
    }
    Ok(times)
}
