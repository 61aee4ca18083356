//! Confines the processes of a VM, QEMU and swtpm, so that a guest that takes one of them over gets no further.
//!
//! They run without capabilities, under a [uid](uid) that no other VM has, in a [cgroup] of their own, and [Landlock](file_rules)
//! hides all files but the system's. The driver opens the files of the VM and [passes them](super::fd_sets). So no disk changes its owner
//! or mode, an NFS server sees the agent's credentials, and the processes stay in the agent's mount namespace, through which the lease
//! daemon reaches their pools.

pub(super) mod cgroup;
mod file_rules;
pub(crate) mod uid;

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use dunlin_model::VmId;
use dunlin_model::capabilities::{Accel, AccelProbe};
use dunlin_model::vm::Arch;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{self, CapabilitySet, CapabilitySets};

pub(super) use self::file_rules::Grant;
use self::uid::ReservedUid;
use super::findings;
use super::probe::{self, BootFailure};
use super::{Site, program};

/// Devices that are usually open to a group only.
const GROUP_DEVICES: [&str; 2] = ["/dev/kvm", "/dev/userfaultfd"];
/// How the variables begin that are passed on from the agent's environment. Others may hold secrets, such as its join token.
const KEPT_VARIABLES: [&str; 6] = ["PATH", "TZ", "LANG", "LD_", "QEMU_", "CEPH_CONF"];
/// Lets processes without capabilities handle page faults of the kernel (userfaultfd(2)).
const UNPRIVILEGED_USERFAULTFD: &str = "/proc/sys/vm/unprivileged_userfaultfd";

/// The means of confinement that are used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Means {
    own_uid: bool,
    landlock: bool,
}

/// What a host is tried with, the strongest first.
const CANDIDATES: [Means; 3] = [
    Means { own_uid: true, landlock: true },
    Means { own_uid: true, landlock: false },
    Means { own_uid: false, landlock: true },
];

/// How far this host confines its guests.
#[derive(Clone, Debug, Default)]
pub(super) struct Support {
    means: Means,
    /// The file of QEMU's program.
    pub(super) program: PathBuf,
    /// The architecture that it runs.
    pub(super) arch: Arch,
    /// The cgroup below which those of guests are made. `None`: they stay in the agent's.
    pub(super) cgroup: Option<PathBuf>,
    /// Why these have no CPU controller. Empty: they have it.
    pub(super) cpu_tune_problem: String,
    /// The result of the confined boot, if one has succeeded.
    pub(super) boot: Option<AccelProbe>,
    /// What is missing, and why.
    pub(super) gaps: Vec<String>,
}

/// What this host supports. Tried only once, with a QEMU that has to run its firmware.
pub(super) async fn support(site: &Site) -> &Support {
    findings::of(site).await.confinement.get_or_init(|| find_support(site)).await
}

async fn find_support(site: &Site) -> Support {
    let accel = if findings::kvm(site).await.usable { Accel::Kvm } else { Accel::Tcg };
    let available = Means { own_uid: geteuid().is_root(), landlock: file_rules::are_supported() };
    let mut support = Support {
        program: program::locate(&site.config.binary),
        arch: site.config.arch,
        ..Support::default()
    };
    let mut failure = None;
    let is_available =
        |means: &Means| means.own_uid <= available.own_uid && means.landlock <= available.landlock;
    for means in CANDIDATES.into_iter().filter(is_available) {
        match probe::boots_confined(accel, &Support { means, ..support.clone() }, &[]).await {
            Err(BootFailure::Failed(why)) => drop(failure.get_or_insert(why)),
            // A host that is only slow must not lose its protection.
            booted => {
                (support.means, support.boot) = (means, booted.ok());
                break;
            }
        }
    }
    support.gaps = gaps(available, support.means, &failure.unwrap_or_default());
    if let Err(error) = cgroup::make_tree() {
        support.cpu_tune_problem = error.to_string();
    }
    match available.own_uid.then(cgroup::parent).transpose() {
        Ok(parent) => support.cgroup = parent.flatten(),
        Err(error) => support.gaps.push(format!("they have no cgroups of their own: {error}")),
    }
    support
}

