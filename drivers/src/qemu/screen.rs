//! The display of a guest: connects viewers to it, and takes screenshots. QEMU writes each screenshot to a file in the guest's folder, which
//! is removed once it was read.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use serde_json::json;
use tokio::net::UnixStream;

use super::fault::Fault;
use super::owner::Owner;
use super::qmp::QmpError;
use crate::hypervisor::PICTURE_BYTES_MAX;
use crate::picture;

/// Name of the file.
const FILE: &str = "screen";
/// Maximum size of a screenshot that is read, bytes: more than 4096 x 2160 pixels without compression.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// Name under which QEMU gets the socket of a viewer.
const VIEWER: &str = "viewer";

impl Owner {
    fn require_display(&self) -> Result<(), Fault> {
        match self.record.vnc {
            Some(_) => Ok(()),
            None => {
                Err(Fault::Refused("it has no display: set `vnc` in its spec while it is stopped".to_owned()))
            }
        }
    }

    /// Hands QEMU one end of a socket pair as a VNC client. Its TCP port is not used: another guest may have it a moment later.
    pub(super) async fn connect_display(&self) -> Result<UnixStream, Fault> {
        self.require_display()?;
        let failed = |error: io::Error| Fault::Refused(format!("cannot create a socket: {error}"));
        let (ours, theirs) = UnixStream::pair().map_err(failed)?;
        self.qmp.give(VIEWER, theirs.into_std().map_err(failed)?.into()).await?;
        self.qmp.run("add_client", json!({ "protocol": "vnc", "fdname": VIEWER })).await?;
        Ok(ours)
    }

    /// A screenshot as a PNG image, also if this QEMU cannot write one.
    pub(super) async fn screenshot(&self) -> Result<Vec<u8>, Fault> {
        self.require_display()?;
        let file = self.dir.file(FILE);
        let ask = json!({ "filename": file.display().to_string(), "format": "png" });
        let is_png = match self.qmp.run("screendump", ask).await {
            Ok(_) => true,
            // This QEMU was built without libpng, or is older than 7.1.
            Err(QmpError::Refused { desc, .. }) if desc.contains("PNG") || desc.contains("'format'") => {
                self.qmp.run("screendump", json!({ "filename": file.display().to_string() })).await?;
                false
            }
            Err(e) => return Err(e.into()),
        };
        tokio::task::spawn_blocking(move || take(&file, is_png)).await.expect("reading a file does not panic")
    }
}

/// Reads the screenshot and removes its file.
fn take(file: &PathBuf, is_png: bool) -> Result<Vec<u8>, Fault> {
    let read = read(file);
    let removed = fs::remove_file(file);
    let failed = |source| Fault::File { verb: "cannot read", path: file.clone(), source };
    let bytes = read.map_err(failed)?;
    removed.map_err(failed)?;
    let png = match is_png {
        true => bytes,
        false => picture::from_ppm(&bytes).map_err(|e| Fault::Refused(e.to_string()))?,
    };
    if png.len() > PICTURE_BYTES_MAX {
        return Err(Fault::Refused(format!(
            "the picture has {} bytes; at most {PICTURE_BYTES_MAX} are allowed",
            png.len()
        )));
    }
    Ok(png)
}

fn read(file: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(file)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}
