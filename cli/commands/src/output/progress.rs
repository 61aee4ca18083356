//! Shows progress on standard error: as a bar in a terminal, and otherwise as a line for each change.

use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::terminal::one_line;

/// How often the spinner of a bar moves.
const TICK: Duration = Duration::from_millis(120);

/// The progress of an operation.
#[derive(Debug)]
pub struct Progress {
    bar: Option<ProgressBar>,
    last: String,
}

impl Progress {
    /// Shows the progress of `title`.
    pub fn new(title: &str) -> Self {
        if !std::io::stderr().is_terminal() {
            return Self { bar: None, last: String::new() };
        }
        let bar = ProgressBar::new(100);
        let style =
            ProgressStyle::with_template("{spinner} {prefix} [{bar:30}] {percent:>3} % {msg} {elapsed}");
        bar.set_style(style.expect("the template is constant").progress_chars("=> "));
        bar.set_prefix(one_line(title));
        bar.enable_steady_tick(TICK);
        Self { bar: Some(bar), last: String::new() }
    }

    /// Sets the progress and what is happening.
    pub fn at(&mut self, percent: u64, doing: &str) {
        let doing = one_line(doing);
        match &self.bar {
            Some(bar) => {
                bar.set_position(percent.min(100));
                bar.set_message(doing.clone());
            }
            None if self.last != doing => super::remark(&doing),
            None => {}
        }
        self.last = doing;
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
