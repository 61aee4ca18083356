//! Checks that dashboard and alerts use only existing metrics. These are listed in docs/monitoring.md, and each crate with metrics compares
//! its own list with that page.

use std::collections::BTreeSet;

use crate::Finding;
use crate::rules::Subject;
use crate::tree::File;

pub(crate) const METRIC: &str = "unknown-metric";

const PAGE: &str = "docs/monitoring.md";

/// Files that use metrics.
const ASKING: &[&str] = &["charts/grafana", "charts/prometheus", "tests/package/alerts.yaml"];

/// Prefixes of our metrics.
const PREFIXES: &[&str] = &["dunlin_", "process_"];

/// Suffixes of the series of a histogram.
const SERIES: &[&str] = &["_bucket", "_count", "_sum"];

pub(crate) fn check(files: &[File]) -> Vec<Finding> {
    let listed: BTreeSet<String> = files.iter().filter(|file| file.path == PAGE).flat_map(listed).collect();
    let mut findings = Vec::new();
    for file in files {
        let subject = Subject { path: &file.path, text: &file.text };
        if !ASKING.iter().any(|place| subject.is_in(place)) {
            continue;
        }
        for (at, line) in file.text.lines().enumerate() {
            for name in names(line).filter(|name| !listed.contains(*name)) {
                findings.push(subject.finding(at + 1, METRIC, format!("{PAGE} has no {name}")));
            }
        }
    }
    findings
}

/// The series of all metrics in the tables of the page. The kind comes after the name.
fn listed(page: &File) -> Vec<String> {
    let mut series = Vec::new();
    for line in page.text.lines() {
        let row = line.strip_prefix("| `").and_then(|rest| rest.split_once("` | "));
        match row {
            Some((name, rest)) if rest.starts_with("histogram ") => {
                series.extend(SERIES.iter().map(|end| format!("{name}{end}")));
            }
            Some((name, rest)) if rest.starts_with("counter ") || rest.starts_with("gauge ") => {
                series.push(name.to_owned());
            }
            _ => {}
        }
    }
    series
}

fn names(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    words.filter(|word| PREFIXES.iter().any(|prefix| word.starts_with(prefix)))
}
