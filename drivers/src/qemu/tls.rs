//! Encrypts the memory and the disks of a migration with TLS.
//!
//! QEMU reads certificates from a folder when the object for them is created, and never again. So a new object is
//! created for each migration, and the files are deleted as soon as they were read. The destination accepts only the
//! name in the source's certificate, and the source only that of the destination's.

use std::io::{self, Write as _};

use serde_json::json;

use super::fault::Fault;
use super::qmp::Qmp;
use super::save::failed;
use super::shared_folder::SharedFolder;
use crate::hypervisor::Credentials;

/// Id of the object with the key and the certificates.
pub(super) const OBJECT: &str = "migration-tls";
/// Id of the object with the name of the other end, which alone may connect.
pub(super) const PEER: &str = "migration-peer";

/// Parameters for a Diffie-Hellman key exchange (ffdhe2048, RFC 7919), which both ends use only if they have
/// nothing better. Without them QEMU generates some for each migration, which can take seconds.
const DH_PARAMS: &str = include_str!("dh-params.pem");

/// The end of the migration that this process is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The source, which connects.
    Source,
    /// The destination, which listens.
    Destination,
}

impl End {
    /// QEMU's name for it, in options and in names of files.
    const fn word(self) -> &'static str {
        match self {
            Self::Source => "client",
            Self::Destination => "server",
        }
    }

    /// The names of the files with the authorities, the certificate, the key and the parameters.
    fn files(self) -> [String; 4] {
        let end = self.word();
        ["ca-cert.pem".into(), format!("{end}-cert.pem"), format!("{end}-key.pem"), "dh-params.pem".into()]
    }
}

/// Has QEMU use these credentials for the next migration, or no TLS.
pub(super) async fn set(
    qmp: &Qmp,
    folder: &SharedFolder,
    end: End,
    credentials: Option<&Credentials>,
) -> Result<(), Fault> {
    // Remove what a cancelled migration may have left.
    let [object, peer] = [OBJECT, PEER].map(|id| qmp.run("object-del", json!({ "id": id })));
    let (unset, ..) =
        tokio::join!(qmp.run("migrate-set-parameters", json!({ "tls-creds": "" })), object, peer);
    unset?;
    let Some(credentials) = credentials else { return Ok(()) };
    let made = make(qmp, folder, end, credentials).await;
    clear(folder);
    made?;
    let parameters = match end {
        End::Source => json!({ "tls-creds": OBJECT, "tls-hostname": credentials.peer }),
        End::Destination => json!({ "tls-creds": OBJECT, "tls-authz": PEER }),
    };
    qmp.run("migrate-set-parameters", parameters).await?;
    Ok(())
}

async fn make(qmp: &Qmp, folder: &SharedFolder, end: End, credentials: &Credentials) -> Result<(), Fault> {
    write(folder, end, credentials).map_err(failed("cannot write to", &folder.path))?;
    let object = json!({
        "qom-type": "tls-creds-x509", "id": OBJECT, "dir": folder.for_qemu(""), "endpoint": end.word(), "verify-peer": true,
    });
    qmp.run("object-add", object).await?;
    if end == End::Destination {
        let identity = format!("CN={}", credentials.peer);
        let peer = json!({ "qom-type": "authz-simple", "id": PEER, "identity": identity });
        qmp.run("object-add", peer).await?;
    }
    Ok(())
}

fn write(folder: &SharedFolder, end: End, credentials: &Credentials) -> io::Result<()> {
    let texts =
        [credentials.authorities.as_str(), &credentials.certificate, credentials.key.expose(), DH_PARAMS];
    end.files().iter().zip(texts).try_for_each(|(name, text)| folder.create(name)?.write_all(text.as_bytes()))
}

/// Deletes the files. Also done after an agent may have died before it could.
pub(super) fn clear(folder: &SharedFolder) {
    for name in [End::Source, End::Destination].into_iter().flat_map(End::files) {
        if let Err(error) = folder.remove(&name) {
            tracing::warn!(folder = %folder.path.display(), %error, "could not delete the key of a migration");
        }
    }
}

/// Whether this QEMU supports TLS.
pub(super) async fn is_offered(qmp: &Qmp) -> bool {
    qmp.run("qom-list-properties", json!({ "typename": "tls-creds-x509" })).await.is_ok()
}
