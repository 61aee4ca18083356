//! Guests that still run after another cluster has taken their LUN. That cluster may have run their VMs, or given their extents to other
//! disks, so they must never reach the LUN again, even if their own cluster takes it back.

use std::io;

use dunlin_model::desired::PoolOrder;
use dunlin_model::{ClusterId, PoolId};

use super::group::Group;
use super::layout::Layout;
use super::program::run;

/// The tag of a group that was taken back from another cluster. Its value is the pool.
pub(super) const RETAKEN: &str = "retaken";

/// Has another cluster the LUN of a pool that this one has had?
pub(super) fn is_taken(layout: &Layout, order: &PoolOrder) -> bool {
    (order.prepared_by.is_some() || order.readopt)
        && layout.tags.get::<ClusterId>("cluster").is_some_and(|cluster| cluster != order.cluster)
}

/// Was it taken back? A host that has not joined since may have missed all that.
pub(super) fn is_retaken(layout: &Layout, order: &PoolOrder) -> bool {
    layout.tags.get::<PoolId>(RETAKEN) == Some(order.uid)
}

/// Makes all further I/O of this host's guests fail. The error asks for their end.
pub(super) fn cut_off(group: &Group, order: &PoolOrder) -> io::Result<()> {
    let devices = group.open_disks()?;
    for device in &devices {
        // The device gets a table that fails every request, and goes once it is closed (dmsetup(8)).
        run("dmsetup", &["wipe_table", "--force", "--nolockfs", device])?;
        run("dmsetup", &["remove", "--deferred", device])?;
    }
    if devices.is_empty() {
        return Ok(());
    }
    // `pool adopt --wait` ignores the problems from before it.
    let what = if order.readopt {
        "guests from before it was taken over still run"
    } else {
        "another pool has taken it over under running guests"
    };
    Err(io::Error::other(format!(
        "{what}, and their disks may have changed; power those off with `dunlin vm destroy`"
    )))
}
