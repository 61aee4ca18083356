//! The leader is killed or stopped under load. Measures how long it takes until a retrying client has a write committed, and whether an
//! acknowledged write is lost. The same is done with etcd and its default timers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dunlin_model::Object;
use dunlin_pki::Dialer;
use dunlin_proto::v1;
use dunlin_tests::{Fleet, FleetOptions, client, eventually};
use rustix::process::{Pid, Signal, kill_process};
use tonic::transport::Channel;
use v1::fleet_client::FleetClient;

use crate::writes::{Etcd, Put, new_vm};

/// How often the leader is lost in each way. etcd has fewer rounds, because each takes longer.
const ROUNDS: usize = 20;
const ROUNDS_ETCD: usize = 5;
/// Clients that write all the time.
const CALLERS: usize = 32;
/// Limit for one try, because a stopped process keeps its connections open. It is ten times what a write takes under this load.
const TRY: Duration = Duration::from_millis(150);
/// Time between tries that fail at once.
const PAUSE: Duration = Duration::from_millis(5);
/// Time under load before each loss.
const CALM: Duration = Duration::from_millis(1_500);
/// Limit for the recovery from a loss.
const LIMIT: Duration = Duration::from_secs(30);

pub(crate) fn run() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    println!("| loss of the leader | rounds | first commit ms, median | p99 | worst | acknowledged | lost |");
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 0, drivers: "test" })?;
    for stop in [false, true] {
        let (times, acknowledged) = dunlin(&fleet, &runtime, stop)?;
        let present = runtime.block_on(names(&fleet.dialer()?, &endpoints(&fleet)?))?;
        let lost = acknowledged.difference(&present).count();
        print_row(if stop { "SIGSTOP" } else { "kill -9" }, &times, acknowledged.len(), lost);
    }
    let Some(mut etcd) = Etcd::start(fleet.scratch())? else {
        println!("etcd is not installed");
        return Ok(());
    };
    for stop in [false, true] {
        let (times, acknowledged) = etcd_losses(&mut etcd, &runtime, stop)?;
        let present = runtime.block_on(async { keys(&dial(None, &etcd.endpoints)?).await })?;
        let lost = acknowledged.difference(&present).count();
        print_row(if stop { "etcd, SIGSTOP" } else { "etcd, kill -9" }, &times, acknowledged.len(), lost);
    }
    Ok(())
}

fn print_row(what: &str, times_ms: &[f64], acknowledged: usize, lost: usize) {
    let mut times = times_ms.to_vec();
    times.sort_by(f64::total_cmp);
    let at = |percent: usize| times[((times.len() * percent).div_ceil(100)).clamp(1, times.len()) - 1];
    let worst = times.last().copied().unwrap_or_default();
    println!(
        "| {what} | {} | {:.0} | {:.0} | {worst:.0} | {acknowledged} | {lost} |",
        times.len(),
        at(50),
        at(99)
    );
}

fn endpoints(fleet: &Fleet) -> anyhow::Result<Vec<String>> {
    let cluster = fleet.json(&["cluster", "show"])?;
    let controllers = cluster["status"]["controllers"].as_array().context("no controllers")?;
    Ok(controllers.iter().filter_map(|one| one["endpoint"].as_str().map(str::to_owned)).collect())
}

fn dial(dialer: Option<&Dialer>, endpoints: &[String]) -> anyhow::Result<Vec<Channel>> {
    endpoints.iter().map(|endpoint| client::lazy(dialer, endpoint)).collect()
}

/// Tries the endpoints one after the other with the same key until the write is committed.
async fn create(channels: &[Channel], first: usize, name: &str) -> anyhow::Result<()> {
    let began = Instant::now();
    for channel in channels.iter().cycle().skip(first % channels.len()) {
        ensure!(began.elapsed() < LIMIT, "no write was committed within {LIMIT:?}");
        let object = Some(new_vm(name));
        let request = v1::CreateRequest { idempotency_key: name.to_owned(), object, dry_run: false };
        let mut client = FleetClient::new(channel.clone());
        match tokio::time::timeout(TRY, Box::pin(client.create(request))).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(_)) => tokio::time::sleep(PAUSE).await,
            Err(_) => {}
        }
    }
    anyhow::bail!("no endpoints")
}

/// The time until the first commit after each loss, and all acknowledged names.
fn dunlin(
    fleet: &Fleet,
    runtime: &tokio::runtime::Runtime,
    stop: bool,
) -> anyhow::Result<(Vec<f64>, BTreeSet<String>)> {
    let (endpoints, dialer) = (endpoints(fleet)?, fleet.dialer()?);
    let done = Arc::new(AtomicBool::new(false));
    let run = uuid::Uuid::new_v4().simple().to_string();
    let mut writers = Vec::new();
    for caller in 0..CALLERS {
        let (channels, done, run) =
            (runtime.block_on(async { dial(Some(&dialer), &endpoints) })?, Arc::clone(&done), run.clone());
        writers.push(runtime.spawn(async move {
            let mut names = Vec::new();
            while !done.load(Ordering::Relaxed) {
                let name = format!("f{run}-{caller}-{}", names.len());
                Box::pin(create(&channels, caller + names.len(), &name)).await?;
                names.push(name);
            }
            Ok::<_, anyhow::Error>(names)
        }));
    }
    let mut times = Vec::new();
    for round in 0..ROUNDS {
        std::thread::sleep(CALM);
        let leader = eventually("a leader", LIMIT, || fleet.leader().map_err(|e| e.to_string()))?;
        let pid = Pid::from_raw(fleet.controller(leader)?.pid).context("pid 0")?;
        let channels = runtime.block_on(async { dial(Some(&dialer), &endpoints) })?;
        let began = Instant::now();
        kill_process(pid, if stop { Signal::STOP } else { Signal::KILL })?;
        let name = format!("p{run}-{round}");
        runtime.block_on(create(&channels, round, &name))?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
        if stop {
            kill_process(pid, Signal::CONT)?;
        } else {
            fleet.up()?;
        }
    }
    done.store(true, Ordering::Relaxed);
    let mut acknowledged: BTreeSet<String> = (0..ROUNDS).map(|round| format!("p{run}-{round}")).collect();
    for writer in writers {
        acknowledged.extend(runtime.block_on(writer)??);
    }
    Ok((times, acknowledged))
}

