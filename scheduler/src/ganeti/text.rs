//! The text format of Ganeti's tools (`hbal -t FILE`): five blocks, separated by empty lines.
//!
//! ```text
//! groups     name|uuid|policy|tags|networks
//! nodes      name|t_mem|n_mem|f_mem|t_dsk|f_dsk|t_cpu|N M Y|group uuid|spindles|tags|excl|free spindles|node cpus|speed
//! instances  name|mem|disk|vcpus|status|Y N|primary|secondary|template|tags|spindle use|spindles|forthcoming
//! tags       one in each line
//! policies   owner|std|min;max|templates|vcpu ratio|spindle ratio
//! ```
//!
//! The last fields of nodes and instances may be missing, as in files of older releases. They are always written.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::input::{BadInput, Line, shown};

/// Largest size, MiB: 1 EiB is more than any machine has, and sums of a million such sizes fit into 64 bits.
const SIZE_MIB_MAX: u64 = 1 << 40;

/// Most CPUs or spindles of one node or instance.
const COUNT_MAX: u64 = 1 << 20;

/// The contents of a file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TextFleet {
    /// Node groups. Instances move only within their group.
    pub groups: Vec<Group>,
    /// Hosts.
    pub nodes: Vec<Node>,
    /// VMs.
    pub instances: Vec<Instance>,
    /// Tags of the cluster. With `htools:iextags:X`, instances with the same tag `X:...` are kept apart.
    pub tags: Vec<String>,
    /// Policies. That of the cluster has no owner, the others name their group.
    pub policies: Vec<Policy>,
}

/// A node group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Name.
    pub name: String,
    /// UUID, by which nodes refer to the group.
    pub uuid: String,
    /// `preferred`, `last_resort` or `unallocable`.
    pub alloc_policy: String,
    /// Tags.
    pub tags: Vec<String>,
    /// Networks.
    pub networks: Vec<String>,
}

/// Role of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeRole {
    /// An online node.
    #[default]
    Normal,
    /// The online node that is the master.
    Leader,
    /// The node is offline and runs nothing.
    Offline,
}

/// A host.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Node {
    /// Name.
    pub name: String,
    /// Total memory, MiB.
    pub total_mem_mib: u64,
    /// Memory used by the node itself, MiB.
    pub node_mem_mib: u64,
    /// Free memory, MiB.
    pub free_mem_mib: u64,
    /// Total disk space, MiB.
    pub total_disk_mib: u64,
    /// Free disk space, MiB.
    pub free_disk_mib: u64,
    /// CPUs.
    pub cpus: u64,
    /// Normal, leader, offline.
    pub role: NodeRole,
    /// Index of its group.
    pub group: usize,
    /// Disk spindles.
    pub spindles: u64,
    /// Tags.
    pub tags: Vec<String>,
    /// Whether instances get whole spindles.
    pub exclusive_storage: bool,
    /// Free spindles.
    pub free_spindles: u64,
    /// CPUs that the node reserves for itself.
    pub node_cpus: u64,
    /// Speed of a CPU, in thousandths of a reference CPU.
    pub cpu_speed_milli: u64,
}

/// A VM.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Instance {
    /// Name.
    pub name: String,
    /// Memory, MiB.
    pub mem_mib: u64,
    /// Disk, MiB.
    pub disk_mib: u64,
    /// vCPUs.
    pub vcpus: u64,
    /// One of [`STATUSES`].
    pub status: String,
    /// Whether a balancer may move the instance.
    pub auto_balance: bool,
    /// Index of the node it runs on.
    pub primary: usize,
    /// Index of the node to which its disk is mirrored.
    pub secondary: Option<usize>,
    /// One of [`TEMPLATES`].
    pub template: String,
    /// Tags.
    pub tags: Vec<String>,
    /// Load that it puts on a disk, in spindles.
    pub spindle_use: u64,
    /// Number of whole spindles that it has.
    pub spindles: Option<u64>,
    /// Whether it is promised and does not exist yet.
    pub forthcoming: bool,
}

