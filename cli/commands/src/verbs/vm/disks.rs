//! `vm disks`: lists the disks of a VM, with those that were taken out of it and are kept.

use dunlin_model::disk_usage::DiskUsage;
use dunlin_model::local_pool::local_pool;
use dunlin_model::vm::{Disk, DiskSource, Vm};
use dunlin_model::{Kind, Name};
use serde::Serialize;

use crate::args::Format;
use crate::failure::Failure;
use crate::output;
use crate::output::table::{columns, mib};
use crate::verbs::Session;
use crate::verbs::shared::{disk_usage, vms};

/// One disk, as it is listed.
#[derive(Debug, Serialize)]
struct Row {
    name: Name,
    /// It was taken out of the VM.
    kept: bool,
    /// None: it is given by a path or a URL.
    pool: Option<Name>,
    /// None: that of its source.
    size_mib: Option<u64>,
    /// None for a kept disk.
    source: Option<DiskSource>,
    /// What it takes in its storage. None: that is not known.
    used_mib: Option<u64>,
}

impl Row {
    fn add_usage(&mut self, usages: &[DiskUsage]) {
        let usage = usages.iter().find(|usage| (&usage.name, usage.kept) == (&self.name, self.kept));
        let Some(space) = usage.and_then(|usage| usage.space) else { return };
        self.size_mib = self.size_mib.or_else(|| space.size_bytes.map(|bytes| bytes.div_ceil(1 << 20)));
        self.used_mib = Some(space.used_bytes.div_ceil(1 << 20));
    }
}

pub(super) async fn run(session: &Session, name: &str) -> Result<(), Failure> {
    let vm = vms::fetch(session, name).await?;
    // Older controllers cannot measure disks, and are still to list them.
    let usages = disk_usage::fetch(session, Kind::Vm, vm.metadata.uid.to_string()).await.unwrap_or_default();
    for DiskUsage { name, problem, .. } in usages.iter().filter(|usage| usage.space.is_none()) {
        output::remark(&format!("disk {name} could not be measured: {problem}"));
    }
    let mut rows = rows(&vm);
    rows.iter_mut().for_each(|row| row.add_usage(&usages));
    match session.format {
        Format::Json | Format::Yaml => output::value(session.format, &rows),
        Format::Table | Format::Wide if rows.is_empty() => output::line("none"),
        Format::Table | Format::Wide => output::line(
            columns(&["NAME", "STATE", "POOL", "SIZE", "SOURCE", "USED"], rows.iter().map(cells)).trim_end(),
        ),
    }
}

fn rows(vm: &Vm) -> Vec<Row> {
    let status = &vm.status;
    let attached = |disk: &Disk| Row {
        name: disk.name.clone(),
        kept: false,
        pool: disk.pool.clone().or_else(|| disk.is_own().then(local_pool)),
        size_mib: disk.asked_mib().max(status.disk_sizes_mib.get(&disk.name).copied()),
        source: Some(disk.source.clone()),
        used_mib: None,
    };
    let kept = |name: &Name, pool: Name, size_mib: u64| Row {
        name: name.clone(),
        kept: true,
        pool: Some(pool),
        size_mib: Some(size_mib),
        source: None,
        used_mib: None,
    };
    let on_hosts = status.kept_disks.iter().map(|(name, disk)| kept(name, local_pool(), disk.size_mib));
    let in_pools =
        status.kept_in_pools.iter().map(|(name, disk)| kept(name, disk.pool.clone(), disk.size_mib));
    vm.spec.disks.iter().map(attached).chain(on_hosts).chain(in_pools).collect()
}

fn cells(row: &Row) -> Vec<String> {
    let source = row.source.as_ref().map(|source| match source {
        DiskSource::Image(image) => format!("image {image}"),
        DiskSource::Volume(volume) => format!("volume {volume}"),
        DiskSource::Backup(from) => format!("backup {from}"),
        DiskSource::Path(path) => path.clone(),
        DiskSource::Url(url) => url.to_string(),
        DiskSource::EmptyMib(_) => "empty".to_owned(),
    });
    let state = if row.kept { "kept" } else { "attached" };
    let known =
        [row.pool.as_ref().map(Name::to_string), row.size_mib.map(mib), source, row.used_mib.map(mib)];
    let known = known.map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
    [row.name.to_string(), state.to_owned()].into_iter().chain(known).collect()
}
