//! Finds out whether containers work on this host, by running one.

use std::path::Path;

use dunlin_model::capabilities::{Accel, AccelProbe, DriverCapabilities, DriverName};

use super::Lxc;
use super::tools::run_words;
use crate::process_tree::{Backend, Fault};

/// Memory limit of the test container, bytes: enough for a program that does nothing.
const TRIAL_BYTES: u64 = 64 << 20;

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Probes everything. What does not work is reported, never returned as an error.
pub(super) async fn probe(lxc: &Lxc) -> DriverCapabilities {
    let version = run_words(&words(&["lxc-start", "--version"])).await;
    let ran = match &version {
        Ok(_) => try_out(lxc).await,
        Err(fault) => Err(fault.clone()),
    };
    let criu = match run_words(&words(&["criu", "check"])).await {
        Ok(_) => "CRIU works, but the driver does not use it".to_owned(),
        Err(fault) => format!("no saving and no migration without CRIU: {}", tail(&fault.message)),
    };
    let usable = ran.is_ok();
    let evidence = match ran {
        Ok(groups) => format!("a container ran and ended, in control groups of {groups}; {criu}"),
        Err(fault) => fault.message,
    };
    let powers = if usable { Lxc::POWERS } else { &[] };
    DriverCapabilities {
        name: DriverName::Lxc,
        version: version.map(|version| version.trim().to_owned()).unwrap_or_default(),
        accels: vec![AccelProbe { accel: Accel::Container, usable, evidence }],
        powers: powers.iter().copied().collect(),
        ..Default::default()
    }
}

/// The last line of a tool's error message, which has the reason.
fn tail(words: &str) -> &str {
    words.trim_end().lines().last().unwrap_or_default()
}

/// Runs a program of the host in a container that only shares the host's files, read-only.
async fn try_out(lxc: &Lxc) -> Result<&'static str, Fault> {
    let dir = lxc.dir().join(format!("probe.{}", std::process::id()));
    let made = std::fs::create_dir_all(dir.join("trial"));
    made.map_err(|e| Fault::file("make", &dir, &e))?;
    // Clearing a group kills what is in it, and other agents of this machine may probe at the same time.
    let group = format!("trial-{}", std::process::id());
    let done = run_trial(&dir, &group).await;
    let cleared = super::groups::clear(&group).await;
    let _ = std::fs::remove_dir_all(&dir);
    done?;
    cleared?;
    Ok(match super::groups::Version::of_host() {
        super::groups::Version::V1 => "version 1",
        super::groups::Version::V2 | super::groups::Version::Delegated => "version 2",
    })
}

async fn run_trial(dir: &Path, group: &str) -> Result<(), Fault> {
    let config = dir.join("trial/config");
    // With a memory limit, as all guests have. Where control groups are hidden, as in `ip netns exec`, a container
    // without limits would still run.
    let version = super::groups::Version::of_host();
    let (key, value) = version.setting(group);
    let bound = match version {
        super::groups::Version::V1 => "lxc.cgroup.memory.limit_in_bytes",
        super::groups::Version::V2 | super::groups::Version::Delegated => "lxc.cgroup2.memory.max",
    };
    let text = format!(
        "lxc.rootfs.path = dir:/\nlxc.rootfs.options = ro\nlxc.net.0.type = empty\n\
         {key} = {value}\n{bound} = {TRIAL_BYTES}\n"
    );
    std::fs::write(&config, text).map_err(|e| Fault::file("write", &config, &e))?;
    let dir = dir.to_string_lossy();
    // As for guests: other programs of LXC have no AppArmor profile.
    let start = words(&["lxc-start", "-n", "trial", "-P", &dir, "-F", "--", "/bin/true"]);
    run_words(&super::groups::enter(group, &start)?).await.map(drop)
}
