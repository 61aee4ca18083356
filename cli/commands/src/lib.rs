//! The commands of `dunlin`: nouns with their verbs, arguments and output.
//!
//! ```text
//!  verbs --> connect --> dunlin-client --> a controller
//!   +--> args, text, cloud_init, import: arguments and files of users
//!   +--> part, download: files that users get
//!   `--> output, wait, errors: messages for users
//!    `--> output, wait, errors: what they get to see
//! ```
//! Daemons are in another crate, so that a change to them does not recompile the commands. Only `main` reads environment variables.

#![allow(clippy::large_futures)] // A verb is one call, and then the process ends.

pub mod args;
pub mod backup_key;
pub mod cloud_init;
pub mod connect;
pub mod download;
pub mod errors;
pub mod failure;
pub mod output;
pub mod part;
pub mod public_web;
pub mod text;
pub mod trace;
pub mod verbs;
pub mod wait;
