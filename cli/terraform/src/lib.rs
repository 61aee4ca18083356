//! The provider for OpenTofu and Terraform.
//!
//! ```text
//!  plugin      the process, its socket, and the calls of the protocol
//!  provider    reads, dry runs and writes in a cluster; journal, pending: what its processes tell each other
//!  plan, merge, objects, part, vm    pure: the planned state, drift, and the object that a configuration stands for
//!  catalog, schema, value      the types of resources, derived from the model, and their values
//! ```
//! A resource's state has what its configuration sets, spelled as it is there. Its private state has the *baseline*: the whole object as
//! the cluster last showed it. Drift is what has changed since the baseline, so defaults and normalised spellings are never drift.

#![allow(clippy::large_futures)] // Each call is a task of its own.

mod catalog;
mod install;
mod journal;
mod merge;
mod objects;
mod part;
mod pending;
mod plan;
mod plugin;
mod provider;
mod schema;
#[cfg(test)]
mod tests;
mod timeouts;
pub mod value;
mod vm;

pub use install::{PROGRAM, SOURCE, install};
pub use plugin::{serve, wire};
pub use provider::Environment;