/// An instance policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Name of the group. Empty for the policy of the cluster.
    pub owner: String,
    /// Standard, minimum and maximum sizes, and the disk templates, as they are written in the file.
    pub specs: [String; 3],
    /// Allowed vCPUs per CPU, thousandths.
    pub vcpu_ratio_milli: u64,
    /// Allowed instances per spindle, thousandths.
    pub spindle_ratio_milli: u64,
}

/// Ganeti's names for the status of an instance.
pub const STATUSES: &[&str] = &[
    "running",
    "ERROR_up",
    "ADMIN_down",
    "ADMIN_offline",
    "ERROR_down",
    "ERROR_nodedown",
    "ERROR_nodeoffline",
    "ERROR_wrongnode",
    "USER_down",
];

/// Ganeti's names of disk templates.
pub const TEMPLATES: &[&str] =
    &["diskless", "file", "sharedfile", "plain", "blockdev", "drbd", "rbd", "ext", "gluster"];

/// Beginnings of node tags that restrict migrations or prefer locations.
const UNREAD_TAGS: [&str; 4] =
    ["htools:migration:", "htools:allowmigration:", "htools:nlocation:", "htools:desiredlocation:"];

impl Instance {
    /// Does it use memory and vCPUs, because it exists and is switched on?
    #[must_use]
    pub fn is_on(&self) -> bool {
        let off = ["ADMIN_down", "ADMIN_offline", "ERROR_down", "USER_down"];
        !self.forthcoming && !off.contains(&self.status.as_str())
    }

    /// Can all nodes of the group reach its storage, so that a migration only copies memory?
    #[must_use]
    pub fn is_shared(&self) -> bool {
        matches!(self.template.as_str(), "diskless" | "sharedfile" | "blockdev" | "rbd" | "ext" | "gluster")
    }
}

impl TextFleet {
    /// Reads a file. `file` is its name for error messages.
    ///
    /// # Errors
    /// The first invalid line, with the field.
    pub fn read(file: &str, text: &str) -> Result<Self, BadInput> {
        let mut fleet = Self::default();
        let mut names = Names::default();
        let mut block = 0;
        for line in Line::all(file, text) {
            if line.text.trim().is_empty() {
                block += 1;
                continue;
            }
            let fields: Vec<&str> = line.text.split('|').collect();
            match block {
                0 => fleet.groups.push(names.group(&line, &fields)?),
                1 => fleet.nodes.push(names.node(&line, &fields)?),
                2 => fleet.instances.push(names.instance(&line, &fields)?),
                3 => fleet.tags.push(line.text.to_owned()),
                4 => fleet.policies.push(names.policy(&line, &fields)?),
                // Ganeti ignores further blocks too: they come from later releases.
                _ => {}
            }
        }
        if block < 3 {
            let reason = format!("{} blocks; allowed: 4 or more, separated by one empty line", block + 1);
            return Err(BadInput { file: file.to_owned(), line: 0, field: "blocks".to_owned(), reason });
        }
        Ok(fleet)
    }

    /// Tags of the cluster that Ganeti's tools follow, but this module does not. With them the scores and plans differ.
    pub fn unread_tags(&self) -> impl Iterator<Item = &str> {
        let tags = self.tags.iter().map(String::as_str);
        tags.filter(|tag| UNREAD_TAGS.iter().any(|prefix| tag.starts_with(prefix)))
    }

    /// Number of instances in the group that no plan moves, because their disk is on a single node.
    #[must_use]
    pub fn bound(&self, group: usize) -> usize {
        let is_bound = |entry: &&Instance| !entry.is_shared() && entry.template != "drbd";
        self.instances
            .iter()
            .filter(|entry| self.nodes[entry.primary].group == group)
            .filter(is_bound)
            .count()
    }

