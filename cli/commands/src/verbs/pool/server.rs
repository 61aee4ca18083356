//! The server of a storage pool: how hosts log in to it, and what `pool set` changes of it.

use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_model::ceph::CephPool;
use dunlin_model::iscsi::IscsiTarget;
use dunlin_model::nfs::NfsShare;
use dunlin_model::pool::PoolSpec;
use dunlin_model::vm::DiskAuth;
use dunlin_model::{Invalid, Secret};

use crate::failure::Failure;

/// What is known of the server otherwise than until now.
#[derive(Debug, Args)]
pub(super) struct ServerArgs {
    /// New NFS export; it is mounted as soon as the current one is no longer in use
    #[arg(long, value_name = "SERVER:/EXPORT")]
    nfs: Option<NfsShare>,
    /// Mount options that extend or override the defaults, e.g. vers=4.1,sec=krb5p; '' restores the defaults. Takes effect at the next
    /// mount
    #[arg(long, value_name = "OPTIONS")]
    mount_options: Option<String>,
    /// New address of the iSCSI target
    #[arg(long, value_name = "iscsi://HOST[:PORT]/TARGET")]
    iscsi: Option<IscsiTarget>,
    /// New monitors of the Ceph pool, or its new name after `ceph osd pool rename`
    #[arg(long, value_name = "MONITOR,.../POOL[/NAMESPACE]")]
    ceph: Option<CephPool>,
    /// Ceph pool for the data of new RBD images
    #[arg(long, value_name = "POOL")]
    data_pool: Option<String>,
    /// CHAP user name for the iSCSI target
    #[arg(long, requires = "password_file")]
    user: Option<String>,
    /// File containing the user's password
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
}

impl ServerArgs {
    pub(super) fn login(&self) -> Result<Option<DiskAuth>, Failure> {
        login(self.user.as_deref(), self.password_file.as_deref())
    }

    /// Refuses an option for a server that the pool does not have.
    pub(super) fn refuse_other_kind(&self, pool: &PoolSpec) -> Result<(), Invalid> {
        if self.mount_options.is_some() && self.nfs.is_none() && pool.nfs.is_none() {
            let problem = "applies only to NFS pools";
            return Err(Invalid::new("--mount-options", problem, "a pool that was created with --nfs"));
        }
        if (self.ceph.is_some() || self.data_pool.is_some()) && pool.ceph.is_none() {
            return Err(Invalid::new(
                if self.ceph.is_some() { "--ceph" } else { "--data-pool" },
                "applies only to Ceph pools",
                "a pool that was created with --ceph",
            ));
        }
        if self.user.is_some() && self.iscsi.is_none() && pool.iscsi.is_none() {
            let problem = "applies only to iSCSI pools";
            return Err(Invalid::new("--user", problem, "a pool that was created with --iscsi"));
        }
        Ok(())
    }

    /// Makes of the pool's settings what the options say. What they do not say of its server stays.
    pub(super) fn change(&self, login: Option<&DiskAuth>, spec: &mut PoolSpec) {
        if let Some(share) = &self.nfs {
            let options = spec.nfs.take().map(|before| before.options).unwrap_or_default();
            spec.nfs = Some(NfsShare { options, ..share.clone() });
        }
        if let (Some(options), Some(share)) = (&self.mount_options, &mut spec.nfs) {
            share.options.clone_from(options);
        }
        if let (Some(new), Some(ceph)) = (&self.ceph, &mut spec.ceph) {
            let CephPool { monitors, pool, namespace, .. } = new.clone();
            *ceph = CephPool { monitors, pool, namespace, ..ceph.clone() };
        }
        if let Some(ceph) = spec.ceph.as_mut().filter(|_| self.data_pool.is_some()) {
            ceph.data_pool.clone_from(&self.data_pool);
        }
        if let Some(target) = &self.iscsi {
            let auth = spec.iscsi.take().and_then(|before| before.auth);
            spec.iscsi = Some(IscsiTarget { auth, ..target.clone() });
        }
        if let (Some(login), Some(target)) = (login, &mut spec.iscsi) {
            target.auth = Some(login.clone());
        }
    }
}

