//! Finds out what a daemon and its hypervisor can do, by asking them.
//!
//! Each call is made for a domain that does not exist. A hypervisor that supports the call answers that there is no
//! such domain; otherwise it says that the call is not supported. So nothing is changed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_model::capabilities::{Accel, AccelProbe, DriverCapabilities, DriverName, DriverPower, Emulator};
use dunlin_model::vm::Arch;
use roxmltree::{Document, Node, ParsingOptions};

use super::LibvirtConfig;
use super::client::{Client, ClientResult};
use super::wire::Call;
use super::wire::calls::{
    ConnectGetAllDomainStats, ConnectGetCapabilities, ConnectGetLibVersion, ConnectGetType,
    ConnectGetVersion, DomainMigrateBegin, DomainOpenConsole, DomainReset, DomainRestore, DomainSave,
    DomainSetLifecycleAction, DomainShutdown, DomainSuspend,
};
use super::wire::types::Domain;
use super::wire::xdr::List;
use dunlin_domain_xml::CONTAINER;

/// UUID of a domain that does not exist.
const NOBODY: [u8; 16] = *b"dunlin's nobody!";
/// Maximum number of nodes in a capabilities document. One with a hundred machine types for each of thirty architectures has 10,000.
const NODES_MAX: u32 = 1 << 18;

/// A kind of guest that the daemon can run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Kind {
    /// Such as `hvm`, `xen` or `exe`.
    pub(super) os_type: String,
    /// Architecture, such as `x86_64`.
    pub(super) arch: String,
    /// Type of the domain, such as `qemu`, `kvm` or `lxc`.
    pub(super) domain: String,
}

/// The machine types of each architecture, among those that Dunlin knows.
type Machines = BTreeMap<Arch, BTreeSet<String>>;

/// What a daemon and its hypervisor can do.
#[derive(Clone, Debug, Default)]
pub(super) struct Offers {
    pub(super) version: String,
    pub(super) kinds: Vec<Kind>,
    pub(super) machines: Machines,
    pub(super) powers: BTreeSet<DriverPower>,
    pub(super) kvm: Option<AccelProbe>,
    /// Whether one call returns the statistics of all domains.
    pub(super) stats: bool,
    /// Whether a power-off can be turned into a restart.
    pub(super) reboots: bool,
}

/// Asks the daemon for everything.
pub(super) async fn offers(client: &Client, config: &LibvirtConfig) -> ClientResult<Offers> {
    let hypervisor = client.call(&ConnectGetType {}).await?;
    let text = client.call(&ConnectGetCapabilities {}).await?;
    let (kinds, machines) = kinds(&text);
    let daemon = client.call(&ConnectGetLibVersion {}).await?;
    let own = match client.call(&ConnectGetVersion {}).await {
        Ok(version) => format!("{hypervisor} {}", dotted(version)),
        Err(_) => hypervisor,
    };
    let version = format!("libvirt {}, {own} by {}", dotted(daemon), config.uri_text);
    let mut found = Offers { version, kinds, machines, ..Offers::default() };
    found.powers = powers(client).await?;
    if found.is_qemu() {
        found.powers.insert(DriverPower::Vnc);
        if found.powers.contains(&DriverPower::Migrate) {
            found.powers.insert(DriverPower::MigrateStorage);
        }
    } else {
        // Other hypervisors have the calls too. But it was never seen that they leave the guest stopped on both hosts between two of them.
        found.powers.remove(&DriverPower::Migrate);
    }
    let action = DomainSetLifecycleAction { domain: nobody(), kind: 0, action: 0, flags: 1 };
    found.reboots = has(client, &action).await?;
    let stats = ConnectGetAllDomainStats { domains: List(Vec::new()), stats: 1, flags: 0 };
    found.stats = client.call(&stats).await.is_ok();
    if found.offers("kvm") {
        found.kvm = Some(kvm(config).await);
    }
    Ok(found)
}