async fn names(dialer: &Dialer, endpoints: &[String]) -> anyhow::Result<BTreeSet<String>> {
    let channel = dial(Some(dialer), endpoints)?.into_iter().next().context("no endpoints")?;
    let mut client = FleetClient::new(channel).max_decoding_message_size(64 << 20);
    let mut names = BTreeSet::new();
    let mut request = v1::ListRequest { kind: v1::Kind::Vm.into(), ..Default::default() };
    loop {
        let page = client.list(request.clone()).await?.into_inner();
        for object in page.objects {
            names.insert(Object::try_from(object)?.name().to_string());
        }
        if !page.more {
            return Ok(names);
        }
        request.page_token = page.next_page_token;
    }
}

type Key = Vec<u8>;

/// Puts a new key, at one endpoint after the other until it is committed.
async fn put(channels: &[Channel], first: usize) -> anyhow::Result<Key> {
    let began = Instant::now();
    let key = uuid::Uuid::new_v4().as_bytes().to_vec();
    for channel in channels.iter().cycle().skip(first % channels.len()) {
        ensure!(began.elapsed() < LIMIT, "no put was committed within {LIMIT:?}");
        let put = Put { key: key.clone(), value: vec![7; 256] };
        match tokio::time::timeout(TRY, ask::<Put, Put>(channel, "/etcdserverpb.KV/Put", put)).await {
            Ok(Ok(_)) => return Ok(key),
            Ok(Err(_)) => tokio::time::sleep(PAUSE).await,
            Err(_) => {}
        }
    }
    anyhow::bail!("no endpoints")
}

async fn ask<Q, A>(channel: &Channel, path: &'static str, question: Q) -> anyhow::Result<A>
where
    Q: prost::Message + Default + 'static,
    A: prost::Message + Default + 'static,
{
    let mut grpc = tonic::client::Grpc::new(channel.clone()).max_decoding_message_size(64 << 20);
    grpc.ready().await?;
    let path = tonic::codegen::http::uri::PathAndQuery::from_static(path);
    let codec = tonic_prost::ProstCodec::<Q, A>::default();
    Ok(grpc.unary(tonic::Request::new(question), path, codec).await?.into_inner())
}

/// `etcdserverpb.RangeRequest`: first key (1), last key (2), only keys (8).
#[derive(Clone, PartialEq, prost::Message)]
struct Range {
    #[prost(bytes = "vec", tag = "1")]
    key: Key,
    #[prost(bytes = "vec", tag = "2")]
    range_end: Key,
    #[prost(bool, tag = "8")]
    keys_only: bool,
}

/// `etcdserverpb.RangeResponse`: key-value pairs (2). The key is their first field, as in a put.
#[derive(Clone, PartialEq, prost::Message)]
struct Found {
    #[prost(message, repeated, tag = "2")]
    pairs: Vec<Pair>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Pair {
    #[prost(bytes = "vec", tag = "1")]
    key: Key,
}

/// All keys. A zero byte at both ends means all (etcd's API reference, "Range").
async fn keys(channels: &[Channel]) -> anyhow::Result<BTreeSet<Key>> {
    let channel = channels.first().context("no endpoints")?;
    let all = Range { key: vec![0], range_end: vec![0], keys_only: true };
    let found: Found = ask(channel, "/etcdserverpb.KV/Range", all).await?;
    Ok(found.pairs.into_iter().map(|pair| pair.key).collect())
}

/// The time until the first commit after each loss, and all acknowledged keys.
fn etcd_losses(
    etcd: &mut Etcd,
    runtime: &tokio::runtime::Runtime,
    stop: bool,
) -> anyhow::Result<(Vec<f64>, BTreeSet<Key>)> {
    let done = Arc::new(AtomicBool::new(false));
    let mut writers = Vec::new();
    for caller in 0..CALLERS {
        let (channels, done) = (runtime.block_on(async { dial(None, &etcd.endpoints) })?, Arc::clone(&done));
        writers.push(runtime.spawn(async move {
            let mut made = Vec::new();
            while !done.load(Ordering::Relaxed) {
                made.push(put(&channels, caller + made.len()).await?);
            }
            Ok::<_, anyhow::Error>(made)
        }));
    }
    let (mut times, mut made) = (Vec::new(), BTreeSet::new());
    for round in 0..ROUNDS_ETCD {
        std::thread::sleep(CALM);
        let leader = etcd.leader()?;
        let pid = i32::try_from(etcd.members[leader].id()).ok().and_then(Pid::from_raw).context("no pid")?;
        let channels = runtime.block_on(async { dial(None, &etcd.endpoints) })?;
        let began = Instant::now();
        kill_process(pid, if stop { Signal::STOP } else { Signal::KILL })?;
        made.insert(runtime.block_on(put(&channels, round))?);
        times.push(began.elapsed().as_secs_f64() * 1e3);
        if stop {
            kill_process(pid, Signal::CONT)?;
        } else {
            etcd.revive(leader)?;
        }
    }
    done.store(true, Ordering::Relaxed);
    for writer in writers {
        made.extend(runtime.block_on(writer)??);
    }
    Ok((times, made))
}
