//! The events of the day. Each returns how many things it has done.

use std::ops::Range;
use std::time::Duration;

use dunlin_client::watch_request;
use dunlin_model::vm::VmPhase;
use dunlin_model::{Kind, Object};
use dunlin_proto::v1;
use dunlin_tests::{Fleet, client, pool};
use serde_json::{Value, json};
use v1::fleet_client::FleetClient;

use super::super::scale::Agents;
use super::super::{Bed, LIMIT, REAL_HOSTS, STRETCH, VMS_PER_HOST};
use super::{Day, host_name};

const POOLS: [&str; 2] = ["disks", "backups"];
/// Networks for the half of the VMs that is not on the large one.
const SMALL_NETWORKS: usize = 100;
/// VMs that are started one after the other.
const SINGLE_STARTS: usize = 50;
/// Open portals. Each reloads its page once a second, as it does while objects change.
const PORTALS: usize = 20;
/// Rows on such a page.
const PAGE_ROWS: u32 = 50;
/// How long the pool stays away once all hosts have noticed: longer than a host without storage keeps its VMs.
const POOL_DOWN: Duration = Duration::from_secs(30);
/// Pause between two readings of a pool, which lists all hosts.
const POOL_POLL: Duration = Duration::from_secs(3);

/// Creates the networks, and a security group for each.
pub(super) fn create_networks(fleet: &Fleet) -> anyhow::Result<()> {
    for number in 0..=SMALL_NETWORKS {
        fleet.line(&format!("network create n{number} --subnet 10.{number}.0.0/16"))?;
        fleet.ok(&[
            "security-group",
            "create",
            &format!("n{number}"),
            "--allow",
            &format!("any from n{number}"),
        ])?;
    }
    Ok(())
}

pub(super) fn create_pools(bed: &Bed) -> anyhow::Result<()> {
    for name in POOLS {
        let folder = bed.folder.path().join(name);
        std::fs::create_dir(&folder)?;
        pool::create(&bed.fleet, name, &folder)?;
        pool::ready_on(&bed.fleet, name, REAL_HOSTS)?;
    }
    bed.fleet.line("pool set disks --trust-locks on").map(drop)
}

impl Day {
    pub(super) fn await_pools(&self) -> anyhow::Result<()> {
        POOLS.into_iter().try_for_each(|name| self.await_pool(name, true))
    }

    pub(super) fn start_all(&self) -> anyhow::Result<usize> {
        let count = self.bed.hosts * VMS_PER_HOST;
        let file = self.bed.fleet.scratch().join("vms.json");
        let items: Vec<Value> = (0..count).map(document).collect();
        std::fs::write(&file, json!({"kind": "List", "items": items}).to_string())?;
        self.bed.fleet.ok(&["apply", "-f", &file.to_string_lossy()])?;
        self.await_objects("Vm", "Running", count)?;
        Ok(count)
    }

    pub(super) fn start_singly(&self) -> anyhow::Result<usize> {
        for number in self.vms.len()..self.vms.len() + SINGLE_STARTS {
            let network = network_of(number);
            self.bed.fleet.line(&format!(
                "vm create g{number} --driver test --mem-mib 64 --disk pool=disks,size=8 --nic network={network},groups={network} \
                 --ha --start --wait"
            ))?;
        }
        Ok(SINGLE_STARTS)
    }

    /// The lists that the portal requests, all from the leader.
    pub(super) fn browse(&self) -> anyhow::Result<usize> {
        let fleet = &self.bed.fleet;
        let (endpoint, dialer) = (fleet.endpoints()?.remove(self.leader as usize - 1), fleet.dialer()?);
        let pages = PORTALS * STRETCH.as_secs() as usize;
        self.bed.runtime.block_on(async {
            let mut api = FleetClient::new(client::lazy(Some(&dialer), &endpoint)?);
            let mut turns = tokio::time::interval(STRETCH / pages as u32);
            for number in 0..pages {
                turns.tick().await;
                api.list(page(number % PORTALS)).await?;
            }
            Ok(pages)
        })
    }

    pub(super) fn drain(&self, rack: Range<usize>) -> anyhow::Result<usize> {
        if self.bed.real_hosts < self.bed.hosts {
            // A played host cannot send a guest to a real agent.
            (0..self.bed.real_hosts).try_for_each(|real| {
                self.bed.fleet.line(&format!("host cordon {}", host_name(real))).map(drop)
            })?;
        }
        let names: Vec<String> = rack.clone().map(host_name).collect();
        self.bed.fleet.line(&format!("host drain {}", names.join(" ")))?;
        self.await_objects("Task", "Succeeded", rack.len())?;
        Ok(self.vms_on(rack).len())
    }

