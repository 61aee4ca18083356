//! The generated protobuf types, and their conversions to and from the model.
//!
//! Owns the `.proto` files. Connections and retries are not handled here. Only this crate and the API edges use generated types; all other
//! code uses `dunlin_model`.

mod convert;
mod digest;
mod fault;
mod network_update;
mod rpcs;
#[cfg(test)]
mod strategy;
#[cfg(test)]
mod tests;

pub use convert::{Wire, read};
pub use digest::assignments_digest;
pub use fault::{CODE_KEY, GrpcFault, OrFault, is_unknown_call};
pub use rpcs::{Answered, Refused, Sent, send};

/// Metadata key for the feature level that a client can read. Objects are translated to that level before they are sent.
pub const LEVEL_KEY: &str = "dunlin-level";

/// Metadata key and HTTP header of a response, for a consequence of a write that its caller may not expect.
pub const WARNING_KEY: &str = "dunlin-warning";

/// Metadata key and HTTP header for the last restore of a cluster. A restored cluster that has most of its hosts sends it, and a client sends
/// it back from then on, so that controllers from before the restore refuse that client.
pub const RESTORED_KEY: &str = "dunlin-restored";

/// The `.proto` files as an encoded `FileDescriptorSet`, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The generated types of `dunlin/v1/*.proto`.
#[allow(clippy::all, clippy::pedantic, missing_debug_implementations, unreachable_pub)]
pub mod v1 {
    tonic::include_proto!("dunlin.v1");

    pub use crate::network_update::NetworkUpdate;
}
