//! Finds the chains of other firewalls that stand in the way of a network. In nftables, no table can accept what another drops.

use std::collections::BTreeSet;

use dunlin_model::network::NetworkSpec;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use crate::Error;
use crate::firewall::TABLE;
use crate::tool::NFT;

/// Follows the packets that the firewall has marked for tracing.
pub(super) struct Trace {
    lines: Option<Lines<BufReader<ChildStdout>>>,
    _monitor: Child,
}

impl Trace {
    pub(super) fn start() -> Result<Self, Error> {
        let mut monitor = NFT.spawn(&["monitor", "trace"], "")?;
        Ok(Self {
            lines: monitor.stdout.take().map(|stdout| BufReader::new(stdout).lines()),
            _monitor: monitor,
        })
    }

    /// The next chain that drops a probe, as `FAMILY TABLE CHAIN`.
    pub(super) async fn next_drop(&mut self) -> Option<String> {
        loop {
            let line = self.lines.as_mut()?.next_line().await.ok()??;
            if let ["trace", "id", _, family, table, chain, event @ ..] =
                &line.split_whitespace().collect::<Vec<_>>()[..]
                && *table != TABLE
                && matches!(event, ["policy", "drop", ..] | [.., "(verdict", "drop)"])
            {
                return Some(format!("{family} {table} {chain}"));
            }
        }
    }
}

/// A sentence for each chain that has dropped probes, and for each that may drop what no probe tries: the gateway's traffic.
pub(super) async fn describe(dropping: BTreeSet<String>, spec: &NetworkSpec) -> Result<Vec<String>, Error> {
    let mut sentences: Vec<_> = dropping.iter().map(|chain| format!("chain {chain} drops probes")).collect();
    for (name, hook) in dropping_by_default().await?.into_iter().filter(|(name, _)| !dropping.contains(name))
    {
        let service = match hook.as_str() {
            "forward" if spec.has_nat() => "NAT",
            "input" if spec.is_overlay() => "DNS",
            _ => continue,
        };
        sentences.push(format!("chain {name} drops by default, and may block {service}"));
    }
    if std::fs::read_to_string("/proc/thread-self/net/ip_tables_names")
        .is_ok_and(|tables| tables.contains("filter"))
    {
        sentences.push("iptables-legacy has a filter table, which cannot be traced".to_owned());
    }
    Ok(sentences)
}

/// The chains whose policy is to drop, as `FAMILY TABLE CHAIN`, each with its hook.
pub(crate) async fn dropping_by_default() -> Result<Vec<(String, String)>, Error> {
    let listing: Value = NFT.json(&["list", "chains"]).await?;
    let chains = listing["nftables"].as_array().into_iter().flatten().map(|item| &item["chain"]);
    let described = chains.filter(|chain| chain["policy"] == "drop").map(|chain| {
        let text = |key: &str| chain[key].as_str().unwrap_or_default();
        (["family", "table", "name"].map(text).join(" "), text("hook").to_owned())
    });
    Ok(described.collect())
}
