//! Processes of a local cluster. They are found by their command line and stopped by their pid.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};

use super::{FOLDERS, NAT_DAEMON};
use dunlin_commands::failure::Failure;

/// Time from SIGTERM to SIGKILL. A controller writes its log in less than a second.
const TERM_GRACE: Duration = Duration::from_secs(5);
/// Limit for the kernel to remove a process after SIGKILL.
const KILL_GRACE: Duration = Duration::from_secs(10);
/// Time between checks whether a process has ended.
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Checks before a process counts as ended. While it replaces its program, its command line is empty.
const EXEC_LOOKS: usize = 10;

/// Starts a daemon in a network namespace. `ip netns exec` mounts a new /sys without control groups. Those of the machine are therefore
/// kept at $1, visible only to this process and its children, and mounted again.
const ENTER: &str = r#"
kept=$1 namespace=$2
shift 2
mount --rbind /sys/fs/cgroup "$kept" || true
exec ip netns exec "$namespace" sh -c '
    kept=$1
    shift
    mountpoint -q "$kept" && mount --rbind "$kept" /sys/fs/cgroup
    exec "$@"
' sh "$kept" "$@"
"#;

/// One daemon that runs in the background.
#[derive(Debug)]
pub(crate) struct Daemon {
    /// Contains its log.
    dir: PathBuf,
    words: Vec<String>,
    namespace: Option<String>,
    /// Passed in the environment, where other users cannot read it.
    pub(super) token: Option<String>,
}

impl Daemon {
    pub(crate) fn new(dir: PathBuf, words: Vec<String>, namespace: Option<String>) -> Result<Self, Failure> {
        std::fs::create_dir_all(&dir).map_err(Failure::io(format!("creating {}", dir.display())))?;
        Ok(Self { dir, words, namespace, token: None })
    }

    /// Fails with the last line of the log if the daemon does not run.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        for _ in 0..EXEC_LOOKS {
            if self.runs()? {
                return Ok(());
            }
            std::thread::sleep(POLL_PAUSE);
        }
        let log = self.dir.join("log");
        let said = std::fs::read_to_string(&log).unwrap_or_default();
        let last = said.lines().last().unwrap_or("its log is empty");
        Err(Failure::Local(format!("{} ended: {last}", self.dir.display())))
    }

    fn runs(&self) -> Result<bool, Failure> {
        let data = self.words.iter().skip_while(|word| *word != "--data-dir").nth(1);
        let data = Path::new(data.expect("every daemon has a data directory"));
        Ok(processes()?
            .iter()
            .any(|process| process.is_daemon_of(data) && process.words.contains(&self.words[0])))
    }

    /// Starts the daemon unless it runs. Returns whether it was started.
    pub(crate) fn start(&self) -> Result<bool, Failure> {
        if self.runs()? {
            return Ok(false);
        }
        let binary = std::env::current_exe().map_err(Failure::io("finding this binary"))?;
        let log = || {
            let path = self.dir.join("log");
            let opened = File::options().create(true).append(true).open(&path);
            opened.map_err(Failure::io(format!("opening {}", path.display())))
        };
        let mut command = match &self.namespace {
            Some(namespace) => {
                let kept = self.dir.join("cgroup");
                std::fs::create_dir_all(&kept)
                    .map_err(Failure::io(format!("creating {}", kept.display())))?;
                let mut command = Command::new("unshare");
                command.args(["--mount", "--propagation", "slave", "sh", "-c", ENTER, "sh"]);
                command.arg(&kept).arg(namespace).arg(&binary);
                command
            }
            None => Command::new(&binary),
        };
        command.args(&self.words).stdin(Stdio::null()).stdout(log()?).stderr(log()?);
        command.env_remove("DUNLIN_TOKEN").envs(self.token.iter().map(|token| ("DUNLIN_TOKEN", token)));
        command.spawn().map_err(Failure::io(format!("starting {}", binary.display())))?;
        Ok(true)
    }
}

/// Stops every process with a path in its command line that is in a daemon's folder in `dir`: daemons first, then guests. Returns their
/// number.
pub(super) fn stop_all(dir: &Path) -> Result<usize, Failure> {
    let mut stopped = 0;
    // An agent may have started another guest before it ended, so this repeats until no process is left.
    loop {
        let mine: Vec<_> = processes()?.into_iter().filter(|process| process.belongs_to(dir)).collect();
        if mine.is_empty() {
            return Ok(stopped);
        }
        let (daemons, guests): (Vec<_>, Vec<_>) = mine.into_iter().partition(Process::is_daemon);
        let batch = if daemons.is_empty() { guests } else { daemons };
        stopped += batch.len();
        end(&batch, |process| process.belongs_to(dir))?;
        batch.iter().filter_map(Process::container).for_each(remove_groups);
    }
}

/// Removes the control groups of a container that has ended. Its agent, which would do this, no longer runs.
fn remove_groups(container: &str) {
    let Ok(hierarchies) = std::fs::read_dir("/sys/fs/cgroup") else { return };
    for hierarchy in hierarchies.flatten() {
        for inner in ["lxc.payload", "lxc.monitor"] {
            // A missing group is no error, and one in use still has processes.
            let _ =
                std::fs::remove_dir(hierarchy.path().join(format!("dunlin/{container}/{inner}.{container}")));
        }
        let _ = std::fs::remove_dir(hierarchy.path().join("dunlin").join(container));
    }
}

