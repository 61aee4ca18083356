//! Makes this machine the router of hosts that live in its network namespaces, as those of `dunlin up` do.
//!
//! ```text
//!  guest --> NAT of its host --> bridge --> NAT of this machine --> whatever this machine reaches
//!  127.0.0.53:53 of a host --> relay --> 127.0.0.53:53 of this machine
//! ```

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::network::Subnet;
use tokio_util::task::AbortOnDropHandle;

use crate::Error;
use crate::dns::server::{GATEWAY_PORT, Server, resolvers};
use crate::firewall::{TABLE, masquerade};
use crate::forwarding::{self, BRIDGES_SET, GROUP, GUARD_HOOK, Guard};
use crate::netlink::Netfilter;
use crate::probe::foreign_chains::dropping_by_default;
use crate::tool::{IP, NFT};

/// How soon a flushed firewall, a new resolver, or a program that needs forwarding for itself is noticed.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The way out for the hosts on one bridge.
#[derive(Clone, Debug)]
pub struct LocalRouter {
    /// The bridge between the hosts and this machine.
    pub bridge: String,
    /// The address of this machine there, on which the controllers listen.
    pub address: Ipv4Addr,
    /// The subnets of the bridge.
    pub subnets: Vec<Subnet>,
    /// The files of the hosts' network namespaces.
    pub namespaces: Vec<PathBuf>,
    /// The file that names the resolvers of this machine, and so of the hosts.
    pub resolv_conf: PathBuf,
}

/// What is known to be in the kernel.
struct Loaded {
    script: String,
    listing: Vec<u8>,
    generation: u32,
}

/// The tasks that relay DNS, by the resolver.
type Relays = BTreeMap<IpAddr, Vec<AbortOnDropHandle<()>>>;

impl LocalRouter {
    /// Sets up NAT and forwarding. Returns the chains of other firewalls that drop forwarded packets by default.
    pub async fn set_up(&self) -> Result<Vec<String>, Error> {
        NFT.run(&["--file", "-"], &self.script(&Guard::read())).await?;
        IP.run(&["link", "set", "dev", &self.bridge, "group", GROUP], "").await?;
        self.enable_forwarding()?;
        dropping_by_default().await
    }

