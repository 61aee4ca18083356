//! Hosts that are played at the level of the protocol, so that thousands fit on one core and a benchmark measures the controllers.
//!
//! A played host joins and holds a session like an agent, and reports that everything it is told to do succeeds. It has no files and writes
//! no heartbeat, so one that falls silent is fenced. It cannot prepare a pool, or migrate a VM to or from a real agent.
//! `played::long` among the end-to-end tests compares its messages with those of a real agent.

mod host;
mod session;

use std::ops::Range;
use std::sync::Arc;

use anyhow::Context as _;
use dunlin_model::capabilities::HostCapabilities;
use dunlin_model::{Role, Timestamp};
use dunlin_pki::{Clock, JoinToken, KeyPair, Keyring, Ring, Shown, Trust, pem_certificates};
use dunlin_proto::v1::fleet_client::FleetClient;
use dunlin_proto::v1::identities_client::IdentitiesClient;
use dunlin_proto::{Wire as _, v1};
use futures_util::{StreamExt as _, TryStreamExt as _};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Runtime;
use tonic::transport::Channel;
use uuid::Uuid;

use self::host::PlayedHost;
use self::session::Player;
use crate::{Fleet, client};

/// Hosts that join at a time.
const JOINS_MAX: usize = 32;

/// Some played hosts, on one thread. They fall silent when this is dropped.
#[derive(Debug)]
pub struct Players {
    _runtime: Runtime,
}

/// The name of the played host with this number.
#[must_use]
pub fn name(number: usize) -> String {
    format!("played-{number}")
}

/// The address of that host. One with the address of the controllers would count as their machine.
#[must_use]
pub fn address(number: usize) -> String {
    format!("127.1.{}.{}", number / 250, 1 + number % 250)
}

impl Players {
    /// Joins hosts with these numbers, and starts their sessions. They have the capabilities of the real host `model`.
    pub fn join(fleet: &Fleet, model: &str, numbers: Range<usize>) -> anyhow::Result<Self> {
        let files = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files })?;
        let model = fleet.json(&["host", "show", model])?["status"]["capabilities"].take();
        let model: HostCapabilities = serde_json::from_value(model)?;
        let (endpoint, dialer) = (fleet.endpoints()?.remove(0), fleet.dialer()?);
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        runtime.block_on(async {
            let api = FleetClient::new(client::lazy(Some(&dialer), &endpoint)?);
            let play = async |number| {
                tokio::spawn(join(api.clone(), &endpoint, number, &model).await?.run());
                anyhow::Ok(())
            };
            futures_util::stream::iter(numbers).map(Ok).try_for_each_concurrent(JOINS_MAX, play).await
        })?;
        Ok(Self { _runtime: runtime })
    }
}

async fn join(
    mut api: FleetClient<Channel>,
    endpoint: &str,
    number: usize,
    model: &HostCapabilities,
) -> anyhow::Result<Player> {
    let (uid, key) = (Uuid::new_v4(), KeyPair::generate()?);
    let request =
        v1::CreateTokenRequest { idempotency_key: uid.to_string(), ttl_s: 3_600, ..Default::default() };
    let token: JoinToken =
        api.create_token(request).await?.into_inner().token.parse().ok().context("a token")?;
    let request = v1::JoinRequest {
        token: token.secret.expose().to_owned(),
        role: Role::Host.to_wire(),
        name: name(number),
        host_uid: uid.to_string(),
        public_key: key.public().as_bytes().to_vec(),
        ..Default::default()
    };
    let channel = client::lazy(Some(&keyring(None, Trust::Pinned(token.fingerprint))?.dialer()), endpoint)?;
    let given = IdentitiesClient::new(channel).join(request).await?.into_inner();
    let (issued, expires) = (Timestamp(given.issued_ms), Timestamp(given.expires_ms));
    let shown = Shown { key: key.to_pem(), certificate: given.certificate, issued, expires };
    let dialer = keyring(Some(shown), Trust::Roots(pem_certificates(&given.authorities)?))?.dialer();
    let capabilities = HostCapabilities { address: address(number), machine_uuid: None, ..model.clone() };
    Ok(Player::new((given.cluster_uid, uid), given.controllers, dialer, PlayedHost::new(capabilities)))
}

fn keyring(shown: Option<Shown>, trust: Trust) -> anyhow::Result<Arc<Keyring>> {
    Ok(Keyring::new(Ring { shown, trust, beside: Vec::new() }, Clock::system())?)
}
