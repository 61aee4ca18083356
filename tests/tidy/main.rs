//! Checks the project's rules that no compiler checks: dependencies between crates, the purity of some crates, the length of files and
//! functions, meaningless names, forbidden text, and metrics in charts.
//!
//! ```text
//! cargo metadata --> layering ---------------------------\
//! git ls-files --> text of each file --> rules::text -----+--> findings `file:line: rule: what`
//!                  \--> metrics --------------------------+
//!                  \--> syn --> facts --> rules::* -------+
//!                                     \--> circles -------/
//! ```
//!
//! It reads the working tree, including new files. An exception from a rule is added to the table of that rule, with its reason, and not at
//! the place that breaks it. Every rule has a case in `cases` that it finds.

mod cases;
mod circles;
mod facts;
mod layering;
mod limits;
mod manual;
mod metrics;
mod rules;
mod tree;

use std::fmt;

/// One violation of a rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Finding {
    pub(crate) file: String,
    pub(crate) line: usize,
    pub(crate) rule: &'static str,
    pub(crate) what: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}: {}", self.file, self.line, self.rule, self.what)
    }
}

fn assert_none(mut findings: Vec<Finding>) {
    findings.sort();
    let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
    assert!(lines.is_empty(), "{} findings\n{}", lines.len(), lines.join("\n"));
}

/// Every source file follows the rules.
#[test]
fn sources_keep_the_rules() {
    assert_none(tree::files().iter().flat_map(|file| rules::check(&file.path, &file.text)).collect());
}

/// The metrics in dashboard and alerts exist.
#[test]
fn charts_name_metrics_that_exist() {
    assert_none(metrics::check(&tree::files()));
}

/// Crates depend only on what their layer allows, and take all versions from the root manifest.
#[test]
fn crates_keep_their_layer() {
    assert_none(layering::check_workspace(&tree::root()));
}

/// The modules of a crate have no circular dependencies.
#[test]
fn modules_depend_in_one_direction() {
    assert_none(circles::check(&tree::files(), circles::KNOWN));
}
