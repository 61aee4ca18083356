//! `dunlin manual`: prints the pages that the program has for the portal, so that they can be read where there is no browser or no cluster.

use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_model::{ErrorCode, Fault};
use dunlin_portal::manual_page;

/// Prints a page, or without one the list of pages.
pub(crate) async fn print(page: Option<&str>) -> Result<(), Failure> {
    let Some(index) = manual_page("index").await else {
        let message = "this program was built without the portal, and so without the manual: read the folder docs of its source";
        return Err(Fault::new(ErrorCode::Unsupported, message).into());
    };
    let Some(name) = page.map(name_of) else { return output::line(&contents(&index)) };
    let message = format!("the manual has no page `{name}`; `dunlin manual` lists its pages");
    output::line(&manual_page(&name).await.ok_or_else(|| Fault::new(ErrorCode::NotFound, message))?)
}

/// The name of a page as it is typed, or copied from a message, a link or a browser.
fn name_of(page: &str) -> String {
    let file = page.split('#').next().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    let file = file.trim().to_lowercase();
    file.trim_end_matches(".md").trim_end_matches(".html").to_owned()
}

/// The headings and the rows of the tables that end the first page, with the name of each page.
fn contents(index: &str) -> String {
    let row = |line: &str| {
        let (title, rest) = line.strip_prefix("| [")?.split_once("](")?;
        Some(format!("  {:<24}{title}", name_of(rest.split_once(')')?.0)))
    };
    let lines = index.lines().skip_while(|line| *line != "## Documentation");
    let lines = lines.filter_map(|line| line.strip_prefix("### ").map(str::to_owned).or_else(|| row(line)));
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_found_however_it_was_copied() {
        for page in ["numa", "NUMA", "docs/numa.md", "./numa.md#huge-pages", "https://c1:7400/docs/numa.html"]
        {
            assert_eq!(name_of(page), "numa");
        }
    }

    #[test]
    fn the_list_has_the_groups_and_pages_of_the_first_page() {
        let index =
            "### Early\n## Documentation\n### Use\n| page | contains |\n| [Hosts](./hosts.md) | [a](b) |\n";
        assert_eq!(contents(index), format!("Use\n  {:<24}Hosts", "hosts"));
    }
}