/// The login of that user, whose password nobody sees on a command line.
pub(super) fn login(user: Option<&str>, file: Option<&Path>) -> Result<Option<DiskAuth>, Failure> {
    let (Some(user), Some(file)) = (user, file) else { return Ok(None) };
    let text = std::fs::read_to_string(file).map_err(Failure::io(format!("reading {}", file.display())))?;
    let password = Some(Secret::new(text.trim_end_matches(['\r', '\n'])));
    Ok(Some(DiskAuth { user: user.to_owned(), password }))
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    fn typed(words: &[&str]) -> ServerArgs {
        let command = ServerArgs::augment_args(clap::Command::new("set"));
        let words = ["set"].iter().chain(words);
        ServerArgs::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap()
    }

    fn share(share: &str, options: &str) -> PoolSpec {
        let nfs = Some(NfsShare { options: options.to_owned(), ..share.parse().unwrap() });
        PoolSpec { nfs, ..PoolSpec::default() }
    }

    fn target(host: &str, auth: Option<&DiskAuth>) -> PoolSpec {
        let target: IscsiTarget = format!("iscsi://{host}/iqn.2026-01.org.example:tank").parse().unwrap();
        PoolSpec { iscsi: Some(IscsiTarget { auth: auth.cloned(), ..target }), ..PoolSpec::default() }
    }

    /// A server that has moved is mounted as before, and logged in to as before, unless that is said too.
    #[test]
    fn an_option_changes_what_it_is_about() {
        let auth = |user: &str| DiskAuth { user: user.to_owned(), password: Some(Secret::new("geheim")) };
        let (ada, bob) = (auth("ada"), auth("bob"));
        let check = |before: &PoolSpec, words: &[&str], login: Option<&DiskAuth>, expected: &PoolSpec| {
            let (mut spec, args) = (before.clone(), typed(words));
            args.refuse_other_kind(before).unwrap();
            args.change(login, &mut spec);
            assert_eq!(spec, *expected, "{words:?}");
        };
        let nas = share("nas:/vms", "vers=4.1");
        check(&nas, &[], None, &nas);
        check(&nas, &["--nfs", "nas2:/vms"], None, &share("nas2:/vms", "vers=4.1"));
        check(&nas, &["--mount-options", ""], None, &share("nas:/vms", ""));
        let san = target("10.0.0.5", Some(&ada));
        let moved = "iscsi://10.0.0.6/iqn.2026-01.org.example:tank";
        check(&san, &["--iscsi", moved], None, &target("10.0.0.6", Some(&ada)));
        check(&san, &[], Some(&bob), &target("10.0.0.5", Some(&bob)));
        check(&target("10.0.0.5", None), &["--iscsi", moved], Some(&bob), &target("10.0.0.6", Some(&bob)));
    }

    /// An option that would change nothing is refused, and not said to be done.
    #[test]
    fn a_pool_has_one_kind_of_server() {
        let check = |words: &[&str], pool: &PoolSpec, expected: &str| {
            let refused = typed(words).refuse_other_kind(pool).map_err(|e| e.field).err();
            assert_eq!(refused.unwrap_or_default(), expected, "{words:?}");
        };
        let (nas, san) = (share("nas:/vms", ""), target("nas", None));
        let user = ["--user", "ada", "--password-file", "chap"];
        check(&["--mount-options", "vers=4.1"], &nas, "");
        check(&["--mount-options", "vers=4.1"], &san, "--mount-options");
        check(&["--mount-options", "vers=4.1"], &PoolSpec::default(), "--mount-options");
        check(&user, &san, "");
        check(&user, &nas, "--user");
    }
}
