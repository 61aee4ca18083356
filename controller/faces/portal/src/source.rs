//! Where the files of the portal come from. `build.rs` decides that.

use std::borrow::Cow;
use std::io::Read as _;

use flate2::read::GzDecoder;

#[cfg_attr(not(test), expect(dead_code, reason = "each build has one of the two"))]
pub(crate) enum Source {
    /// Paths and contents, compressed with gzip.
    Embedded(&'static [(&'static str, &'static [u8])]),
    Folder(&'static str),
}

pub(crate) struct File {
    pub(crate) data: Cow<'static, [u8]>,
    pub(crate) is_gzip: bool,
}

impl Source {
    /// `path` begins with a slash.
    pub(crate) async fn read(&self, path: &str, takes_gzip: bool) -> Option<File> {
        let data = match self {
            Self::Folder(_) if path.contains("..") => return None,
            Self::Folder(folder) => tokio::fs::read(format!("{folder}{path}")).await.ok()?,
            Self::Embedded(files) => {
                let (_, compressed) = files.iter().find(|(known, _)| *known == path)?;
                if takes_gzip {
                    return Some(File { data: Cow::Borrowed(compressed), is_gzip: true });
                }
                let mut data = Vec::new();
                GzDecoder::new(*compressed).read_to_end(&mut data).ok()?;
                data
            }
        };
        Some(File { data: Cow::Owned(data), is_gzip: false })
    }
}
