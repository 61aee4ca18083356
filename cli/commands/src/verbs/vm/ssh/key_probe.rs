//! Finds out whether cloud-init has installed a VM's SSH keys. Some images start sshd before that.
//!
//! A server tells whether it would accept a public key before the client proves anything (RFC 4252, section 7). So the probe needs no
//! private key, prompts for nothing, and runs nothing in the guest.

use std::io::Write as _;
use std::time::Duration;

use dunlin_model::vm::Vm;
use dunlin_program::{Cause, Deadline, command, run};
use tempfile::NamedTempFile;

use super::route::Route;
use super::{default_user, host_key_alias};
use crate::args::Format;
use crate::failure::Failure;

/// Limit for one probe. A key exchange takes seconds in an emulated guest that boots.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// The host key is neither checked nor remembered, because cloud-init may be about to replace it.
const OPTIONS: [&str; 9] = [
    "-v",
    "-N",
    "-Fnone",
    "-oBatchMode=yes",
    "-oIdentitiesOnly=yes",
    "-oIdentityAgent=none",
    "-oPreferredAuthentications=publickey",
    "-oStrictHostKeyChecking=no",
    "-oUserKnownHostsFile=/dev/null",
];

pub(super) struct KeyProbe {
    pub(super) user: String,
    public_key: NamedTempFile,
}

impl KeyProbe {
    /// None if there is no key or no user to probe, or if ssh knows the guest's host key: then its first boot is over.
    pub(super) async fn of(vm: &Vm, user: Option<&str>) -> Result<Option<Self>, Failure> {
        // Options such as `from=` can make the server refuse a key that it has.
        let keys = vm.spec.cloud_init.iter().flat_map(|cloud_init| &cloud_init.ssh_keys);
        let key = keys.filter(|key| !key.has_options()).find(|key| !key.as_str().starts_with("ssh-dss"));
        let Some((key, user)) = key.zip(default_user(vm).or(user)) else { return Ok(None) };
        if run(command("ssh-keygen").args(["-F", &host_key_alias(vm)]), Deadline::After(PROBE_TIMEOUT))
            .await
            .is_ok()
        {
            return Ok(None);
        }
        let write = || NamedTempFile::new().and_then(|mut file| writeln!(file, "{key}").map(|()| file));
        let public_key = write().map_err(Failure::io("writing a temporary file"))?;
        Ok(Some(Self { user: user.to_owned(), public_key }))
    }

    /// Does the server refuse the key? Any other trouble is left for the login to report.
    pub(super) async fn is_refused(&self, route: Route, format: Format) -> Result<bool, Failure> {
        let probe = async |options: Vec<String>| {
            let mut ssh = command("ssh");
            ssh.args(OPTIONS).args(options).arg("-i").arg(self.public_key.path());
            ssh.args(["-l", &self.user, "guest"]);
            let cause = run(&mut ssh, Deadline::After(PROBE_TIMEOUT)).await.err().map(|error| error.cause);
            let Some(Cause::Failed { stderr, .. }) = cause else { return Ok(false) };
            Ok(stderr.contains("Offering public key") && !stderr.contains("Server accepts key"))
        };
        route.serve(format, PROBE_TIMEOUT, probe).await
    }
}