fn nobody() -> Domain {
    Domain { name: "dunlin-nobody".to_owned(), uuid: NOBODY, id: -1 }
}

/// Whether the hypervisor supports this call.
async fn has<C: Call>(client: &Client, call: &C) -> ClientResult<bool> {
    match client.call(call).await {
        Ok(_) => Ok(true),
        Err(error) => match error.fault() {
            Some(fault) => Ok(!fault.is_unsupported()),
            None => Err(error),
        },
    }
}

async fn powers(client: &Client) -> ClientResult<BTreeSet<DriverPower>> {
    let file = || "/nonexistent/dunlin".to_owned();
    let console = DomainOpenConsole { domain: nobody(), device: None, flags: 0 };
    let mut powers = BTreeSet::new();
    let mut note = |power, has: bool| has.then(|| powers.insert(power));
    note(DriverPower::Pause, has(client, &DomainSuspend { domain: nobody() }).await?);
    note(DriverPower::Shutdown, has(client, &DomainShutdown { domain: nobody() }).await?);
    note(DriverPower::Reset, has(client, &DomainReset { domain: nobody(), flags: 0 }).await?);
    let saves = has(client, &DomainSave { domain: nobody(), to: file() }).await?;
    note(DriverPower::Save, saves && has(client, &DomainRestore { from: file() }).await?);
    note(DriverPower::Console, has(client, &console).await?);
    let begin = DomainMigrateBegin { domain: nobody(), params: List(Vec::new()), flags: 1 };
    note(DriverPower::Migrate, has(client, &begin).await?);
    Ok(powers)
}

/// Whether KVM works. It is tried if the daemon is on this machine; otherwise its word counts.
async fn kvm(config: &LibvirtConfig) -> AccelProbe {
    if !config.is_local() {
        let evidence = format!("{} offers it; it was not tested from here", config.uri_text);
        return AccelProbe { accel: Accel::Kvm, usable: true, evidence };
    }
    let tried = tokio::task::spawn_blocking(|| crate::qemu::kvm::try_vcpu(Path::new("/dev/kvm"))).await;
    match tried.expect("the KVM probe does not panic") {
        Ok(evidence) => AccelProbe { accel: Accel::Kvm, usable: true, evidence },
        Err(evidence) => AccelProbe { accel: Accel::Kvm, usable: false, evidence },
    }
}

impl Offers {
    pub(super) fn is_qemu(&self) -> bool {
        self.offers("qemu") || self.offers("kvm")
    }

    pub(super) fn offers(&self, domain: &str) -> bool {
        self.kinds.iter().any(|kind| kind.domain == domain)
    }

    /// Whether all guests are containers, which use the kernel of the host.
    pub(super) fn are_containers(&self) -> bool {
        !self.kinds.is_empty() && self.kinds.iter().all(|kind| kind.os_type == CONTAINER)
    }

    /// Whether it is libvirt's own driver for containers, whose guests end in other ways.
    pub(super) fn is_lxc(&self) -> bool {
        self.offers("lxc")
    }

