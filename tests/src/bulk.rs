//! Many VMs at once, and the metrics by which tests of large clusters follow them.

use serde_json::{Value, json};

use crate::Fleet;

impl Fleet {
    /// Applies one file with so many VMs, called `g0` and so on.
    pub fn apply_vms(&self, count: u64, spec: &Value) -> anyhow::Result<()> {
        let vm = |number| json!({"kind": "Vm", "metadata": {"name": format!("g{number}")}, "spec": spec});
        let (file, items) = (self.scratch().join("vms.json"), (0..count).map(vm).collect::<Value>());
        std::fs::write(&file, json!({"kind": "List", "items": items}).to_string())?;
        self.ok(&["apply", "-f", &file.to_string_lossy()]).map(drop)
    }

    /// The value of a metric on one controller. `name` includes the labels; a series that does not exist yet is 0.
    pub fn metric(&self, controller: u64, name: &str) -> anyhow::Result<u64> {
        let text = String::from_utf8(self.curl(controller, "/metrics")?.output()?.stdout)?;
        let family = name.split('{').next().unwrap_or(name);
        anyhow::ensure!(name.contains('{') && !text.is_empty() || text.contains(family), "no metric {name}");
        Ok(text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap_or("0").parse()?)
    }
}
