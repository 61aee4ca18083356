//! Makes valid names for VMs and images from other texts.

use dunlin_model::Name;
use dunlin_model::meta::NAME_MAX;

/// The most similar valid name. None if no character of the text is allowed in names.
#[must_use]
pub fn similar(text: &str) -> Option<Name> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let words: Vec<&str> = text.split(|c: char| !fits(c)).filter(|word| !word.is_empty()).collect();
    let name = words.join("-");
    let name = name.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
    name.get(..name.len().min(NAME_MAX))?.parse().ok()
}
