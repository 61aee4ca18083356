//! Conversions of self-tests and their reports.

use dunlin_model::Invalid;
use dunlin_model::selftest as model;

use super::{Wire, missing, read, refuse};
use crate::v1;

records!(Selftest { hosts, selector, pools, networks, drill });

records!(SelftestReport { planned, steps });

records!(SelftestStep { check, host, driver, subject, outcome, took_ms, message, remedy });

choices!(SelftestCheck { Start, Uefi, Tpm, Pool, Network, Links, Snapshot, Backup, Migration, Drill });

choices!(SelftestOutcome { Passed, Warning, Skipped, Failed });
