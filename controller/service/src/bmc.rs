//! Speaks to the BMC of a host, by IPMI or Redfish. Nothing is switched before the BMC has proven to be that of the right machine.

mod ipmi;
mod redfish;

use dunlin_model::bmc::{Bmc, BmcAddress, BmcProblem, is_same_machine};
use dunlin_model::host::Host;
use thiserror::Error;
use uuid::Uuid;

use self::ipmi::Ipmi;
use self::redfish::Redfish;

/// Why a BMC is of no use at the moment.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{detail}")]
pub struct BmcError {
    pub problem: BmcProblem,
    pub detail: String,
}

impl BmcError {
    /// Longest detail, bytes. It has text from the BMC, and is stored.
    const DETAIL_MAX: usize = 400;

    pub fn new(problem: BmcProblem, detail: &str) -> Self {
        Self { problem, detail: dunlin_model::invalid::shortened(detail, Self::DETAIL_MAX).into_owned() }
    }

    pub fn failed(detail: impl AsRef<str>) -> Self {
        Self::new(BmcProblem::Failed, detail.as_ref())
    }
}

/// The power of a machine, as its BMC reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    On,
    Off,
    /// Neither for certain, as while it is being switched.
    Changing,
}

impl Power {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Off => "off",
            Self::Changing => "changing",
        }
    }
}

/// The power switch of one machine.
#[derive(Debug)]
pub struct PowerSwitch(Protocol);

/// What a BMC is to do with the power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerRequest {
    On,
    Off,
    /// Press the power button, so that the operating system shuts down.
    Shutdown,
}

#[derive(Debug)]
enum Protocol {
    Ipmi(Ipmi),
    Redfish(Redfish),
}

impl PowerSwitch {
    /// Connects to the BMC of a host, and checks that it reports that machine.
    pub async fn of(host: &Host) -> Result<Self, BmcError> {
        let bmc: &Bmc = host.spec.bmc.as_deref().ok_or_else(|| BmcError::failed("the host has no BMC"))?;
        let expected = bmc.machine_uuid.or(host.status.capabilities.machine_uuid);
        let (protocol, reported) = match bmc.address().map_err(|e| BmcError::failed(e.to_string()))? {
            BmcAddress::Ipmi { host, port } => {
                let ipmi = Ipmi::new(bmc, host, port);
                let uuid = ipmi.machine_uuid().await?;
                (Protocol::Ipmi(ipmi), uuid)
            }
            BmcAddress::Redfish { origin, system } => {
                let (redfish, uuid) = Redfish::find(bmc, origin, system, expected).await?;
                (Protocol::Redfish(redfish), uuid)
            }
        };
        refuse_other_machine(expected, reported)?;
        Ok(Self(protocol))
    }

    pub async fn read(&self) -> Result<Power, BmcError> {
        match &self.0 {
            Protocol::Ipmi(ipmi) => ipmi.read().await,
            Protocol::Redfish(redfish) => redfish.read().await,
        }
    }

    /// Asks for the power to be switched. That the request was accepted is no result: only [`Self::read`] shows one.
    pub async fn request(&self, request: PowerRequest) -> Result<(), BmcError> {
        match &self.0 {
            Protocol::Ipmi(ipmi) => ipmi.request(request).await,
            Protocol::Redfish(redfish) => redfish.request(request).await,
        }
    }
}

fn refuse_other_machine(expected: Option<Uuid>, reported: Uuid) -> Result<(), BmcError> {
    let detail = match expected {
        Some(expected) if is_same_machine(expected, reported) => return Ok(()),
        Some(expected) => format!("it reports the machine UUID {reported}, but the host is {expected}"),
        None => format!(
            "it reports the machine UUID {reported}, but the host's own UUID is unknown; if this is the right machine, set --bmc-machine-uuid"
        ),
    };
    Err(BmcError::new(BmcProblem::OtherMachine, &detail))
}
