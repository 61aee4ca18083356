//! Feature levels: they keep a cluster from storing anything that a controller or agent of an older release cannot read.
//!
//! Every release reads all levels up to its own [`Level::NEWEST`], and writes only what the cluster's level allows. An admin raises the
//! cluster's level once every controller and agent reads the next one; it never falls. So an upgrade can be done one process at a time, and
//! can be undone until the level is raised.
//!
//! - Level 1: everything in release 0.1.
//! - Level 2: resources of hosts, changes to running VMs, more facts about drivers, cloud-init, adopting unmanaged guests, migrations over
//!   TLS and with guests that write fast, snapshots, guest agents, more devices and settings of VMs, and a CPU baseline.
//! - Level 3: separate log files of controllers, reports about halted VMs, agents in trouble, lost data and guests unknown after a restore,
//!   idempotency keys for each caller, storage pools, volumes, backups, clones and templates of VMs, moving disks to other storage, linked
//!   disks, disks on the network, recovery from storage pools, other texts of events, and more devices and settings of VMs.
//! - Level 4: images and templates of projects, references to backups by uid, restores that keep a VM's identity, kept disks in
//!   storage pools, several backup schedules, damage of backups, cold reboots, more kinds of problems that hosts report, high
//!   availability, tablets, notifiers, networks, security groups, tasks that make clones, templates and images, what
//!   libvirt's clients expect of VMs, the devices of VMs from other hypervisors, protection from deletion, start orders, and renames.
//! - Level 5: isolation of guests and members, grants of projects, admins that end with their machine, reports about confinement,
//!   the user and SSH keys of guests, controllers that are down, assessments of protection, repeated restarts, careful fencing,
//!   shutdowns for maintenance, formats and headers of webhooks, certificates of mail servers, operators of BMCs, disks that
//!   have no data yet, migration of local volumes and of VMs that are off, memory files in storage pools, Ceph, SANs, S3, encrypted
//!   backups, and host devices.
//! - Level 6: one admission for every spec that a VM gets, pending changes that are merged by field, addresses and boot entries in
//!   copies, resets of firmware state, boots from a CD for one start, disks that are filled while their VM runs, second sites, sources,
//!   alarms, directories, timed actions, the catalog of images, and answer files.
//!
//! The constants of [`Level`] describe each feature.
//!
//! A level is complete once a release has it; later additions take the next one. Whoever adds a command, a field or a rule of `apply` gives
//! it a name here, and returns that level from `level()` of what carries it. Below that level `apply` has to do what it did before, because
//! controllers of two releases apply the same log and must come to the same state.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A feature level. Without one, the oldest level is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Level(pub u32);

impl Level {
    /// The level of a cluster whose level was never raised.
    pub const OLDEST: Self = Self(1);
    /// The highest level that this release reads.
    pub const NEWEST: Self = Self(6);

    /// Hosts have resources besides CPUs and memory, which VMs can request.
    pub const RESOURCES: Self = Self(2);
    /// Disks, NICs, vCPUs and memory can change while a VM runs, and the status says how the running process is built.
    pub const REBUILDING: Self = Self(2);
    /// Hosts also report drivers that are away, whether drivers can plug in devices, and the images that they have.
    pub const MORE_OF_HOSTS: Self = Self(2);

    /// VMs have data for cloud-init.
    pub const CLOUD_INIT: Self = Self(2);
    /// Guests that were started by others can be adopted and released.
    pub const ADOPTION: Self = Self(2);
    /// Migrations can be encrypted, and a setting of the cluster says whether they have to be.
    pub const MIGRATION_TLS: Self = Self(2);
    /// VMs have snapshots.
    pub const SNAPSHOTS: Self = Self(2);
    /// VMs have a channel for a guest agent, its reports are stored, and roles can allow to run programs through it.
    pub const GUEST_AGENT: Self = Self(2);

