//! The state of a migration as QEMU reports it: that of the memory, and the jobs that mirror disks. What follows
//! from it is decided in [`outgoing`](super::outgoing).

use dunlin_model::migration::MigrationFigures;
use serde_json::{Value, json};

use super::fault::Fault;
use super::outgoing::Sending;
use super::owner::Owner;

/// The job that mirrors a disk.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) id: String,
    pub(super) is_ready: bool,
    /// What it has copied, and that together with what it has yet to.
    pub(super) bytes: (u64, u64),
    /// Set when the job has ended: its error, or `None` inside if the disks are equal.
    pub(super) end: Option<Option<String>>,
}

/// QEMU's migration, which sends the memory.
#[derive(Debug)]
pub(super) struct Moved {
    /// Empty if there was none yet.
    pub(super) status: String,
    error: String,
    pub(super) answer: Value,
}

impl Moved {
    pub(super) fn is_over(&self) -> bool {
        matches!(self.status.as_str(), "" | "none" | "completed" | "failed" | "cancelled")
    }

    pub(super) fn words(&self) -> String {
        if self.error.is_empty() {
            format!("QEMU's migration is {}", self.status)
        } else {
            self.error.clone()
        }
    }
}

/// Name of the job that mirrors this block node, and of the target's node.
pub(super) fn mirror(node: &str) -> String {
    format!("mirror-{node}")
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

/// Converts QEMU's fractional megabits per second.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // a speed is positive, and its fraction of no use
fn mib_s(megabits: &Value) -> u64 {
    (megabits.as_f64().unwrap_or(0.0).max(0.0) as u64 * 125_000) >> 20
}

impl Owner {
    /// Asks for the state of the migration, and updates the progress.
    pub(super) async fn moved(&mut self) -> Result<Moved, Fault> {
        let answer = self.qmp.run("query-migrate", json!({})).await?;
        let text = |key: &str| answer[key].as_str().unwrap_or_default().to_owned();
        let moved = Moved { status: text("status"), error: text("error-desc"), answer: answer.clone() };
        let ram = &answer["ram"];
        if let Some(Sending { progress, .. }) = &mut self.sending
            && ram.is_object()
        {
            progress.remaining_bytes = number(&ram["remaining"]);
            progress.total_bytes = number(&ram["total"]);
            progress.transferred_bytes = number(&ram["transferred"]);
            let page_bytes = number(&ram["page-size"]).max(1);
            progress.dirty_mib_s = number(&ram["dirty-pages-rate"]).saturating_mul(page_bytes) >> 20;
            progress.passes = number(&ram["dirty-sync-count"]);
            progress.throttle_percent =
                number(&answer["cpu-throttle-percentage"]).max(progress.throttle_percent);
            progress.sent_mib_s = mib_s(&ram["mbps"]).max(progress.sent_mib_s);
        }
        Ok(moved)
    }

    /// Asks for the mirrors of the disks, and updates the progress.
    pub(super) async fn jobs(&mut self) -> Result<Vec<Job>, Fault> {
        if self.record.local_disks.is_empty() {
            return Ok(Vec::new());
        }
        let answer = self.qmp.run("query-jobs", json!({})).await?;
        let mirrors: Vec<String> = self.record.local_disks.iter().map(|(node, _)| mirror(node)).collect();
        let listed = answer.as_array().map(Vec::as_slice).unwrap_or_default();
        let ours = listed.iter().filter(|job| mirrors.iter().any(|id| job["id"] == id.as_str()));
        let (mut jobs, mut done, mut total) = (Vec::new(), 0, 0);
        for job in ours {
            let bytes = (number(&job["current-progress"]), number(&job["total-progress"]));
            (done, total) = (done + bytes.0, total + bytes.1);
            let status = job["status"].as_str().unwrap_or_default();
            jobs.push(Job {
                id: job["id"].as_str().unwrap_or_default().to_owned(),
                bytes,
                is_ready: matches!(status, "ready" | "standby"),
                end: (status == "concluded").then(|| job["error"].as_str().map(str::to_owned)),
            });
        }
        if let Some(Sending { progress, .. }) = &mut self.sending {
            progress.disk_bytes = done;
            progress.disk_total_bytes = total;
        }
        Ok(jobs)
    }

    /// The figures of a completed migration, except the time of the stop.
    pub(super) fn figures(&self, answer: &Value) -> MigrationFigures {
        let progress = self.sending.as_ref().map(|sending| sending.progress).unwrap_or_default();
        MigrationFigures {
            downtime_ms: number(&answer["downtime"]),
            total_ms: number(&answer["total-time"]),
            transferred_bytes: number(&answer["ram"]["transferred"]),
            disk_bytes: progress.disk_bytes,
            stopped_at_ms: 0,
            passes: progress.passes,
            dirty_mib_s: progress.dirty_mib_s,
            sent_mib_s: progress.sent_mib_s,
            throttle_percent: progress.throttle_percent,
        }
    }
}
