//! Downloads of files that can be continued. An incomplete file is stored beside the target as `FILE.SHA256.part`, with the hash that it
//! will have. The target itself is only written when the file is complete and has that hash.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use dunlin_drivers::files::{ThisMachine, rename_durably};
use dunlin_model::{Invalid, hex};
use dunlin_pki::Sha256;
use rustix::fs::{FlockOperation, flock};

use crate::failure::Failure;

/// Size of the buffer for hashing the part from an earlier run, bytes.
const BUFFER_BYTES: usize = 1 << 20;

/// A download.
#[derive(Debug)]
pub struct Download {
    /// Path of the file. None: standard output.
    target: Option<PathBuf>,
    here: Option<Here>,
}

/// The part that was received.
#[derive(Debug)]
struct Here {
    /// Hash of the complete file.
    wanted: String,
    hash: Sha256,
    bytes: u64,
    file: File,
    /// Path of the incomplete file. None: standard output.
    path: Option<PathBuf>,
}

impl Download {
    /// A download to standard output, which cannot be continued.
    pub fn to_stdout() -> Self {
        Self { target: None, here: None }
    }

    /// A download to a file, which continues an earlier one if there is a part of it.
    pub fn to_file(target: &Path) -> Result<Self, Failure> {
        if fs::metadata(target).is_ok_and(|found| !found.is_file()) {
            let problem = format!("{} exists and is not a regular file", target.display());
            return Err(Invalid::new("FILE", problem, "a file, or - for standard output").into());
        }
        let here = left(target).map(|(path, wanted)| Here::open(path, wanted)).transpose()?;
        Ok(Self { target: Some(target.to_owned()), here })
    }

    /// Hash of the complete file, and the number of bytes that were received. An empty hash if there are none.
    pub fn here(&self) -> (String, u64) {
        self.here.as_ref().map(|here| (here.wanted.clone(), here.bytes)).unwrap_or_default()
    }

    /// Begins to receive a file with this hash at this offset. Returns whether the existing part can be continued. If not, it is deleted.
    pub fn begin(&mut self, sha256: &str, offset: u64) -> Result<bool, Failure> {
        if self.here() == (sha256.to_owned(), offset) {
            return Ok(true);
        }
        if !is_hash(sha256) || offset > 0 {
            return Err(Failure::Local("the controller sent data that was not requested".to_owned()));
        }
        let before = self.here.take();
        self.here = Some(match &self.target {
            None if before.as_ref().is_some_and(|before| before.bytes > 0) => {
                let why =
                    "the copy was recreated after part of it was written to standard output; start again";
                return Err(Failure::Local(why.to_owned()));
            }
            None => Here::on_stdout(sha256)?,
            Some(target) => {
                if let Some(path) = before.and_then(|before| before.path) {
                    fs::remove_file(&path).map_err(Failure::io(format!("deleting {}", path.display())))?;
                }
                let mut name = target.file_name().unwrap_or_default().to_owned();
                name.push(format!(".{sha256}.part"));
                Here::open(target.with_file_name(name), sha256.to_owned())?
            }
        });
        Ok(false)
    }

    /// Appends data.
    pub fn write(&mut self, data: &[u8]) -> Result<(), Failure> {
        let Some(here) = &mut self.here else {
            return Err(Failure::Local("the controller sent data without identifying the file".to_owned()));
        };
        here.file.write_all(data).map_err(Failure::io(format!("writing {}", here.place())))?;
        here.hash.update(data);
        here.bytes += data.len() as u64;
        Ok(())
    }

    /// Renames the complete file to its target, or deletes it if its hash is wrong.
    pub fn finish(self) -> Result<(), Failure> {
        let Some(Here { wanted, hash, path, .. }) = self.here else {
            return Err(Failure::Local("nothing was downloaded".to_owned()));
        };
        let found = hex::encode(&hash.finalize());
        if found != wanted {
            // A damaged file must not be continued.
            let _ = path.map(fs::remove_file);
            return Err(Failure::Local(format!(
                "the download is damaged: its SHA-256 is {found}, not {wanted}; start again"
            )));
        }
        match (self.target, path) {
            (Some(target), Some(path)) => rename_durably(&ThisMachine, &path, &target)
                .map_err(Failure::io(format!("writing {}", target.display()))),
            _ => Ok(()),
        }
    }
}

