//! Finds the processes of a test cluster by their command lines.

use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::eventually;

/// Limit for a killed process to be gone. With some GiB of memory this takes a moment.
const GONE_LIMIT: Duration = Duration::from_secs(30);

/// A running process and its command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// Process ID.
    pub pid: i32,
    /// The arguments, starting with the name of the program.
    pub words: Vec<String>,
}

impl Process {
    /// Does any argument contain `text`?
    #[must_use]
    pub fn mentions(&self, text: &str) -> bool {
        self.words.iter().any(|word| word.contains(text))
    }

    /// Kills the process and waits until nothing of it is left, because the kernel closes its sockets some time after freeing its memory.
    pub fn kill(&self) -> anyhow::Result<()> {
        let pid = Pid::from_raw(self.pid).ok_or_else(|| anyhow::anyhow!("pid 0"))?;
        kill_process(pid, Signal::KILL)?;
        let (stat, threads) = (format!("/proc/{}/stat", self.pid), format!("/proc/{}/task", self.pid));
        // The first thread may end before another one that still has the sockets open.
        let is_alone = || std::fs::read_dir(&threads).map_or(true, |threads| threads.count() <= 1);
        let is_gone =
            || std::fs::read_to_string(&stat).map_or(true, |stat| stat.contains(") Z ") && is_alone());
        eventually("a killed process", GONE_LIMIT, || {
            is_gone().then_some(()).ok_or("it is still there".to_owned())
        })
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_raw(self.pid).ok_or_else(|| anyhow::anyhow!("pid 0"))?, signal)?)
    }

    /// Resident memory, KiB: VmRSS in /proc/PID/status.
    pub fn rss_kib(&self) -> anyhow::Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let line = line.ok_or_else(|| anyhow::anyhow!("no VmRSS"))?;
        Ok(line.trim().trim_end_matches("kB").trim().parse()?)
    }
}

/// Every running process whose command line has a path in `dir`.
#[must_use]
pub fn below(dir: &Path) -> Vec<Process> {
    let marker = format!("{}/", dir.display());
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    let pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter_map(read).filter(|process| process.mentions(&marker)).collect()
}

/// The QEMU processes of one VM, on any host.
#[must_use]
pub fn guests(dir: &Path, vm_uid: &str) -> Vec<Process> {
    let qemu = |process: &Process| process.words[0].contains("qemu-system");
    below(dir).into_iter().filter(|process| qemu(process) && process.mentions(vm_uid)).collect()
}

fn read(pid: i32) -> Option<Process> {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    // Every argument ends with a zero byte, including the last one.
    let words = line.strip_suffix(&[0])?.split(|byte| *byte == 0);
    Some(Process { pid, words: words.map(|word| String::from_utf8_lossy(word).into_owned()).collect() })
}
