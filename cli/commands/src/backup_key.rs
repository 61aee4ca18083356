//! The keys that encrypt backups. A new one is generated here, so that the cluster never has to reveal one.

use std::path::Path;

use dunlin_model::backup_key::BackupKey;
use dunlin_model::{Invalid, Object, Secret};

use crate::args::Format;
use crate::failure::Failure;
use crate::output;

/// Reads the key in the file that this flag names.
pub fn read(file: &Path, flag: &str) -> Result<BackupKey, Failure> {
    let bytes = std::fs::read(file).map_err(Failure::io(format!("reading {}", file.display())))?;
    let key = crate::text::clean(bytes, &file.display().to_string())?.parse::<BackupKey>();
    Ok(key.map_err(|e| Invalid { field: flag.to_owned(), ..e })?)
}

pub(crate) fn generate() -> Result<BackupKey, Failure> {
    let mut key = BackupKey([0; 32]);
    getrandom::fill(&mut key.0).map_err(|e| Failure::Local(format!("generating a key: {e}")))?;
    Ok(key)
}

/// Prints the result of a command, whose object has the key that was generated.
pub(crate) fn done(format: Format, what: &str, object: &Object, key: &Secret) -> Result<(), Failure> {
    output::done(format, what, object)?;
    if matches!(format, Format::Table | Format::Wide) {
        output::line(&format!("backup key: {}", key.expose()))?;
    }
    output::remark(
        "Store the key outside the cluster now. It is not shown again, and a new cluster cannot restore these backups without it.",
    );
    Ok(())
}
