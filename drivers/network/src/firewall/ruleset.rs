//! Chains and sets as values, and the script for `nft` that turns one ruleset into another. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::net::IpAddr;

/// The name of both tables.
pub(crate) const TABLE: &str = "dunlin";
pub(super) const BRIDGE: &str = "bridge";
pub(super) const INET: &str = "inet";
/// The names of the two versions of IP in rules.
pub(super) const VERSIONS: [&str; 2] = ["ip", "ip6"];

/// Chains and sets, by `FAMILY TABLE NAME`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ruleset {
    chains: BTreeMap<String, Chain>,
    sets: BTreeMap<String, Set>,
}

#[derive(Debug, PartialEq, Eq)]
struct Chain {
    /// Empty unless it is a base chain.
    declaration: String,
    rules: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
struct Set {
    kind: &'static str,
    elements: BTreeSet<Element>,
}

/// An address, with a port in sets that have them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Element(IpAddr, Option<u16>);

impl Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self(address, Some(port)) => write!(f, "{address} . {port}"),
            Self(address, None) => address.fmt(f),
        }
    }
}

impl Ruleset {
    pub(super) fn is_empty(&self) -> bool {
        self.chains.is_empty()
    }

    pub(super) fn chain(&mut self, family: &str, name: &str, rules: Vec<String>) {
        self.chains.insert(format!("{family} {TABLE} {name}"), Chain { declaration: String::new(), rules });
    }

    /// Adds a base chain, unless it has no rules: every hook costs each packet time.
    pub(super) fn hook(&mut self, family: &str, name: &str, hook: &str, rules: Vec<String>) {
        if !rules.is_empty() {
            self.chains.insert(
                format!("{family} {TABLE} {name}"),
                Chain { declaration: format!("{{ type {hook}; }}"), rules },
            );
        }
    }

    /// Adds the sets `ip_NAME` and `ip6_NAME`.
    pub(super) fn addresses(&mut self, family: &str, name: &str, addresses: &BTreeSet<IpAddr>) {
        let elements = addresses.iter().map(|address| Element(*address, None));
        self.sets_of_versions(family, name, ["ipv4_addr", "ipv6_addr"], &elements);
    }

    /// The same for addresses with ports.
    pub(super) fn ports(&mut self, family: &str, name: &str, ports: &BTreeSet<(IpAddr, u16)>) {
        let elements = ports.iter().map(|(address, port)| Element(*address, Some(*port)));
        self.sets_of_versions(
            family,
            name,
            ["ipv4_addr . inet_service", "ipv6_addr . inet_service"],
            &elements,
        );
    }

    fn sets_of_versions(
        &mut self,
        family: &str,
        name: &str,
        kinds: [&'static str; 2],
        elements: &(impl Iterator<Item = Element> + Clone),
    ) {
        for (ip, kind) in VERSIONS.into_iter().zip(kinds) {
            let elements = elements.clone().filter(|Element(address, _)| version(*address) == ip).collect();
            self.sets.insert(format!("{family} {TABLE} {ip}_{name}"), Set { kind, elements });
        }
    }

    /// Adds a set of this name and type, which rules fill.
    pub(super) fn dynamic_set(&mut self, family: &str, (name, kind): (&str, &'static str)) {
        self.sets.insert(format!("{family} {TABLE} {name}"), Set { kind, elements: BTreeSet::new() });
    }

    /// The transaction that replaces `loaded`, or whatever the tables contain.
    pub(super) fn script(&self, loaded: Option<&Self>) -> String {
        let (mut lines, empty) = (Vec::new(), Self::default());
        let old = loaded.filter(|_| !self.is_empty()).unwrap_or(&empty);
        for table in
            [BRIDGE, INET].map(|family| format!("table {family} {TABLE}")).iter().filter(|_| old.is_empty())
        {
            // Deleting a missing table is an error.
            lines.extend([format!("add {table}"), format!("delete {table}")]);
            lines.extend((!self.is_empty()).then(|| format!("add {table}")));
        }
        for (name, set) in &self.sets {
            set.write_changes(&mut lines, name, old.sets.get(name));
        }
        // Rules can only name chains that exist, and a chain can only be deleted when no rule names it.
        let changed: Vec<_> =
            self.chains.iter().filter(|(name, chain)| old.chains.get(*name) != Some(chain)).collect();
        let outdated = old.chains.iter().filter(|(name, chain)| self.chains.get(*name) != Some(chain));
        let new = changed.iter().filter(|(name, _)| !old.chains.contains_key(*name));
        lines.extend(new.map(|(name, chain)| format!("add chain {name} {}", chain.declaration)));
        lines.extend(outdated.map(|(name, _)| format!("flush chain {name}")));
        for (name, chain) in changed {
            lines.extend(chain.rules.iter().map(|rule| format!("add rule {name} {rule}")));
        }
        lines.extend(
            old.chains
                .keys()
                .filter(|name| !self.chains.contains_key(*name))
                .map(|name| format!("delete chain {name}")),
        );
        lines.extend(
            old.sets
                .keys()
                .filter(|name| !self.sets.contains_key(*name))
                .map(|name| format!("delete set {name}")),
        );
        lines.join("\n") + "\n"
    }
}

impl Set {
    fn write_changes(&self, lines: &mut Vec<String>, name: &str, old: Option<&Self>) {
        let none = BTreeSet::new();
        let had = old.map_or(&none, |old| &old.elements);
        lines.extend(old.is_none().then(|| format!("add set {name} {{ type {}; }}", self.kind)));
        lines
            .extend(list(had.difference(&self.elements)).map(|gone| format!("delete element {name} {gone}")));
        lines.extend(list(self.elements.difference(had)).map(|new| format!("add element {name} {new}")));
    }
}

/// The version of an address, as rules name it.
pub(super) const fn version(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}

/// An anonymous set. None without items, because `nft` refuses an empty one.
pub(super) fn list(items: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    (!items.is_empty()).then(|| format!("{{ {} }}", items.join(", ")))
}

/// The rule that continues with the chain `PREFIX_INTERFACE`, in one lookup however many interfaces there are.
pub(super) fn dispatch(
    key: &str,
    prefix: &str,
    interfaces: impl IntoIterator<Item = impl Display>,
) -> Option<String> {
    let entries =
        interfaces.into_iter().map(|interface| format!("\"{interface}\" : goto {prefix}_{interface}"));
    list(entries).map(|map| format!("{key} vmap {map}"))
}
