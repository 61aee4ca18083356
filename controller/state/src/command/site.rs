//! The steps by which a VM changes sites.

use std::collections::BTreeSet;

use dunlin_model::recovery_plan::SiteReport;
use dunlin_model::site_record::{Handover, Inventory};
use dunlin_model::{Name, PoolId, RecoveryPlanId, Shared, TaskId, VmId};
use serde::{Deserialize, Serialize};

/// A change of this cluster's record in a pool, or of what it reports about other sites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)] // The fields name the objects.
pub enum SiteChange {
    /// Tells other sites which VMs there are.
    Describe { pool: PoolId, inventory: Shared<Inventory> },
    /// Has the record written again, to see that this is possible.
    Rewrite { pool: PoolId },
    /// Requests VMs from the site that has them.
    Request { pool: PoolId, task: TaskId, vms: BTreeSet<VmId>, is_forced: bool },
    /// Takes a VM that was requested.
    Take { pool: PoolId, vm: VmId },
    /// Withdraws the request for one.
    Withdraw { pool: PoolId, vm: VmId },
    /// Begins or ends the response to another site's request.
    Respond { pool: PoolId, vm: VmId, epoch: u64, outcome: Option<Handover> },
    /// Forgets a response whose request no longer stands. The VM starts again if it still belongs here.
    Resume { pool: PoolId, vm: VmId },
    /// Cuts the power of a VM that must not run here.
    Stop { vm: VmId },
    /// Stores which VMs would lose more than their plan tolerates.
    Missed { plan: RecoveryPlanId, vms: BTreeSet<Name> },
    /// Stores the result of a task.
    Report { task: TaskId, report: Shared<SiteReport> },
}
