//! Fills a disk from its origin while the guest runs, by QEMU's job `block-stream`. The job skips what the disk has, so a new
//! process simply starts it again. An error only pauses it: QEMU 7.2 can crash if it ends while reads of the guest fail.

use dunlin_model::Name;
use dunlin_model::vm::fill::FillProgress;
use serde_json::{Value, json};

use super::fault::Fault;
use super::owner::Owner;
use super::save::failed;
use super::shared_folder::SharedFolder;
use crate::hypervisor::SharedOrigin;

impl Owner {
    /// Takes the next step.
    pub(super) async fn fill(
        &mut self,
        disk: &Name,
        origin: Option<SharedOrigin>,
        max_mib_s: u64,
    ) -> Result<FillProgress, Fault> {
        // A kept disk that has come back gets its device at the next start.
        let node = self.node_of(disk).map_err(|unknown| Fault::NotYet(unknown.to_string()))?;
        if !self.record.filling.contains(disk) {
            return Ok(FillProgress::DONE);
        }
        let (id, folder) = (format!("fill-{node}"), SharedFolder::of(&self.dir, &self.record));
        let nodes = self.qmp.run("query-named-block-nodes", json!({ "flat": true })).await?;
        if find(&nodes, "node-name", &node).is_some_and(stands_alone) {
            // The header is written without a flush.
            self.flush(&node).await?;
            let name = super::origins::node(disk)["node-name"].take();
            if name.as_str().is_some_and(|name| find(&nodes, "node-name", name).is_some()) {
                self.qmp.run("blockdev-del", json!({ "node-name": name })).await?;
            }
            self.record.filling.remove(disk);
            self.origins.end(disk);
            return Ok(FillProgress::DONE);
        }
        let unknown = || Fault::Refused("the cluster does not know that backup; verify its pool".to_owned());
        let origin = origin.ok_or_else(unknown)?;
        self.origins.serve(&folder, disk, origin).map_err(failed("cannot listen in", &folder.path))?;
        let (jobs, speed) = (self.qmp.run("query-block-jobs", json!({})).await?, max_mib_s << 20);
        let job = find(&jobs, "device", &id);
        match job {
            None => {
                let stream = json!({ "job-id": id, "device": node, "speed": speed, "auto-finalize": false, "on-error": "stop" });
                self.qmp.run("block-stream", stream).await?;
            }
            Some(job) if job["status"] == "pending" => {
                // Otherwise a crash could leave a header without an origin, and tables that still rely on it.
                self.flush(&node).await?;
                self.qmp.run("job-finalize", json!({ "id": id })).await?;
            }
            // Its `io-status` says nothing, since `cont` resets that.
            Some(job) if job["status"] == "paused" => {
                self.qmp.run("job-resume", json!({ "id": id })).await?;
            }
            Some(job) if job["speed"] != speed => {
                self.qmp.run("block-job-set-speed", json!({ "device": id, "speed": speed })).await?;
            }
            Some(_) => {}
        }
        let bytes = |key: &str| u128::from(job.and_then(|job| job[key].as_u64()).unwrap_or(0));
        let percent = u32::try_from(bytes("offset") * 100 / bytes("len").max(1)).unwrap_or(u32::MAX);
        let problem = match job {
            Some(job) if job["io-status"] == "nospace" => "there is no space left for the disk".to_owned(),
            _ => self.origins.problem(disk),
        };
        Ok(FillProgress { percent: percent.min(99), problem })
    }

    /// QMP has no command for it.
    async fn flush(&self, node: &str) -> Result<(), Fault> {
        let command = json!({ "command-line": format!("qemu-io {node} flush") });
        let output = self.qmp.run("human-monitor-command", command).await?;
        match output.as_str().map(str::trim).filter(|text| !text.is_empty()) {
            Some(error) => Err(Fault::Refused(format!("cannot flush {node}: {error}"))),
            None => Ok(()),
        }
    }
}

/// Does neither the node nor the header of its file refer to an origin? In a flat list, `backing_file_depth` is always 0.
fn stands_alone(node: &Value) -> bool {
    node["image"].is_object() && node["image"]["backing-filename"].is_null() && node["backing_file"].is_null()
}

fn find<'a>(list: &'a Value, key: &str, value: &str) -> Option<&'a Value> {
    list.as_array()?.iter().find(|item| item[key] == value)
}
