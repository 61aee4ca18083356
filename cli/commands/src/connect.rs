//! Makes the connections of the command line. All requests of a command have the same correlation id, and the user is informed of delays.

use std::sync::Arc;
use std::time::Duration;

use dunlin_client::Fleet;
use dunlin_model::Fault;
use dunlin_pki::Keyring;

use crate::failure::Failure;
use crate::output;
use crate::trace::correlation;

/// Connects to these controllers.
pub fn connect(endpoints: &[String], keyring: Option<&Arc<Keyring>>) -> Result<Fleet, Failure> {
    Ok(of_this_command(Fleet::new(endpoints, keyring)?))
}

/// Adds the correlation id of this command, and the messages about delays and warnings.
pub fn of_this_command(fleet: Fleet) -> Fleet {
    fleet
        .with_correlation(correlation())
        .on_delay(remark)
        .on_warning(|text| output::remark(&format!("warning: {text}")))
}

fn remark(why: &Fault, left: Duration) {
    // One of several clusters gets a single line, once it has failed.
    if output::gathered::with(|gathered| gathered.delay = Some(why.to_string())).is_none() {
        output::remark(&format!("{why}; retrying for {} s", left.as_secs()));
    }
}