    /// The text of the file, with all fields.
    #[must_use]
    pub fn write(&self) -> String {
        let mut text = String::new();
        for group in &self.groups {
            let (tags, networks) = (group.tags.join(","), group.networks.join(","));
            line(
                &mut text,
                &format!("{}|{}|{}|{tags}|{networks}", group.name, group.uuid, group.alloc_policy),
            );
        }
        text.push('\n');
        for node in &self.nodes {
            self.write_node(&mut text, node);
        }
        text.push('\n');
        for instance in &self.instances {
            self.write_instance(&mut text, instance);
        }
        text.push('\n');
        for tag in &self.tags {
            line(&mut text, tag);
        }
        text.push('\n');
        for policy in &self.policies {
            let ratios = [policy.vcpu_ratio_milli, policy.spindle_ratio_milli].map(decimal).join("|");
            line(&mut text, &format!("{}|{}|{ratios}", policy.owner, policy.specs.join("|")));
        }
        text
    }

    /// The group's vCPU ratio, thousandths. Ganeti's default is 4.
    #[must_use]
    pub fn vcpu_ratio_milli(&self, group: usize) -> u64 {
        self.policy(group).map_or(4_000, |policy| policy.vcpu_ratio_milli)
    }

    /// The group's spindle ratio, thousandths. Ganeti's default is 32.
    #[must_use]
    pub fn spindle_ratio_milli(&self, group: usize) -> u64 {
        self.policy(group).map_or(32_000, |policy| policy.spindle_ratio_milli)
    }

    /// The policy of the group. As in Ganeti, a group without one gets Ganeti's defaults, not the policy of the cluster.
    fn policy(&self, group: usize) -> Option<&Policy> {
        let name = self.groups.get(group).map_or("", |group| group.name.as_str());
        self.policies.iter().rev().find(|policy| policy.owner == name)
    }

    fn write_node(&self, text: &mut String, node: &Node) {
        let role = match node.role {
            NodeRole::Normal => 'N',
            NodeRole::Leader => 'M',
            NodeRole::Offline => 'Y',
        };
        let numbers = [
            node.total_mem_mib,
            node.node_mem_mib,
            node.free_mem_mib,
            node.total_disk_mib,
            node.free_disk_mib,
            node.cpus,
        ];
        let numbers = numbers.map(|number| number.to_string()).join("|");
        let group = self.groups.get(node.group).map_or("", |group| group.uuid.as_str());
        let storage =
            format!("{}|{}|{}", node.tags.join(","), yes(node.exclusive_storage), node.free_spindles);
        let cpu = format!("{}|{}", node.node_cpus, decimal(node.cpu_speed_milli));
        line(text, &format!("{}|{numbers}|{role}|{group}|{}|{storage}|{cpu}", node.name, node.spindles));
    }

    fn write_instance(&self, text: &mut String, instance: &Instance) {
        let name = |node: usize| self.nodes.get(node).map_or("", |node| node.name.as_str());
        let (primary, secondary) = (name(instance.primary), instance.secondary.map_or("", name));
        let spindles = instance.spindles.map_or("-".to_owned(), |spindles| spindles.to_string());
        let size = format!("{}|{}|{}", instance.mem_mib, instance.disk_mib, instance.vcpus);
        let state = format!("{}|{}", instance.status, yes(instance.auto_balance));
        let disk = format!("{}|{}|{}", instance.template, instance.tags.join(","), instance.spindle_use);
        let end = format!("{spindles}|{}", yes(instance.forthcoming));
        line(text, &format!("{}|{size}|{state}|{primary}|{secondary}|{disk}|{end}", instance.name));
    }
}

fn line(text: &mut String, content: &str) {
    // Writing to a string cannot fail.
    let _ = writeln!(text, "{content}");
}

fn yes(flag: bool) -> char {
    if flag { 'Y' } else { 'N' }
}

/// A decimal number for a value in thousandths. Ganeti requires a decimal point.
fn decimal(milli: u64) -> String {
    let fraction = format!("{:03}", milli % 1_000);
    let fraction = fraction.trim_end_matches('0');
    format!("{}.{}", milli / 1_000, if fraction.is_empty() { "0" } else { fraction })
}

