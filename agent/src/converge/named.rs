//! Files that VMs use by path: a file made for one VM is kept when that VM goes, as long as another one uses it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use dunlin_model::{Name, VmId};
use dunlin_storage::disks::links;

use super::execute::Trouble;
use crate::host::Host;
use crate::vm_table::Look;

/// Paths with the files to which they lead: each path is followed only once, however many files are checked.
pub(super) type Followed = BTreeMap<PathBuf, PathBuf>;

impl Host {
    /// Every file that other VMs name by its path: those on this host, and those that the leader has listed.
    pub(super) fn named_by_others(&self, vm: VmId, look: &Look) -> Vec<PathBuf> {
        let known = look.desired.iter().flat_map(|desired| desired.named.iter().map(PathBuf::from));
        self.vms.named_paths(vm).into_iter().flat_map(|(_, paths)| paths).chain(known).collect()
    }

    /// Another VM on this host that names the file by a path.
    pub(super) async fn other_user(
        &self,
        vm: VmId,
        file: &Path,
        followed: &mut Followed,
    ) -> Result<Option<Name>, Trouble> {
        let file = match links::target(file).await {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::TimedOut => {
                return Err(Trouble::NotYet(format!("{}: {e}", file.display())));
            }
            Err(_) => return Ok(None),
        };
        let others = self.vms.named_paths(vm);
        let named = others.iter().flat_map(|(_, paths)| paths);
        let new = named.filter(|path| !followed.contains_key(*path)).cloned().collect();
        followed.extend(links::follow(new).await);
        let names_it = |paths: &[PathBuf]| paths.iter().any(|path| followed.get(path) == Some(&file));
        Ok(others.into_iter().find(|(_, paths)| names_it(paths)).map(|(name, _)| name))
    }
}
