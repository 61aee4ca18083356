//! `user two-factor`: one's own second factor, and those of others.

use std::io::IsTerminal as _;

use clap::Subcommand;
use dunlin_model::{Kind, Object};
use dunlin_proto::v1;
use serde_json::json;

use crate::args::Format;
use crate::failure::Failure;
use crate::output;
use crate::verbs::access::prompted;
use crate::verbs::{Session, unless_older};

#[derive(Debug, Subcommand)]
pub enum TwoFactorVerb {
    /// Set up an authenticator app for your own user; asks for your password and a code, and prints recovery codes
    #[command(aliases = ["enroll", "enrol", "setup"])]
    Enable,
    /// Turn off your own two-factor login; asks for your password and a code
    Disable,
    /// Replace your recovery codes; asks for your password and a code
    RecoveryCodes,
    /// Remove the second factor of a user who has lost it; ends the user's sessions
    Reset {
        /// Name of the user
        name: String,
    },
    /// Require two-factor login of a user; `cluster set --require-two-factor on` requires it of everybody
    Require {
        /// Name of the user
        name: String,
        /// No longer require it
        #[arg(long)]
        off: bool,
    },
}

pub(super) async fn run(session: &Session, verb: TwoFactorVerb) -> Result<(), Failure> {
    let fleet = &session.fleet;
    match verb {
        TwoFactorVerb::Enable => print_codes(session.format, &enable(session).await?),
        TwoFactorVerb::Disable => {
            let proof = reauthentication()?;
            fleet
                .access(async |mut client| client.disable_two_factor(proof.clone()).await.map_err(older))
                .await?;
            output::line("two-factor login is off")
        }
        TwoFactorVerb::RecoveryCodes => {
            let proof = reauthentication()?;
            let codes = fleet
                .access(async |mut client| client.renew_recovery_codes(proof.clone()).await.map_err(older))
                .await?;
            print_codes(session.format, &codes)
        }
        TwoFactorVerb::Reset { name } => {
            let request = || v1::ResetTwoFactorRequest { user: name.clone() };
            fleet.access(async |mut client| client.reset_two_factor(request()).await.map_err(older)).await?;
            output::line(&format!("user {name} can log in without a code, and set up two-factor login again"))
        }
        TwoFactorVerb::Require { name, off } => {
            let edit = |object: &mut Object| {
                if let Object::User(user) = object {
                    user.spec.require_two_factor = !off;
                }
            };
            output::done(session.format, "changed", &fleet.update(Kind::User, &name, edit).await?)
        }
    }
}

fn older(status: tonic::Status) -> tonic::Status {
    unless_older(status, "manage two-factor login")
}

async fn enable(session: &Session) -> Result<v1::RecoveryCodes, Failure> {
    let (fleet, request) = (&session.fleet, v1::CreateTwoFactorKeyRequest {});
    let v1::TwoFactorKey { key, uri, qr_code } =
        fleet.access(async |mut client| client.create_two_factor_key(request).await.map_err(older)).await?;
    let is_interactive = std::io::stdin().is_terminal();
    if is_interactive {
        output::remark(&half_blocks(&qr_code));
    }
    output::remark(&format!("add this account to your authenticator app\nkey: {key}\nURI: {uri}"));
    loop {
        let v1::Reauthentication { password, code } = reauthentication()?;
        let may_retry = is_interactive && !code.is_empty();
        let request = v1::TwoFactorEnrolment { password, code, key: key.clone() };
        match fleet.access(async |mut client| client.enable_two_factor(request.clone()).await).await {
            // Starting over would mean scanning another key.
            Err(fault) if may_retry && (fault.is_about("code") || fault.is_about("password")) => {
                output::remark(&fault.message);
            }
            result => return Ok(result?),
        }
    }
}

fn reauthentication() -> Result<v1::Reauthentication, Failure> {
    let password = prompted("your password: ")?.expose().to_owned();
    Ok(v1::Reauthentication { password, code: prompted("two-factor code: ")?.expose().to_owned() })
}

fn print_codes(format: Format, recovery: &v1::RecoveryCodes) -> Result<(), Failure> {
    if matches!(format, Format::Json | Format::Yaml) {
        return output::value(format, &json!({"codes": recovery.codes}));
    }
    output::remark(
        "two-factor login is on. Keep these recovery codes safe: each replaces your app once, and they are not shown again",
    );
    output::line(&recovery.codes.join("\n"))
}

/// Draws a QR code with two rows in each line, so that it is square. The blocks are its light modules, since most terminals are dark.
fn half_blocks(qr_code: &str) -> String {
    let rows: Vec<_> = qr_code.lines().map(str::as_bytes).collect();
    let line = |pair: &[&[u8]]| {
        let light =
            |row: usize, x: usize| usize::from(pair.get(row).and_then(|row| row.get(x)) == Some(&b'.'));
        (0..pair[0].len())
            .map(|x| [' ', '\u{2580}', '\u{2584}', '\u{2588}'][light(0, x) + 2 * light(1, x)])
            .collect::<String>()
    };
    rows.chunks(2).map(line).collect::<Vec<_>>().join("\n")
}
