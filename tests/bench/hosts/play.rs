//! Runs many real agents in one process, each with its own folder and test driver.

use std::io::BufRead as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use dunlin_agent::{Config, SimulatedHost};
use dunlin_model::{Labels, Level, Secret};
use dunlin_tests::played;

/// Hosts that share a thread. A real agent has one to itself; among hundreds on one runtime, some wait for seconds and lose their sessions.
pub(super) const HOSTS_PER_THREAD: usize = 4;
/// Threads that wait for the disk, for those hosts.
const DISK_THREADS: usize = 4;
/// Time between two starts. Each join needs two handshakes and some synced files.
const BETWEEN: Duration = Duration::from_millis(10);
/// Time until an agent that has ended is started again.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Size of each host, with just enough room for its guests.
const SIZE: SimulatedHost = SimulatedHost { cpus: 64, mem_mib: 64 << 10 };

/// Starts a host for every number and token in the input, until the input ends.
pub(crate) fn play(folder: &Path, endpoints: &str) -> anyhow::Result<()> {
    let mut runtime = new_thread()?;
    for (started, line) in std::io::stdin().lock().lines().enumerate() {
        if started > 0 && started.is_multiple_of(HOSTS_PER_THREAD) {
            runtime = new_thread()?;
        }
        let line = line?;
        let (number, token) = line.split_once(' ').context("a number and a token")?;
        let config = config(folder, endpoints, number.parse()?, Secret::new(token.to_owned()))?;
        // Restarted like a service, because an agent ends if the controller is too busy to let it join.
        runtime.spawn(async move {
            while dunlin_agent::run(config.clone(), std::future::pending()).await.is_err() {
                tokio::time::sleep(AGAIN_AFTER).await;
            }
        });
        std::thread::sleep(BETWEEN);
    }
    Ok(())
}

/// A runtime on a thread that ends with the process.
fn new_thread() -> anyhow::Result<tokio::runtime::Handle> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(DISK_THREADS)
        .enable_all()
        .build()?;
    let handle = runtime.handle().clone();
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    Ok(handle)
}

fn config(folder: &Path, endpoints: &str, number: usize, token: Secret) -> anyhow::Result<Config> {
    Ok(Config {
        data_dir: folder.join(number.to_string()),
        controllers: endpoints.split(',').map(str::to_owned).collect(),
        token: Some(token),
        name: played::name(number).parse().context("a name")?,
        labels: Labels::new(),
        address: played::address(number),
        qemu: false,
        libvirt: None,
        libvirt_peer: None,
        qemu_program: None,
        maintenance_program: None,
        lxc: false,
        uml: false,
        test: Some(SIZE),
        image_cache_mib: 0,
        metrics_listen: None,
        level: Level::NEWEST,
        migration_address: None,
        manages_networks: false,
        networks: std::collections::BTreeMap::new(),
    })
}
