//! Reads a file that the user names, or standard input.

use std::path::Path;

use dunlin_model::Invalid;
use tokio::io::AsyncReadExt;

use crate::failure::Failure;
use crate::text;

/// The name of a file for messages.
pub(crate) fn told(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

/// Reads a file, or standard input for `-`. Fails if it has more than `most` bytes, which is a whole number of MiB.
pub(crate) async fn bytes(path: &Path, most: u64) -> Result<Vec<u8>, Failure> {
    let failed = || Failure::io(format!("reading {}", told(path)));
    let mut read = Vec::new();
    if path == Path::new("-") {
        tokio::io::stdin().take(most + 1).read_to_end(&mut read).await.map_err(failed())?;
    } else {
        let file = tokio::fs::File::open(path).await.map_err(failed())?;
        file.take(most + 1).read_to_end(&mut read).await.map_err(failed())?;
    }
    if read.len() as u64 > most {
        return Err(Invalid::new(told(path), "is too long", format!("at most {} MiB", most >> 20)).into());
    }
    Ok(text::clean(read, &told(path))?.into_bytes())
}
