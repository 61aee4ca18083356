//! Finds an image in block storage that has the bytes of a qcow2 or vmdk file, in place of the disk in that file.
//!
//! Images there are named by the hash of their file alone, and releases before 0.6 let anybody import such a file as raw.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dunlin_model::image::{HEADER_BYTES, ImageFormat, ImageSpec, disk_in};

use super::{Destination, VolumeError, Volumes};
use crate::durable;

/// The size of a volume exceeds that of the raw file from which it was made by less than this, bytes.
const PADDING_BYTES_MAX: u64 = 1 << 20;
/// Most images that are remembered as sound. Beyond that, all are checked again.
const SOUND_MAX: usize = 4_096;

/// The images that have passed the check, which takes longer than the creation of a linked disk.
#[derive(Debug, Default)]
pub(super) struct SoundImages(Mutex<BTreeSet<PathBuf>>);

impl SoundImages {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Volumes {
    /// Refuses such a volume as the data of this image. One that does not exist passes.
    pub async fn refuse_replaced(&self, kept: &Destination, image: &ImageSpec) -> Result<(), VolumeError> {
        let path = &kept.volume.path;
        if image.format == ImageFormat::Raw || image.cloned_from.is_some() || self.sound.lock().contains(path)
        {
            return Ok(());
        }
        let Some(bytes) = kept.find().await? else { return Ok(()) };
        if (image.size_bytes..image.size_bytes + PADDING_BYTES_MAX).contains(&bytes) {
            let (file, sockets) = (kept.volume.disk_file(), self.sockets());
            let read =
                move || file.serve(false, &sockets)?.read(0, HEADER_BYTES.try_into().unwrap_or(u32::MAX));
            let head = durable::on_own_thread(read).await.map_err(|e| kept.volume.io_error(e))?;
            if disk_in(&head.unwrap_or_default(), bytes).0 == image.format {
                let why = "under an earlier release its file was imported into this pool as raw, which has taken the place of its \
                           disk; rewrite the file with `qemu-img convert`, so that it has another hash, and import that";
                return Err(kept.volume.io_error(io::Error::new(io::ErrorKind::InvalidData, why)));
            }
        }
        let mut sound = self.sound.lock();
        if sound.len() == SOUND_MAX {
            sound.clear();
        }
        sound.insert(path.clone());
        Ok(())
    }
}
