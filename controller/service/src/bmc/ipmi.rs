//! IPMI 2.0 over LAN, by the program `ipmitool`.

use std::process::Stdio;
use std::time::Duration;

use dunlin_model::Secret;
use dunlin_model::bmc::Bmc;
use tokio::process::Command;
use uuid::Uuid;

use super::{BmcError, Power, PowerRequest};

/// How long one call may take. The program sends each packet twice, a second apart, and a session takes several.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Ipmi {
    options: Vec<String>,
    password: Secret,
}

impl Ipmi {
    pub(super) fn new(bmc: &Bmc, host: &str, port: u16) -> Self {
        let port = port.to_string();
        // With -E the password is read from the environment, where other users cannot see it.
        let mut options =
            ["-I", "lanplus", "-N", "1", "-R", "2", "-E", "-H", host, "-p", &port, "-U", &bmc.user]
                .map(str::to_owned)
                .to_vec();
        options.extend(bmc.cipher_suite.into_iter().flat_map(|suite| ["-C".to_owned(), suite.to_string()]));
        Self { options, password: bmc.password.clone() }
    }

    /// The response to Get System GUID (IPMI 2.0, section 22.14), in the order of its bytes.
    pub(super) async fn machine_uuid(&self) -> Result<Uuid, BmcError> {
        let output = self.run(&["raw", "0x06", "0x37"]).await?;
        guid(&output).ok_or_else(|| BmcError::failed(format!("it has sent no GUID, but {:?}", output.trim())))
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
        let mut program = Command::new("ipmitool");
        program.args(&self.options).args(command).stdin(Stdio::null()).kill_on_drop(true);
        // It prefers this variable to IPMI_PASSWORD.
        program.env("IPMITOOL_PASSWORD", self.password.expose());
        let output = tokio::time::timeout(CALL_TIMEOUT, program.output()).await;
        let output = output
            .map_err(|_| BmcError::failed(format!("no response within {} s", CALL_TIMEOUT.as_secs())))?;
        let output = output.map_err(|e| {
            BmcError::failed(format!("cannot run ipmitool, which every controller needs for IPMI: {e}"))
        })?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(BmcError::failed(format!(
            "ipmitool: {}",
            stderr.lines().last().unwrap_or("failed without a message")
        )))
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

    #[test]
    fn a_guid_has_sixteen_bytes() {
        let whole = " 00 11 22 33 44 55 66 77 88 99 aa bb cc dd ee ff\n";
        assert_eq!(guid(whole), "00112233-4455-6677-8899-aabbccddeeff".parse().ok());
        assert_eq!([guid(&whole[3..]), guid("no"), guid("")], [None; 3]);
    }
}
