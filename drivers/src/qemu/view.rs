//! The state of a guest as the driver reports it: from the knowledge of its owner, or from its record alone.

use dunlin_model::observed::EndCause;

use super::outgoing::Sending;
use super::owner::Owner;
use super::record::{Outgoing, Record};
use super::sockets::{Memory, Vcpus};
use crate::hypervisor::{Guest, Run, Send};
use crate::run_dir::RunDir;

impl Owner {
    /// The state of the guest as the driver reports it.
    pub(super) fn guest(&self) -> Guest {
        let record = &self.record;
        let stopped_at_ms = record.outgoing.as_ref().map_or(0, |outgoing| outgoing.stopped_at_ms);
        let send = self.sending.as_ref().map(|sending| sending.shown(stopped_at_ms));
        let holds = |send: &Send| matches!(send, Send::AtSwitchover(_) | Send::Sent(_) | Send::Holding(_));
        // vCPUs that are stopped for a snapshot or for the move of a disk do not make the guest `Paused`.
        let kept = record.snapshotting.as_ref().map(|snapshotting| snapshotting.was_running);
        let stood = kept.or_else(|| record.moving.as_ref()?.was_running);
        let run = match &record.ended {
            Some((cause, message)) => Run::Ended(*cause, message.clone()),
            None if send.as_ref().is_some_and(holds) => Run::Outgoing,
            None if record.incoming && !record.ever_ran && self.arrived => Run::Arrived,
            None if record.incoming && !record.ever_ran => Run::Incoming,
            // Nor do vCPUs that are stopped before the switch-over.
            None if self.sending.as_ref().is_some_and(Sending::is_under_way) => {
                let ran = record.outgoing.as_ref().is_some_and(|outgoing| outgoing.was_running);
                if ran { Run::Running } else { Run::Paused }
            }
            None if stood.unwrap_or(self.running) => Run::Running,
            None => Run::Paused,
        };
        let endpoint = record.endpoint.clone().filter(|_| run == Run::Incoming);
        let halted = self.halted.clone().filter(|_| run == Run::Paused);
        Guest {
            vm: record.vm,
            name: record.name.clone(),
            incarnation: record.incarnation,
            pid: record.ended.is_none().then_some(self.process.id.pid),
            vnc: record.vnc.clone().filter(|_| record.ended.is_none()),
            endpoint,
            send,
            disk_bytes: record.disk_bytes.clone(),
            layout: record.pci.layout(),
            ever_ran: record.ever_ran,
            reboots: record.reboots,
            resumed_at_ms: self.resumed_at_ms,
            halted,
            disk_move: record.moving.as_ref().map(|moving| moving.shown(self.copied_percent)),
            run,
            cpu_features: record.cpu_features.clone(),
            cpus: record.pci.vcpus.as_ref().map(Vcpus::count),
            mem_mib: record.pci.memory.as_ref().map(Memory::total_mib),
        }
    }
}

/// A guest whose process has ended, by its record.
pub(super) fn ended(record: &Record) -> Guest {
    let (cause, message) = record.ended.clone().unwrap_or((EndCause::Died, String::new()));
    from_record(record, Run::Ended(cause, message), None)
}

/// A guest whose process lives but does not answer. It is reported as running, since only a guest that is known to
/// be gone may be started elsewhere.
pub(super) fn presumed(record: &Record, pid: u32) -> Guest {
    let run = match record {
        Record { incoming: true, ever_ran: false, .. } => Run::Incoming,
        Record { outgoing: Some(Outgoing { switched: true, .. }), .. } => Run::Outgoing,
        _ => Run::Running,
    };
    // The guest may be stopped for the move of a disk. Without this the move would look finished.
    let disk_move = record.moving.as_ref().map(|moving| moving.shown(0));
    Guest { disk_move, ..from_record(record, run, Some(pid)) }
}

fn from_record(record: &Record, run: Run, pid: Option<u32>) -> Guest {
    Guest {
        vm: record.vm,
        name: record.name.clone(),
        incarnation: record.incarnation,
        pid,
        vnc: record.vnc.clone().filter(|_| pid.is_some()),
        endpoint: record.endpoint.clone().filter(|_| run == Run::Incoming),
        run,
        send: None,
        disk_bytes: record.disk_bytes.clone(),
        layout: record.pci.layout(),
        ever_ran: record.ever_ran,
        reboots: record.reboots,
        resumed_at_ms: None,
        halted: None,
        disk_move: None,
        cpu_features: record.cpu_features.clone(),
        cpus: record.pci.vcpus.as_ref().map(Vcpus::count),
        mem_mib: record.pci.memory.as_ref().map(Memory::total_mib),
    }
}

/// A description of how the process has ended, with the messages of QEMU if it died.
pub(super) fn ending(record: &Record, end: &str, dir: &RunDir) -> String {
    match record.ending {
        Some(EndCause::Died) if record.starved => {
            "the rest of its memory did not arrive from the old host during a post-copy migration".to_owned()
        }
        Some(EndCause::GuestShutdown) => "the guest powered itself off".to_owned(),
        Some(EndCause::Died) => {
            record.died_of.clone().unwrap_or_else(|| "the guest's kernel panicked".to_owned())
        }
        Some(EndCause::Told) => String::new(),
        Some(EndCause::Refused) | None => match dir.words("qemu.log") {
            words if words.is_empty() => format!("QEMU ended: {end}"),
            words => format!("{words} ({end})"),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hypervisor::DiskMoveState;
    use crate::qemu::record::{Moving, Stage};

    /// A guest whose monitor does not answer is still reported with the disk that is being moved.
    #[test]
    fn a_silent_guest_still_moves_its_disk() {
        let mut record: Record = serde_json::from_str(include_str!("record_v1.json")).expect("version 1");
        let stage = Stage::Standing { since_ms: 7 };
        record.moving = Some(Moving {
            disk: "vda".parse().expect("name"),
            path: "/new".into(),
            shared: true,
            from: "disk0".into(),
            to: "disk0-b".into(),
            was_running: Some(true),
            stage,
        });
        let state = |guest: Guest| guest.disk_move.map(|moving| moving.state);
        assert_eq!(state(presumed(&record, 1)), Some(DiskMoveState::AtSwitchover { since_ms: 7 }));
        assert_eq!(state(ended(&record)), None);
    }
}