    /// VMs have more devices and settings than in release 0.1, such as CD-ROM drives, limits of disks, UEFI and TPMs.
    pub const MACHINE: Self = Self(2);
    /// VMs without a CPU model get that of the cluster.
    pub const CPU_BASELINE: Self = Self(2);
    /// A host that gets `Hold` for a VM reports the incarnation as ended, even if it never had a process.
    pub const CLOSING: Self = Self(2);
    /// A single VM cannot have more vCPUs or memory than its host has, whatever the overcommit allows in total.
    pub const GUEST_SIZE: Self = Self(2);
    /// A VM that lost its host by the removal of that host counts as restarted when it is started again.
    pub const LOST_HOSTS: Self = Self(2);
    /// Recent migrations of the balancer are kept however many they are.
    pub const BALANCER_MEMORY: Self = Self(2);
    /// Disks that were removed from a spec are listed, count for quotas, and can be discarded.
    pub const KEPT_DISKS: Self = Self(2);
    /// Powering off a saved VM deletes its saved memory.
    pub const DROPPED_MEMORY: Self = Self(3);
    /// Migrations have a setting for guests that write memory faster than it is copied, and report more figures.
    pub const WHEN_STUCK: Self = Self(2);

    /// Controllers keep their log in files outside of sled, where release 0.2 does not find it.
    pub const WRITE_AHEAD_LOG: Self = Self(3);
    /// VMs show why they are halted.
    pub const HALTS: Self = Self(3);
    /// The event about a VM that its host has ended says why, for example because its machine was shut down.
    pub const END_REASONS: Self = Self(3);

    /// The membership of the controllers names the store with which each of them votes.
    pub const NAMED_STORES: Self = Self(3);
    /// Hosts report what keeps their agents from working, and the VMs on them show it.
    pub const HOST_TROUBLE: Self = Self(3);
    /// A migration after the hand-over that waits for a host which cannot be seen says so. After post-copy has begun, the source is not
    /// taken to have the whole guest.
    pub const UNSEEN_MOVES: Self = Self(3);
    /// Hosts report disks that were set aside, and the removal of a host is refused if data would be lost.
    pub const HOST_LOSSES: Self = Self(3);
    /// VMs show which disks they have lost with a removed host, and can start elsewhere once these are removed from their specs.
    pub const LOST_DISKS: Self = Self(3);
    /// Revocations are stored for as long as their authority is trusted, whatever a controller's clock says.
    pub const REVOKED_KEPT: Self = Self(3);
    /// Storage pools.
    pub const POOLS: Self = Self(3);
    /// Volumes, which can be disks of VMs.
    pub const VOLUMES: Self = Self(3);
    /// VMs can have disks on the network, and hosts report for which protocols their hypervisor supports that.
    pub const NETWORK_DISKS: Self = Self(3);
    /// The format of a disk can be detected from its file.
    pub const DETECTED_FORMATS: Self = Self(3);
    /// Agents make copies of disks in snapshots and send them. Nothing of that is stored, so the level of the agent counts, not that of the
    /// cluster.
    pub const SNAPSHOT_DISKS: Self = Self(3);
    /// VMs can be cloned together with the data on their disks.
    pub const CLONES: Self = Self(3);
    /// VMs can be backed up to storage pools and restored from there.
    pub const BACKUPS: Self = Self(3);
    /// Disks of VMs and volumes can be moved to other storage.
    pub const DISK_MOVES: Self = Self(3);
    /// Idempotency keys are separate for each caller.
    pub const OWN_KEYS: Self = Self(3);
    /// VMs have settings for their clock, the arrangement of vCPUs, the cache and threads of disks, and CPU affinity. They can have a
    /// random number generator, a configuration for Ignition, other files from the firmware, a floppy drive, NICs of model e1000e, and UEFI
    /// on machine pc.
    pub const MORE_MACHINE: Self = Self(3);
    /// The storage of the hosts themselves is the storage pool `local`, which can have volumes.
    pub const LOCAL_POOL: Self = Self(3);
    /// Projects have quotas for storage pools.
    pub const POOL_QUOTAS: Self = Self(3);
    /// Storage pools contain descriptions of their VMs, volumes, images and templates, which can be recovered from there.
    pub const POOL_RECORDS: Self = Self(3);
    /// Storage pools keep images, on which linked disks build.
    pub const LINKED_DISKS: Self = Self(3);
    /// Disks have a sector size.
    pub const SECTORS: Self = Self(3);
    /// Templates.
    pub const TEMPLATES: Self = Self(3);
    /// Snapshots of different VMs can have the same name.
    pub const SNAPSHOT_NAMES: Self = Self(3);
    /// The sizes of the disks in images are stored, and count for disks that are made from them.
    pub const IMAGE_SIZES: Self = Self(3);
    /// After a restore, hosts report guests that the cluster does not know, with their volumes.
    pub const STRANGERS: Self = Self(3);
    /// Hosts report how much space the disks of VMs take. A migration that copies disks needs that much free space on the destination.
    pub const DISK_ROOM: Self = Self(3);
    /// Storage pools have copies of UEFI variables and TPM data of stopped VMs, so that these can start on other hosts.
    pub const FIRMWARE_COPIES: Self = Self(3);