impl Here {
    fn on_stdout(sha256: &str) -> Result<Self, Failure> {
        let own = io::stdout().as_fd().try_clone_to_owned();
        let file = own.map_err(Failure::io("opening standard output"))?.into();
        Ok(Self { wanted: sha256.to_owned(), hash: Sha256::default(), bytes: 0, file, path: None })
    }

    /// Opens the incomplete file, which only its owner can read, and hashes its contents.
    fn open(path: PathBuf, wanted: String) -> Result<Self, Failure> {
        let failed = || Failure::io(format!("writing {}", path.display()));
        let file = OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(&path);
        let mut file = file.map_err(failed())?;
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            let problem = format!("{} is being written by another command", path.display());
            return Err(Invalid::new("FILE", problem, "another file").into());
        }
        let (mut hash, mut bytes, mut buffer) = (Sha256::default(), 0, vec![0; BUFFER_BYTES]);
        loop {
            let count = file.read(&mut buffer).map_err(failed())?;
            if count == 0 {
                break;
            }
            hash.update(&buffer[..count]);
            bytes += count as u64;
        }
        Ok(Self { wanted, hash, bytes, file, path: Some(path) })
    }

    fn place(&self) -> String {
        self.path.as_ref().map_or_else(|| "standard output".to_owned(), |path| path.display().to_string())
    }
}

/// The part from an earlier run, and the hash of the complete file.
fn left(target: &Path) -> Option<(PathBuf, String)> {
    let folder = target.parent().filter(|folder| !folder.as_os_str().is_empty());
    let name = target.file_name()?.to_str()?;
    fs::read_dir(folder.unwrap_or(Path::new("."))).ok()?.flatten().find_map(|entry| {
        let found = entry.file_name();
        let sha256 = found.to_str()?.strip_prefix(name)?.strip_prefix('.')?.strip_suffix(".part")?;
        is_hash(sha256).then(|| (target.with_file_name(&found), sha256.to_owned()))
    })
}

/// Checked because the hash becomes part of a file name.
fn is_hash(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// An interrupted download leaves the target alone, and can be continued. Parts of another file and damaged files are deleted.
    #[test]
    fn a_download_goes_on() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("a.qcow2");
        let (whole, other) = (Sha256::hex(b"hello world"), Sha256::hex(b"other"));

        let mut first = Download::to_file(&target).unwrap();
        assert_eq!(first.here(), (String::new(), 0));
        assert!(!first.begin(&whole, 0).unwrap());
        first.write(b"hello ").unwrap();
        assert!(Download::to_file(&target).unwrap_err().to_string().contains("another command"));
        drop(first);
        assert!(!target.exists());

        let mut second = Download::to_file(&target).unwrap();
        assert_eq!(second.here(), (whole.clone(), 6));
        assert!(second.begin(&whole, 6).unwrap());
        second.write(b"world").unwrap();
        second.finish().unwrap();
        assert_eq!(fs::read(&target).unwrap(), b"hello world");
        assert_eq!(names(folder.path()), ["a.qcow2"]);

        let mut third = Download::to_file(&target).unwrap();
        third.begin(&whole, 0).unwrap();
        third.write(b"hello").unwrap();
        assert!(!third.begin(&other, 0).unwrap(), "it is another copy");
        assert_eq!(third.here(), (other, 0));
        third.write(b"damaged").unwrap();
        assert!(third.finish().unwrap_err().to_string().contains("damaged"));
        assert_eq!(names(folder.path()), ["a.qcow2"]);
        assert_eq!(fs::read(&target).unwrap(), b"hello world", "the last whole one stays");

        let mut fourth = Download::to_file(&target).unwrap();
        assert!(fourth.begin("../../etc/passwd", 0).is_err());
        assert!(Download::to_file(Path::new("/dev/null")).is_err());
    }
}
