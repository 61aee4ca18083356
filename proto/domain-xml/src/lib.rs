//! Reads VM specs from libvirt domain XML, and writes them as such.
//!
//! Owns the mapping between the elements of a domain and a [`VmSpec`]. It knows no hypervisor and no cluster. Elements that libvirt adds by
//! itself, or whose effect no guest notices, are ignored. Everything else in a document is either in the spec, or a [`Remark`] names it by
//! its path, line and column. A document whose guest would lack something is refused.
//!
//! DECISION: `type='qemu'` means QEMU with any accelerator that works ([`AccelChoice::Any`]), while libvirt never uses KVM for it. The
//! guest sees the same machine, and nobody who writes `qemu` wants it to be slow. `type='kvm'` requires KVM.
//!
//! Extensions of libvirt's format: `<disk type='volume'>` can name an image (`<source pool='image' volume='NAME'/>`) or an empty disk
//! (`<source pool='empty' volume='512MiB'/>`). `<kernel>` and `<initrd>` can contain `image:NAME`. Settings that libvirt does not have
//! (power, placement, sizes and pools of disks, which volumes are Dunlin's, cloud-init, simulation) are JSON in `<metadata><dunlin:vm>`.
//!
//! [`VmSpec`]: dunlin_model::vm::VmSpec
//! [`AccelChoice::Any`]: dunlin_model::vm::AccelChoice::Any

mod boot_order;
mod bus;
pub mod capabilities;
pub mod client;
mod container;
mod cpu;
mod device;
mod disk;
mod display;
mod document;
mod domain;
mod drive;
mod element;
mod escape;
mod hostdev;
mod hotplug;
mod machine;
mod names;
pub mod network;
mod network_disk;
mod nic;
pub mod node_device;
pub mod notes;
mod numa;
mod os;
mod places;
mod remark;
mod scan;
#[cfg(test)]
mod schema_tests;
mod scsi;
mod settings;
pub mod snapshot;
mod source;
pub mod storage;
mod sysinfo;
#[cfg(test)]
mod tests;
mod threads;
mod unit;
mod web;
mod write;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::capabilities::DriverName;
use dunlin_model::cluster::ImportTarget;
use dunlin_model::vm::{
    AccelChoice, CloudInit, CpuList, DiskAuth, GuestOs, Nic, Placement, Power, RestartPolicy, SimSpec,
    StartOrder, VmSpec,
};
use dunlin_model::{Incarnation, Invalid, Name, Secret, VmId};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use element::{Import, Reading};

pub use container::{Behind, OS_TYPE as CONTAINER, write_container};
pub use document::{with_response_tree, with_tree};
pub use escape::escaped_note;
pub use names::{nic_target, similar as similar_name};
pub use remark::{Loss, Remark};
pub use write::{write, write_for_client, write_for_host};

/// Longest document, bytes. The longest string in a call of libvirt is 4 MiB, but a domain with 16 disks and 16 NICs has only some 10 KiB.
pub const XML_BYTES_MAX: usize = 1 << 20;
/// Deepest nesting of elements. Documents of libvirt itself have up to 8 levels.
pub const XML_DEPTH_MAX: usize = 32;
/// Most nodes, that is, elements and texts. A thousand times as many as a domain needs are still only half of this.
pub const XML_NODES_MAX: u32 = 1 << 16;
/// Most attributes of one element, and most declarations of namespaces in a document: the parser compares each with every other. Elements
/// of libvirt have up to 20 attributes.
pub const XML_ATTRIBUTES_MAX: usize = 256;
/// Longest name of an element or attribute, bytes: remarks repeat it.
pub const XML_NAME_BYTES_MAX: usize = 256;
/// Most elements in `<devices>`: a PC has at most 256 buses with their controllers, and devices are compared with each other.
pub const XML_DEVICES_MAX: usize = 1_024;
/// The folder under which libvirt's clients see volumes, as `POOL/NAME`. It exists on no host.
pub const VOLUMES: &str = "/dunlin";
/// Namespace of Dunlin's elements in the metadata.
pub const NAMESPACE: &str = "https://dunlin.dev/xmlns/vm/1";