    /// Events that release 0.2 writes too have other texts.
    pub const EVENT_TEXTS: Self = Self(3);

    /// Images and templates can belong to a project, and the backups of a deleted project belong to none.
    pub const PROJECT_IMAGES: Self = Self(4);
    /// A disk from a backup refers to that backup by its uid, and counts with its real size.
    pub const BACKUP_UIDS: Self = Self(4);
    /// A restored VM keeps its identity, and no write replaces the data of a disk unless it says so.
    pub const SAFE_RESTORES: Self = Self(4);
    /// A stopped VM whose disks are in shared storage pools needs no particular host, and such pools can be deleted when they are gone.
    pub const HOSTLESS_DISKS: Self = Self(4);
    /// Storage pools have several backup schedules, and report backups that were skipped. A pending change of disks does not hold a
    /// backup up, and a finished backup no migration.
    pub const BACKUP_SCHEDULES: Self = Self(4);
    /// Damage marks backups wherever it is met, and fails a verification. The space of deleted backups can be freed at once.
    pub const BACKUP_DAMAGE: Self = Self(4);
    /// VMs show that they are halted because their locks on NFS were lost.
    pub const LOST_LOCKS: Self = Self(4);
    /// A reboot starts a new process if a change waits for one.
    pub const COLD_REBOOTS: Self = Self(4);
    /// The problems that hosts report have a kind.
    pub const PROBLEM_KINDS: Self = Self(4);
    /// VMs can be highly available and have a watchdog device; hosts have leases and BMCs.
    pub const HIGH_AVAILABILITY: Self = Self(4);
    /// Agents connect clients to displays; for that the level of the agent counts. Guests that boot with a display get a tablet, which a
    /// destination of an older release would leave out.
    pub const DISPLAYS: Self = Self(4);
    /// Events are sent by webhook and by mail.
    pub const NOTIFIERS: Self = Self(4);
    /// Tasks of the leader make clones, templates, images and copies of volumes. Roles can have the verb `fetch`.
    pub const WORKFLOWS: Self = Self(4);
    /// Uploads need no hash beforehand, and those to the controllers can be continued.
    pub const RESUMABLE_UPLOADS: Self = Self(4);
    /// Networks and security groups are objects, and NICs on managed networks have ports.
    pub const NETWORKS: Self = Self(4);
    /// VMs have notes, a UUID beside their uid, a numeric id and a spec for their next start. They can be transient, start with their
    /// host, and power off in place of a reboot.
    pub const LIBVIRT: Self = Self(4);
    /// VMs can have disks on SCSI, more than 16 disks, NICs of model vmxnet3, a generation id, secure boot and settings for Windows.
    pub const MORE_DEVICES: Self = Self(4);
    /// VMs can be protected from deletion, and have a start order.
    pub const SAFEGUARDS: Self = Self(4);
    /// VMs can be renamed.
    pub const RENAMES: Self = Self(4);
    /// The balancer has hours, and VMs can opt out of it. New clusters begin with its recommendations.
    pub const BALANCE_LIMITS: Self = Self(4);
    /// Hosts report a maintenance program, and are maintained in waves.
    pub const MAINTENANCE: Self = Self(4);
    /// Empty hosts can be switched off to save power.
    pub const POWER_SAVING: Self = Self(4);

