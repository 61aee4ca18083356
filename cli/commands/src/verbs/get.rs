//! `get`: shows one or all objects of any kind.

use clap::Args;
use dunlin_model::{Kind, Revision, document};

use super::Session;
use super::shared::listing;
use crate::args::{Format, ListArgs};
use crate::failure::Failure;
use crate::output;

#[derive(Debug, Args)]
pub struct GetArgs {
    #[arg(value_parser = kind, help = format!("Kind of object, singular or plural: {}", kinds()))]
    kind: Kind,
    /// Name of one object [default: all objects]
    name: Option<String>,
    #[command(flatten)]
    list: ListArgs,
}

pub async fn run(session: &Session, args: GetArgs) -> Result<(), Failure> {
    let Some(name) = args.name else { return listing::run(session, args.kind, &args.list).await };
    let object = session.fleet.get(args.kind, &name).await?;
    match session.format {
        Format::Json | Format::Yaml => output::object(session.format, &object),
        Format::Table | Format::Wide => {
            let mut around = listing::surroundings(session, args.kind).await?;
            around.shows_labels = args.list.show_labels;
            listing::print(session, Revision(0), &[object], &around)
        }
    }
}

fn kinds() -> String {
    Kind::list(|_| true).to_lowercase()
}

fn kind(text: &str) -> Result<Kind, String> {
    let singular = |ending| text.strip_suffix(ending)?.replace('-', "").parse().ok();
    ["", "s", "es"].into_iter().find_map(singular).ok_or_else(|| {
        let known = Kind::ALL.map(|kind| kind.to_string().to_lowercase());
        let unknown = document::unknown("", format!("{text:?} is not a kind"), text, &known);
        unknown.to_string().trim_start_matches(": ").to_owned()
    })
}
