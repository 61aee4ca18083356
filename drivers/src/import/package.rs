//! A VM as another hypervisor has left it: its descriptor, and the folder, archive or backup with its other files.
//!
//! The descriptor chooses the names of those files. Unless it is trusted, it gets none from outside of its folder or archive.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, Read, Seek as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_appliance::DESCRIPTOR_BYTES_MAX;
use dunlin_appliance::disk::{DISK_BYTES_MAX, DiskError, vma};
use dunlin_appliance::manifest::{self, Algorithm, Checksum};
use dunlin_model::{Invalid, hex};
use ring::digest;

use super::input::{Input, Part, ReadPercent};
use super::piped::Piped;
use super::unpacked::Unpacked;
use super::{ImportError, TemporaryFile, file_name, unreadable};
use crate::disk_file::{Kind, PROXMOX_BACKUP};

/// Most files of an archive: enough for 16 TiB in chunks of 2 GiB.
const MEMBERS_MAX: usize = 8_192;
/// A file is also looked for in so many of the folders that its path names, from the last on.
const FOLDERS_MAX: usize = 4;
/// Extensions of descriptors in an archive, the most likely first.
const DESCRIPTORS: [&str; 3] = [".ovf", ".vmx", ".conf"];
/// One more than a descriptor may have, so that its reader sees when it is too long.
pub(super) const TEXT_BYTES: u64 = DESCRIPTOR_BYTES_MAX as u64 + 1;

/// A VM's files.
#[derive(Clone, Debug)]
pub struct Package {
    /// The name of the file that was opened, for messages.
    pub name: String,
    /// The text that describes the VM.
    pub descriptor: Vec<u8>,
    /// The name of that text in the folder or archive.
    pub(super) descriptor_name: String,
    pub(super) contents: Contents,
    /// The descriptor may name any file or device of this machine.
    pub(super) is_trusted: bool,
    /// Keeps the copy of an archive that came through a pipe.
    _spooled: Option<Arc<TemporaryFile>>,
}

#[derive(Clone, Debug)]
pub(super) enum Contents {
    Folder(PathBuf),
    /// The files of a tar archive by their names.
    Archive(BTreeMap<String, Part>),
    /// A backup of vzdump.
    Backup(Input),
    Piped(Piped),
}

impl Package {
    /// Reads the descriptor in a file that is called `name`. If that is all of the file, the disks are in `folder`, or else beside it.
    /// The path `-` is the standard input.
    ///
    /// # Errors
    /// If the file is cut off, or has no descriptor.
    pub fn open(
        path: &Path,
        name: &str,
        folder: Option<&Path>,
        is_trusted: bool,
    ) -> Result<Self, ImportError> {
        if path.is_dir() {
            return Err(Invalid::new(name, "is a folder", "the .ovf, .vmx or .conf in it").into());
        }
        let reading = || ImportError::io(format!("reading {name}"));
        let is_stdin = path == Path::new("-");
        let file = if is_stdin {
            io::stdin().as_fd().try_clone_to_owned().map(File::from)
        } else {
            File::open(path)
        };
        let (mut file, mut beginning) = (file.map_err(reading())?, Vec::new());
        (&file).take(TEXT_BYTES).read_to_end(&mut beginning).map_err(reading())?;
        let is_pipe = is_stdin || file.stream_position().is_err();
        let (mut all, mut spooled) = (io::Cursor::new(beginning.clone()).chain(file), None);
        let whole = |path: &Path| Part::whole(path.to_owned()).map_err(reading());
        let (descriptor_name, descriptor, contents) = match Kind::of_head(&beginning) {
            Kind::Archive(_, "tar -xf") if is_pipe => {
                let copy = spooled.insert(Arc::new(TemporaryFile::new(&std::env::temp_dir())?));
                io::copy(&mut all, &mut copy.writer()?)
                    .map_err(ImportError::io("writing a temporary file"))?;
                open_archive(&whole(&copy.path)?, name)?
            }
            Kind::Archive(_, "tar -xf") => open_archive(&whole(path)?, name)?,
            Kind::Archive(what, command) => return Err(packed(name, &format!("is {what}"), command)),
            kind @ (Kind::Packed(_) | Kind::NoDisk(PROXMOX_BACKUP)) => {
                open_backup(Box::new(all), kind, (!is_pipe).then(|| whole(path)).transpose()?, name)?
            }
            _ => {
                let own_name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
                (own_name, beginning, open_folder(folder.or(path.parent()))?)
            }
        };
        Ok(Self {
            name: name.to_owned(),
            descriptor,
            descriptor_name,
            contents,
            is_trusted,
            _spooled: spooled,
        })
    }

