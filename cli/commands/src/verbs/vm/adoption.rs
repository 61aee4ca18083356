//! Commands for guests that others have started: list, adopt and release.

use std::collections::BTreeSet;

use clap::Args;
use dunlin_client::idempotency_key;
use dunlin_model::observed::Unmanaged;
use dunlin_model::vm::VmPhase;
use dunlin_model::{Invalid, Kind, Object};
use dunlin_proto::v1;

use crate::args::{Format, WaitArgs};
use crate::failure::Failure;
use crate::output::table::columns;
use crate::verbs::Session;
use crate::verbs::shared::objects::each;
use crate::{output, wait};

#[derive(Debug, Args)]
pub struct VmAdoptArgs {
    /// Name of the guest as `vm list --unmanaged` shows it, or its UID
    #[arg(required_unless_present = "all")]
    pub name: Option<String>,
    /// Adopt every guest that is newer than the backup from which the cluster was restored
    #[arg(long, conflicts_with_all = ["name", "host", "rename", "project"])]
    pub all: bool,
    /// Host of the guest; needed if several hosts have a guest with that name
    #[arg(long, default_value = "", hide_default_value = true)]
    pub host: String,
    /// New name for the VM [default: its current name]
    #[arg(long = "as", default_value = "", hide_default_value = true)]
    pub rename: String,
    /// Project that the VM will belong to [default: its own after a restore, else default]
    #[arg(long, default_value = "", hide_default_value = true)]
    pub project: String,
    #[command(flatten)]
    pub wait: WaitArgs,
}

const HEAD: [&str; 8] = ["NAME", "HOST", "DRIVER", "RUNS", "CPUS", "MEMORY", "LEFT OUT", "UID"];
const TAKEN_OVER: &[VmPhase] = &[VmPhase::Running, VmPhase::Paused, VmPhase::Stopped, VmPhase::Saved];

async fn unmanaged(session: &Session) -> Result<Vec<Unmanaged>, Failure> {
    let asked = v1::ListUnmanagedRequest {};
    let told = session.fleet.call(async |mut client| client.list_unmanaged(asked).await).await?.vms;
    Ok(told.into_iter().map(TryInto::try_into).collect::<Result<_, Invalid>>()?)
}

pub(super) async fn list(session: &Session) -> Result<(), Failure> {
    let all = unmanaged(session).await?;
    match session.format {
        Format::Json | Format::Yaml => output::value(session.format, &all),
        Format::Table | Format::Wide if all.is_empty() => output::line("none"),
        Format::Table => output::line(&columns(&HEAD, all.iter().map(row))),
        Format::Wide => {
            let rows = all.iter().map(|one| {
                let project = one.guest.spec.as_ref().map_or("-", |spec| spec.project.as_str());
                [row(one), vec![project.to_owned()]].concat()
            });
            output::line(&columns(&[&HEAD[..], &["PROJECT"]].concat(), rows))
        }
    }
}

fn row(Unmanaged { host_name, guest, .. }: &Unmanaged) -> Vec<String> {
    let size = guest.spec.as_ref().map(|spec| (spec.cpus.to_string(), format!("{} MiB", spec.mem_mib)));
    let (cpus, memory) = size.unwrap_or_else(|| ("-".to_owned(), "-".to_owned()));
    let left_out =
        if guest.problem.is_empty() { guest.left_out.len().to_string() } else { guest.problem.clone() };
    vec![
        guest.name.clone(),
        host_name.to_string(),
        guest.driver.to_string(),
        if guest.running { "yes" } else { "no" }.to_owned(),
        cpus,
        memory,
        left_out,
        guest.vm.to_string(),
    ]
}

pub(super) async fn adopt(session: &Session, args: VmAdoptArgs) -> Result<(), Failure> {
    let VmAdoptArgs { name, all: _, host, rename, project, wait } = args;
    let Some(name) = name else { return adopt_all(session, wait).await };
    adopt_one(session, v1::AdoptRequest { name, host, rename, project, ..Default::default() }, wait).await
}

/// A guest that cannot be adopted does not hold up the others.
async fn adopt_all(session: &Session, wait: WaitArgs) -> Result<(), Failure> {
    let hosts = session.fleet.list(Kind::Host, false).await?.objects;
    let hosts = hosts.iter().filter_map(|object| match object {
        Object::Host(host) => Some(host),
        _ => None,
    });
    for host in hosts.clone().filter(|host| host.status.unheard) {
        let name = &host.metadata.name;
        output::remark(&format!(
            "note: host {name} has not reported its guests yet; repeat this when it has"
        ));
    }
    let newer: BTreeSet<_> = hosts.flat_map(|host| &host.status.strangers).map(|guest| guest.vm).collect();
    if newer.is_empty() {
        return output::line("no guest is newer than the backup");
    }
    let uids: Vec<_> = newer.iter().map(ToString::to_string).collect();
    each(session, &uids, async |uid| {
        adopt_one(session, v1::AdoptRequest { name: uid.to_owned(), ..Default::default() }, wait).await
    })
    .await
}

async fn adopt_one(session: &Session, request: v1::AdoptRequest, wait: WaitArgs) -> Result<(), Failure> {
    let asked = v1::AdoptRequest { idempotency_key: idempotency_key(), ..request };
    let vm = session.fleet.object(async |mut client| client.adopt(asked.clone()).await).await?;
    if !wait.wait {
        return output::done(session.format, "will be adopted", &vm);
    }
    let vm = wait::until(&session.fleet, wait, vm, wait::vm_phase(TAKEN_OVER)).await?;
    output::done(session.format, "adopted", &vm)
}

pub(super) async fn release(session: &Session, name: &str, wait: WaitArgs) -> Result<(), Failure> {
    let (idempotency_key, vm) = (idempotency_key(), name.to_owned());
    let asked = v1::ReleaseRequest { idempotency_key, vm, dry_run: false };
    let vm = session.fleet.object(async |mut client| client.release(asked.clone()).await).await?;
    if !wait.wait {
        return output::done(session.format, "will be released", &vm);
    }
    let vm = wait::until(&session.fleet, wait, vm, wait::gone).await?;
    output::done(session.format, "released", &vm)
}
