//! Sources. Their maps may name networks and pools that do not exist yet, since a cluster is planned before it is complete.

use dunlin_model::source::Source;

use crate::plain::Plain;
use crate::{Rejected, State};

impl Plain for Source {
    /// Enough for as many ESXi hosts without a vCenter as anybody runs.
    const COUNT_MAX: usize = 256;

    fn complete(&mut self, _: &State, stored: Option<&Self>) -> Result<(), Rejected> {
        Ok(self.spec.keep_password(stored.map(|stored| &stored.spec))?)
    }

    fn check(&self, _: &State) -> Result<(), Rejected> {
        Ok(self.spec.validate()?)
    }
}
