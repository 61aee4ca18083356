//! The tips below a refused command line.

use clap::error::{ContextKind, ContextValue, Error};
use dunlin_commands::output::terminal::one_line;

use crate::habits::{Translation, is_destructive};

/// A typo has at most one wrong letter in so many. clap alone takes `storage` for `restore`.
const LETTERS_PER_TYPO: usize = 4;

/// Keeps only spelling tips that are plausible, and none for destructive verbs.
pub(super) fn without_misleading(mut error: Error) -> Error {
    let verb = text(&error, ContextKind::InvalidSubcommand);
    if let Some(ContextValue::Strings(mut verbs)) = error.remove(ContextKind::SuggestedSubcommand) {
        verbs.retain(|known| is_typo(&verb, known) && !is_destructive(known));
        if !verbs.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(verbs));
        }
    }
    if let Some(option) = text(&error, ContextKind::InvalidArg).strip_prefix("--") {
        // This is the advice to pass the option as a value.
        error.remove(ContextKind::Suggested);
        if text(&error, ContextKind::SuggestedArg)
            .strip_prefix("--")
            .is_some_and(|known| !is_typo(option, known))
        {
            drop_option_tip(&mut error);
        }
    }
    error
}

/// Puts a translation in place of the other tips.
pub(super) fn suggest(mut error: Error, translation: &Translation) -> Error {
    // A misspelt verb would be suggested as the name of a VM.
    let verb = text(&error, ContextKind::InvalidSubcommand);
    if error.get(ContextKind::SuggestedSubcommand).is_some()
        && translation.words.iter().skip(2).any(|word| *word == verb)
    {
        return error;
    }
    error.remove(ContextKind::SuggestedSubcommand);
    drop_option_tip(&mut error);
    let words: Vec<_> = translation.words.iter().map(|word| quoted(word)).collect();
    let command = (!words.is_empty()).then(|| format!("use `dunlin {}`", words.join(" ")).into());
    let tips = command.into_iter().chain(translation.notes.iter().map(|note| (*note).into()));
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips.collect()));
    error
}

/// The usage goes too, because clap has put the suggested option into it.
fn drop_option_tip(error: &mut Error) {
    if error.remove(ContextKind::SuggestedArg).is_some() {
        error.remove(ContextKind::Usage);
    }
}

fn text(error: &Error, kind: ContextKind) -> String {
    error.get(kind).map(ToString::to_string).unwrap_or_default()
}

fn is_typo(typed: &str, known: &str) -> bool {
    known.starts_with(typed)
        || strsim::damerau_levenshtein(typed, known) <= (typed.len() / LETTERS_PER_TYPO).max(1)
}

/// The word as a shell takes it literally.
fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "-_=+.,:/@%".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", one_line(word).replace('\'', r"'\''")) }
}
