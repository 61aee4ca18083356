//! What a host of the simulation reports of itself.

use std::collections::BTreeMap;

use dunlin_model::migration::{Endpoint, MigrationFigures};
use dunlin_model::observed::{ObservedVm, Process, ReceiveState, Report, SendProgress, SendState};
use dunlin_model::{Revision, VmId};

use super::agent::{Guest, Host, Record, Send, Stage};

impl Host {
    /// The reported state of every VM that the agent knows.
    pub(super) fn sees(&self, now: u64) -> BTreeMap<VmId, ObservedVm> {
        let all = self.disk.iter().map(|(vm, record)| (*vm, self.sees_one(*vm, record, now)));
        all.collect()
    }

    fn sees_one(&self, vm: VmId, record: &Record, now: u64) -> ObservedVm {
        let guest = self.processes.get(&vm);
        let ended = record.ended.clone().map(|(incarnation, cause, message, ever_ran)| {
            (incarnation, Process::Ended { cause, message, ever_ran })
        });
        let (incarnation, process) = match guest {
            Some(guest) => (guest.incarnation, guest.process()),
            None => ended.unwrap_or((record.highest, Process::None)),
        };
        let receive = match guest.map(|guest| &guest.stage) {
            Some(Stage::Incoming { migration, arrived: true, .. }) => {
                Some((*migration, ReceiveState::Arrived))
            }
            Some(Stage::Incoming { migration, ready_at, .. }) if *ready_at <= now => {
                Some((*migration, ReceiveState::Ready(Endpoint::default())))
            }
            Some(Stage::Incoming { migration, .. }) => Some((*migration, ReceiveState::Preparing)),
            _ => None,
        };
        let send = guest.and_then(|guest| guest.send.clone()).map(|(id, send)| (id, send.reported()));
        ObservedVm {
            vm,
            name: record.name.clone(),
            incarnation,
            process,
            has_volumes: record.volumes,
            pid: None,
            vnc: None,
            saved: record.saved.clone(),
            disk_bytes: BTreeMap::new(),
            taken_mib: None,
            built: None,
            guest: None,
            resumed_at_ms: None,
            halt: None,
            firmware: None,
            receive,
            send,
            fills: record.fills.clone(),
            unmade_disks: Default::default(),
            settings: None,
        }
    }

    /// The next report: everything at first, then what has changed. None: nothing has.
    pub(super) fn report(&mut self, now: u64) -> Option<Report> {
        let vms = self.sees(now);
        let acts = self.journal.clone();
        let taken = self.set.as_ref().map_or(Revision(0), |set| set.generation);
        let report = match &self.said {
            None => Report {
                complete: true,
                vms: vms.values().cloned().collect(),
                gone: Vec::new(),
                acts: acts.values().cloned().collect(),
                taken,
            },
            Some((said_vms, said_acts, said_taken)) => {
                if *said_vms == vms && *said_acts == acts && *said_taken == taken {
                    return None;
                }
                Report {
                    complete: false,
                    vms: vms
                        .iter()
                        .filter(|(id, vm)| said_vms.get(id) != Some(*vm))
                        .map(|(_, vm)| vm.clone())
                        .collect(),
                    gone: said_vms.keys().filter(|id| !vms.contains_key(id)).copied().collect(),
                    acts: acts.values().cloned().collect(),
                    taken,
                }
            }
        };
        self.said = Some((vms, acts, taken));
        Some(report)
    }
}

impl Guest {
    fn process(&self) -> Process {
        if matches!(
            self.send,
            Some((_, Send::AtSwitchover | Send::Passing { .. } | Send::Sent | Send::Holding | Send::Blink))
        ) {
            return Process::Outgoing;
        }
        match self.stage {
            Stage::Starting { .. } => Process::Starting { doing: "booting".to_owned() },
            Stage::Running => Process::Running,
            Stage::Paused => Process::Paused,
            Stage::Incoming { .. } => Process::Incoming,
            Stage::Still => Process::Outgoing,
        }
    }
}

impl Send {
    fn reported(self) -> SendState {
        match self {
            Self::Copying { .. } => SendState::Copying(SendProgress::default()),
            Self::AtSwitchover | Self::Passing { .. } => SendState::AtSwitchover(SendProgress::default()),
            Self::Sent => SendState::Sent(MigrationFigures::default()),
            Self::Blink | Self::Holding => SendState::Holding("broken pipe".to_owned()),
            Self::Cancelled => SendState::Cancelled("cancelled".to_owned()),
        }
    }
}