    /// The backup, if it can be read only once.
    #[must_use]
    pub const fn piped(&self) -> Option<&Piped> {
        if let Contents::Piped(piped) = &self.contents { Some(piped) } else { None }
    }

    /// Opens a file only if it is a tar archive with a descriptor.
    ///
    /// # Errors
    /// If it is not.
    pub fn of_archive(path: &Path, name: &str) -> Result<Self, ImportError> {
        let whole = Part::whole(path.to_owned()).map_err(ImportError::io(format!("reading {name}")))?;
        let (descriptor_name, descriptor, contents) = open_archive(&whole, name)?;
        Ok(Self {
            name: name.to_owned(),
            descriptor,
            descriptor_name,
            contents,
            is_trusted: false,
            _spooled: None,
        })
    }

    /// Compares the files with the manifest, if there is one.
    ///
    /// # Errors
    /// Names a file that differs.
    pub fn verify(&self, percent: &ReadPercent) -> Result<(), ImportError> {
        let Some((name, file)) = self.manifest() else { return Ok(()) };
        let name = format!("{}: {name}", self.name);
        let text = Input::new(vec![file]).beginning(TEXT_BYTES).map_err(|e| unreadable(&name, e.into()))?;
        let checksums = manifest::parse(&name, &text)?;
        let mut checked = std::collections::BTreeSet::new();
        for Checksum { file, algorithm, digest } in checksums {
            let input = match self.find(&file) {
                Some(input) => input,
                None if is_chunk(&file) => return Err(self.missing(&file)),
                // vSphere lists files that its users need not download, such as the log.
                None => continue,
            };
            if !checked.insert((input.parts.clone(), digest.clone())) {
                continue;
            }
            let found = hash(&input, algorithm, percent)
                .map_err(|e| unreadable(&format!("{}: {file}", self.name), e.into()))?;
            if found != digest {
                let problem =
                    format!("{file} does not match the manifest: its checksum is {found}, not {digest}");
                let allowed =
                    "the file as it was exported; if you have changed it yourself, remove the .mf file";
                return Err(Invalid::new(&self.name, problem, allowed).into());
            }
        }
        Ok(())
    }

    fn manifest(&self) -> Option<(String, Part)> {
        let stem = self
            .descriptor_name
            .get(..self.descriptor_name.to_ascii_lowercase().strip_suffix(".ovf")?.len())?;
        match &self.contents {
            Contents::Archive(members) => members
                .iter()
                .find(|(name, _)| has_extension(name, ".mf"))
                .map(|(name, part)| (name.clone(), part.clone())),
            _ => Some(format!("{stem}.mf")).and_then(|name| Some((name.clone(), self.member(&name)?))),
        }
    }

    /// The file that a descriptor names, in its chunks if it has some. It may have been copied from elsewhere, so the end of its path is enough.
    pub(super) fn find(&self, name: &str) -> Option<Input> {
        self.locate(name).map(|(_, input)| input)
    }

    /// The same, with the path at which it was found.
    pub(super) fn locate(&self, name: &str) -> Option<(String, Input)> {
        let decoded = percent_encoding::percent_decode_str(name).decode_utf8_lossy().replace('\\', "/");
        let paths = [name, &decoded].into_iter().flat_map(|path| {
            let starts: Vec<usize> =
                path.rmatch_indices('/').take(FOLDERS_MAX).map(|(at, _)| at + 1).collect();
            std::iter::once(path).chain(starts.into_iter().rev().map(|start| &path[start..]))
        });
        let chunks = |path: &str| {
            (0..MEMBERS_MAX).map_while(|number| self.member(&format!("{path}.{number:09}"))).collect()
        };
        let mut found =
            paths.map(|path| (path, self.member(path).map_or_else(|| chunks(path), |part| vec![part])));
        found.find(|(_, parts)| !parts.is_empty()).map(|(path, parts)| (path.to_owned(), Input::new(parts)))
    }

