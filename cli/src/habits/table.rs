//! Reads the tables of habits, which are the text files beside this one.
//!
//! ```text
//!   PATTERN = TARGET           the same thing: the target is run
//!   PATTERN ~ TARGET ! NOTE    something similar: the error suggests the target; the note is optional
//!   PATTERN ! NOTE             nothing similar
//! ```
//! A pattern has words, at most one option, and placeholders in capitals, in this order. `a|b` is either, and `*` any word.

pub(super) const NOUNS: Table = Table(include_str!("nouns.txt"));
pub(super) const VERBS: Table = Table(include_str!("verbs.txt"));
pub(super) const COMMANDS: Table = Table(include_str!("commands.txt"));
pub(super) const OPTIONS: Table = Table(include_str!("options.txt"));

#[derive(Clone, Copy)]
pub(super) struct Table(&'static str);

impl Table {
    pub(super) fn rows(self) -> impl Iterator<Item = Row> {
        self.0.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(Row::parse)
    }
}

#[derive(Debug, Default)]
pub(super) struct Row {
    pub(super) words: Vec<&'static str>,
    pub(super) option: Option<&'static str>,
    pub(super) placeholders: Vec<&'static str>,
    pub(super) is_exact: bool,
    pub(super) target: Vec<&'static str>,
    pub(super) note: Option<&'static str>,
}

impl Row {
    fn parse(line: &'static str) -> Self {
        let (line, note) = line.split_once(" ! ").map_or((line, None), |(line, note)| (line, Some(note)));
        let mut row = Self { note, ..Self::default() };
        let mut parts = line.split(' ');
        for part in parts.by_ref() {
            match part {
                "=" | "~" => {
                    row.is_exact = part == "=";
                    break;
                }
                _ if part.starts_with('-') => row.option = Some(part),
                _ if part.starts_with(char::is_uppercase) => row.placeholders.push(part),
                _ => row.words.push(part),
            }
        }
        Self { target: parts.collect(), ..row }
    }

    /// Whether the line begins with the words of the pattern.
    pub(super) fn begins(&self, line: &[impl AsRef<str>]) -> bool {
        let matches = |choices: &str, word: &str| {
            choices == "*" || choices.split('|').any(|one| one.eq_ignore_ascii_case(word))
        };
        line.len() >= self.words.len()
            && self.words.iter().zip(line).all(|(choices, word)| matches(choices, word.as_ref()))
    }

    /// Whether this is the option of the pattern, given with its dashes and without a value.
    pub(super) fn has_option(&self, typed: &str) -> bool {
        let name = typed.trim_start_matches('-').trim_end_matches(|c: char| c.is_ascii_digit());
        let mut choices = self.option.iter().flat_map(|choices| choices.split('|'));
        typed.starts_with('-') && choices.any(|one| one.trim_start_matches('-').eq_ignore_ascii_case(name))
    }

    /// The target with these values for the placeholders. Those without a value stay.
    pub(super) fn fill(&self, values: &[String]) -> Vec<String> {
        let fill_word = |word: &&str| {
            let runs = word.as_bytes().chunk_by(|a, b| a.is_ascii_uppercase() == b.is_ascii_uppercase());
            runs.map(String::from_utf8_lossy)
                .map(|run| {
                    let bound = self.placeholders.iter().zip(values).find(|(name, _)| **name == run);
                    bound.map_or(run, |(_, value)| value.into())
                })
                .collect()
        };
        self.target.iter().map(fill_word).collect()
    }
}
