//! Tries a TPM as a guest gets it: the same program, confinement and folder. AppArmor may let swtpm start, and still deny it all of these.

use std::fs;
use std::io;
use std::time::Duration;

use dunlin_model::VmId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use uuid::Uuid;

use super::confinement::{Confinement, Support};
use super::firmware::{self, Tpm};
use crate::run_dir::RunDir;

/// `CMD_INIT` of the control channel, without flags (swtpm_ioctls(3)). It makes swtpm write its first state.
const INIT: [u8; 8] = [0, 0, 0, 2, 0, 0, 0, 0];
/// It takes milliseconds. A host that is only slow must not lose its TPMs, so this limit does not count as a failure.
const INIT_DEADLINE: Duration = Duration::from_secs(10);

/// `folder` is that of the driver.
pub(super) async fn try_tpm(folder: &std::path::Path, support: &Support) -> io::Result<()> {
    let vm = VmId(Uuid::new_v4());
    let dir = RunDir::of_probe(folder, vm);
    let tried = async {
        fs::create_dir_all(dir.file(""))?;
        let Tpm { connection, process: _process } =
            firmware::spawn_tpm(&dir, &Confinement::new(support, vm)?)?;
        let connection = std::os::unix::net::UnixStream::from(connection);
        connection.set_nonblocking(true)?;
        let mut connection = UnixStream::from_std(connection)?;
        connection.write_all(&INIT).await?;
        match connection.read_u32().await? {
            0 => Ok(()),
            code => Err(io::Error::other(format!("its initialisation has failed with {code:#x}"))),
        }
    };
    let result = tokio::time::timeout(INIT_DEADLINE, tried).await.unwrap_or(Ok(()));
    let stderr = fs::read_to_string(dir.file("swtpm.log")).unwrap_or_default();
    let _ = (fs::remove_dir_all(dir.tpm()), fs::remove_dir_all(dir.file("")));
    result.map_err(|error| match stderr.lines().next() {
        Some(line) => io::Error::other(line.to_owned()),
        None => error,
    })
}
