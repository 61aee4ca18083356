//! The command `doctor`: finds problems, with advice. The checks are made by the controllers.

use clap::Args;
use dunlin_model::numbers::plural;
use dunlin_pki::Clock;
use dunlin_proto::v1;
use dunlin_proto::v1::finding::Grade;
use serde_json::json;

use super::{Session, controller};
use crate::args::Format;
use crate::failure::Failure;
use crate::output::{self, terminal::one_line};

#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Fail on warnings too, not only on errors
    #[arg(long)]
    strict: bool,
    /// Have the warning with this ID count as fine; `-o wide` shows the IDs
    #[arg(long, value_name = "ID", conflicts_with = "strict")]
    acknowledge: Option<String>,
    /// Report that warning again
    #[arg(long, requires = "acknowledge")]
    undo: bool,
}

fn word(grade: Grade) -> &'static str {
    match grade {
        Grade::Error => "error",
        Grade::Warning => "warning",
        Grade::Fine | Grade::Unspecified => "fine",
    }
}

pub async fn run(session: &Session, args: &DoctorArgs) -> Result<(), Failure> {
    if let Some(id) = &args.acknowledge {
        let request = v1::AcknowledgeRequest { id: id.trim().to_ascii_lowercase(), undo: args.undo };
        let call = async |mut client: controller::Client| client.acknowledge(request.clone()).await;
        return controller::follow(session.fleet.operate(call).await?).await;
    }
    let call = async |mut client: v1::operator_client::OperatorClient<dunlin_client::AuthorizedChannel>| {
        client.diagnose(v1::DiagnoseRequest { now_ms: Clock::system().now().0 }).await
    };
    let findings = session.fleet.operate(call).await?.findings;
    report(session.format, &findings, args.strict)
}

/// Reports one of several clusters that could not be checked.
pub fn report_unchecked(format: Format, why: &Failure) -> Result<(), Failure> {
    let finding = v1::Finding {
        grade: Grade::Error.into(),
        check: "connection".to_owned(),
        about: "cluster".to_owned(),
        found: why.to_string(),
        advice: "check its controllers, the network to them, and your login".to_owned(),
        ..v1::Finding::default()
    };
    report(format, &[finding], false)
}

fn print(format: Format, findings: &[v1::Finding]) -> Result<(), Failure> {
    match format {
        Format::Json | Format::Yaml => {
            let each = |one: &v1::Finding| json!({"grade": word(one.grade()), "check": one.check, "about": one.about, "found": one.found, "advice": one.advice, "id": one.id});
            let all: Vec<_> = findings.iter().map(each).collect();
            output::value(format, &json!({ "findings": all }))?;
        }
        Format::Table | Format::Wide if output::gathered::is_on() => {
            let head = ["GRADE", "CHECK", "ABOUT", "FOUND", "ADVICE", "ID"];
            let head = &head[..head.len() - usize::from(format != Format::Wide)];
            let row = |one: &v1::Finding| {
                let cells = [word(one.grade()), &one.check, &one.about, &one.found, &one.advice, &one.id];
                cells.map(|cell| if cell.is_empty() { "-" } else { cell }.to_owned())[..head.len()].to_vec()
            };
            output::line(&output::table::columns(head, findings.iter().map(row)))?;
        }
        Format::Table | Format::Wide => {
            for one in findings {
                let has_id = format == Format::Wide && !one.id.is_empty();
                let id = if has_id { format!(" [{}]", one.id) } else { String::new() };
                output::line(&format!(
                    "{:8} {:12} {}: {}{id}",
                    word(one.grade()),
                    one.check,
                    one.about,
                    one_line(&one.found)
                ))?;
                if !one.advice.is_empty() {
                    output::line(&format!("{:21} -> {}", "", one.advice))?;
                }
            }
        }
    }
    Ok(())
}

fn report(format: Format, findings: &[v1::Finding], is_strict: bool) -> Result<(), Failure> {
    print(format, findings)?;
    let count = |grade: Grade| findings.iter().filter(|one| one.grade() == grade).count();
    let (errors, warnings) = (count(Grade::Error), count(Grade::Warning));
    if errors > 0 || is_strict && warnings > 0 {
        let (errors, warnings) = (plural(errors, "error"), plural(warnings, "warning"));
        return Err(Failure::Sick(format!("the doctor found {errors} and {warnings}")));
    }
    Ok(())
}
