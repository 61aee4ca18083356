//! IPMI 2.0 over LAN, by the program `ipmitool`.

use std::time::Duration;

use dunlin_model::Secret;
use dunlin_model::bmc::{Bmc, IpmiPrivilege};
use dunlin_program::{Cause, Deadline};
use uuid::Uuid;

use super::{BmcError, Power, PowerRequest};

/// How long one call may take. The program sends each packet twice, a second apart, and a session takes several.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The last line of the program after any login that has failed.
const NO_SESSION: &str = "Unable to establish IPMI v2";
/// How lines begin that the program also writes when all goes well.
const ROUTINE_LINES: [&str; 4] = [
    "Loading IANA",
    "IANA PEN registry",
    "Using best available cipher",
    "Unable to Get Channel Cipher Suites",
];
/// Parts of the program's messages, in lower case, and what they mean to users.
const HINTS: [(&str, &str); 7] = [
    ("hmac is invalid", "the password is wrong"),
    ("unauthorized name", "the user is unknown"),
    ("get auth capabilities error", "the BMC does not respond; is IPMI over LAN enabled?"),
    ("cipher suite", "try another --bmc-cipher-suite, such as 3 or 17"),
    (" algorithm", "try another --bmc-cipher-suite, such as 3 or 17"),
    ("level to administrator", "an operator's account needs --bmc-privilege operator"),
    (" role", "an operator's account needs --bmc-privilege operator"),
];

#[derive(Debug)]
pub(super) struct Ipmi {
    options: Vec<String>,
    password: Secret,
}

impl Ipmi {
    pub(super) fn new(bmc: &Bmc, host: &str, port: u16) -> Self {
        let port = port.to_string();
        // With -E the password is read from the environment, where other users cannot see it. Only with -v is it said why a login fails.
        let mut options =
            ["-I", "lanplus", "-N", "1", "-R", "2", "-E", "-v", "-H", host, "-p", &port, "-U", &bmc.user]
                .map(str::to_owned)
                .to_vec();
        options.extend(bmc.cipher_suite.into_iter().flat_map(|suite| ["-C".to_owned(), suite.to_string()]));
        if bmc.privilege == IpmiPrivilege::Operator {
            options.extend(["-L", "OPERATOR"].map(str::to_owned));
        }
        Self { options, password: bmc.password.clone() }
    }

    /// The response to Get System GUID (IPMI 2.0, section 22.14), in the order of its bytes.
    pub(super) async fn machine_uuid(&self) -> Result<Uuid, BmcError> {
        let output = self.run(&["raw", "0x06", "0x37"]).await?;
        guid(&output)
            .ok_or_else(|| BmcError::failed(format!("expected a GUID, but it sent {:?}", output.trim())))
    }

    pub(super) async fn read(&self) -> Result<Power, BmcError> {
        match self.run(&["chassis", "power", "status"]).await?.trim() {
            "Chassis Power is on" => Ok(Power::On),
            "Chassis Power is off" => Ok(Power::Off),
            other => Err(BmcError::failed(format!("it reports the power as {other:?}"))),
        }
    }

    pub(super) async fn request(&self, request: PowerRequest) -> Result<(), BmcError> {
        let word = match request {
            PowerRequest::On => "on",
            PowerRequest::Off => "off",
            PowerRequest::Shutdown => "soft",
        };
        self.run(&["chassis", "power", word]).await.map(drop)
    }

    async fn run(&self, command: &[&str]) -> Result<String, BmcError> {
        let mut program = dunlin_program::command("ipmitool");
        // It prefers this variable to IPMI_PASSWORD.
        program.args(&self.options).args(command).env("IPMITOOL_PASSWORD", self.password.expose());
        let ran = dunlin_program::run(&mut program, Deadline::After(CALL_TIMEOUT)).await;
        ran.map(|output| String::from_utf8_lossy(&output).into_owned()).map_err(|error| {
            BmcError::failed(match &error.cause {
                Cause::Failed { stderr, .. } => format!("ipmitool: {}", reason(stderr)),
                Cause::TimedOut(limit) => format!("no response within {} s", limit.as_secs()),
                Cause::Missing | Cause::Io(_) => {
                    format!("cannot run ipmitool, which every controller needs for IPMI: {error}")
                }
            })
        })
    }
}

/// Why the program has failed. That is its last line, except after a failed login: then it is in those before.
fn reason(stderr: &str) -> String {
    let is_news =
        |line: &&str| !line.is_empty() && !ROUTINE_LINES.iter().any(|routine| line.starts_with(routine));
    let lines: Vec<&str> = stderr.lines().map(|line| line.trim_matches([' ', '>'])).filter(is_news).collect();
    let reason = match lines.as_slice() {
        [] => "failed without a message".to_owned(),
        [before @ .., last] if last.contains(NO_SESSION) && !before.is_empty() => before.join("; "),
        [.., last] => (*last).to_owned(),
    };
    let lower_case = reason.to_ascii_lowercase();
    match HINTS.iter().find(|(part, _)| lower_case.contains(part)) {
        Some((_, hint)) => format!("{reason} ({hint})"),
        None => reason,
    }
}

fn guid(output: &str) -> Option<Uuid> {
    let bytes: Option<Vec<u8>> =
        output.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).ok()).collect();
    Uuid::from_slice(&bytes?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// OpenIPMI's simulator lets an operator log in with any level, so no test with it shows this.
    #[test]
    fn an_operator_does_not_ask_for_the_level_of_an_administrator() {
        for (privilege, expected) in [("administrator", false), ("operator", true)] {
            let bmc = serde_json::json!({"address": "ipmi://b", "user": "u", "password": "p", "privilege": privilege});
            let ipmi = Ipmi::new(&serde_json::from_value(bmc).unwrap(), "b", 623);
            assert_eq!(ipmi.options.join(" ").contains("-L OPERATOR"), expected);
        }
    }

    #[test]
    fn a_failure_is_reported_with_its_cause() {
        let no_session = "Error: Unable to establish IPMI v2 / RMCP+ session";
        for (stderr, expected) in [
            (
                format!("Loading IANA PEN Registry...\n> RAKP 2 HMAC is invalid\n{no_session}\n"),
                "RAKP 2 HMAC is invalid (the password is wrong)",
            ),
            (
                format!(
                    "Error in open session response message : no matching cipher suite\n\n{no_session}\n"
                ),
                "Error in open session response message : no matching cipher suite \
                 (try another --bmc-cipher-suite, such as 3 or 17)",
            ),
            (format!("{no_session}\n"), no_session),
            (
                "Discovered IPMB address 0x0\nUnable to get Chassis Power Status\n".to_owned(),
                "Unable to get Chassis Power Status",
            ),
        ] {
            assert_eq!(reason(&stderr), expected);
        }
    }

    #[test]
    fn a_guid_has_sixteen_bytes() {
        let whole = " 00 11 22 33 44 55 66 77 88 99 aa bb cc dd ee ff\n";
        assert_eq!(guid(whole), "00112233-4455-6677-8899-aabbccddeeff".parse().ok());
        assert_eq!([guid(&whole[3..]), guid("no"), guid("")], [None; 3]);
    }
}