    /// Relays DNS, and keeps in force what [`Self::set_up`] has done. It returns only if it cannot begin.
    pub async fn run(&self) -> Result<(), Error> {
        let netfilter = Netfilter::open().map_err(Error::system("open a netfilter socket"))?;
        let (mut loaded, mut relays, mut reported) = (None, Relays::new(), None);
        loop {
            let relayed = self.relay(&mut relays).await;
            let failure =
                self.repair(&netfilter, &mut loaded).await.and(relayed).err().map(|e| e.to_string());
            if let Some(error) = failure.as_ref().filter(|_| failure != reported) {
                tracing::warn!(error, "the way out does not fully work");
            }
            reported = failure;
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }

    /// Undoes [`Self::set_up`], as far as it has got. Forwarding stays on while others need it.
    pub async fn remove(&self) -> Result<(), Error> {
        forwarding::release(|bridge| bridge == self.bridge).await?;
        match NFT.run(&["--file", "-"], &self.deletion()).await {
            Ok(_) | Err(Error::NotInstalled { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// An agent reloads its tables after any change by others. So this loads only a table that differs, or the two would never stop.
    async fn repair(&self, netfilter: &Netfilter, loaded: &mut Option<Loaded>) -> Result<(), Error> {
        let (script, generation) = (self.script(&Guard::read()), netfilter.generation()?);
        let listing = match loaded.take().filter(|loaded| loaded.script == script) {
            Some(known) if known.generation == generation => known.listing,
            Some(known) if self.listing().await.is_ok_and(|now| now == known.listing) => known.listing,
            _ => {
                NFT.run(&["--file", "-"], &script).await?;
                self.listing().await?
            }
        };
        *loaded = Some(Loaded { script, listing, generation });
        self.enable_forwarding()
    }

    /// Other resolvers than those on the loopback network are reached through NAT.
    async fn relay(&self, relays: &mut Relays) -> Result<(), Error> {
        let mut wanted = resolvers(&self.resolv_conf).await;
        if wanted.is_empty() {
            // The default of resolv.conf(5).
            wanted.push(Ipv4Addr::LOCALHOST.into());
        }
        relays.retain(|resolver, _| wanted.contains(resolver));
        wanted.retain(|resolver| resolver.is_loopback() && !relays.contains_key(resolver));
        for resolver in wanted {
            self.redirect_tcp(resolver).await?;
            let start = |namespace: &PathBuf| {
                let action = format!("relay DNS on {resolver} in {}", namespace.display());
                let server = Server::relay(namespace, resolver).map_err(Error::system(action))?;
                Ok(AbortOnDropHandle::new(tokio::spawn(Arc::new(server).run())))
            };
            relays.insert(resolver, self.namespaces.iter().map(start).collect::<Result<_, Error>>()?);
        }
        Ok(())
    }

    /// Leads the hosts' TCP connections for this resolver to the port of its relay.
    async fn redirect_tcp(&self, resolver: IpAddr) -> Result<(), Error> {
        let ip = if resolver.is_ipv4() { "ip" } else { "ip6" };
        let rule =
            format!("{ip} daddr {resolver} tcp dport 53 dnat to {}", SocketAddr::new(resolver, GATEWAY_PORT));
        let script = format!(
            "table {ip} {TABLE}_relay {{\nchain sent {{\ntype nat hook output priority -110;\n{rule}\n}}\n}}\n"
        );
        for name in self.namespaces.iter().filter_map(|file| file.file_name()?.to_str()) {
            IP.run(&["netns", "exec", name, "nft", "--file", "-"], &script).await?;
        }
        Ok(())
    }

    fn enable_forwarding(&self) -> Result<(), Error> {
        forwarding::enable(&self.bridge, self.subnets.iter().any(|subnet| subnet.address().is_ipv6()))
    }

    fn table(&self) -> String {
        format!("{TABLE}_{}", self.bridge)
    }

    async fn listing(&self) -> Result<Vec<u8>, Error> {
        NFT.run(&["--terse", "list", "table", "inet", &self.table()], "").await
    }

    /// Deleting a missing table is an error.
    fn deletion(&self) -> String {
        format!("add table inet {0}\ndelete table inet {0}\n", self.table())
    }

    /// The transaction that replaces the table.
    fn script(&self, guard: &Guard) -> String {
        let (bridge, (set, kind)) = (format!("\"{}\"", self.bridge), BRIDGES_SET);
        // The controllers are closed to the guests of other clusters, as they are to their own.
        let input = vec![format!("iifgroup {GROUP} iifname != {bridge} ip daddr {} drop", self.address)];
        let forward = vec![
            format!("iifname {bridge} oifname {bridge} accept"),
            format!("oifname {bridge} ct state established,related accept"),
            format!("oifname {bridge} drop"),
            format!("iifname != {bridge} accept"),
            "ct state invalid,untracked drop".to_owned(),
            // For a VPN with a small MTU.
            "tcp flags syn tcp option maxseg size set rt mtu".to_owned(),
            // Clouds serve the credentials of a machine on a link-local address, and often DNS too.
            "meta l4proto { tcp, udp } th dport 53 accept".to_owned(),
            "ip daddr 169.254.0.0/16 drop".to_owned(),
        ];
        let nat = self.subnets.iter().flat_map(|subnet| masquerade(*subnet, &bridge)).collect();
        let chains = [
            ("input", "filter hook input priority -10", input),
            ("forward", "filter hook forward priority -10", forward),
            ("only_guests", GUARD_HOOK, guard.rules()),
            ("source_nat", "nat hook postrouting priority 100", nat),
        ]
        .map(|(name, hook, rules)| format!("chain {name} {{\ntype {hook};\n{}\n}}\n", rules.join("\n")));
        let (deletion, table) = (self.deletion(), self.table());
        format!("{deletion}table inet {table} {{\nset {set} {{ type {kind}; }}\n{}}}\n", chains.concat())
    }
}
