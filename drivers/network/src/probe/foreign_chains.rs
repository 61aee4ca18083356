//! Finds the chains of other firewalls that stand in the way of a network. In nftables, no table can accept what another drops.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use dunlin_model::network::{ProbeResponse, VXLAN_PORT, WIREGUARD_PORT};
use serde::Deserialize;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use crate::Error;
use crate::firewall::{PROBE_CHAINS, TABLE};
use crate::names::BRIDGE;
use crate::tool::NFT;

/// Follows the packets that the firewall has marked for tracing.
pub(super) struct Trace {
    lines: Option<Lines<BufReader<ChildStdout>>>,
    _monitor: Child,
}

pub(super) enum Event {
    /// By this chain of another firewall, as `FAMILY TABLE CHAIN`.
    Dropped(String),
    /// A probe of the way out is before all other firewalls, or has left them.
    Forwarded { source: Ipv4Addr, has_left: bool },
}

impl Trace {
    pub(super) fn start() -> Result<Self, Error> {
        let mut monitor = NFT.spawn(&["monitor", "trace"], "")?;
        Ok(Self {
            lines: monitor.stdout.take().map(|stdout| BufReader::new(stdout).lines()),
            _monitor: monitor,
        })
    }

    /// The next event that tells the fate of a probe.
    pub(super) async fn next(&mut self) -> Option<Event> {
        loop {
            let line = self.lines.as_mut()?.next_line().await.ok()??;
            let ["trace", "id", _, family, table, chain, event @ ..] =
                &line.split_whitespace().collect::<Vec<_>>()[..]
            else {
                continue;
            };
            match (*table == TABLE, event) {
                (false, ["policy", "drop", ..] | [.., "(verdict", "drop)"]) => {
                    return Some(Event::Dropped(format!("{family} {table} {chain}")));
                }
                (true, ["rule", "ip", "saddr", source, ..]) if PROBE_CHAINS.contains(chain) => {
                    return Some(Event::Forwarded {
                        source: source.parse().ok()?,
                        has_left: *chain == PROBE_CHAINS[1],
                    });
                }
                _ => {}
            }
        }
    }
}

/// Names the chains that have dropped probes, and the commands that open them.
pub(super) async fn explain(dropping: &BTreeSet<String>, response: &mut ProbeResponse) -> Result<(), Error> {
    let all = chains().await?;
    response.firewall = dropping.iter().map(|chain| format!("chain {chain} drops probes")).collect();
    let mut remedies: BTreeSet<_> = dropping.iter().filter_map(|chain| remedy(chain, &all)).collect();
    // The probes do not meet the same rules for IPv6.
    let has_ip6tables =
        all.iter().any(|chain| [&chain.family, &chain.table, &chain.policy] == ["ip6", "filter", "drop"]);
    if has_ip6tables && remedies.iter().any(|command| command.starts_with("iptables")) {
        remedies.insert(for_iptables("ip6tables", "FORWARD"));
    }
    if has_legacy_filter() {
        response.firewall.push("iptables-legacy has a filter table, which cannot be traced".to_owned());
        if dropping.is_empty() && !response.blocked.is_empty() {
            remedies.insert(for_iptables("iptables-legacy", "FORWARD"));
        }
    }
    response.remedies = remedies.into_iter().collect();
    Ok(())
}

/// Each accepts all traffic of the bridges, which Dunlin's own rules still restrict, and the tunnels between hosts.
fn remedy(chain: &str, all: &[Chain]) -> Option<String> {
    let has = |name: &str| all.iter().any(|chain| chain.name == name);
    Some(match chain.split(' ').collect::<Vec<_>>()[..] {
        [_, "firewalld", _] => format!(
            "firewall-cmd --permanent --zone=trusted --add-interface={BRIDGE}+ && \
             firewall-cmd --permanent --add-port={WIREGUARD_PORT}/udp --add-port={VXLAN_PORT}/udp && firewall-cmd --reload"
        ),
        ["ip" | "ip6", "filter", _] if has("ufw-user-input") => format!(
            "ufw allow in on {BRIDGE}+ && ufw route allow in on {BRIDGE}+ && ufw route allow out on {BRIDGE}+ && \
             ufw allow {WIREGUARD_PORT},{VXLAN_PORT}/udp"
        ),
        ["ip", "filter", _] if has("DOCKER-USER") => for_iptables("iptables", "DOCKER-USER"),
        [family @ ("ip" | "ip6"), "filter", "INPUT" | "FORWARD"] => {
            for_iptables(&format!("{family}tables"), "FORWARD")
        }
        ["ip" | "ip6" | "inet", ..] if !chain.contains('\'') => {
            let matches = [
                format!("iifname \"{BRIDGE}*\""),
                format!("oifname \"{BRIDGE}*\""),
                format!("udp dport {{ {WIREGUARD_PORT}, {VXLAN_PORT} }}"),
            ];
            format!(
                "nft '{}'",
                matches.map(|packets| format!("insert rule {chain} {packets} accept")).join("; ")
            )
        }
        _ => return None,
    })
}

fn for_iptables(program: &str, forward: &str) -> String {
    let rules = [
        format!("{forward} -i {BRIDGE}+"),
        format!("{forward} -o {BRIDGE}+"),
        format!("INPUT -i {BRIDGE}+"),
        format!("INPUT -p udp --dport {WIREGUARD_PORT}:{VXLAN_PORT}"),
    ];
    rules.map(|rule| format!("{program} -I {rule} -j ACCEPT")).join(" && ")
}

fn has_legacy_filter() -> bool {
    std::fs::read_to_string("/proc/thread-self/net/ip_tables_names")
        .is_ok_and(|tables| tables.contains("filter"))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Chain {
    family: String,
    table: String,
    name: String,
    hook: String,
    policy: String,
}

/// Those of other programs.
async fn chains() -> Result<Vec<Chain>, Error> {
    let listing: Value = NFT.json(&["list", "chains"]).await?;
    let all = listing["nftables"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|item| Chain::deserialize(&item["chain"]).ok());
    Ok(all.filter(|chain| !chain.table.starts_with(TABLE)).collect())
}

/// Has the host another firewall?
pub(crate) async fn exist() -> bool {
    has_legacy_filter() || chains().await.is_ok_and(|all| !all.is_empty())
}

/// The chains whose policy is to drop forwarded packets, as `FAMILY TABLE CHAIN`.
pub(crate) async fn dropping_by_default() -> Result<Vec<String>, Error> {
    let dropping =
        chains().await?.into_iter().filter(|chain| chain.policy == "drop" && chain.hook == "forward");
    Ok(dropping.map(|chain| [chain.family, chain.table, chain.name].join(" ")).collect())
}
