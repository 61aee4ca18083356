//! Builds the command line of a User Mode Linux, and opens the files that it needs.
//!
//! The kernel gets all files as inherited descriptors, because it splits its command line at spaces, and the options
//! of disks at commas and colons. So the names of files do not matter. The command is recorded with placeholders for
//! descriptors: `<` marks a file to be read, `<>` one that is written too, and `{0}` stands for the first of them.

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;

use dunlin_model::capabilities::DriverName;
use dunlin_model::vm::Boot;

use crate::hypervisor::{Launch, LaunchNic};
use crate::process_tree::Fault;

/// The folder to which the guest's hostfs is confined.
pub(super) const EMPTY: &str = "empty";

/// The first bytes of a copy-on-write file of User Mode Linux, in both byte orders. A guest can write them to its
/// disk, and its kernel would use parts of such a header even if told not to.
const COW_MAGICS: [[u8; 4]; 2] = [*b"OOOM", *b"MOOO"];

/// A command that is ready to run.
#[derive(Debug)]
pub(super) struct KernelCommand {
    pub(super) program: String,
    pub(super) arguments: Vec<String>,
    /// Open files, which are closed once the command runs.
    pub(super) files: Vec<OwnedFd>,
}

/// The command for this launch: files first, then the program and its arguments.
pub(super) fn words(launch: &Launch, kernel: &Path, token: &str) -> Result<Vec<String>, Fault> {
    launch.spec.suits(DriverName::Uml).map_err(|e| Fault::refused(e.to_string()))?;
    let text = |path: &Path| {
        let text = path.to_str().map(str::to_owned);
        text.ok_or_else(|| Fault::refused(format!("{} is not UTF-8", path.display())))
    };
    let mut files = Vec::new();
    let mut arguments = Vec::new();
    for (index, disk) in launch.disks.iter().enumerate() {
        let (mark, flags) = if disk.read_only { ("<", "rd") } else { ("<>", "d") };
        // `d` marks the disk as plain data. Otherwise a guest could write a copy-on-write header, and would get any file
        // of the host as the backing file at its next start.
        arguments.push(format!("ubd{index}{flags}={{{}}}", files.len()));
        files.push(format!("{mark}{}", text(&disk.path)?));
    }
    if let Some(initrd) = &launch.initrd {
        arguments.push(format!("initrd={{{}}}", files.len()));
        files.push(format!("<{}", text(initrd)?));
    }
    for (index, nic) in launch.nics.iter().enumerate() {
        let LaunchNic::Tap { interface, .. } = nic else {
            return Err(Fault::refused(format!("spec.nics[{index}].network: uml has no NAT of its own")));
        };
        let mac = launch.spec.nics.get(index).and_then(|nic| nic.mac);
        let mac = mac.map(|mac| format!(",mac={mac}")).unwrap_or_default();
        arguments.push(format!("vec{index}:transport=tap,ifname={interface}{mac}"));
    }
    arguments.extend([format!("mem={}M", launch.spec.mem_mib), format!("umid={token}")]);
    arguments.extend(
        ["uml_dir={dir}/", "hostfs={dir}/empty", "mconsole=notify:{dir}/notify.sock", "con=null", "ssl=null"]
            .map(str::to_owned),
    );
    arguments.extend(["con0=fd:{in},fd:{out}", "console=tty0"].map(str::to_owned));
    let program = launch.kernel.as_deref().unwrap_or(kernel);
    match &launch.spec.boot {
        Boot::Kernel { cmdline, .. } => arguments.extend(cmdline.split_ascii_whitespace().map(str::to_owned)),
        Boot::Disk | Boot::Cdrom => {
            let mode = if launch.disks.first().is_some_and(|disk| disk.read_only) { "ro" } else { "rw" };
            arguments.extend(["root=/dev/ubda".to_owned(), mode.to_owned()]);
        }
    }
    Ok([files, vec![text(program)?], arguments].concat())
}

/// Opens the files and replaces the placeholders.
pub(super) fn open(words: &[String], dir: &File, typed: &File, said: &File) -> Result<KernelCommand, Fault> {
    let mut files: Vec<OwnedFd> = Vec::new();
    let mut words = words.iter();
    let program = loop {
        let word = words.next().ok_or_else(|| Fault::refused("the guest's record names no program"))?;
        let Some(path) = word.strip_prefix('<') else { break word.clone() };
        let (path, write) = path.strip_prefix('>').map_or((path, false), |path| (path, true));
        let file = File::options().read(true).write(write).open(path);
        let file = file.map_err(|e| Fault::file("open", Path::new(path), &e))?;
        let mut begins = [0; 4];
        if file.read_at(&mut begins, 0).is_ok() && COW_MAGICS.contains(&begins) {
            let what = "looks like a copy-on-write file, which names another file on the host";
            return Err(Fault::refused(format!("{path} {what}: it is not used")));
        }
        files.push(file.into());
    };
    let at = |fd: &dyn AsRawFd| format!("/proc/self/fd/{}", fd.as_raw_fd());
    let fill = |word: &String| {
        let mut word = word.replace("{dir}", &at(dir));
        word = word.replace("{in}", &typed.as_raw_fd().to_string());
        word = word.replace("{out}", &said.as_raw_fd().to_string());
        for (index, file) in files.iter().enumerate() {
            word = word.replace(&format!("{{{index}}}"), &at(file));
        }
        word
    };
    let arguments = words.map(fill).collect();
    Ok(KernelCommand { program, arguments, files })
}
