//! Conversions of the settings of high availability, leases, BMCs, conditions and forecasts.

use dunlin_model::Invalid;
use dunlin_model::ha::{self as model, HaSettings, HaSpec};

use super::{Wire, missing, read, refuse};
use crate::v1;

records!(HaSpec { priority or HaSpec::default().priority, after, lease_pool });

records!([default] HaSettings { lease_s or HaSettings::default().lease_s, suspended_until as suspended_until_ms });

records!(Outage { cause, host, incarnation, since as since_ms, promised_ms, ended as ended_ms, failed_starts, failed_on });

boxed!(Outage);

choices!(OutageCause { LeaseExpired, PoweredOff, ConfirmedOff, StorageLost });

mod condition {
    use dunlin_model::ha::condition as model;

    use super::{Invalid, Wire, missing, read, refuse, v1};

    records!(Condition { kind, since as since_ms, message });

    choices!(ConditionKind {
        Protected,
        Unprotected,
        LeaseRevoked,
        Restarting,
        Fenced,
        PoweredOff,
        BmcUnusable
    });
}

mod lease {
    use dunlin_model::ha::lease as model;

    use super::{Invalid, Wire, missing, read, v1};

    records!([default] HostLease {
        epoch,
        confirmed_epoch,
        longest_s,
        daemon,
        silent_since as silent_since_ms,
        revoked_in,
        preempted_in,
        fenced,
        powered_off as powered_off_ms,
        has_heartbeat,
        confirmed_off,
        power_cycles as power_cycles_ms,
    });

    records!(LeaseDaemon { watchdog });

    records!(GuestLease { pool, disconnect });

    records!(LeaseOrder { epoch, lease_s });

    records!(LeaseReport { daemon, epoch, generation, guests, failing_pools });

    records!(GuardedGuest { vm, incarnation, lease });

    records!(LeaseRenewal { epoch, requested_ms });

    records!(WitnessRequest { host, pool, pool_uid, revoke, bar });
    records!(BarRequest { epoch, vms });
}

mod bmc {
    use dunlin_model::bmc as model;

    use super::{Invalid, Wire, missing, read, refuse, v1};

    records!(Bmc { address, user, password, ca, insecure, cipher_suite, privilege, machine_uuid });

    choices!([default] IpmiPrivilege { Administrator, Operator });

    records!(BmcStatus { problem, detail, since as since_ms });

    choices!(BmcProblem { Failed, OtherMachine, WrongPower });

    choices!(PowerAction { Status, On, Off, Fence, Shutdown });
}

mod forecast {
    use dunlin_model::ha::forecast as model;

    use super::{Invalid, Wire, missing, read, v1};

    records!(HaForecast { revision, lease_s, notes, vms, more });

    records!(VmForecast { vm, host, priority, bound_s, storage_bound_s, why });
}
