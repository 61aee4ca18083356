//! Tells a project from others that had its name, in what outlasts the cluster's state.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ClusterId, Incarnation, ProjectId, Timestamp};

/// The project of a backup, or of a record in a storage pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProjectIdentity {
    /// UID of the project.
    pub uid: ProjectId,
    /// When the project was created.
    pub created: Timestamp,
    /// UID of its cluster.
    pub cluster: ClusterId,
    /// The `status.restored_at` that the cluster had when this was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_at: Option<Incarnation>,
}
