//! Sorts the arguments of a command into positionals and options, and translates the options of other tools.

use std::iter::Peekable;
use std::slice::Iter;

use clap::{Arg, Command};

use super::table::{OPTIONS, Row};

/// A command, with the words that lead to it.
pub(super) struct Target<'a> {
    pub(super) program: &'a Command,
    pub(super) command: &'a Command,
    pub(super) path: Vec<String>,
}

impl<'a> Target<'a> {
    /// Follows the words for as long as they name commands.
    pub(super) fn of(program: &'a Command, words: &[impl AsRef<str>]) -> Self {
        let mut target = Self { program, command: program, path: Vec::new() };
        for word in words {
            let Some(inner) = target.command.find_subcommand(word.as_ref().to_lowercase()) else { break };
            target.command = inner;
            target.path.push(inner.get_name().to_owned());
        }
        target
    }

    /// Its own or a global option, with any number of dashes.
    pub(super) fn option(&self, typed: &str) -> Option<&'a Arg> {
        let name = typed.strip_prefix('-')?.trim_start_matches('-');
        self.command.get_arguments().chain(self.program.get_arguments()).find(|option| {
            let mut longs = option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default());
            let mut shorts =
                option.get_short().into_iter().chain(option.get_all_short_aliases().unwrap_or_default());
            longs.any(|long| long == name) || shorts.any(|short| name.chars().eq([short]))
        })
    }

    /// Whether a row of the table of options is for this command.
    pub(super) fn takes(&self, row: &Row) -> bool {
        row.begins(&self.path)
            && row.target.iter().all(|word| !word.starts_with('-') || self.option(word).is_some())
    }
}

#[derive(Debug, Default)]
pub(super) struct Arguments {
    pub(super) positionals: Vec<String>,
    pub(super) options: Vec<String>,
    /// Options that neither the command nor the table has.
    pub(super) unknown: Vec<String>,
    /// From `--` on.
    pub(super) trailing: Vec<String>,
    /// An option is from the table.
    pub(super) is_translated: bool,
    /// An option has only a rough equivalent.
    pub(super) is_rough: bool,
    pub(super) notes: Vec<&'static str>,
}

type Rest<'a> = Peekable<Iter<'a, String>>;

impl Arguments {
    pub(super) fn read(target: &Target<'_>, words: &[String]) -> Self {
        let (mut read, mut rest) = (Self::default(), words.iter().peekable());
        let program_at = target.command.get_positionals().position(Arg::is_trailing_var_arg_set);
        while let Some(word) = rest.next() {
            if word == "--" || !is_option(word) && program_at == Some(read.positionals.len()) {
                read.trailing = [word].into_iter().chain(rest.by_ref()).cloned().collect();
            } else if is_option(word) {
                read.option(target, word, &mut rest);
            } else {
                read.positionals.push(word.clone());
            }
        }
        read
    }

    fn option(&mut self, target: &Target<'_>, word: &str, rest: &mut Rest<'_>) {
        let (name, inline) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
        if let Some(option) = target.option(name) {
            // govc writes long options with one dash.
            let name =
                if name.len() > 2 { format!("--{}", name.trim_start_matches('-')) } else { name.to_owned() };
            if !option.get_action().takes_values() {
                self.switch(target, vec![name], inline, rest);
            } else if let Some(value) = inline {
                self.options.push(format!("{name}={value}"));
            } else {
                let is_value = |next: &&String| !option.is_require_equals_set() && !next.starts_with("--");
                self.options.extend([name].into_iter().chain(rest.next_if(is_value).cloned()));
            }
        } else if let Some(row) = OPTIONS.rows().find(|row| row.has_option(name) && target.takes(row)) {
            self.translate(target, &row, inline, rest);
        } else {
            self.unknown.push(word.to_owned());
            // Once the object is named, the next word is more likely a value than another object.
            let has_value = inline.is_none() && !self.positionals.is_empty();
            self.unknown.extend(rest.next_if(|next| has_value && !is_option(next)).cloned());
        }
    }

    fn translate(&mut self, target: &Target<'_>, row: &Row, inline: Option<&str>, rest: &mut Rest<'_>) {
        self.is_translated = true;
        self.is_rough |= !row.is_exact;
        self.notes.extend(row.note);
        if row.placeholders.is_empty() {
            return self.switch(target, row.fill(&[]), inline, rest);
        }
        let value = inline.map(str::to_owned).or_else(|| rest.next_if(|next| !is_option(next)).cloned());
        self.is_rough |= value.is_none();
        let mut words = row.fill(value.as_slice());
        match row.target[..] {
            ["VM"] => self.positionals.insert(0, words.remove(0)),
            ["NAME"] => self.positionals.extend(words),
            _ => self.options.extend(words),
        }
    }

    /// Adds an option that has no value here, but may have one elsewhere: `--onboot 1`, `-on=false`.
    fn switch(&mut self, target: &Target<'_>, on: Vec<String>, inline: Option<&str>, rest: &mut Rest<'_>) {
        match inline.or_else(|| rest.next_if(|next| ["0", "1"].contains(&next.as_str())).map(String::as_str))
        {
            None | Some("1" | "true") => self.options.extend(on),
            Some("0" | "false") => {
                let off = on
                    .first()
                    .map(|on| on.replacen("--", "--no-", 1))
                    .filter(|off| off.starts_with("--") && target.option(off).is_some());
                self.is_rough |= off.is_none();
                self.options.extend(off);
            }
            Some(_) => {
                self.is_rough = true;
                self.options.extend(on);
            }
        }
    }
}

pub(super) fn is_option(word: &str) -> bool {
    word.len() > 1 && word.starts_with('-')
}
