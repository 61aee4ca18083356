//! Clients that constantly create and delete VMs at any controller that answers, and record what was acknowledged.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dunlin_model::{ErrorCode, Fault, Kind};
use dunlin_pki::Dialer;
use dunlin_proto::v1::fleet_client::FleetClient;
use dunlin_proto::{GrpcFault as _, Wire as _, v1};
use dunlin_tests::client;
use tonic::transport::Channel;

use crate::writes::new_vm;

/// VMs that a client keeps before it deletes the oldest.
const LIVE_MAX: usize = 60;
/// Limit for one try.
const TRY: Duration = Duration::from_millis(500);
/// Time between two calls of a client. The load should be steady but not heavy.
const PAUSE: Duration = Duration::from_millis(40);
/// Limit for a call with all its tries: longer than any fault lasts.
const LIMIT: Duration = Duration::from_secs(120);

/// What must be true for the VMs of a client in the end.
#[derive(Default)]
pub(super) struct Promised {
    /// VMs that were created and not deleted.
    pub(super) present: BTreeSet<String>,
    /// VMs that were deleted.
    pub(super) absent: BTreeSet<String>,
}

/// A call that is repeated until it succeeds.
enum Call {
    Create(Box<v1::CreateRequest>),
    Delete(v1::DeleteRequest),
}

impl Call {
    async fn send(&self, client: &mut FleetClient<Channel>) -> Result<(), tonic::Status> {
        match self {
            Self::Create(request) => client.create(request.as_ref().clone()).await.map(drop),
            Self::Delete(request) => client.delete(request.clone()).await.map(drop),
        }
    }
}

/// One client.
pub(super) struct Writer {
    pub(super) number: usize,
    pub(super) channels: Vec<FleetClient<Channel>>,
    pub(super) done: Arc<AtomicBool>,
    pub(super) writes: Arc<AtomicU64>,
}

impl Writer {
    /// Connects to every controller. Must be called within a runtime.
    pub(super) fn dial(dialer: &Dialer, endpoints: &[String]) -> anyhow::Result<Vec<FleetClient<Channel>>> {
        let dial = |endpoint: &String| client::lazy(Some(dialer), endpoint).map(FleetClient::new);
        endpoints.iter().map(dial).collect()
    }

    /// Runs until `done` is set.
    pub(super) async fn run(self) -> anyhow::Result<Promised> {
        let (mut live, mut promised) = (VecDeque::new(), Promised::default());
        for round in 0_u64.. {
            if self.done.load(Ordering::Relaxed) {
                break;
            }
            let name = format!("c{}-{round}", self.number);
            self.create(&name).await?;
            promised.present.insert(name.clone());
            live.push_back(name);
            if live.len() > LIVE_MAX
                && let Some(oldest) = live.pop_front()
            {
                promised.present.remove(&oldest);
                self.delete(&oldest).await?;
                promised.absent.insert(oldest);
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(promised)
    }

    async fn create(&self, name: &str) -> anyhow::Result<()> {
        let object = Some(new_vm(name));
        let request = v1::CreateRequest { idempotency_key: name.to_owned(), object, dry_run: false };
        Box::pin(self.repeat(name, &Call::Create(Box::new(request)))).await
    }

    async fn delete(&self, name: &str) -> anyhow::Result<()> {
        let request = v1::DeleteRequest {
            kind: Kind::Vm.to_wire(),
            name: name.to_owned(),
            idempotency_key: format!("d-{name}"),
            ..Default::default()
        };
        Box::pin(self.repeat(name, &Call::Delete(request))).await
    }

    /// Tries the controllers one after the other with the same key until one succeeds.
    async fn repeat(&self, name: &str, call: &Call) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut at = self.number;
        while began.elapsed() < LIMIT {
            let mut client = self.channels[at % self.channels.len()].clone();
            at += 1;
            match tokio::time::timeout(TRY, Box::pin(call.send(&mut client))).await {
                Ok(Ok(())) => {
                    self.writes.fetch_add(1, Ordering::Relaxed);
                    return Ok(());
                }
                Ok(Err(status)) => {
                    let code = Fault::from_status(&status).code;
                    // A broken connection has no error code of the API.
                    let broke = matches!(code, ErrorCode::Internal) || code.retryable();
                    anyhow::ensure!(broke, "{name}: {code}: {}", status.message());
                    tokio::time::sleep(PAUSE).await;
                }
                Err(_) => {}
            }
        }
        anyhow::bail!("{name}: nothing was committed within {LIMIT:?}")
    }
}
