//! Everything that a controller can be asked, and what it keeps beside the replicated log for that.
//!
//! ```text
//!  faces --Call--> calls: objects, writes, guests, advice ...
//!                    |
//!                    +--> caller: who asks          login, trust: how callers prove who they are
//!                    +--> audit: what was done      blob: images
//!                    `--> hosts: agents' sessions   doctor: what is wrong
//! ```
//! Only `clock` reads the wall clock, and only `mint` draws randomness. The faces build on this crate: nothing here knows by which protocol
//! a request came.

pub mod audit;
pub mod backup;
pub mod blob;
pub mod bmc;
pub mod caller;
pub mod calls;
pub mod clock;
pub mod config;
pub mod correlation;
pub mod disk_reserve;
pub mod doctor;
pub mod fault;
pub mod hosts;
pub mod login;
pub mod metrics;
pub mod mint;
pub mod notify;
mod support;
pub mod trust;

#[cfg(test)]
mod testing;
