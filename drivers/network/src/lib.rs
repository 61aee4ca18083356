//! Managed networks on one host: links, firewall, DHCP, router advertisements and DNS.
//!
//! ```text
//!  the leader's table, attached NICs --> Desired --> Plan --> firewall (nft) --> links (ip, bridge) --> servers
//!                                           |                      ^----- changes by others (netlink)
//!                                           +--> a file, for an agent that restarts without controllers
//! ```
//! The kernel forwards and filters, so traffic does not depend on this process. Start with [`Networks`].

mod advert;
mod closed;
mod conntrack;
mod converge;
mod desired;
pub mod dhcp;
pub mod dhcp6;
pub mod dns;
mod error;
mod exposure;
mod firewall;
mod floating;
mod forwarding;
mod kernel;
mod links;
mod local_router;
mod names;
mod netlink;
mod networks;
mod packet;
mod plan;
mod probe;
mod readiness;
mod servers;
mod stored;
mod sysctl;
mod tool;
mod wireguard;

pub use closed::mounted_servers;
pub use converge::{Config, Mode};
pub use desired::{Attachment, Report};
pub use error::Error;
pub use local_router::LocalRouter;
pub use networks::Networks;