    /// Kills the processes that play these hosts, and waits until their VMs run elsewhere.
    pub(super) fn lose(&self, hosts: Range<usize>, agents: Agents) -> anyhow::Result<usize> {
        let mut down = self.vms_on(hosts);
        let count = down.len();
        let revision = self.bed.runtime.block_on(self.client.list(Kind::Cluster, false))?.revision;
        let mut changes = self.bed.runtime.block_on(self.client.watch(watch_request(Kind::Vm, revision)))?;
        // Played hosts have a runtime, which cannot be dropped within another one.
        drop(agents);
        self.bed.runtime.block_on(async {
            while !down.is_empty() {
                let Object::Vm(vm) = tokio::time::timeout(LIMIT, changes.next()).await??.object else {
                    continue;
                };
                if vm.status.phase == VmPhase::Running && vm.status.host != self.vms[&vm.metadata.name].host {
                    down.remove(&vm.metadata.name);
                }
            }
            Ok(count)
        })
    }

    /// A new schedule makes its first backups at once. The next ones are half a day away.
    pub(super) fn back_up(&self) -> anyhow::Result<usize> {
        let hour = (std::time::UNIX_EPOCH.elapsed()?.as_secs() / 3_600 + 12) % 24;
        self.bed
            .fleet
            .line(&format!("pool set backups --backup-every 24 --backup-at {hour:02}:00 --keep daily=30"))?;
        self.await_objects("Backup", "Ready", self.vms.len())?;
        Ok(self.vms.len())
    }

    pub(super) fn interrupt_pool(&self) -> anyhow::Result<usize> {
        let [folder, away] = ["disks", "away"].map(|name| self.bed.folder.path().join(name));
        std::fs::rename(&folder, &away)?;
        self.await_pool("disks", false)?;
        std::thread::sleep(POOL_DOWN);
        std::fs::rename(&away, &folder)?;
        self.await_pool("disks", true)?;
        Ok(self.bed.hosts - self.lost_hosts)
    }

    /// Waits until the pool is ready on all hosts that live, or on none of them.
    fn await_pool(&self, name: &str, is_ready: bool) -> anyhow::Result<()> {
        let living: Vec<_> = (0..self.bed.hosts - self.lost_hosts)
            .map(|number| host_name(number).parse())
            .collect::<Result<_, _>>()?;
        let agreed = async {
            loop {
                if let Object::Pool(pool) = self.client.get(Kind::Pool, name).await?
                    && living.iter().all(|host: &dunlin_model::Name| {
                        pool.status.hosts.get(host).is_some_and(|seen| seen.is_ready() == is_ready)
                    })
                {
                    return anyhow::Ok(());
                }
                tokio::time::sleep(POOL_POLL).await;
            }
        };
        self.bed.runtime.block_on(async { tokio::time::timeout(LIMIT, agreed).await? })
    }
}

/// Every second VM is on the network `n0`. The security group has the same name.
fn network_of(vm: usize) -> String {
    format!("n{}", if vm.is_multiple_of(2) { 0 } else { 1 + vm / 2 % SMALL_NETWORKS })
}

fn document(number: usize) -> Value {
    let network = network_of(number);
    let spec = json!({
        "driver": "test", "mem_mib": 64, "power": "running", "ha": {},
        "disks": [{"name": "vda", "source": {"empty_mib": 8}, "pool": "disks"}],
        "nics": [{"network": {"network": network}, "groups": [network]}],
    });
    json!({"kind": "Vm", "metadata": {"name": format!("g{number}")}, "spec": spec})
}

/// The page that a portal shows: all VMs, those of a host, a search, or the hosts.
fn page(portal: usize) -> v1::ListRequest {
    let all =
        v1::ListRequest { kind: v1::Kind::Vm.into(), limit: PAGE_ROWS, totals: true, ..Default::default() };
    match portal % 4 {
        0 => all,
        1 => v1::ListRequest { field_selector: format!("status.host_name={}", host_name(portal)), ..all },
        2 => v1::ListRequest { search: format!("g{portal}"), ..all },
        _ => v1::ListRequest { kind: v1::Kind::Host.into(), ..all },
    }
}
