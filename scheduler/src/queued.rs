//! Migrations that wait for their turn. They have no reservation yet, but a plan that ignores them fills their destinations twice.

use crate::filter;
use crate::request::Request;
use crate::snapshot::{Location, Snapshot};
use crate::waves::{Step, location};

impl Snapshot {
    /// The cluster after the migrations that run, and after those of the queued ones that find room in some order.
    #[must_use]
    pub fn after(&self, queued: &[Step]) -> Self {
        let mut future = self.clone();
        for (vm, row) in self.vms() {
            if let Some(held) = row.held {
                future.move_to(vm, held);
            }
        }
        let mut left = queued.to_vec();
        loop {
            let count = left.len();
            left.retain(|step| future.place_of(*step).map(|place| future.move_to(step.vm, place)).is_none());
            if left.len() == count {
                return future;
            }
        }
    }

    /// Has the queued migrations that will find room count like those that run.
    pub fn hold_queued(&mut self, queued: &[Step]) {
        if queued.is_empty() {
            return;
        }
        let future = self.after(queued);
        for step in queued {
            let has_moved = |place: &Location| self.vm(step.vm).at.is_some_and(|at| at.host != place.host);
            if let Some(place) = future.vm(step.vm).at.filter(has_moved) {
                self.hold(step.vm, place);
            }
        }
    }

    /// The place of the VM on the step's destination, if that takes it.
    fn place_of(&self, step: Step) -> Option<Location> {
        let request = Request { may_part: true, ..Request::to_move(self, step.vm) };
        filter::refuse(self, &request, step.to).is_none().then(|| location(self, step))?
    }
}