    /// The cluster has settings for isolation, which new clusters begin with. Projects have grants, and API tokens a parent.
    pub const ISOLATION: Self = Self(5);
    /// Two-factor login, login links, and the cluster's settings for logins.
    pub const LOGINS: Self = Self(5);
    /// Hosts report why the guests of a driver are not fully confined.
    pub const CONFINEMENT: Self = Self(5);
    /// The certificate of an admin can belong to the machine of a controller, and is revoked when that controller is removed.
    pub const MACHINE_ADMINS: Self = Self(5);
    /// A full clone takes the file of its image as its disk.
    pub const EXCLUSIVE_IMAGES: Self = Self(5);
    /// VMs have initial UEFI variables.
    pub const INITIAL_VARIABLES: Self = Self(5);
    /// A volume can be uploaded as a stream of unknown length.
    pub const STREAMED_UPLOADS: Self = Self(5);
    /// The cloud-init settings of VMs name a user and SSH keys.
    pub const GUEST_LOGINS: Self = Self(5);
    /// Hosts create and remove the directories of storage pools on request, and tell libvirt's clients which ISO files they have.
    pub const HOST_FILES: Self = Self(5);
    /// The cluster stores which controllers are down. A host or controller that a maintenance reboots causes no warning.
    pub const CONTROLLER_HEALTH: Self = Self(5);
    /// VMs store why the forecast promises nothing for them.
    pub const ASSESSMENTS: Self = Self(5);
    /// A restart after the failure of a host is repeated until it succeeds, and snapshots with memory do not prevent it.
    pub const REPEATED_RESTARTS: Self = Self(5);
    /// Hosts show a heartbeat that goes on, and are switched on again after an automatic fence. Acts on their power can be forced.
    pub const CAREFUL_FENCING: Self = Self(5);
    /// A maintenance shuts down VMs that cannot leave their host, if they allow that.
    pub const MAINTENANCE_SHUTDOWNS: Self = Self(5);
    /// Webhooks have a format and headers, and mail servers a certificate of their own.
    pub const RECEIVERS: Self = Self(5);
    /// Running VMs are backed up and exported by copy-before-write. A backup that is interrupted is repeated.
    pub const COPY_BEFORE_WRITE: Self = Self(5);
    /// A scheduled backup that replaces an older one is made even if the cluster has as many backups as it may.
    pub const BACKUP_ROTATION: Self = Self(5);
    /// The user of a BMC can be an operator.
    pub const BMC_PRIVILEGE: Self = Self(5);
    /// VMs store which disks have no data yet. A snapshot of a VM that is off makes those first, even before its first start.
    pub const MADE_DISKS: Self = Self(5);
    /// Local volumes migrate with their VM, and can be deleted with it. One that is created without a host gets that of its first VM.
    pub const MOBILE_VOLUMES: Self = Self(5);
    /// An image in a storage pool can be deleted once the disks that name it have all of their data.
    pub const SPENT_SOURCES: Self = Self(5);
    /// The memory of snapshots and of saved VMs is kept in a shared storage pool of the VM.
    pub const POOLED_MEMORY: Self = Self(5);
    /// A VM that is off can be migrated, with its snapshots and its saved memory.
    pub const OFFLINE_MIGRATION: Self = Self(5);
    /// A linked disk moves with its snapshots.
    pub const FLATTENED_SNAPSHOTS: Self = Self(5);
    /// A migration needs no timeout, and the cluster has settings for those of drains and the balancer.
    pub const LONG_MIGRATIONS: Self = Self(5);
    /// A reset or save cancels the shutdowns and reboots of its VM that are still waiting for the guest.
    pub const OVERTAKING_ACTS: Self = Self(5);
    /// Hosts keep a share of their memory, and some for the process of each VM.
    pub const MEMORY_HEADROOM: Self = Self(5);
    /// VMs store the addresses of their devices.
    pub const DEVICE_ADDRESSES: Self = Self(5);
    /// VMs have a boot order over all devices, serial numbers, SMBIOS texts, and NICs that are disconnected.
    pub const DEVICE_SETTINGS: Self = Self(5);
    /// VMs store which settings of their domain XML they do not have.
    pub const IGNORED_SETTINGS: Self = Self(5);
    /// Hosts report the CPU features of their hypervisors, and guests keep the CPU that they were started with.
    pub const RECORDED_CPUS: Self = Self(5);
    /// Guests get NICs with several queues, and the timers for Windows. Hosts report where they fall back to something slower.
    pub const FAST_PATH: Self = Self(5);
    /// Pending changes outlast saved memory, and those that are under way cause no event.
    pub const LIVE_RESIZE: Self = Self(5);
    /// Hosts report their NUMA nodes, and VMs have dedicated CPUs, huge pages and nodes of their own.
    pub const PINNING: Self = Self(5);
    /// NICs have floating and static addresses, and one of a VM has its default route. Overlays have DHCPv6 and encryption, or no subnet.
    /// Networks have reservations, change while their VMs are off, and are made by members. Rules name protocols by number.
    /// Overlays are routed, do without DHCP or DNS, and have domains and DNS records.
    pub const MORE_NETWORKING: Self = Self(5);
    /// Simulated guests can be highly available, and have backups.
    pub const SIMULATED_PROTECTION: Self = Self(5);
    /// A cluster can have more than 50,000 backups.
    pub const MANY_BACKUPS: Self = Self(5);
    /// Pools can be S3 buckets, and can encrypt their backups.
    pub const OFF_SITE_BACKUPS: Self = Self(5);
    /// Normal events do not displace the last warnings.
    pub const KEPT_WARNINGS: Self = Self(5);
    /// Several projects can have a VM, security group or volume of the same name, and several users an API token.
    pub const NAMESPACES: Self = Self(5);
    /// Placement rules can be limited to their project, and quotas can count backups, snapshots and pending changes.
    pub const MEMBER_LIMITS: Self = Self(5);
    /// Hosts report whether they have libguestfs, and read single files from backups with it.
    pub const BACKUP_FILES: Self = Self(5);
    /// Agents list the disks, interfaces and logs of their hosts. Nothing of that is stored.
    pub const HOST_INSPECTION: Self = Self(5);
    /// Agents pass commands to guest agents, press keys, and read the memory and the statistics of guests. Nothing of that is stored.
    pub const GUEST_ACCESS: Self = Self(5);
    /// A VM that only keeps the firmware state of an undefined domain can get another UUID.
    pub const KEPT_FIRMWARE: Self = Self(5);
    /// The cluster can give libvirt's clients the rules of libvirtd instead of those of release 0.4.
    pub const STRICT_LIBVIRT: Self = Self(5);
    /// VMs have other architectures than x86, images have an architecture, and hosts report their emulators.
    pub const ARCHITECTURES: Self = Self(5);
    /// Hosts report their PCI and USB devices, which VMs request by class.
    pub const PASSTHROUGH: Self = Self(5);
    /// Agents convert the copies of disks to VMDK.
    pub const VMDK_COPIES: Self = Self(5);
    /// Storage pools can be in Ceph or on a SAN.
    pub const BLOCK_POOLS: Self = Self(5);

