//! TLS credentials of this host for one migration: a new key, and a certificate that a controller signs for this end of it.
//!
//! They are not the host's own identity, and do not outlive the migration. So whoever breaks into a hypervisor process finds no key but
//! that to its own guest's migration.

use std::time::Duration;

use dunlin_drivers::hypervisor::{Credentials, Terms};
use dunlin_model::migration::MigrationLimits;
use dunlin_model::{ErrorCode, Fault, MigrationId};
use dunlin_pki::KeyPair;
use dunlin_proto::{OrFault as _, v1};
use tonic::transport::Channel;

use crate::converge::execute::Trouble;
use crate::host::Host;
use crate::keys::KeysError;

/// How long a controller is waited for before the next one is asked. It signs within milliseconds.
const ANSWER_DEADLINE: Duration = Duration::from_secs(5);

impl Host {
    /// The terms of a migration: its limits, and credentials if it uses TLS.
    pub(crate) async fn terms(
        &self,
        migration: MigrationId,
        limits: &MigrationLimits,
        tls: bool,
    ) -> Result<Terms, Trouble> {
        let tls = if tls { Some(self.credentials(migration).await?) } else { None };
        Ok(Terms { limits: limits.clone(), tls })
    }

    pub(crate) async fn credentials(&self, migration: MigrationId) -> Result<Credentials, Trouble> {
        let mut last = Fault::new(ErrorCode::Unavailable, "no controller is known");
        // The guest waits for this, and the open connection needs no handshake.
        if let Some(open) = self.controllers.session() {
            match in_time("the leader", certify(open, migration)).await {
                Ok(credentials) => return Ok(credentials),
                Err(fault) => last = fault,
            }
        }
        for endpoint in self.controllers.endpoints() {
            let asked = async { certify(self.controllers.dial(&endpoint).await?, migration).await };
            match in_time(&endpoint, asked).await {
                Ok(credentials) => return Ok(credentials),
                Err(fault) => last = fault,
            }
        }
        Err(Trouble::NotYet(format!("no certificate for the migration: {last}")))
    }
}

async fn in_time<T>(who: &str, asked: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    let late = |_| Fault::new(ErrorCode::Deadline, format!("{who} did not answer"));
    tokio::time::timeout(ANSWER_DEADLINE, asked).await.map_err(late)?
}

async fn certify(controller: Channel, migration: MigrationId) -> Result<Credentials, Fault> {
    let key = KeyPair::generate().map_err(KeysError::from)?;
    let public_key = key.public().as_bytes().to_vec();
    let asked = v1::CertifyMigrationRequest { migration: migration.to_string(), public_key };
    let mut gate = v1::agent_gate_client::AgentGateClient::new(controller);
    let given = gate.certify_migration(asked).await.or_fault()?.into_inner();
    let v1::MigrationCertificate { certificate, authorities, peer, name } = given;
    Ok(Credentials { authorities, certificate, key: key.to_pem(), name, peer })
}