    /// The same for a file that a disk in `folder` names. A copy may also be in that folder, wherever the original was.
    pub(super) fn locate_from(&self, folder: &str, name: &str) -> Option<(String, Input)> {
        let found =
            if name.starts_with('/') { self.locate(name) } else { self.locate(&format!("{folder}{name}")) };
        found.or_else(|| self.locate(&format!("{folder}{}", name.rsplit(['/', '\\']).next()?)))
    }

    /// What messages call one of its files.
    pub(super) fn name_of(&self, path: &str) -> String {
        format!("{}: {}", self.name, &path[folder_of(path).len()..])
    }

    /// The names of the files and folders beside the descriptor.
    pub(super) fn names_beside(&self) -> Vec<String> {
        match &self.contents {
            Contents::Backup(_) | Contents::Piped(_) => Vec::new(),
            Contents::Archive(members) => {
                let below =
                    members.keys().filter_map(|name| name.strip_prefix(folder_of(&self.descriptor_name)));
                below.filter_map(|path| path.split('/').next()).map(str::to_owned).collect()
            }
            Contents::Folder(folder) => {
                let entries = fs::read_dir(folder).into_iter().flatten().flatten();
                entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
            }
        }
    }

    /// A file by its path from the descriptor's folder. Windows does not mind letter case.
    fn member(&self, path: &str) -> Option<Part> {
        match &self.contents {
            Contents::Backup(_) | Contents::Piped(_) => None,
            Contents::Archive(members) => {
                let path = joined(folder_of(&self.descriptor_name), path);
                let similar =
                    || members.iter().find(|(name, _)| is_same_name(name, &path)).map(|(_, part)| part);
                members.get(&path).or_else(similar).cloned()
            }
            Contents::Folder(folder) => {
                let similar = || {
                    fs::read_dir(folder)
                        .ok()?
                        .flatten()
                        .find(|entry| is_same_name(&entry.file_name().to_string_lossy(), path))
                };
                let path = fs::canonicalize(folder.join(path))
                    .ok()
                    .or_else(|| fs::canonicalize(similar()?.path()).ok())?;
                let kind = path.metadata().ok()?.file_type();
                let is_allowed = if self.is_trusted {
                    kind.is_file() || kind.is_block_device()
                } else {
                    kind.is_file() && path.starts_with(folder)
                };
                is_allowed.then(|| Part::whole(path).ok())?
            }
        }
    }

    /// The error for a file that [`find`](Self::find) has not found.
    pub(super) fn missing(&self, file: &str) -> ImportError {
        let (problem, allowed) = match &self.contents {
            Contents::Folder(folder) => (
                format!("names {file:?}, which is not a readable file in {}", folder.display()),
                "the file in that folder; --disks for another folder; or --trust, if the descriptor may name any file on this machine",
            ),
            _ => (format!("does not contain {file:?}"), "the whole archive; download or copy it again"),
        };
        Invalid::new(&self.name, problem, allowed).brief().into()
    }
}

/// The folder in a path, with its slash.
pub(super) fn folder_of(path: &str) -> &str {
    &path[..path.rfind('/').map_or(0, |at| at + 1)]
}

/// The name in an archive of a path that begins in one of its folders.
fn joined(mut folder: &str, mut path: &str) -> String {
    while let Some((inner, rest)) = folder.strip_suffix('/').zip(path.strip_prefix("../")) {
        (folder, path) = (folder_of(inner), rest);
    }
    format!("{folder}{}", path.trim_start_matches("./"))
}

fn is_same_name(one: &str, other: &str) -> bool {
    one.len() == other.len()
        && one.chars().flat_map(char::to_lowercase).eq(other.chars().flat_map(char::to_lowercase))
}

fn has_extension(name: &str, extension: &str) -> bool {
    // macOS adds a file `._NAME` with the attributes of each file.
    name.to_ascii_lowercase().ends_with(extension) && !name[folder_of(name).len()..].starts_with("._")
}

fn is_chunk(name: &str) -> bool {
    name.rsplit_once('.')
        .is_some_and(|(_, number)| number.len() == 9 && number.bytes().all(|c| c.is_ascii_digit()))
}

fn packed(name: &str, problem: &str, command: &str) -> ImportError {
    Invalid::new(name, problem, format!("its contents: `{command} {}`, then import them", file_name(name)))
        .into()
}

