//! `dunlin manual`: prints the pages that the program has for the portal, so that they can be read where there is no browser or no cluster.

use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_model::{ErrorCode, Fault};
use dunlin_portal::{manual_page, page_name};

/// Most pages that a refusal suggests.
const SUGGESTED_MAX: usize = 6;

/// Prints a page, or without one the list of pages.
pub(crate) async fn print(page: Option<&str>) -> Result<(), Failure> {
    let Some(index) = manual_page("index").await else {
        let message = "this program was built without the portal, and so without the manual: read the folder docs of its source";
        return Err(Fault::new(ErrorCode::Unsupported, message).into());
    };
    let Some(name) = page.map(page_name) else { return output::line(&contents(&index)) };
    let unknown = || Fault::new(ErrorCode::NotFound, refusal(&index, &name));
    output::line(&manual_page(&name).await.ok_or_else(unknown)?)
}

/// The lines of the first page that list the others: headings, and the rows of tables.
fn listing(index: &str) -> impl Iterator<Item = &str> {
    index.lines().skip_while(|line| *line != "## Documentation")
}

/// The name and the title of the page in a row.
fn page_of(row: &str) -> Option<(String, &str)> {
    let (title, rest) = row.strip_prefix("| [")?.split_once("](")?;
    Some((page_name(rest.split_once(')')?.0), title))
}

fn contents(index: &str) -> String {
    let row = |line| page_of(line).map(|(name, title)| format!("  {name:<24}{title}"));
    let lines =
        listing(index).filter_map(|line| line.strip_prefix("### ").map(str::to_owned).or_else(|| row(line)));
    lines.collect::<Vec<_>>().join("\n")
}

/// Suggests the pages whose row has a word that begins with the name.
fn refusal(index: &str, name: &str) -> String {
    let has_word = |row: &&str| {
        row.to_lowercase().split(|c: char| !c.is_alphanumeric()).any(|word| word.starts_with(name))
    };
    let pages = listing(index).filter(has_word).filter_map(|row| Some(page_of(row)?.0));
    let near = match pages.take(SUGGESTED_MAX).collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => none,
        pages => format!("try {pages}; "),
    };
    format!("the manual has no page `{name}`; {near}`dunlin manual` lists its pages")
}

#[cfg(test)]
mod tests {
    use super::*;

    const INDEX: &str = "### Early\n## Documentation\n### Use\n| page | contains |\n| [Hosts](./hosts.md) | [draining](b) |\n";

    #[test]
    fn the_list_has_the_groups_and_pages_of_the_first_page() {
        assert_eq!(contents(INDEX), format!("Use\n  {:<24}Hosts", "hosts"));
    }

    #[test]
    fn an_unknown_name_gets_the_pages_about_it() {
        assert!(refusal(INDEX, "drain").contains("try hosts;"));
        assert!(!refusal(INDEX, "rain").contains("hosts"));
    }
}