    /// Every spec that a VM gets passes the same admission, and every holder of a reference counts in deletions, renames and moves.
    pub const ADMISSION: Self = Self(6);
    /// Pending changes are merged field by field, and outlast reverts.
    pub const MERGED_FIELDS: Self = Self(6);
    /// Backups and records of VMs have the addresses of their NICs, and snapshots the boot entries of their firmware.
    pub const PINNED_COPIES: Self = Self(6);
    /// A first disk that is replaced keeps the firmware state that it ran with.
    pub const BOOT_DISK_FIRMWARE: Self = Self(6);
    /// A VM that is recovered from a storage pool comes back with its kept disks.
    pub const RECOVERED_KEPT_DISKS: Self = Self(6);
    /// Each election is an event.
    pub const ELECTION_EVENTS: Self = Self(6);
    /// A VM can reset its UEFI variables and its TPM, and boot from another drive for one start.
    pub const BOOT_REQUESTS: Self = Self(6);
    /// Disks are filled from their backups while the VM runs, schedules count in minutes, and clusters take VMs over from each other.
    pub const SITES: Self = Self(6);
    /// A cluster knows the vCenters, ESXi hosts and oVirt engines whose VMs it is to take.
    pub const SOURCES: Self = Self(6);
    /// Alarms watch the load, and its history gives advice and is replayed.
    pub const ALARMS: Self = Self(6);
    /// People log in by LDAP and Active Directory.
    pub const DIRECTORIES: Self = Self(6);
    /// Snapshots, starts and shutdowns follow timetables, and VMs expire.
    pub const TIMED_ACTIONS: Self = Self(6);
    /// Images are imported by their names in a catalog, and checked against checksum files.
    pub const IMAGE_CATALOG: Self = Self(6);
    /// A VM has an answer file for Windows Setup.
    pub const UNATTEND: Self = Self(6);
    /// VMs are created and given their hosts in one write.
    pub const GANGS: Self = Self(6);
    /// A repeated write makes the host try again what the guest has refused.
    pub const REPEATED_CHANGES: Self = Self(6);
    /// Tasks are accepted for a storage pool that their host has not checked yet, and wait for it.
    pub const AWAITED_POOLS: Self = Self(6);
    /// Events, backups and the records in storage pools have the uid of their project.
    pub const PROJECT_UIDS: Self = Self(6);
    /// A VM moves to another project with its volumes, and a prefixed name follows its project.
    pub const TRANSFERS: Self = Self(6);
    /// Guests on a shared overlay search a domain of their project.
    pub const PROJECT_DOMAINS: Self = Self(6);
    /// Projects reserve floating addresses.
    pub const FLOATING_ADDRESSES: Self = Self(6);
    /// Hosts record the labels and a digest of the settings of every VM, so that a restored cluster notices what has changed since its
    /// backup. One token readmits all hosts that it has not heard of.
    pub const RECORDED_SETTINGS: Self = Self(6);
    /// A machine that joins under the name of a revoked host takes its place and its settings.
    pub const REINSTALLED_HOSTS: Self = Self(6);
    /// A host whose certificates are all of a dropped authority joins again with a token, without a revocation.
    pub const DROPPED_AUTHORITIES: Self = Self(6);
    /// Admins can acknowledge warnings of the doctor.
    pub const ACKNOWLEDGEMENTS: Self = Self(6);
    /// Admins can set the cluster's time back.
    pub const TIME_CORRECTIONS: Self = Self(6);
    /// The cluster backs itself up on a schedule.
    pub const CLUSTER_BACKUPS: Self = Self(6);
    /// A guest under KVM can use more than 255 vCPUs, and devices with large BARs.
    pub const LARGE_MACHINES: Self = Self(6);
    /// Hosts report their CPU vendor, their distribution, what its QEMU lacks, and the guests that run a replaced one.
    pub const HOST_SOFTWARE: Self = Self(6);
    /// A storage pool can be followed, adopted again and forgotten.
    pub const POOL_OWNERSHIP: Self = Self(6);
    /// A backup whose manifest cannot be read is listed, even if the cluster did not know it.
    pub const UNREADABLE_BACKUPS: Self = Self(6);
    /// Backups fail if the key of their pool is wrong, so those that have failed do not keep it from changing.
    pub const KEY_CHECKS: Self = Self(6);
    /// A pool in Ceph can keep the data of its images in a second one.
    pub const DATA_POOLS: Self = Self(6);
    /// A pool in Ceph can follow a change of its name there.
    pub const RENAMED_POOLS: Self = Self(6);
    /// Backups in a bucket can be locked, and read as they were at an earlier time.
    pub const OBJECT_LOCK: Self = Self(6);
    /// Backups can be copied from one storage pool to another.
    pub const BACKUP_COPIES: Self = Self(6);
    /// Data in a storage pool that no object owns is reported, and can be removed.
    pub const LEFTOVERS: Self = Self(6);
    /// Highly available VMs leave a host that has lost its paths to a SAN, once it is preempted there.
    pub const PREEMPTIONS: Self = Self(6);
    /// Images and templates move to another storage pool.
    pub const IMAGE_MOVES: Self = Self(6);
    /// An RBD image that Dunlin has not made can become a volume.
    pub const ADOPTED_VOLUMES: Self = Self(6);
    /// The self-test.
    pub const SELFTEST: Self = Self(6);
    /// Hosts measure the space that a disk takes.
    pub const DISK_USAGE: Self = Self(6);

    /// The message with which something that needs this level is refused in a cluster at `level`. None if `level` is high enough.
    #[must_use]
    pub fn refusal(self, level: Self) -> Option<String> {
        let refused = self > level;
        refused.then(|| {
            format!(
                "this needs feature level {self}, and the cluster is at {level}; see `dunlin cluster upgrade`"
            )
        })
    }

    /// Is it the oldest level? Then the field is left out of JSON.
    #[must_use]
    pub fn is_oldest(&self) -> bool {
        *self == Self::OLDEST
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::OLDEST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
