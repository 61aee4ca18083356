//! The report of an import: the result for one VM, or a table with a row for each.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_appliance::Plan;
use dunlin_model::vm::Nic;
use dunlin_model::{Fault, Name, Object};
use serde_json::json;

use crate::args::Format;
use crate::failure::Failure;
use crate::output::{self, table};

const HEADS: [&str; 9] = ["FILE", "VM", "VCPUS", "MEMORY", "FIRMWARE", "DISKS", "NICS", "REMARKS", "RESULT"];

/// A VM, or a file that could not be read.
struct Row {
    file: String,
    plan: Option<Plan>,
    result: Result<Object, Failure>,
}

pub(super) struct Report {
    is_dry: bool,
    rows: Vec<Row>,
}

impl Report {
    pub(super) const fn new(is_dry: bool) -> Self {
        Self { is_dry, rows: Vec::new() }
    }

    pub(super) fn add(&mut self, file: &str, plan: Option<Plan>, result: Result<Object, Failure>) {
        self.rows.push(Row { file: file.to_owned(), plan, result });
    }

    /// Fails with the exit status of the first failure, if there is one.
    pub(super) fn print(mut self, format: Format, map: &BTreeMap<String, Name>) -> Result<(), Failure> {
        self.warn_of_unused(map);
        let is_table = matches!(format, Format::Table | Format::Wide);
        if let [only] = &self.rows[..]
            && !(self.is_dry && is_table && only.result.is_ok())
        {
            return output::done(format, "imported", &self.rows.swap_remove(0).result?);
        }
        if is_table {
            output::line(&table::columns(&HEADS, self.rows.iter().map(|row| row.cells(self.is_dry))))?;
        } else {
            let items: Vec<_> = self.rows.iter().filter_map(|row| row.result.as_ref().ok()).collect();
            let failed: Vec<_> = self.rows.iter().filter_map(Row::failure).collect();
            output::value(format, &json!({"kind": "List", "items": items, "failed": failed}))?;
        }
        let count = self.rows.len();
        let failures: Vec<Failure> = self.rows.into_iter().filter_map(|row| row.result.err()).collect();
        let Some(first) = failures.first() else { return Ok(()) };
        let causes: String = failures.iter().map(|failure| format!("\n  {failure}")).collect();
        let message = format!("{} of {count} failed:{causes}", failures.len());
        Err(first
            .code()
            .map_or_else(|| Failure::Local(message.clone()), |code| Fault::new(code, message.clone()).into()))
    }

    /// A misspelt old name would go unnoticed.
    fn warn_of_unused(&self, map: &BTreeMap<String, Name>) {
        let plans: Vec<&Plan> = self.rows.iter().filter_map(|row| row.plan.as_ref()).collect();
        let networks = plans.iter().flat_map(|plan| plan.spec.nics.iter().filter_map(Nic::network_name));
        let pools =
            plans.iter().flat_map(|plan| plan.spec.disks.iter().filter_map(|disk| disk.pool.as_ref()));
        let used: BTreeSet<&Name> = networks.chain(pools).collect();
        for (old, new) in map.iter().filter(|(_, new)| !plans.is_empty() && !used.contains(new)) {
            output::remark(&format!(
                "warning: --map {old}={new} has no effect: no file has a network or storage {old:?}"
            ));
        }
    }
}

impl Row {
    fn cells(&self, is_dry: bool) -> Vec<String> {
        let result = match (&self.result, is_dry) {
            (Err(_), _) => "failed",
            (Ok(_), true) => "dry run",
            (Ok(_), false) => "imported",
        };
        let about = self.plan.as_ref().map(|Plan { name, spec, remarks, .. }| {
            let [disks, nics, remarks] =
                [spec.disks.len(), spec.nics.len(), remarks.len()].map(|count| count.to_string());
            let firmware = if spec.uefi.is_some() { "uefi" } else { "bios" };
            [
                name.to_string(),
                spec.cpus.to_string(),
                table::mib(spec.mem_mib),
                firmware.to_owned(),
                disks,
                nics,
                remarks,
            ]
        });
        let about = about.unwrap_or_else(|| std::array::from_fn(|_| "-".to_owned()));
        [self.file.clone()].into_iter().chain(about).chain([result.to_owned()]).collect()
    }

    fn failure(&self) -> Option<serde_json::Value> {
        let failure = self.result.as_ref().err()?;
        let (vm, code) =
            (self.plan.as_ref().map(|plan| &plan.name), failure.code().map(dunlin_model::ErrorCode::as_str));
        Some(json!({"file": self.file, "vm": vm, "code": code, "message": failure.to_string()}))
    }
}
