//! Tests the provider for OpenTofu and Terraform. The gate speaks the plugin protocol itself; the long tests run OpenTofu.

mod long;

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use dunlin_model::vm::VmPhase;
use dunlin_terraform::wire::provider_client::ProviderClient;
use dunlin_terraform::wire::{ChangeRequest, ConfigureRequest, Empty, Encoded, ReadRequest};
use dunlin_terraform::{PROGRAM, install, value};
use dunlin_tests::{Fleet, FleetOptions, fleet};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tonic::transport::Channel;

const TYPE: &str = "dunlin_vm";

fn encoded(value: &Value) -> Option<Encoded> {
    Some(Encoded { msgpack: value::encode(value) })
}

/// Starts the installed provider, as Terraform does for each run.
async fn start(fleet: &Fleet) -> anyhow::Result<(tokio::process::Child, ProviderClient<Channel>)> {
    let home = fleet.scratch();
    let mut command = tokio::process::Command::new(install(home, &fleet::binary()?)?.join(PROGRAM));
    command.env_clear().envs([
        ("HOME", home),
        ("TMPDIR", home),
        ("DUNLIN_CONFIG", &home.join("contexts.yaml")),
    ]);
    let mut child = command
        .env("TF_PLUGIN_MAGIC_COOKIE", "1")
        .current_dir(home)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let line = BufReader::new(child.stdout.take().context("no stdout")?)
        .lines()
        .next_line()
        .await?
        .context("no handshake")?;
    let socket =
        line.strip_prefix("1|6|unix|").and_then(|rest| rest.strip_suffix("|grpc|")).context(line.clone())?;
    let mut client = ProviderClient::connect(format!("unix://{socket}")).await?;
    ensure!(client.get_provider_schema(Empty {}).await?.get_ref().resources.contains_key(TYPE));
    let configured =
        client.configure_provider(ConfigureRequest { config: encoded(&json!({})) }).await?.into_inner();
    ensure!(configured.diagnostics.is_empty(), "{configured:?}");
    Ok((child, client))
}

/// Refreshes, plans and applies one VM. Returns whether there was a change.
async fn apply(fleet: &Fleet, stored: &mut ReadRequest, config: &Value) -> anyhow::Result<bool> {
    let (_process, mut client) = start(fleet).await?;
    let mut change =
        ChangeRequest { type_name: TYPE.to_owned(), config: encoded(config), ..ChangeRequest::default() };
    if stored.state.is_some() {
        let read = client.read_resource(stored.clone()).await?.into_inner();
        ensure!(read.diagnostics.is_empty(), "{:?}", read.diagnostics);
        (change.prior, change.private) = (read.state, read.private);
    }
    if !config.is_null() {
        let plan = client.plan_resource_change(change.clone()).await?.into_inner();
        ensure!(plan.diagnostics.is_empty() && plan.requires_replace.is_empty(), "{:?}", plan.diagnostics);
        (change.planned, change.private) = (plan.planned, plan.private);
    }
    if change.planned == change.prior {
        return Ok(false);
    }
    let applied = client.apply_resource_change(change).await?.into_inner();
    ensure!(
        applied.diagnostics.iter().all(|note| note.summary.starts_with("Recovered")),
        "{:?}",
        applied.diagnostics
    );
    *stored = ReadRequest { type_name: TYPE.to_owned(), state: applied.state, private: applied.private };
    Ok(true)
}

#[tokio::test]
async fn a_vm_lives_by_the_plugin_protocol() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let config = json!({"name": "web", "mem_mib": 64, "driver": "test", "title": "shop", "nic": [{}]});
    let (mut lost, mut stored, mut foreign) = Default::default();
    assert!(apply(&fleet, &mut lost, &config).await?);
    let created = fleet.vm("web")?;
    assert_eq!(created.status.phase, VmPhase::Running);
    assert!(apply(&fleet, &mut stored, &config).await?);
    assert!(!apply(&fleet, &mut stored, &config).await?);
    let refusal = apply(&fleet, &mut foreign, &config).await.expect_err("a state has it by now");
    assert!(refusal.to_string().contains("already exists"), "{refusal}");

    fleet.line("vm set web --title other")?;
    assert!(apply(&fleet, &mut stored, &config).await?);
    assert_eq!(fleet.vm("web")?.spec, created.spec);
    assert!(apply(&fleet, &mut stored, &Value::Null).await?);
    assert_eq!(fleet.json(&["vm", "list"])?["items"], json!([]));
    Ok(())
}

mod external {
    use dunlin_tests::tofu::Tofu;

    use super::*;
    use crate::ha::site::locking_pool;
    use crate::upgrade::external::unpack_old;

    #[test]
    fn a_state_of_release_0_5_plans_no_change() -> anyhow::Result<()> {
        let manual = include_str!("../../docs/terraform.md");
        let example =
            manual.split("```").find_map(|part| part.strip_prefix("hcl\n")).context("no example")?;
        let config = example.replace("ha {}", r#"ha {}; driver = "test""#)
            + r#"resource "dunlin_project" "it" { name = "it" }
            resource "dunlin_volume" "it" {; name = "it"; pool = "nas"; size_mib = 8; }"#;
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?;
        let (_folder, tofu) = (locking_pool(&fleet, "nas", 2)?, Tofu::init(&fleet)?);
        std::fs::copy(fleet::guest_dir()?.join("disk.qcow2"), tofu.file("debian.qcow2"))?;
        let has_timeouts =
            || anyhow::Ok(std::fs::read_to_string(tofu.file("terraform.tfstate"))?.contains("timeouts"));
        install(&tofu.file(""), &unpack_old(fleet.scratch().join("dunlin-0.5"))?)?;
        tofu.apply(&config, [7, 0, 0])?;
        assert!(!has_timeouts()?);
        install(&tofu.file(""), &fleet::binary()?)?;
        tofu.apply(&config, [0, 0, 0])?;
        assert!(has_timeouts()?);
        Ok(())
    }
}
