//! Checks logins: passwords, how often a wrong one was tried, and tokens of an identity provider.
//!
//! Does not look up users, and does not know what they may do.

mod attempts;
mod code_flow;
mod id_token;
mod password;
mod provider;

pub use attempts::Attempts;
pub use code_flow::CodeFlow;
pub use id_token::Proof;
pub use password::Passwords;
pub use provider::Provider;
pub use provider::ProviderConfig;