fn list(text: &str) -> Vec<String> {
    text.split(',').filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// Names that were read so far, to resolve references and to refuse duplicates.
#[derive(Debug, Default)]
struct Names {
    groups: BTreeMap<String, usize>,
    /// Names of groups, to which policies refer.
    owners: BTreeMap<String, usize>,
    nodes: BTreeMap<String, usize>,
    instances: BTreeMap<String, usize>,
}

impl Names {
    fn group(&mut self, line: &Line<'_>, fields: &[&str]) -> Result<Group, BadInput> {
        let [name, uuid, alloc_policy, tags, rest @ ..] = fields else {
            return Err(too_few(line, "group", fields.len(), 4));
        };
        if !["preferred", "last_resort", "unallocable"].contains(alloc_policy) {
            let allowed = "allowed: preferred, last_resort, unallocable";
            return Err(line.refuse("alloc_policy", format!("{}; {allowed}", shown(alloc_policy))));
        }
        learn(line, "name", name, &mut self.owners)?;
        learn(line, "uuid", uuid, &mut self.groups)?;
        Ok(Group {
            name: (*name).to_owned(),
            uuid: (*uuid).to_owned(),
            alloc_policy: (*alloc_policy).to_owned(),
            tags: list(tags),
            networks: list(rest.first().unwrap_or(&"")),
        })
    }

    fn node(&mut self, line: &Line<'_>, fields: &[&str]) -> Result<Node, BadInput> {
        if fields.len() < 9 {
            return Err(too_few(line, "node", fields.len(), 9));
        }
        // Values of a node that does not answer are written as question marks. It counts as offline.
        let dark = fields[1..7].contains(&"?");
        let number = |at: usize, field: &str, most: u64| match fields.get(at) {
            _ if dark && at < 7 => Ok(0),
            Some(text) => line.whole(field, whole_part(text), 0..=most),
            None => Ok(0),
        };
        let role = match fields[7] {
            "Y" => NodeRole::Offline,
            _ if dark => NodeRole::Offline,
            "N" => NodeRole::Normal,
            "M" => NodeRole::Leader,
            other => return Err(line.refuse("role", format!("{}; allowed: N, M, Y", shown(other)))),
        };
        let Some(group) = self.groups.get(fields[8]) else {
            return Err(line.refuse("group", format!("no group has the uuid {}", shown(fields[8]))));
        };
        learn(line, "name", fields[0], &mut self.nodes)?;
        Ok(Node {
            name: fields[0].to_owned(),
            total_mem_mib: number(1, "t_mem", SIZE_MIB_MAX)?,
            node_mem_mib: number(2, "n_mem", SIZE_MIB_MAX)?,
            free_mem_mib: number(3, "f_mem", SIZE_MIB_MAX)?,
            total_disk_mib: number(4, "t_dsk", SIZE_MIB_MAX)?,
            free_disk_mib: number(5, "f_dsk", SIZE_MIB_MAX)?,
            cpus: number(6, "t_cpu", COUNT_MAX)?,
            role,
            group: *group,
            spindles: fields.get(9).map_or(Ok(1), |text| line.whole("spindles", text, 0..=COUNT_MAX))?,
            tags: list(fields.get(10).unwrap_or(&"")),
            exclusive_storage: flag(line, "exclusive_storage", fields.get(11))?,
            free_spindles: number(12, "free_spindles", COUNT_MAX)?,
            node_cpus: fields.get(13).map_or(Ok(1), |text| line.whole("node_cpus", text, 0..=COUNT_MAX))?,
            cpu_speed_milli: fields
                .get(14)
                .map_or(Ok(1_000), |text| line.milli("cpu_speed", text, 1..=1_000_000))?,
        })
    }

    fn instance(&mut self, line: &Line<'_>, fields: &[&str]) -> Result<Instance, BadInput> {
        if fields.len() < 10 {
            return Err(too_few(line, "instance", fields.len(), 10));
        }
        let place = |field: &str, name: &str| {
            let index = self.nodes.get(name).copied();
            index.ok_or_else(|| line.refuse(field, format!("no node is called {}", shown(name))))
        };
        let one_of = |field: &str, text: &str, allowed: &[&str]| {
            let refuse = || line.refuse(field, format!("{}; allowed: {}", shown(text), allowed.join(", ")));
            if allowed.contains(&text) { Ok(text.to_owned()) } else { Err(refuse()) }
        };
        let primary = place("primary", fields[6])?;
        let secondary = if fields[7].is_empty() { None } else { Some(place("secondary", fields[7])?) };
        let template = one_of("template", fields[8], TEMPLATES)?;
        if template == "drbd" && secondary == Some(primary) {
            return Err(line.refuse("secondary", "the mirror is on the same node as the disk itself"));
        }
        let spindles = match fields.get(11) {
            None | Some(&"-") => None,
            Some(text) => Some(line.whole("spindles", text, 0..=COUNT_MAX)?),
        };
        let instance = Instance {
            name: fields[0].to_owned(),
            mem_mib: line.whole("mem", fields[1], 0..=SIZE_MIB_MAX)?,
            disk_mib: line.whole("disk", fields[2], 0..=SIZE_MIB_MAX)?,
            vcpus: line.whole("vcpus", fields[3], 0..=COUNT_MAX)?,
            status: one_of("status", fields[4], STATUSES)?,
            auto_balance: flag(line, "auto_balance", fields.get(5))?,
            primary,
            secondary,
            template,
            tags: list(fields[9]),
            spindle_use: fields
                .get(10)
                .map_or(Ok(1), |text| line.whole("spindle_use", text, 0..=COUNT_MAX))?,
            spindles,
            forthcoming: flag(line, "forthcoming", fields.get(12))?,
        };
        learn(line, "name", fields[0], &mut self.instances)?;
        Ok(instance)
    }

    fn policy(&mut self, line: &Line<'_>, fields: &[&str]) -> Result<Policy, BadInput> {
        let [owner, standard, bounds, templates, vcpu_ratio, spindle_ratio, ..] = fields else {
            return Err(too_few(line, "policy", fields.len(), 6));
        };
        if !owner.is_empty() && !self.owners.contains_key(*owner) {
            return Err(line.refuse("owner", format!("no group is called {}", shown(owner))));
        }
        Ok(Policy {
            owner: (*owner).to_owned(),
            specs: [standard, bounds, templates].map(|spec| (*spec).to_owned()),
            vcpu_ratio_milli: line.milli("vcpu_ratio", vcpu_ratio, 0..=1_000_000_000)?,
            spindle_ratio_milli: line.milli("spindle_ratio", spindle_ratio, 0..=1_000_000_000)?,
        })
    }
}

/// Ganeti writes some whole numbers as `32768.0`.
fn whole_part(text: &str) -> &str {
    text.split_once('.')
        .filter(|(_, rest)| rest.bytes().all(|byte| byte == b'0'))
        .map_or(text, |(whole, _)| whole)
}

fn flag(line: &Line<'_>, field: &str, text: Option<&&str>) -> Result<bool, BadInput> {
    match text.copied() {
        Some("Y") => Ok(true),
        None | Some("N") => Ok(false),
        Some(other) => Err(line.refuse(field, format!("{}; allowed: Y, N", shown(other)))),
    }
}

fn learn(
    line: &Line<'_>,
    field: &str,
    name: &str,
    known: &mut BTreeMap<String, usize>,
) -> Result<(), BadInput> {
    if name.is_empty() {
        return Err(line.refuse(field, "empty"));
    }
    let index = known.len();
    match known.insert(name.to_owned(), index) {
        None => Ok(()),
        Some(_) => Err(line.refuse(field, format!("{} is listed twice", shown(name)))),
    }
}

fn too_few(line: &Line<'_>, what: &str, fields: usize, least: usize) -> BadInput {
    line.refuse(what, format!("{fields} fields; allowed: {least} or more, separated by |"))
}
