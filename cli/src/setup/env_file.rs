//! Reads and changes the variable with a daemon's options in the text of an environment file of systemd. All else in it stays.

use std::ops::Range;

use dunlin_model::Invalid;

/// What systemd, or a shell that reads the file, would not take literally.
const SPECIAL: [char; 5] = ['"', '\'', '\\', '$', '`'];

/// The options in the variable. None: the text does not set it.
pub(super) fn get(text: &str, variable: &str) -> Option<Vec<String>> {
    let (_, value) = text[assignment(text, variable)?].split_once('=')?;
    Some(value.replace("\\\n", "").replace(['"', '\''], "").split_whitespace().map(str::to_owned).collect())
}

/// The text with these options in the variable. Those that it had stay as a comment.
pub(super) fn set(text: &str, variable: &str, options: &[String]) -> String {
    let line = format!("{variable}=\"{}\"", options.join(" "));
    match (assignment(text, variable), get(text, variable)) {
        (_, Some(before)) if before == options => text.to_owned(),
        (Some(at), Some(before)) => {
            format!("{}# Before: {}\n{line}{}", &text[..at.start], before.join(" "), &text[at.end..])
        }
        _ if text.is_empty() || text.ends_with('\n') => format!("{text}{line}\n"),
        _ => format!("{text}\n{line}\n"),
    }
}

/// Refuses options that would not arrive at the daemon as they were typed.
pub(super) fn validate(options: &[String]) -> Result<(), Invalid> {
    let is_unfit = |option: &&String| {
        option.is_empty()
            || option.contains(|c: char| c.is_whitespace() || c.is_control() || SPECIAL.contains(&c))
    };
    options.iter().find(is_unfit).map_or(Ok(()), |option| {
        let problem = format!("{option:?} cannot be written to the options file");
        Err(Invalid::new("AGENT_OPTIONS", problem, "options without white space, quotes, \\ and $"))
    })
}

/// Where the last assignment to the variable is. It goes on over line ends within quotes, and after a backslash.
fn assignment(text: &str, variable: &str) -> Option<Range<usize>> {
    let begins_line = |at: usize| text[..at].rsplit('\n').next().is_some_and(|head| head.trim().is_empty());
    let start = text.rmatch_indices(&format!("{variable}=")).map(|(at, _)| at).find(|at| begins_line(*at))?;
    let (mut quote, mut is_escaped) = (None, false);
    let length = text[start..].find(|c| {
        let ends = c == '\n' && quote.is_none() && !is_escaped;
        if matches!(c, '"' | '\'') && !is_escaped && quote.is_none_or(|open| open == c) {
            quote = quote.xor(Some(c));
        }
        is_escaped = c == '\\' && !is_escaped;
        ends
    });
    Some(start..length.map_or(text.len(), |length| start + length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_options_change() {
        let new = ["--id".to_owned(), "2".to_owned()];
        for old in ["X=\"--a b\"", " X='--a\n b'", "X=--a \\\nb", "X=1\nX=\"--a \\\n  b\""] {
            let text = format!("# X=\"it's\"\n{old}\nOTHER_X=1\n");
            assert_eq!(get(&text, "X").unwrap(), ["--a", "b"], "{old}");
            let changed = set(&text, "X", &new);
            assert!(changed.starts_with("# X=\"it's\"\n"), "{changed}");
            assert!(changed.ends_with("# Before: --a b\nX=\"--id 2\"\nOTHER_X=1\n"), "{changed}");
            assert_eq!(set(&changed, "X", &new), changed);
        }
        assert_eq!(set("Y=1", "X", &new), "Y=1\nX=\"--id 2\"\n");
        assert!(validate(&new).is_ok() && validate(&["a b".to_owned()]).is_err());
    }
}
