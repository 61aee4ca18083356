//! Conversion of the roles in identities, and of the causes for which one is refused.

use dunlin_model::Invalid;

use super::{Wire, refuse};
use crate::v1;

mod model {
    pub(super) use dunlin_model::Role as IdentityRole;
    pub(super) use dunlin_model::refusal::RefusalCause;
}

choices!([default] IdentityRole { Controller, Host, Admin });

choices!(RefusalCause {
    Expired,
    Revoked,
    OtherAuthority,
    ClockAhead,
    OldRelease,
    Copy,
    BeforeRestore,
    Restored,
    NewerState,
    NotInBackup
});
