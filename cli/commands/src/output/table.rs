//! Formats objects as tables. The columns of a kind are defined beside its commands.

use comfy_table::{ContentArrangement, Table, presets};
use dunlin_model::{Object, Timestamp};

use super::terminal::one_line;
use super::{Surroundings, gathered};

/// Column headings: those of every table, and those only for the wide format.
pub type Heads = (&'static [&'static str], &'static [&'static str]);
/// The cells of a row, in the same two groups.
pub type Cells = (Vec<String>, Vec<String>);

/// The columns of a kind of objects.
pub trait Columns {
    /// The column headings.
    fn heads(&self) -> Heads;
    /// The cells of a row, in the order of the headings.
    fn cells(&self, around: &Surroundings) -> Cells;
}

/// A table of `items`, which are of the same kind. `of` returns the columns of an object. The text `none` if there are no items.
pub fn render(
    items: &[Object],
    of: fn(&Object) -> &dyn Columns,
    wide: bool,
    around: &Surroundings,
) -> String {
    let Some(first) = items.first() else { return "none".to_owned() };
    let around = around.among(items);
    let rows = items.iter().map(|item| row(item, of(item), wide, &around));
    let (narrow, more) = of(first).heads();
    let mut head: Vec<&str> = narrow.iter().chain(if wide { more } else { &[] }).copied().collect();
    head.extend(around.shows_labels.then_some("LABELS"));
    head.extend(around.shows_project.then_some("PROJECT"));
    columns(&head, rows).trim_end().to_owned()
}

/// The cells of one row, each on one line.
pub fn row(object: &Object, columns: &dyn Columns, wide: bool, around: &Surroundings) -> Vec<String> {
    let (mut cells, more) = columns.cells(around);
    if wide {
        cells.extend(more);
    }
    if around.shows_labels {
        let labels: Vec<String> =
            object.labels().iter().map(|(key, value)| format!("{key}={value}")).collect();
        cells.push(if labels.is_empty() { "-".to_owned() } else { labels.join(",") });
    }
    if around.shows_project {
        cells.push(object.project().map_or_else(|| "-".to_owned(), ToString::to_string));
    }
    cells.iter().map(|cell| one_line(cell)).collect()
}

/// A table with two spaces between the columns. Empty if it is [gathered] with those of other clusters.
pub fn columns(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    if gathered::is_on() {
        let rows = rows.into_iter().collect();
        gathered::with(|gathered| gathered.add_table(head, rows));
        return String::new();
    }
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(head);
    for row in rows {
        table.add_row(row.iter().map(|cell| one_line(cell)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.to_string().lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

/// Pain before and after a migration, in CPUs.
pub fn pain(before_milli: u64, after_milli: u64) -> String {
    format!("{} -> {}", cpus(before_milli), cpus(after_milli))
}

/// Thousandths of a CPU as text, in CPUs.
pub fn cpus(milli: u64) -> String {
    format!("{}.{:02}", milli / 1_000, milli % 1_000 / 10)
}

/// MiB as text; see [`bytes`].
pub fn mib(mib: u64) -> String {
    bytes(mib << 20)
}

/// Bytes in the largest binary unit that keeps at least two digits.
pub fn bytes(count: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(shift, _)| count >> shift >= 10) {
        Some((shift, unit)) => format!("{} {unit}", count >> shift),
        None => format!("{count} B"),
    }
}

/// Time since `created`, in the largest suitable unit.
pub fn age(created: Timestamp, around: &Surroundings) -> String {
    let seconds = around.now.millis_since(created) / 1000;
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}