/// How strictly to read a document, and facts from outside of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options<'a> {
    /// Leave out what the VM cannot have and add a remark, instead of refusing the document.
    pub ignore_unsupported: bool,
    /// The VM gets a configuration for Ignition from elsewhere, so a document that only names a file with one is not refused.
    pub has_ignition: bool,
    /// Paths and contents of the files that [`files`] returns, if they can be read.
    pub files: &'a [(String, Secret)],
    /// The user has not allowed to read these files. A document that needs one is refused, with a hint how to allow it.
    pub withholds_files: bool,
    /// Those volumes that [`volumes`] returns and that the cluster has, as pool and name.
    pub volumes: &'a [(Name, Name)],
}

impl Options<'_> {
    fn import(self) -> Import {
        let reading = if self.ignore_unsupported { Reading::Lenient } else { Reading::Strict };
        Import::new(reading).knowing(self)
    }
}

/// A document that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parsed {
    /// Name of the VM.
    pub name: Name,
    /// UUID of the domain, if it has one.
    pub uuid: Option<VmId>,
    /// The validated spec.
    pub spec: VmSpec,
    /// Differences between the document and the VM, the most serious first.
    pub remarks: Vec<Remark>,
    /// Images that the spec names but that have to be imported first, with their URLs.
    pub images: BTreeMap<Name, String>,
    /// The CPUs of the host that the document names.
    pub cpus: CpuList,
}

impl Parsed {
    /// Replaces dedicated CPUs by a CPU affinity, and leaves out huge pages and NUMA nodes. Returns a remark if there were any.
    pub fn unpin(&mut self) -> Option<String> {
        let (subject, message) = ImportTarget::UNPINNED;
        self.spec.unpin().then(|| {
            self.spec.cpu_affinity = self.cpus.clone();
            format!("{subject}: {message}")
        })
    }
}

/// Paths of the files on the host whose content the document passes to the guest. Empty if the document cannot be read.
#[must_use]
pub fn files(bytes: &[u8]) -> BTreeSet<String> {
    document::with_root(bytes, |root, _| Ok(sysinfo::paths(root))).unwrap_or_default()
}

/// Pool and volume of each disk that the document names so. Empty if the document cannot be read.
#[must_use]
pub fn volumes(bytes: &[u8]) -> BTreeSet<(String, String)> {
    document::with_root(bytes, |root, _| Ok(source::volumes(root))).unwrap_or_default()
}

/// Reads a domain. `bytes` need not be valid in any way.
///
/// # Errors
/// Says where the document is wrong, or what the VM would lack.
pub fn parse(bytes: &[u8], options: Options<'_>) -> Result<Parsed, XmlError> {
    domain::read(bytes, options.import(), None)
}

/// The same for a VM with the name `name`, whatever name the document has.
///
/// # Errors
/// As [`parse`].
pub fn parse_as(bytes: &[u8], options: Options<'_>, name: Name) -> Result<Parsed, XmlError> {
    domain::read(bytes, options.import(), Some(name))
}

/// Reads the definition of a domain that stays in a host's libvirt. What a spec cannot express exactly is left out and not replaced.
/// Release 0.2 read such domains in this way, and the result is compared with the spec that it stored.
///
/// # Errors
/// Says where the document is wrong.
pub fn parse_exact(bytes: &[u8]) -> Result<Parsed, XmlError> {
    domain::read(bytes, Import::new(Reading::Exact), None)
}

/// A place in a document: line and column, both from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct At {
    /// Line.
    pub line: u32,
    /// Column, in characters.
    pub column: u32,
}

