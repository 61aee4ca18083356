//! Conversions of rolling maintenance and of power saving.

use dunlin_model::Invalid;
use dunlin_model::maintenance as model;

use super::{Wire, missing, read, refuse};
use crate::v1;

records!(Maintenance { hosts, selector, width or model::WAVE_MAX, timeout_s or model::DEFAULT_TIMEOUT_S, force });

records!(MaintenancePlan { revision, waves, later, obstacles, warnings });

records!(MaintenanceWave { hosts, vms, drain_ms });

records!(MaintenanceProgress { paused, wave, waiting, current, done, failed, failure });

records!(HostMaintenance { host, stage, task, was_cordoned, features, shut_down });

choices!(MaintenanceStage { Draining, Program });

mod power_saving {
    use dunlin_model::power_saving as model;

    use super::{Invalid, Wire, missing, read, v1};

    records!([default] PowerSaving { idle_s, ready_hosts or model::PowerSaving::default().ready_hosts });

    records!(Standby { since as since_ms, woken as woken_ms });
}
