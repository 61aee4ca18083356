//! Commands for the display, keyboard, memory and counters of a running guest, which need no guest agent.

use std::fs::File;
use std::io::{IsTerminal as _, Write as _};
use std::num::ParseIntError;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use dunlin_model::guest::{GuestAnswer, GuestQuestion, KeyPress, MemoryRange};

use super::guest::{another, ask, print};
use crate::args::whole;
use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;

#[derive(Debug, Subcommand)]
pub enum HardwareVerb {
    /// Save a screenshot of a VM's display as a PNG image
    Screenshot {
        name: String,
        /// PNG file to write; - for standard output
        file: PathBuf,
    },
    /// Press keys on a VM's keyboard
    SendKey {
        name: String,
        /// Keys or combinations to press one after another, such as ctrl-alt-f2 or enter
        #[arg(required = true)]
        keys: Vec<String>,
        /// Milliseconds to hold each, up to 10000
        #[arg(long, default_value_t = 100, allow_negative_numbers = true, value_parser = whole::<u32>("0 to 10000"))]
        hold_ms: u32,
    },
    /// Copy a part of a VM's memory to a file
    ReadMemory {
        name: String,
        /// Physical address, decimal or with 0x
        #[arg(value_parser = address)]
        address: u64,
        /// Number of bytes, up to 1048576
        #[arg(value_parser = whole::<u32>("0 to 1048576"))]
        bytes: u32,
        /// File to write; - for standard output
        file: PathBuf,
        /// Translate the address as the first vCPU does
        #[arg(long = "virtual")]
        is_virtual: bool,
    },
    /// Show the counters of each vCPU, disk and network card of a VM
    Counters { name: String },
}

fn address(text: &str) -> Result<u64, ParseIntError> {
    text.to_ascii_lowercase()
        .strip_prefix("0x")
        .map_or_else(|| text.parse(), |hex| u64::from_str_radix(hex, 16))
}

pub async fn run(session: &Session, verb: HardwareVerb) -> Result<(), Failure> {
    match verb {
        HardwareVerb::Screenshot { name, file } => {
            save(session, &name, GuestQuestion::Screenshot, &file).await
        }
        HardwareVerb::SendKey { name, keys, hold_ms } => {
            // A misspelt key must not leave a line half typed.
            let presses: Result<Vec<_>, _> = keys.iter().map(|keys| KeyPress::named(keys, hold_ms)).collect();
            for press in presses? {
                ask(session, &name, GuestQuestion::Press(press)).await?;
            }
            Ok(())
        }
        HardwareVerb::ReadMemory { name, address, bytes, file, is_virtual } => {
            let range = MemoryRange { address, bytes, is_virtual };
            range.validate()?;
            save(session, &name, GuestQuestion::ReadMemory(range), &file).await
        }
        HardwareVerb::Counters { name } => match ask(session, &name, GuestQuestion::Statistics).await? {
            GuestAnswer::Statistics(statistics) => output::value(session.format, &statistics),
            other => Err(another(&other)),
        },
    }
}

async fn save(session: &Session, name: &str, question: GuestQuestion, file: &Path) -> Result<(), Failure> {
    let (bytes, is_memory) = match ask(session, name, question).await? {
        GuestAnswer::Picture(png) => (png, false),
        GuestAnswer::Memory(bytes) => (bytes, true),
        other => return Err(another(&other)),
    };
    if file == Path::new("-") {
        return print(&mut std::io::stdout().lock(), &bytes, is_memory && std::io::stdout().is_terminal());
    }
    // Memory has the guest's secrets.
    let mode = if is_memory { 0o600 } else { 0o666 };
    let opened = File::options().write(true).create(true).truncate(true).mode(mode).open(file);
    opened
        .and_then(|mut opened| opened.write_all(&bytes))
        .map_err(Failure::io(format!("writing {}", file.display())))?;
    output::line(&format!("{}: {} bytes", file.display(), bytes.len()))
}
