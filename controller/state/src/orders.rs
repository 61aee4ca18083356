//! The process that each task's act was ordered for, by task and by host.

use dunlin_model::{HostId, Incarnation, TaskId, VmId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::tracked::{Tracked, TrackedSet, Undo};

/// The process that a one-shot act, such as a reboot, was ordered for. It is done to no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderFor {
    /// The VM.
    pub vm: VmId,
    /// The host that runs the process.
    pub host: HostId,
    /// The incarnation of the process.
    pub incarnation: Incarnation,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Orders {
    by_task: Tracked<TaskId, OrderFor>,
    by_host: TrackedSet<(HostId, TaskId)>,
}

impl Orders {
    pub(crate) fn insert(&mut self, task: TaskId, order: OrderFor) {
        self.remove(&task);
        self.by_host.insert((order.host, task));
        self.by_task.insert(task, order);
    }

    pub(crate) fn remove(&mut self, task: &TaskId) -> Option<OrderFor> {
        self.by_task.remove(task).inspect(|order| self.by_host.remove(&(order.host, *task)))
    }

    pub(crate) fn get(&self, task: &TaskId) -> Option<&OrderFor> {
        self.by_task.get(task)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&TaskId, &OrderFor)> {
        self.by_task.iter()
    }

    pub(crate) fn of_host(&self, host: HostId) -> impl Iterator<Item = TaskId> {
        self.by_host.range((host, TaskId(Uuid::nil()))..=(host, TaskId(Uuid::max()))).map(|(_, task)| *task)
    }

    pub(crate) fn tracked(&mut self) -> [&mut dyn Undo; 2] {
        [&mut self.by_task, &mut self.by_host]
    }
}
