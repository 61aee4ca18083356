//! Follows paths to their files, through any links, even if some of the storage does not answer.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use futures_util::future::join_all;

use crate::durable;

/// The file to which each path leads. Paths that lead nowhere are left out. Those in a folder that does not answer are taken as they stand:
/// it must not hold up the others.
pub async fn follow(paths: Vec<PathBuf>) -> BTreeMap<PathBuf, PathBuf> {
    let mut folders: BTreeMap<PathBuf, BTreeSet<PathBuf>> = BTreeMap::new();
    for path in paths {
        folders.entry(path.parent().unwrap_or(&path).to_owned()).or_default().insert(path);
    }
    let found = join_all(folders.into_values().map(in_folder)).await;
    found.into_iter().flatten().collect()
}

async fn in_folder(paths: BTreeSet<PathBuf>) -> Vec<(PathBuf, PathBuf)> {
    let all = paths.clone();
    let look = move || {
        let target = |path: PathBuf| path.canonicalize().ok().map(|target| (path, target));
        Ok(all.into_iter().filter_map(target).collect())
    };
    let as_they_stand = || paths.into_iter().map(|path| (path.clone(), path)).collect();
    durable::in_time(look).await.unwrap_or_else(|_| as_they_stand())
}

/// The file to which a path leads. `NotFound`: there is none.
pub async fn target(path: &Path) -> io::Result<PathBuf> {
    let path = path.to_owned();
    durable::in_time(move || path.canonicalize()).await
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Links are followed in every folder, and what is not there leads nowhere.
    #[tokio::test]
    async fn paths_lead_to_files() {
        let scratch = tempfile::tempdir().unwrap();
        let folder = scratch.path().canonicalize().unwrap();
        let [file, link, loose] = ["file", "a/link", "a/loose"].map(|name| folder.join(name));
        std::fs::write(&file, "").unwrap();
        std::fs::create_dir(folder.join("a")).unwrap();
        symlink(&file, &link).unwrap();
        symlink("nowhere", &loose).unwrap();
        assert_eq!(target(&link).await.unwrap(), file);
        let found = follow(vec![link.clone(), loose, folder.join("b/none")]).await;
        assert_eq!(found, [(link, file)].into());
    }
}
