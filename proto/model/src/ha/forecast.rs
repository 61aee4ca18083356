//! The forecast: for how long each VM can be away if its host dies now.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, Revision};

/// Most VMs in one forecast. With their sentences they stay below the 4 MiB that gRPC clients take by default.
pub const FORECAST_VMS_MAX: usize = 10_000;

/// What happens to each VM if its host dies now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HaForecast {
    /// The revision of the state that it was made from.
    pub revision: Revision,
    /// The cluster's length of a lease, s.
    pub lease_s: u32,
    /// What holds for all VMs, one sentence each.
    pub notes: Vec<String>,
    /// The VMs that have a host: those with high availability first, by name.
    pub vms: Vec<VmForecast>,
    /// Number of VMs that were left out because there are more than 10,000.
    pub more: u64,
}

/// What happens to one VM if its host dies now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VmForecast {
    /// Name of the VM.
    pub vm: Name,
    /// Name of its host.
    pub host: Name,
    /// Its priority. None: it is not highly available.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u32>,
    /// Longest time from the fault until its vCPUs run on another host, s. None: it is not protected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bound_s: Option<u64>,
    /// The same if the host loses only the VM's storage. None: the guest may then wait until that is back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_bound_s: Option<u64>,
    /// What `bound_s` consists of, or why the VM is not protected.
    pub why: String,
}