fn open_archive(archive: &Part, name: &str) -> Result<(String, Vec<u8>, Contents), ImportError> {
    let members = index(archive).map_err(|error| unreadable(name, error))?;
    let descriptor = DESCRIPTORS
        .iter()
        .find_map(|extension| members.iter().find(|(name, _)| has_extension(name, extension)));
    let Some((descriptor, part)) = descriptor else {
        return Err(Invalid::new(
            name,
            "is an archive without a .ovf file",
            "an OVA; `dunlin volume upload` imports a single disk",
        )
        .into());
    };
    let text =
        Input::new(vec![part.clone()]).beginning(TEXT_BYTES).map_err(|e| unreadable(name, e.into()))?;
    Ok((descriptor.clone(), text, Contents::Archive(members)))
}

/// The regular files of an archive. Links are left out, so none leads out of it.
fn index(archive: &Part) -> Result<BTreeMap<String, Part>, DiskError> {
    let (mut tar, mut members) = (tar::Archive::new(File::open(&archive.path)?), BTreeMap::new());
    for (entry, count) in tar.entries_with_seek()?.zip(0..) {
        let entry = entry.map_err(|_| DiskError::Damaged("an archive header is invalid or truncated"))?;
        let (offset, bytes, kind) = (entry.raw_file_position(), entry.size(), entry.header().entry_type());
        if count == MEMBERS_MAX {
            return Err(DiskError::Excess("in more than 8,192 files"));
        } else if kind.is_gnu_sparse() {
            return Err(DiskError::Damaged(
                "it has a sparse file, which is not allowed in an OVA; unpack it with `tar -xf`",
            ));
        } else if offset.saturating_add(bytes) > archive.bytes {
            return Err(DiskError::CutOff);
        } else if kind.is_file() {
            let name = String::from_utf8_lossy(&entry.path_bytes()).trim_start_matches("./").to_owned();
            members.insert(name, Part { path: archive.path.clone(), offset, bytes });
        }
    }
    Ok(members)
}

fn open_folder(folder: Option<&Path>) -> Result<Contents, ImportError> {
    let folder = folder.filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs::canonicalize(folder)
        .map(Contents::Folder)
        .map_err(ImportError::io(format!("reading {}", folder.display())))
}

/// `file` has the same data again, unless they come through a pipe.
fn open_backup(
    mut data: Box<dyn Read + Send>,
    kind: Kind,
    file: Option<Part>,
    name: &str,
) -> Result<(String, Vec<u8>, Contents), ImportError> {
    let mut input = file.map(|file| Input::new(vec![file]));
    if let Kind::Packed(packer) = kind {
        let failed = |error: io::Error| unreadable(name, error.into());
        let (mut unpacked, mut magic) =
            (Unpacked::start(packer, data).map_err(failed)?, [0; vma::MAGIC.len()]);
        unpacked.read_exact(&mut magic).map_err(failed)?;
        if magic != vma::MAGIC {
            let problem = format!("is compressed with {packer}, and is not a vzdump backup of a VM");
            return Err(packed(name, &problem, &format!("{packer} -dk")));
        }
        data = Box::new(vma::MAGIC.chain(unpacked));
        input = input.map(|input| input.unpacked(packer, DISK_BYTES_MAX));
    }
    let backup = vma::Backup::open(data).map_err(|error| unreadable(name, error))?;
    let configuration = backup.configuration().to_vec();
    Ok((
        String::new(),
        configuration,
        input.map_or_else(|| Contents::Piped(Piped::new(name, backup)), Contents::Backup),
    ))
}

fn hash(input: &Input, algorithm: Algorithm, percent: &ReadPercent) -> io::Result<String> {
    let mut hash = digest::Context::new(match algorithm {
        Algorithm::Sha1 => &digest::SHA1_FOR_LEGACY_USE_ONLY,
        Algorithm::Sha256 => &digest::SHA256,
        Algorithm::Sha512 => &digest::SHA512,
    });
    let mut reader = input.open(percent)?;
    while let data @ [_, ..] = reader.fill_buf()? {
        hash.update(data);
        let count = data.len();
        reader.consume(count);
    }
    Ok(hex::encode(hash.finish().as_ref()))
}
