//! The power of hosts: the flags for a BMC, and the commands that use it.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use dunlin_client::idempotency_key;
use dunlin_model::bmc::{Bmc, IpmiPrivilege, PowerAction};
use dunlin_model::task::Act;
use dunlin_model::{Invalid, Kind, Object, Secret, Shared};

use crate::args::WaitArgs;
use crate::failure::Failure;
use crate::verbs::Session;
use crate::{output, text, wait};

/// How long a command waits for its task, s: for a slow BMC to answer and to switch, after a shutdown that has timed out.
const WAIT_S: u64 = 420;

#[derive(Debug, Subcommand)]
pub enum PowerVerb {
    /// Show the power state; this also tests the BMC
    Status { name: String },
    /// Power on a host
    On { name: String },
    /// Force off a host that has no VMs or is down
    Off(OffArgs),
    /// Shut down a host that has no VMs, as if its power button were pressed; it is forced off after five minutes
    Shutdown(OffArgs),
}

#[derive(Debug, Args)]
pub struct OffArgs {
    pub(super) name: String,
    /// Proceed even if the controllers would lose quorum
    #[arg(long)]
    pub(super) force: bool,
}

#[derive(Debug, Args)]
pub(super) struct BmcFlags {
    /// BMC address for power control: ipmi://HOST[:PORT], or https://HOST[:PORT][/PATH] for Redfish
    #[arg(long, value_name = "ADDRESS", requires = "bmc_user", requires = "bmc_password_file")]
    bmc: Option<String>,
    /// BMC user name
    #[arg(long, value_name = "USER", requires = "bmc")]
    bmc_user: Option<String>,
    /// File containing the user's password
    #[arg(long, value_name = "FILE", requires = "bmc")]
    bmc_password_file: Option<PathBuf>,
    /// Redfish: PEM file containing the BMC's certificate or its issuing CA [default: the controllers' system trust store]
    #[arg(long, value_name = "FILE", requires = "bmc")]
    bmc_ca: Option<PathBuf>,
    /// Redfish: skip certificate verification and allow http://; use only on an isolated network
    #[arg(long, requires = "bmc", conflicts_with = "bmc_ca")]
    bmc_insecure: bool,
    /// IPMI: cipher suite, such as 3 or 17 [default: the best one that the BMC offers]
    #[arg(long, value_name = "NUMBER", requires = "bmc")]
    bmc_cipher_suite: Option<u32>,
    /// IPMI: privilege level of the user [default: administrator]
    #[arg(long, value_name = "LEVEL", requires = "bmc", ignore_case = true)]
    bmc_privilege: Option<Privilege>,
    /// System UUID that the BMC must report [default: the one in the host's firmware]
    #[arg(long, value_name = "UUID", requires = "bmc")]
    bmc_machine_uuid: Option<uuid::Uuid>,
    /// Remove the BMC
    #[arg(long, conflicts_with = "bmc")]
    pub(super) no_bmc: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Privilege {
    Administrator,
    Operator,
}

impl BmcFlags {
    /// The BMC that the flags describe, if they do.
    pub(super) fn read(&self) -> Result<Option<Shared<Bmc>>, Failure> {
        let (Some(address), Some(user), Some(file)) = (&self.bmc, &self.bmc_user, &self.bmc_password_file)
        else {
            return Ok(None);
        };
        let bmc = Bmc {
            address: address.trim().to_owned(),
            user: user.clone(),
            password: Secret::new(read(file)?.trim_end_matches(['\r', '\n'])),
            ca: self.bmc_ca.as_deref().map(read).transpose()?.unwrap_or_default(),
            insecure: self.bmc_insecure,
            cipher_suite: self.bmc_cipher_suite,
            privilege: match self.bmc_privilege {
                Some(Privilege::Administrator) | None => IpmiPrivilege::Administrator,
                Some(Privilege::Operator) => IpmiPrivilege::Operator,
            },
            machine_uuid: self.bmc_machine_uuid,
        };
        Ok(Some(bmc.into()))
    }
}

pub(super) async fn power(session: &Session, verb: PowerVerb) -> Result<(), Failure> {
    let (name, action, force) = match verb {
        PowerVerb::Status { name } => (name, PowerAction::Status, false),
        PowerVerb::On { name } => (name, PowerAction::On, false),
        PowerVerb::Off(OffArgs { name, force }) => (name, PowerAction::Off, force),
        PowerVerb::Shutdown(OffArgs { name, force }) => (name, PowerAction::Shutdown, force),
    };
    run(session, &name, Act::Power { action, force }).await
}

/// Starts a task, waits for it, and prints its result. It always waits, because a request to a BMC is no result.
pub(super) async fn run(session: &Session, name: &str, act: Act) -> Result<(), Failure> {
    let what = act.as_str();
    let task = session.fleet.start_task(Kind::Host, name, act, &idempotency_key()).await?;
    let task = wait::until(
        &session.fleet,
        WaitArgs { wait: true, wait_s: WAIT_S, since: None },
        task,
        wait::task_done,
    )
    .await?;
    let result = if let Object::Task(task) = &task { task.status.message.as_str() } else { "" };
    output::done(session.format, &format!("({what}) done: {result}"), &task)
}

pub(crate) fn read(file: &Path) -> Result<String, Failure> {
    let origin = file.display().to_string();
    let unreadable = |error: std::io::Error| Invalid::new(&origin, error.to_string(), "a readable file");
    Ok(text::clean(std::fs::read(file).map_err(unreadable)?, &origin)?)
}