/// Stops the daemon with this command and data directory, if it runs.
pub(crate) fn stop_daemon(noun: &str, data: &Path) -> Result<(), Failure> {
    let is_it = |process: &Process| process.is_daemon_of(data) && process.words[1] == noun;
    end(&processes()?.into_iter().filter(is_it).collect::<Vec<_>>(), is_it)
}

/// `is_ours` tells these processes from later ones with their pids.
fn end(batch: &[Process], is_ours: impl Fn(&Process) -> bool) -> Result<(), Failure> {
    let alive = || batch.iter().filter(|process| read(process.pid).is_some_and(|now| is_ours(&now)));
    for (signal, grace) in [(Signal::TERM, TERM_GRACE), (Signal::KILL, KILL_GRACE)] {
        for process in alive() {
            // The process may end before the signal, but its pid is not reused that soon.
            let _ = rustix::process::kill_process(process.pid, signal);
        }
        let deadline = Instant::now() + grace;
        while alive().next().is_some() && Instant::now() < deadline {
            std::thread::sleep(POLL_PAUSE);
        }
    }
    match alive().next() {
        None => Ok(()),
        Some(process) => {
            Err(Failure::Local(format!("process {} cannot be stopped", process.pid.as_raw_nonzero())))
        }
    }
}

/// A process and its command line.
#[derive(Clone, Debug)]
struct Process {
    pid: Pid,
    words: Vec<String>,
}

impl Process {
    fn belongs_to(&self, dir: &Path) -> bool {
        let is_qemu = self.words.first().is_some_and(|word| word.contains("qemu"));
        let known = self.is_daemon() || is_qemu || self.container().is_some();
        (known && self.words.iter().any(|word| names(word, dir))) || (self.is_uml() && self.holds(dir))
    }

    /// Name of the container that this process monitors.
    fn container(&self) -> Option<&str> {
        let [program, flag, name, ..] = &self.words[..] else { return None };
        (program.ends_with("lxc-start") && flag == "-n" && name.starts_with("dunlin.")).then_some(name)
    }

    /// The command line of a user mode kernel has no paths, because it gets its files already open.
    fn is_uml(&self) -> bool {
        self.words.iter().any(|word| word.starts_with("umid=dunlin."))
    }

    /// Does the process have an open file in this folder?
    fn holds(&self, dir: &Path) -> bool {
        let open = std::fs::read_dir(format!("/proc/{}/fd", self.pid.as_raw_nonzero()));
        let files = open.into_iter().flatten().flatten().filter_map(|fd| std::fs::read_link(fd.path()).ok());
        files.into_iter().any(|file| names(&file.to_string_lossy(), dir))
    }

    fn is_daemon(&self) -> bool {
        let is_verb = |word: Option<&String>| {
            word.is_some_and(|word| {
                ["controller", "agent", "lease-daemon", NAT_DAEMON].contains(&word.as_str())
            })
        };
        // `sh -c ... dunlin agent --own-session ...` soon becomes the agent.
        let enters = self.words.windows(2).any(|pair| is_verb(pair.first()) && pair[1] == "--own-session");
        is_verb(self.words.get(1)) || enters
    }

    fn is_daemon_of(&self, data: &Path) -> bool {
        self.is_daemon() && self.words.iter().any(|word| Path::new(word) == data)
    }
}

/// Does the word contain a path in the folder of a daemon in `dir`? It may follow other text, as in `file=/...`, but must not be the end of
/// a longer path.
fn names(word: &str, dir: &Path) -> bool {
    let goes_on = |c: char| c.is_alphanumeric() || "._-+@~".contains(c);
    FOLDERS.iter().any(|folder| {
        let mark = format!("{}/{folder}", dir.display());
        word.match_indices(&mark).any(|(at, _)| !word[..at].ends_with(goes_on))
    })
}

fn processes() -> Result<Vec<Process>, Failure> {
    let entries = std::fs::read_dir("/proc").map_err(Failure::io("reading /proc"))?;
    let pids = entries.flatten().filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    Ok(pids.filter_map(read).collect())
}

/// None: the process has ended, or is a zombie.
fn read(pid: Pid) -> Option<Process> {
    let line = std::fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).ok()?;
    let words: Vec<_> =
        line.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    (line.len() > 1).then_some(Process { pid, words })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only processes that use the folders of the cluster's daemons belong to it.
    #[test]
    fn others_are_left_alone() {
        let pid = rustix::process::getpid();
        for (line, ours) in [
            ("dunlin controller --data-dir /srv/vms/controller-1/data", true),
            ("dunlin agent --data-dir /srv/vms/host-2/data", true),
            ("qemu-system-x86_64 -drive file=/srv/vms/host-1/data/a.raw", true),
            ("lxc-start -n dunlin.a -f /srv/vms/host-1/data/config", true),
            ("qemu-system-x86_64 -drive file=/srv/vms/mail.qcow2", false),
            ("qemu-system-x86_64 -drive file=/backup/srv/vms/host-1/data/a.raw", false),
            ("qemu-system-x86_64 -drive file=/old-/srv/vms/host-1/data/a.raw", false),
            ("tail -f /srv/vms/host-1/log", false),
        ] {
            let process = Process { pid, words: line.split(' ').map(str::to_owned).collect() };
            assert_eq!(process.belongs_to(Path::new("/srv/vms")), ours, "{line}");
        }
    }
}