impl std::fmt::Display for At {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

/// Why a document was refused or could not be written.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum XmlError {
    /// The document is longer than [`XML_BYTES_MAX`].
    #[error("the document has {bytes} bytes; at most {XML_BYTES_MAX}")]
    TooLong {
        /// Length of the document.
        bytes: usize,
    },
    /// Elements are nested deeper than [`XML_DEPTH_MAX`].
    #[error("elements are nested deeper than {XML_DEPTH_MAX} at {at}")]
    TooDeep {
        /// The element that is too deep.
        at: At,
    },
    /// Something else is beyond its limit.
    #[error("more than {most} {what} at {at}")]
    TooMany {
        /// What there is too much of.
        what: &'static str,
        /// The limit.
        most: usize,
        /// The element at which it is passed.
        at: At,
    },
    /// The document is not UTF-8 text.
    #[error("not UTF-8 at {at}")]
    NotUtf8 {
        /// Place of the first invalid byte.
        at: At,
    },
    /// The document is not well-formed XML, or has a document type definition.
    #[error("not well-formed XML at {at}: {reason}")]
    Syntax {
        /// The place of the error.
        at: At,
        /// The reason, as a sentence.
        reason: String,
    },
    /// The guest would lack something that the document has.
    #[error("not supported:{}", remark::lines(remarks))]
    Unsupported {
        /// All differences between the document and the VM, the most serious first.
        remarks: Vec<Remark>,
    },
    /// An element or attribute is missing or has an invalid value.
    #[error("{path} at {at}: {problem}; allowed: {allowed}")]
    Value {
        /// Path of the element or attribute.
        path: String,
        /// Its place.
        at: At,
        /// What is wrong. Contains the value.
        problem: String,
        /// What is allowed.
        allowed: String,
    },
    /// The document describes an invalid VM.
    #[error("the domain is not a valid VM: {0}")]
    Spec(#[source] Invalid),
    /// A text of the VM contains a character that XML does not allow.
    #[error("{field} contains the character {character:?}, which XML does not allow")]
    Unwritable {
        /// The field with the text.
        field: &'static str,
        /// The character.
        character: char,
    },
}

/// Settings of a VM that libvirt does not have, as JSON in the metadata of the domain. Defaults are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Fleet {
    #[serde(skip_serializing_if = "Option::is_none")]
    power: Option<Power>,
    /// Set only if it does not follow from the type of the domain.
    #[serde(skip_serializing_if = "Option::is_none")]
    driver: Option<DriverName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    accel: Option<AccelChoice>,
    #[serde(skip_serializing_if = "Placement::is_any")]
    placement: Placement,
    #[serde(skip_serializing_if = "Option::is_none")]
    sim: Option<SimSpec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    project: Option<dunlin_model::Name>,
    /// Sizes of disks, MiB.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    disk_mib: BTreeMap<Name, u64>,
    /// Storage pools of disks that are no volumes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    disk_pools: BTreeMap<Name, Name>,
    /// Linked disks in these pools.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    linked: BTreeSet<Name>,
    /// Names of Dunlin's volumes among the disks. Other disks with a pool and a volume are libvirt's.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    volumes: BTreeSet<Name>,
    /// Logins to the servers of disks, without redacted passwords.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    disk_auth: BTreeMap<Name, DiskAuth>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cloud_init: Option<CloudInit>,
    /// Whether programs may be run through the guest agent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    guest_exec: bool,
    /// The NICs that have settings of a managed network.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nics: Vec<Nic>,
    #[serde(skip_serializing_if = "GuestOs::is_other")]
    os: GuestOs,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    protected: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    start_order: Option<StartOrder>,
    /// File for the UEFI variables, as release 0.2 wrote it. It is now in `<nvram>`.
    #[serde(skip_serializing)]
    uefi_vars: String,
}

/// What is added to a domain that a host's libvirt is to run.
#[derive(Clone, Copy, Debug)]
pub struct OnHost<'a> {
    /// Type of the domain, such as `qemu`, `kvm` or `xen`.
    pub kind: &'a str,
    /// The `<type>` in `<os>`: `hvm`, `xen` or `exe`.
    pub os_type: &'a str,
    /// Incarnation of the VM, for the metadata of the domain.
    pub incarnation: Incarnation,
    /// File for the output of the serial console.
    pub serial_log: Option<&'a str>,
    /// Leave out devices that libvirt adds to every PC by itself.
    pub spare: bool,
    /// Write disks that are devices of the host as type `block`, because new releases of QEMU do not open them as files.
    pub devices: bool,
}

/// What a client of libvirt is told about a domain that runs.
#[derive(Clone, Copy, Debug)]
pub struct Running<'a> {
    /// Its id.
    pub id: u32,
    /// The name of its host.
    pub host: &'a Name,
    /// Where the client reaches its display. None: not over the network.
    pub display: Option<core::net::SocketAddr>,
}

/// The value of `on_crash` in libvirt.
const fn on_crash(restart: RestartPolicy) -> &'static str {
    match restart {
        RestartPolicy::Never => "destroy",
        RestartPolicy::OnCrash => "restart",
    }
}
