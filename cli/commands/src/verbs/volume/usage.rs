//! `volume usage`: shows the space that a volume takes.

use dunlin_model::Kind;

use crate::args::Format;
use crate::failure::Failure;
use crate::output;
use crate::output::table::{bytes, columns};
use crate::verbs::Session;
use crate::verbs::shared::disk_usage;

pub(super) async fn run(session: &Session, name: String) -> Result<(), Failure> {
    let usage = disk_usage::fetch(session, Kind::Volume, name).await?.pop();
    let usage = usage.ok_or_else(|| Failure::Local("only its target knows what a LUN takes".to_owned()))?;
    let space = usage.space.ok_or_else(|| Failure::Local(usage.problem.clone()))?;
    match session.format {
        Format::Json | Format::Yaml => output::value(session.format, &space),
        Format::Table | Format::Wide => {
            let size = space.size_bytes.map_or_else(|| "-".to_owned(), bytes);
            let row = vec![usage.name.to_string(), size, bytes(space.used_bytes)];
            output::line(columns(&["NAME", "SIZE", "USED"], std::iter::once(row)).trim_end())
        }
    }
}
