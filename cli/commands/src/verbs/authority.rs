//! Commands for the cluster's certificate authority.

use std::path::PathBuf;

use clap::Subcommand;
use dunlin_model::{Identity, Invalid, Role, Timestamp};
use dunlin_proto::{Wire as _, v1};
use serde_json::json;

use super::Session;
use crate::args::{Format, MemberArg};
use crate::failure::Failure;
use crate::output::{self, table};

#[derive(Debug, Subcommand)]
pub enum CaVerb {
    /// Create identities for the controllers of a new cluster; needs no running cluster
    Init {
        /// Directory to create, with a subdirectory for each controller; move its tls directory into that controller's --data-dir
        dir: PathBuf,
        /// Cluster member: ID=API_ADDRESS/RAFT_ADDRESS; give one for each controller
        #[arg(long = "member", value_name = "ID=API/RAFT", required = true)]
        members: Vec<MemberArg>,
    },
    /// Show the trusted CAs and who holds certificates from them
    Show,
    /// Create a new signing CA; the old one is removed once it is no longer in use
    Rotate {
        /// Instead, remove this old CA now; anyone without a newer certificate loses access
        #[arg(long, value_name = "ID")]
        drop: Option<String>,
    },
    /// Revoke all certificates of an admin or controller (for a host: `dunlin host revoke`)
    Revoke {
        /// Who to revoke: admin/NAME or controller/ID
        identity: Identity,
    },
}

pub async fn run(session: &Session, verb: CaVerb) -> Result<(), Failure> {
    match verb {
        // Carried out by the binary, because it needs no cluster.
        CaVerb::Init { .. } => Ok(()),
        CaVerb::Show => {
            let request = v1::ShowAuthoritiesRequest {};
            let found =
                session.fleet.identities(async |mut client| client.show_authorities(request).await).await?;
            show(session.format, &found)
        }
        CaVerb::Rotate { drop } => {
            let request = v1::RotateRequest { drop: drop.unwrap_or_default() };
            let found =
                session.fleet.identities(async |mut client| client.rotate(request.clone()).await).await?;
            output::remark(
                "note: take a new backup with `dunlin backup`: a cluster that is restored from an older one has to readmit its hosts",
            );
            show(session.format, &found)
        }
        CaVerb::Revoke { identity } if identity.role() == Role::Host => {
            let problem = "hosts are revoked with a different command";
            Err(Invalid::new("IDENTITY", problem, "dunlin host revoke NAME").into())
        }
        CaVerb::Revoke { identity } => {
            let text = identity.to_string();
            let name = text.split_once('/').map(|(_, name)| name.to_owned()).unwrap_or_default();
            revoke(session, identity.role(), name).await
        }
    }
}

/// Revokes all certificates of a holder.
pub async fn revoke(session: &Session, role: Role, name: String) -> Result<(), Failure> {
    let request = v1::RevokeRequest { role: role.to_wire(), name };
    let done = session.fleet.identities(async |mut client| client.revoke(request.clone()).await).await?;
    match session.format {
        Format::Table | Format::Wide => output::line(&format!("{} revoked", done.identity)),
        format => output::value(format, &json!({"revoked": done.identity})),
    }
}

fn show(format: Format, found: &v1::Authorities) -> Result<(), Failure> {
    let at = |ms| Timestamp(ms);
    if matches!(format, Format::Json | Format::Yaml) {
        let authorities = found.authorities.iter().map(|known| {
            json!({"id": known.id, "fingerprint": known.fingerprint, "made": at(known.made_ms),
                "expires": at(known.expires_ms), "users": known.users})
        });
        let holders = found.holders.iter().map(|holder| {
            json!({"identity": holder.identity, "name": holder.name, "serial": holder.serial,
                "authority": holder.authority, "expires": at(holder.expires_ms), "revoked": holder.revoked})
        });
        let (authorities, holders): (Vec<_>, Vec<_>) = (authorities.collect(), holders.collect());
        return output::value(format, &json!({"authorities": authorities, "holders": holders}));
    }
    let last = found.authorities.len().saturating_sub(1);
    let authorities = found.authorities.iter().enumerate().map(|(place, known)| {
        let does = if place == last { "signs" } else { "is trusted" };
        vec![
            known.id.clone(),
            does.to_owned(),
            known.users.to_string(),
            at(known.expires_ms).to_string(),
            known.fingerprint.clone(),
        ]
    });
    output::line(&table::columns(&["AUTHORITY", "DOES", "USERS", "EXPIRES", "FINGERPRINT"], authorities))?;
    let holders = found.holders.iter().map(|holder| {
        let state = if holder.revoked { "revoked".to_owned() } else { at(holder.expires_ms).to_string() };
        let name = if holder.name.is_empty() { "-" } else { &holder.name };
        vec![
            holder.identity.clone(),
            name.to_owned(),
            holder.serial.to_string(),
            holder.authority.clone(),
            state,
        ]
    });
    output::line(&table::columns(&["HOLDER", "NAME", "SERIAL", "AUTHORITY", "EXPIRES"], holders))
}
