//! Events that a daemon sends: their numbers and contents.

use super::types::{Domain, JobParams, records};
use super::xdr::{self, XdrError};

/// Numbers of the events in the life of a domain.
pub mod lifecycle {
    /// It was defined, or its definition has changed.
    pub const DEFINED: i32 = 0;
    /// Its definition was removed.
    pub const UNDEFINED: i32 = 1;
    /// It was started.
    pub const STARTED: i32 = 2;
    /// Its vCPUs were stopped.
    pub const SUSPENDED: i32 = 3;
    /// Its vCPUs run again.
    pub const RESUMED: i32 = 4;
    /// It is no longer active.
    pub const STOPPED: i32 = 5;
    /// Detail of `STOPPED`: the guest has shut down.
    pub const STOPPED_SHUTDOWN: i32 = 0;
    /// Detail of `STOPPED`: the domain has failed. Neither the guest nor a user has ended it.
    pub const STOPPED_FAILED: i32 = 5;
}

macro_rules! events {
    ($($(#[$doc:meta])* $number:literal for $registered:literal $name:ident { $($field:ident: $kind:ty),* };)*) => {
        $(
            records! { $(#[$doc])* $name { $($field: $kind),* } }
        )*

        /// An event that this client knows.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Event {
            $($(#[$doc])* $name($name),)*
        }

        impl Event {
            /// Decodes the event with this number. `None` if this client does not know it.
            ///
            /// # Errors
            /// The bytes are no such event.
            pub fn decode(number: i32, bytes: &[u8]) -> Result<Option<Self>, XdrError> {
                match number {
                    $($number => xdr::decode(bytes).map(|event| Some(Self::$name(event))),)*
                    _ => Ok(None),
                }
            }

            /// The domain that the event is about.
            #[must_use]
            pub fn domain(&self) -> &Domain {
                match self { $(Self::$name(event) => &event.domain,)* }
            }
        }

        /// The number of each message, and the number by which a client registers for it.
        pub const EVENTS: &[(i32, i32)] = &[$(($number, $registered)),*];

        #[cfg(test)]
        pub(crate) fn round_trips(dice: &mut super::tests::Dice) -> Vec<(i32, Vec<u8>)> {
            vec![$(($number, super::tests::round_trip::<$name>(dice))),*]
        }
    };
}

events! {
    /// A domain was started, stopped, and so on; see [`lifecycle`].
    318 for 0 Lifecycle { callback: i32, domain: Domain, event: i32, detail: i32 };
    /// The machine of a domain was restarted.
    319 for 1 Reboot { callback: i32, domain: Domain };
    /// A migration begins another pass over memory.
    359 for 20 MigrationIteration { callback: i32, domain: Domain, iteration: i32 };
    /// A job has ended.
    363 for 21 JobCompleted { callback: i32, domain: Domain, params: JobParams };
}
