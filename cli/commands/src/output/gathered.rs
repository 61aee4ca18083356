//! Collects what a command prints for one of several clusters, and prints the results of all as one.
//!
//! So a list needs no code of its own for that: its table and its JSON end up here.

use std::cell::RefCell;

use serde_json::{Map, Value};

use super::table;
use crate::args::Format;
use crate::failure::Failure;

tokio::task_local! {
    static GATHERED: RefCell<Gathered>;
}

/// The output of a command for one cluster.
#[derive(Debug, Default)]
pub struct Gathered {
    /// Name of the context.
    pub(super) cluster: String,
    /// Why a request had to be repeated.
    pub(crate) delay: Option<String>,
    head: Vec<String>,
    rows: Vec<Vec<String>>,
    items: Vec<Value>,
}

/// Runs a command, and returns its output instead of printing it.
pub async fn gather<T>(cluster: &str, command: impl Future<Output = T>) -> (T, Gathered) {
    let empty = Gathered { cluster: cluster.to_owned(), ..Gathered::default() };
    GATHERED.scope(RefCell::new(empty), async { (command.await, GATHERED.with(RefCell::take)) }).await
}

/// None unless the command runs within [`gather`].
pub(crate) fn with<T>(change: impl FnOnce(&mut Gathered) -> T) -> Option<T> {
    GATHERED.try_with(|gathered| change(&mut gathered.borrow_mut())).ok()
}

/// Waits for the commands of all clusters.
pub async fn side_by_side<F: Future>(commands: impl Iterator<Item = F>) -> Vec<F::Output> {
    futures_util::future::join_all(commands).await
}

/// Why a request of the running command had to be repeated.
pub fn delay() -> Option<String> {
    with(|gathered| gathered.delay.clone())?
}

pub(crate) fn is_on() -> bool {
    with(|_| ()).is_some()
}

impl Gathered {
    pub(super) fn add_table(&mut self, head: &[&str], rows: Vec<Vec<String>>) {
        self.head = head.iter().map(|&title| title.to_owned()).collect();
        self.rows.extend(rows);
    }

    /// Adds the items of a list, or a value that is none as one item.
    fn add_value(&mut self, value: Value) {
        match value {
            Value::Array(items) => self.items.extend(items),
            Value::Object(mut map) => match map.remove("items").or_else(|| map.remove("findings")) {
                Some(items) => self.add_value(items),
                None => self.items.push(map.into()),
            },
            _ => {}
        }
    }

    /// Takes a JSON document. The only other text of a list is `none`.
    pub(super) fn add_line(&mut self, line: &str) {
        self.add_value(serde_json::from_str(line).unwrap_or_default());
    }
}

/// Prints one table, or `document` with all items under `key`.
pub fn print(format: Format, all: &[Gathered], mut document: Value, key: &str) -> Result<(), Failure> {
    if matches!(format, Format::Table | Format::Wide) {
        return super::line(&merged_table(all));
    }
    document[key] =
        all.iter().flat_map(|one| one.items.iter().map(|item| marked(&one.cluster, item))).collect();
    super::value(format, &document)
}

fn marked(cluster: &str, item: &Value) -> Value {
    let mut marked = Map::from_iter([("cluster".to_owned(), cluster.into())]);
    for (key, value) in item.as_object().into_iter().flatten() {
        marked.entry(key).or_insert_with(|| value.clone());
    }
    marked.into()
}

/// Matches columns by their headings, because only some clusters may have one for the project.
fn merged_table(all: &[Gathered]) -> String {
    if all.iter().all(|one| one.rows.is_empty()) {
        return "none".to_owned();
    }
    let mut head: Vec<&str> = Vec::new();
    for title in all.iter().flat_map(|one| &one.head) {
        if !head.contains(&title.as_str()) {
            head.push(title);
        }
    }
    let row = |one: &Gathered, cells: &[String]| {
        let cell = |title: &&str| cells.get(one.head.iter().position(|own| own == title)?).cloned();
        let cells = head.iter().map(|title| cell(title).unwrap_or_else(|| "-".to_owned()));
        std::iter::once(one.cluster.clone()).chain(cells).collect()
    };
    let rows = all.iter().flat_map(|one| one.rows.iter().map(move |cells| row(one, cells)));
    table::columns(&[&["CLUSTER"], &head[..]].concat(), rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tables_with_different_columns_become_one() {
        let one = async |cluster, head: &[&str], row: &[&str]| {
            let row = row.iter().map(|&cell| cell.to_owned()).collect();
            gather(cluster, async { table::columns(head, [row]) }).await.1
        };
        let all =
            [one("a", &["NAME"], &["web"]).await, one("b", &["NAME", "PROJECT"], &["db", "shop"]).await];
        assert_eq!(merged_table(&all), "CLUSTER  NAME  PROJECT\na        web   -\nb        db    shop\n");
        assert_eq!(merged_table(&[Gathered::default()]), "none");
    }
}