/// Describes the means that are not used. `failure` is why QEMU did not run with all that are available.
fn gaps(available: Means, used: Means, failure: &str) -> Vec<String> {
    let gap = |is_used: bool, is_available: bool, what: &str, unavailable: &str| {
        (!is_used).then(|| format!("{what}: {}", if is_available { failure } else { unavailable }))
    };
    let same_user = "they run as the agent's user";
    let all_files = "they can open all files that their user can";
    [
        gap(used.own_uid, available.own_uid, same_user, "the agent is not root"),
        gap(used.landlock, available.landlock, all_files, "Landlock is not enabled in the kernel"),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// The confinement of one VM. Keep it until its processes are started: it reserves their uid.
#[derive(Debug)]
pub(super) struct Confinement {
    uid: Option<ReservedUid>,
    landlock: bool,
}

impl Confinement {
    pub(super) fn new(support: &Support, vm: VmId) -> io::Result<Self> {
        let uid = support.means.own_uid.then(|| ReservedUid::for_vm(vm)).transpose()?;
        Ok(Self { uid, landlock: support.means.landlock })
    }

    /// The uid and gid of the processes. `None`: those of the agent.
    pub(super) fn uid(&self) -> Option<u32> {
        self.uid.as_ref().map(ReservedUid::get)
    }

    /// A command that runs the file `program` confined. Besides the system's files it may open those in `grants`.
    pub(super) fn command(&self, program: &Path, grants: &[Grant<'_>]) -> io::Result<Command> {
        self.confine(Command::new(program), grants)
    }

    /// The same for a command whose `pre_exec` still needs the agent's privileges.
    pub(super) fn confine(&self, mut command: Command, grants: &[Grant<'_>]) -> io::Result<Command> {
        command.env_clear().envs(inherited_variables());
        let program = Path::new(command.get_program());
        let ruleset = self.landlock.then(|| file_rules::ruleset(program, grants)).transpose()?;
        let identity = self.uid().map(|uid| (uid, device_groups()));
        if ruleset.is_some() || identity.is_some() {
            let restrict = move || restrict(identity.as_ref(), ruleset.as_ref());
            // SAFETY: the closure runs between fork and exec. It makes only system calls, on values that were built before the fork,
            // and so neither allocates nor takes a lock.
            unsafe { command.pre_exec(restrict) };
        }
        Ok(command)
    }
}

/// The part of the agent's environment that a process may have if a guest could take it over.
pub(crate) fn inherited_variables() -> impl Iterator<Item = (OsString, OsString)> {
    std::env::vars_os().filter(|(name, _)| {
        KEPT_VARIABLES.iter().any(|kept| name.as_encoded_bytes().starts_with(kept.as_bytes()))
    })
}

/// The groups that own [`GROUP_DEVICES`], except that of root.
fn device_groups() -> Vec<Gid> {
    let groups = GROUP_DEVICES.iter().filter_map(|device| Some(std::fs::metadata(device).ok()?.gid()));
    groups.filter(|gid| *gid != 0).map(Gid::from_raw).collect()
}

/// Gives up the privileges of the calling thread for good.
fn restrict(identity: Option<&(u32, Vec<Gid>)>, ruleset: Option<&OwnedFd>) -> io::Result<()> {
    thread::set_no_new_privs(true)?;
    for number in 0..u64::BITS {
        // This fails for a capability that does not exist, and for an agent that is not root. `no_new_privs` is enough then.
        let _ = thread::remove_capability_from_bounding_set(CapabilitySet::from_bits_retain(1 << number));
    }
    if let Some((id, groups)) = identity {
        let (uid, gid) = (Uid::from_raw(*id), Gid::from_raw(*id));
        thread::set_thread_groups(groups)?;
        thread::set_thread_res_gid(gid, gid, gid)?;
        thread::set_thread_res_uid(uid, uid, uid)?;
    }
    let none = CapabilitySet::empty();
    thread::set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?;
    let Some(ruleset) = ruleset else { return Ok(()) };
    // SAFETY: the system call takes a descriptor and flags, and reads no memory.
    let status = unsafe { libc::syscall(libc::SYS_landlock_restrict_self, ruleset.as_raw_fd(), 0) };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Lets a QEMU without capabilities receive a post-copy migration, as libvirt's packages do at boot. If that fails, QEMU says what it lacks.
pub(super) fn allow_userfaultfd() {
    let is_denied = std::fs::read_to_string(UNPRIVILEGED_USERFAULTFD).is_ok_and(|value| value.trim() == "0");
    if is_denied && std::fs::write(UNPRIVILEGED_USERFAULTFD, "1").is_ok() {
        tracing::info!("set vm.unprivileged_userfaultfd to 1, which post-copy migrations need");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A means that the host lacks is named with that reason, and one under which QEMU does not run with QEMU's.
    #[test]
    fn gaps_have_their_reasons() {
        let [all, uid, landlock] = CANDIDATES;
        assert!(gaps(all, all, "").is_empty());
        assert_eq!(gaps(landlock, landlock, ""), ["they run as the agent's user: the agent is not root"]);
        assert_eq!(gaps(all, landlock, "no /dev/kvm"), ["they run as the agent's user: no /dev/kvm"]);
        assert!(gaps(uid, uid, "")[0].ends_with("Landlock is not enabled in the kernel"));
        assert_eq!(gaps(all, Means::default(), "no").len(), 2);
    }
}
