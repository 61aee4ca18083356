//! Commands for running guests that go through the guest agent.

use std::io::IsTerminal as _;
use std::time::Instant;

use clap::Subcommand;
use dunlin_model::guest::{AgentCommand, GuestAnswer, GuestFacts, GuestQuestion, Program, Ran};
use dunlin_proto::v1;
use serde_json::Value;

use crate::args::{Format, whole};
use crate::failure::Failure;
use crate::output::terminal::sanitized;
use crate::output::{self, table};
use crate::verbs::Session;

#[derive(Debug, Subcommand)]
pub enum GuestVerb {
    /// Check whether the guest agent responds, and how quickly
    Ping { name: String },
    /// Show what the guest agent reports about the guest
    Info { name: String },
    /// List the guest's network interfaces and their addresses
    Addresses { name: String },
    /// Flush and freeze the guest's file systems for up to one minute
    Freeze { name: String },
    /// Thaw the guest's file systems
    Thaw { name: String },
    /// Pass any command to the guest agent and print its result
    Command {
        name: String,
        /// Command, such as guest-get-fsinfo; guest-info lists them
        command: String,
        /// Its arguments, as a JSON object
        #[arg(default_value = "{}", value_parser = str::parse::<Value>)]
        arguments: Value,
    },
    /// Run a program in the guest and return its output and exit status
    Exec {
        name: String,
        /// Seconds to wait for the program to exit, 1 to 300; it keeps running after that
        #[arg(long, default_value_t = 60, allow_negative_numbers = true, value_parser = whole::<u64>("1 to 300"))]
        timeout_s: u64,
        /// Program to run and its arguments; not interpreted by a shell
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "PROGRAM")]
        command: Vec<String>,
    },
}

pub async fn run(session: &Session, verb: GuestVerb) -> Result<(), Failure> {
    match verb {
        GuestVerb::Ping { name } => ping(session, &name).await,
        GuestVerb::Info { name } => output::value(session.format, &look(session, &name).await?),
        GuestVerb::Addresses { name } => addresses(session, &name).await,
        GuestVerb::Freeze { name } => match ask(session, &name, GuestQuestion::Freeze).await? {
            GuestAnswer::Frozen(count) => {
                let limit = dunlin_drivers::hypervisor::FREEZE_MAX.as_secs();
                output::line(&format!("{count} file systems of {name} are frozen, for {limit} s at most"))
            }
            other => Err(another(&other)),
        },
        GuestVerb::Thaw { name } => match ask(session, &name, GuestQuestion::Thaw).await? {
            GuestAnswer::Thawed(true) => output::line(&format!("the file systems of {name} are thawed")),
            GuestAnswer::Thawed(false) => {
                output::line(&format!("the file systems of {name} were not frozen"))
            }
            other => Err(another(&other)),
        },
        GuestVerb::Command { name, command, arguments } => {
            pass(session, &name, AgentCommand::new(&command, &arguments)?).await
        }
        GuestVerb::Exec { name, timeout_s, command } => {
            let mut words = command.into_iter();
            let path = words.next().unwrap_or_default();
            execute(session, &name, Program { path, arguments: words.collect(), timeout_s }).await
        }
    }
}

pub(super) async fn ask(
    session: &Session,
    name: &str,
    question: GuestQuestion,
) -> Result<GuestAnswer, Failure> {
    let asked = v1::AskGuestRequest { vm: name.to_owned(), question: Some(question.into()) };
    let answer = session.fleet.once(async |mut client| client.ask_guest(asked.clone()).await).await?;
    Ok(answer.try_into()?)
}

pub(super) fn another(answer: &GuestAnswer) -> Failure {
    Failure::Local(format!("unexpected response from the cluster: {answer:?}"))
}

async fn ping(session: &Session, name: &str) -> Result<(), Failure> {
    let asked = Instant::now();
    ask(session, name, GuestQuestion::Ping).await?;
    output::line(&format!("the guest agent of {name} answered after {} ms", asked.elapsed().as_millis()))
}

async fn look(session: &Session, name: &str) -> Result<GuestFacts, Failure> {
    match ask(session, name, GuestQuestion::Look).await? {
        GuestAnswer::Facts(facts) => Ok(facts),
        other => Err(another(&other)),
    }
}

async fn addresses(session: &Session, name: &str) -> Result<(), Failure> {
    let facts = look(session, name).await?;
    if let Format::Json | Format::Yaml = session.format {
        return output::value(session.format, &facts.interfaces);
    }
    let rows = facts.interfaces.iter().map(|interface| {
        let mac = interface.mac.map_or_else(|| "-".to_owned(), |mac| mac.to_string());
        let all: Vec<String> = interface.addresses.iter().map(ToString::to_string).collect();
        vec![interface.name.clone(), mac, all.join(" ")]
    });
    output::line(&table::columns(&["INTERFACE", "MAC", "ADDRESSES"], rows))
}

async fn pass(session: &Session, name: &str, command: AgentCommand) -> Result<(), Failure> {
    let answer = ask(session, name, GuestQuestion::Command(command)).await?;
    let GuestAnswer::Returned(json) = &answer else { return Err(another(&answer)) };
    output::value(session.format, &json.parse::<Value>().map_err(|_| another(&answer))?)
}

async fn execute(session: &Session, name: &str, program: Program) -> Result<(), Failure> {
    program.validate()?;
    let Ran { status, stdout, stderr, truncated } =
        match ask(session, name, GuestQuestion::Run(program)).await? {
            GuestAnswer::Ran(ran) => ran,
            other => return Err(another(&other)),
        };
    print(&mut std::io::stdout().lock(), &stdout, std::io::stdout().is_terminal())?;
    print(&mut std::io::stderr().lock(), &stderr, std::io::stderr().is_terminal())?;
    if truncated {
        output::remark("the output was too long: only its beginning is shown");
    }
    match status {
        0 => Ok(()),
        // An exit status has only 8 bits.
        other => Err(Failure::Ended(u8::try_from(other).unwrap_or(u8::MAX))),
    }
}

/// Writes the output of a guest: unchanged to a file or pipe, and without control characters to a terminal.
pub(super) fn print(to: &mut impl std::io::Write, said: &[u8], is_terminal: bool) -> Result<(), Failure> {
    let shown =
        if is_terminal { sanitized(&String::from_utf8_lossy(said)).into_bytes() } else { said.to_vec() };
    match to.write_all(&shown).and_then(|()| to.flush()) {
        Err(e) if e.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        other => other.map_err(Failure::io("writing the output of the guest")),
    }
}
