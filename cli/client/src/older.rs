//! Improves the errors of older controllers about requests that they do not know.

use dunlin_model::{ErrorCode, Fault};
use dunlin_proto::is_unknown_call;

/// The message for the user.
const UNKNOWN: &str = "the controller has an older release, which does not support this request: upgrade it";

/// The error with a helpful message if it comes from an older release, and otherwise unchanged.
pub(crate) fn explained(fault: Fault, status: &tonic::Status) -> Fault {
    let unnamed = fault.code == ErrorCode::InvalidArgument && is_unnamed(&fault.message);
    if unnamed || is_unknown_call(status) { Fault::new(ErrorCode::Unsupported, UNKNOWN) } else { fault }
}

/// Is this the error about an unknown enum number, such as `kind: 15 is no Kind; allowed: one of Cluster Host`? This client sends only
/// numbers that it knows, so the controller is older.
fn is_unnamed(message: &str) -> bool {
    let (said, _) = message.split_once("; allowed: ").unwrap_or((message, ""));
    let problem = said.rsplit(": ").next().unwrap_or(said);
    let after = problem.trim_start_matches(|c: char| c.is_ascii_digit());
    let name = [" is no ", " is not a value of "].into_iter().find_map(|words| after.strip_prefix(words));
    after.len() < problem.len() && name.is_some_and(|name| name.starts_with(char::is_uppercase))
}

#[cfg(test)]
mod tests {
    use dunlin_proto::GrpcFault as _;

    use super::*;

    /// Unknown calls and enum numbers are reported as those of an older release. Mistakes of the user are not.
    #[test]
    fn older_releases_are_named() {
        let check = |status: tonic::Status, older: bool| {
            let said = Fault::from_status(&status);
            let expect = if older { Fault::new(ErrorCode::Unsupported, UNKNOWN) } else { said.clone() };
            assert_eq!(explained(said, &status), expect);
        };
        let refusal = |message: &str| Fault::new(ErrorCode::InvalidArgument, message).into_status();
        check(tonic::Status::unimplemented(""), true);
        check(refusal("kind: 15 is no Kind; allowed: one of Cluster Host"), true);
        check(refusal("spec.nics[0].model: 4 is not a value of NicModel; allowed: one of Virtio"), true);
        check(refusal("spec.cpus: 400 is not allowed; allowed: 1 to 288"), false);
        check(refusal("kind: \"Pole\" is not a kind; allowed: Vm or Pool"), false);
        check(Fault::new(ErrorCode::Unsupported, "the driver cannot do that").into_status(), false);
        check(tonic::Status::internal("broken"), false);
    }
}
