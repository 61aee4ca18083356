//! The agents as the leader reaches them, in memory only: their sessions, what their hosts report, and requests that they answer at once.
//!
//! Does not know who may ask for what. What agents ask of the leader is in [`crate::calls::agents`].

mod admission;
mod agent;
mod backpressure;
mod meters;
mod names_pace;
mod networks;
mod order_lane;
mod reports;
mod sessions;

pub use admission::{Admission, Turn};
pub use agent::{
    Agent, BackupFilesParts, ConsoleOrder, ConsolePart, ConsoleParts, DiskCopy, DiskOrder, DiskPart,
    DiskParts, Typed, UploadData, UploadPart, UploadParts, UploadState, not_connected,
};
pub use backpressure::Backpressure;
pub use meters::{Measurements, Meters};
pub use names_pace::{NamesPace, NamesTurn};
pub use networks::NetworkUpdates;
pub use order_lane::OrderLane;
pub use reports::HostReports;
pub use sessions::{PING_EVERY, SessionHandle, Sessions};