    /// The capabilities as the driver reports them.
    pub(super) fn capabilities(&self) -> DriverCapabilities {
        let mut accels: Vec<AccelProbe> = self.kvm.iter().cloned().collect();
        let offered = |accel, domain: &str| {
            let evidence = format!("{} offers domains of type {domain}", self.version);
            self.offers(domain).then_some(AccelProbe { accel, usable: true, evidence })
        };
        accels.extend(offered(Accel::Tcg, "qemu"));
        accels.extend(offered(Accel::Simulated, "test"));
        let containers = ["lxc", "openvz"].iter().filter_map(|domain| offered(Accel::Container, domain));
        accels.extend(containers);
        let own =
            ["xen", "vbox", "bhyve", "vz"].iter().filter_map(|domain| offered(Accel::Hypervisor, domain));
        accels.extend(own);
        let emulator = |arch| {
            let machines = self.machines.get(&arch).filter(|_| self.offers("qemu"))?.clone();
            Some(Emulator { arch, version: self.version.clone(), machines, ..Emulator::default() })
        };
        DriverCapabilities {
            name: DriverName::Libvirt,
            version: self.version.clone(),
            accels,
            machines: self.machines.get(&Arch::NATIVE).cloned().unwrap_or_default(),
            cpu_models: BTreeSet::new(),
            powers: self.powers.clone(),
            away: String::new(),
            unconfined: String::new(),
            cpu_features: Default::default(),
            fallbacks: Vec::new(),
            cpu_tune_problem: String::new(),
            gaps: std::collections::BTreeSet::new(),
            emulators: Arch::NATIVE.others().filter_map(emulator).collect(),
        }
    }
}

/// A version number as text: 7002022 is 7.2.22.
fn dotted(version: u64) -> String {
    format!("{}.{}.{}", version / 1_000_000, version / 1000 % 1000, version % 1000)
}

/// Kinds of guests and machine types in a capabilities document; none if it cannot be parsed.
fn kinds(text: &str) -> (Vec<Kind>, Machines) {
    let reading = ParsingOptions { allow_dtd: false, nodes_limit: NODES_MAX, ..ParsingOptions::default() };
    let Ok(document) = Document::parse_with_options(text, reading) else { return Default::default() };
    let named = |node: Node<'_, '_>, name: &'static str| {
        node.children().filter(|child| child.has_tag_name(name)).map(|child| child.id()).collect::<Vec<_>>()
    };
    let (mut kinds, mut machines) = (Vec::new(), Machines::new());
    let node = |id| document.get_node(id).expect("the id is of this document");
    for guest in named(document.root_element(), "guest").into_iter().map(node) {
        let os_type = named(guest, "os_type").first().and_then(|id| node(*id).text()).unwrap_or_default();
        for arch in named(guest, "arch").into_iter().map(node) {
            let name = arch.attribute("name").unwrap_or_default();
            for domain in named(arch, "domain").into_iter().map(node) {
                let domain = domain.attribute("type").unwrap_or_default();
                kinds.push(Kind { os_type: os_type.into(), arch: name.into(), domain: domain.into() });
            }
            if let Ok(known) = name.parse::<Arch>() {
                let is_known = |name: &&str| known.facts().boards.iter().any(|board| board.as_str() == *name);
                let offered = named(arch, "machine").into_iter().filter_map(|id| node(id).text());
                machines.entry(known).or_default().extend(offered.filter(is_known).map(str::to_owned));
            }
        }
    }
    (kinds, machines)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kinds of guests are read from a capabilities document. Any other text offers nothing.
    #[test]
    fn kinds_are_read() {
        let text = "<capabilities><host/><guest><os_type>hvm</os_type><arch name='x86_64'>
            <machine maxCpus='255'>pc-i440fx-7.2</machine><machine canonical='pc-i440fx-7.2'>pc</machine>
            <machine>q35</machine><domain type='qemu'/><domain type='kvm'/></arch></guest>
            <guest><os_type>exe</os_type><arch name='i686'><domain type='lxc'/></arch></guest></capabilities>";
        let (found, machines) = kinds(text);
        let kind = |os: &str, arch: &str, domain: &str| Kind {
            os_type: os.into(),
            arch: arch.into(),
            domain: domain.into(),
        };
        assert_eq!(
            found,
            [kind("hvm", "x86_64", "qemu"), kind("hvm", "x86_64", "kvm"), kind("exe", "i686", "lxc")]
        );
        assert_eq!(machines[&Arch::X86_64], ["pc", "q35"].map(str::to_owned).into());
        assert_eq!(kinds("<capabilities"), (Vec::new(), Machines::new()));
        assert_eq!(dotted(7_002_022), "7.2.22");
    }
}
