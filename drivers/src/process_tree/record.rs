//! The record of a guest in `guest.json`, with what its processes do not show.

use dunlin_model::observed::EndCause;
use dunlin_model::{Incarnation, Name, VmId};
use serde::{Deserialize, Serialize};

use crate::hypervisor::{Guest, Run};
use crate::process::ProcessId;

/// Version of guest.json. A guest whose record has a higher version is left alone.
pub(super) const RECORD_VERSION: u32 = 1;

/// The content of guest.json.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: u32,
    pub(super) vm: VmId,
    pub(super) name: Name,
    /// The current incarnation.
    pub(super) incarnation: Incarnation,
    /// A word in the command lines of its processes that no others have.
    pub(super) token: String,
    /// The command that starts it, each time.
    pub(super) words: Vec<String>,
    /// The process. Set right after the fork; `None` if the guest was started paused and not resumed yet.
    pub(super) process: Option<ProcessId>,
    /// The start was completed. Otherwise the guest is removed.
    pub(super) started: bool,
    pub(super) ever_ran: bool,
    /// Whether it was paused.
    pub(super) paused: bool,
    pub(super) reboot_on_shutdown: bool,
    /// Whether the power button was pressed and the guest has not restarted since.
    pub(super) pressed: bool,
    /// When it was pressed, ms since 1970.
    #[serde(default)]
    pub(super) pressed_ms: u64,
    /// Its process is being killed for a reset, and is started again.
    pub(super) resetting: bool,
    pub(super) reboots: u32,
    /// The cause of the coming end of the process. Written before it is killed.
    pub(super) ending: Option<(EndCause, String)>,
    pub(super) ended: Option<(EndCause, String)>,
}

impl Record {
    pub(super) fn guest(&self, pid: Option<u32>, resumed_at_ms: Option<u64>) -> Guest {
        let run = match &self.ended {
            Some((cause, message)) => Run::Ended(*cause, message.clone()),
            None if self.paused => Run::Paused,
            None => Run::Running,
        };
        Guest {
            vm: self.vm,
            name: self.name.clone(),
            incarnation: self.incarnation,
            pid: pid.filter(|_| self.ended.is_none()),
            vnc: None,
            endpoint: None,
            send: None,
            disk_bytes: Default::default(),
            layout: None,
            ever_ran: self.ever_ran,
            reboots: self.reboots,
            resumed_at_ms,
            halted: None,
            disk_move: None,
            run,
            cpu_features: String::new(),
            cpus: None,
            mem_mib: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record of the first release can be read, so its guests go on.
    #[test]
    fn a_record_of_the_first_release_is_read() {
        let record = r#"{"version":1,"vm":"6b0a7b0e-0c4f-4f8e-9c51-8a1df7a0c001","name":"web","incarnation":3,
            "token":"dunlin.web.3","words":["lxc-start"],"process":null,"started":true,"ever_ran":true,"paused":false,
            "reboot_on_shutdown":false,"pressed":true,"resetting":false,"reboots":0,"ending":null,"ended":null}"#;
        let record: Record = serde_json::from_str(record).unwrap();
        assert_eq!((record.pressed, record.pressed_ms, record.incarnation), (true, 0, Incarnation(3)));
    }
}
