//! Converts tables from spreadsheets to plain CSV, with the same line numbers, so that errors name the right line.
//!
//! The meaning of columns does not matter here, and a table that is already plain is not changed.

use std::net::Ipv4Addr;

/// Characters between groups of digits, besides point and comma: non-breaking and other spaces, and the apostrophe that is used in
/// Switzerland.
const BETWEEN_GROUPS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// Most lines above a header that are searched for it. Programs write a few lines about themselves.
const TITLE_LINES_MAX: usize = 100;

/// Empties the lines above the header of a table: a title, or comments that begin with `#`. The header is the first other line with two of
/// these columns. Nothing is emptied if a line above it could be a row of data.
pub fn without_title(mut text: String, columns: &[&str]) -> String {
    let is_comment = |line: &str| line.trim_start_matches([' ', '"']).starts_with('#');
    let is_known = |cell: &&str| columns.iter().any(|column| column.eq_ignore_ascii_case(cell));
    let lines: Vec<&str> = text.split_inclusive('\n').take(TITLE_LINES_MAX + 1).collect();
    let is_header = |line: &&str| !is_comment(line) && cells(line).filter(is_known).count() >= 2;
    let Some(header) = lines.iter().position(is_header) else { return text };
    let (above, width) = (&lines[..header], cells(lines[header]).count());
    let is_number = |cell: &str| cell.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let is_data =
        |line: &&str| !is_comment(line) && cells(line).count() >= width && cells(line).any(is_number);
    if above.iter().any(is_data) {
        return text;
    }
    let is_hint = |index: usize, line: &str| index == 0 && line.trim_start_matches('"').starts_with("sep=");
    let kept = above.iter().enumerate().map(|(index, line)| if is_hint(index, line) { *line } else { "\n" });
    let (kept, length) = (kept.collect::<String>(), above.iter().map(|line| line.len()).sum::<usize>());
    text.replace_range(..length, &kept);
    text
}

/// The cells of a line that are not empty, whatever its separator is.
fn cells(line: &str) -> impl Iterator<Item = &str> {
    line.split([',', ';', '\t'])
        .map(|cell| cell.trim_matches([' ', '"', '\n']))
        .filter(|cell| !cell.is_empty())
}

/// A table with commas between cells, and with plain numbers that have a point before the decimals.
pub fn plain(text: String) -> String {
    let (begins, hint) = match text.split_once('\n') {
        // Excel writes and reads this line with the separator.
        Some((first, rest)) if first.trim_matches('"').starts_with("sep=") => {
            (rest, first.trim_matches('"').chars().nth("sep=".len()))
        }
        _ => (text.as_str(), None),
    };
    let header = begins.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    let between = hint.unwrap_or_else(|| separator(header));
    if between == ',' && hint.is_none() && !text.contains('"') {
        return text;
    }
    let decimal = if between != ',' && has_decimal_commas(begins, between) { ',' } else { '.' };
    let mut plain = String::with_capacity(text.len());
    if hint.is_some() {
        plain.push('\n');
    }
    // Any other comma must not be taken for a separator, so it is replaced.
    let instead = if between == ',' { " " } else { "." };
    let told = |cell: &str, plain: &mut String| match number(cell, decimal) {
        Some(number) => plain.push_str(&number),
        None if cell.contains(',') => plain.push_str(&cell.replace(',', instead)),
        None => plain.push_str(cell),
    };
    for line in begins.lines() {
        row(line, (between, ','), told, &mut plain);
    }
    plain
}

/// Removes the quotes from a file in Ganeti's text format that was saved by a spreadsheet.
pub fn ganeti(text: String) -> String {
    if !text.contains('"') {
        return text;
    }
    let mut plain = String::with_capacity(text.len());
    text.lines().for_each(|line| row(line, ('|', '|'), as_it_is, &mut plain));
    plain
}

/// The lines of a cluster file, `host NAME KEY=VALUE...`, whose words were saved as cells of a table.
pub fn fleet(text: String) -> String {
    let cells = |line: &str| {
        let word = line.trim_start_matches('"').trim_start_matches(|c: char| c.is_ascii_alphabetic());
        word.trim_start_matches('"').chars().next().filter(|next| matches!(next, ',' | ';' | '\t'))
    };
    if !text.lines().any(|line| cells(line).is_some()) {
        return text;
    }
    let mut plain = String::with_capacity(text.len());
    for line in text.lines() {
        match cells(line) {
            Some(between) => row(line, (between, ' '), as_it_is, &mut plain),
            None => plain.extend([line, "\n"]),
        }
    }
    plain
}

/// The usual separator that occurs most often in the header.
fn separator(header: &str) -> char {
    let mut quoted = false;
    let outside = header.chars().filter(|c| {
        quoted ^= *c == '"';
        !quoted
    });
    let outside: String = outside.collect();
    let count = |between: &char| outside.matches(*between).count();
    [';', '\t', ','].into_iter().max_by_key(count).unwrap_or(',')
}

fn as_it_is(cell: &str, plain: &mut String) {
    plain.push_str(cell);
}

/// Converts one line: replaces the first separator by the second, removes quotes, and writes each cell with `told`.
fn row(line: &str, (between, into): (char, char), told: impl Fn(&str, &mut String), plain: &mut String) {
    let (mut quoted, mut cell) = (false, String::new());
    let mut rest = line.chars().peekable();
    while let Some(c) = rest.next() {
        match c {
            '"' if quoted && rest.peek() == Some(&'"') => {
                rest.next();
                cell.push('"');
            }
            '"' => quoted = !quoted,
            c if c == between && !quoted => {
                told(&cell, plain);
                cell.clear();
                plain.push(into);
            }
            c => cell.push(c),
        }
    }
    told(&cell, plain);
    plain.push('\n');
}

/// Does the table have decimal commas? Not if a number has a point that does not separate groups of digits, as in `0.125`: then the commas
/// are part of texts.
fn has_decimal_commas(table: &str, between: char) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let mut has_commas = false;
    for cell in table.lines().flat_map(|line| line.split(between)) {
        let cell = cell.trim_matches([' ', '"', '-']);
        if let Some((whole, fraction)) = cell.split_once(',') {
            let digits = whole.replace(|c: char| c == '.' || BETWEEN_GROUPS.contains(&c), "");
            has_commas |= is_number(&digits) && is_number(fraction);
        } else if let Some((whole, fraction)) = cell.split_once('.')
            && is_number(whole)
            && is_number(fraction)
            && (whole.starts_with('0') || whole.len() > 3)
        {
            return false;
        }
    }
    has_commas
}

/// A number with groups of digits, such as `5.200,5` or `5 200,5`, without the separators. None if the cell is something else, such as an
/// IP address.
fn number(cell: &str, decimal: char) -> Option<String> {
    let (whole, fraction) = cell.trim().split_once(decimal).unwrap_or((cell.trim(), ""));
    let point = if decimal == ',' { '.' } else { ',' };
    let is_between = |c: char| c == point || BETWEEN_GROUPS.contains(&c);
    let (first, rest) = whole.split_once(is_between)?;
    let is_first = (1..=3).contains(&first.len()) && !first.starts_with('0');
    let is_address = whole.parse::<Ipv4Addr>().is_ok();
    let is_grouped = is_first && !is_address && rest.split(is_between).all(|group| group.len() == 3);
    let digits = whole.replace(is_between, "");
    let is_number = digits.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
    let end = if fraction.is_empty() { String::new() } else { format!(".{fraction}") };
    (is_grouped && is_number).then_some(digits + &end)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table is read the same in the formats of all programs and countries.
    #[test]
    fn tables_of_spreadsheets() {
        let table = "vm,cpu_mhz,note\nweb,5200.5,\ndb,12,x\n";
        for saved in [
            table.to_owned(),
            "vm;cpu_mhz;note\nweb;5200,5;\ndb;12;x\n".to_owned(),
            table.replace(',', "\t"),
            "vm;cpu_mhz;note\nweb;5.200,5;\ndb;12;x\n".to_owned(),
            "vm;cpu_mhz;note\nweb;5\u{202f}200,5;\ndb;12;x\n".to_owned(),
            "vm;cpu_mhz;note\nweb;5'200.5;\ndb;12;x\n".to_owned(),
            "vm,cpu_mhz,note\nweb,\"5,200.5\",\ndb,12,x\n".to_owned(),
            "\"vm\",\"cpu_mhz\",\"note\"\n\"web\",\"5200.5\",\"\"\n\"db\",12,x\n".to_owned(),
        ] {
            assert_eq!(plain(saved.clone()), table, "{saved}");
        }
        assert_eq!(plain(format!("sep=;\n{}", table.replace(',', ";"))), format!("\n{table}"));
        assert_eq!(plain("a,b\n\"1,2\",\"say \"\"hi\"\"\"\n".to_owned()), "a,b\n1 2,say \"hi\"\n");
        assert_eq!(plain("a;b\n4.194.304;1,5\n2.6;2.600\n".to_owned()), "a,b\n4194304,1.5\n2.6,2600\n");
        assert_eq!(plain("a;b\n2.600;x\n".to_owned()), "a,b\n2.600,x\n", "a program wrote that, with points");
        let points = "a;b\n0.125;0,1\n2.600;x\n".to_owned();
        assert_eq!(plain(points), "a,b\n0.125,0.1\n2.600,x\n", "and a list, with a comma");
        assert_eq!(plain("a;b\n192.168.100.101;1,5\n".to_owned()), "a,b\n192.168.100.101,1.5\n");
        assert_eq!(plain("a,b\n\"0,125\",x\n".to_owned()), "a,b\n0 125,x\n", "no group begins with 0");
    }

    /// Lines above the header are emptied, so that the others keep their numbers. Data is never dropped.
    #[test]
    fn titles_above_the_header() {
        let read = |text: &str| without_title(text.to_owned(), &["vm", "cpus"]);
        assert_eq!(
            read("VM;Export of May\n;;\n# vm;cpus;1\n\"VM\";cpus;x\na;1;2\n"),
            "\n\n\n\"VM\";cpus;x\na;1;2\n"
        );
        assert_eq!(read("sep=;\nLoad, May\nvm;cpus\n"), "sep=;\n\nvm;cpus\n");
        for same in ["vm,cpus\na,1\n", "a,1\nvm,cpus\nb,2\n", "# hosts\nhost a cpus=1\n", ""] {
            assert_eq!(read(same), same);
        }
    }

    /// Files that are no tables, but were saved as such, are restored.
    #[test]
    fn lines_that_became_rows() {
        let lines = "# two\nhost h1 cpus=8 mem=16G\nvm v1 on=h1 label=a=b,c\n";
        assert_eq!(fleet(lines.to_owned()), lines);
        let rows = "# two\nhost;h1;cpus=8;mem=16G\n\"vm\",\"v1\",\"on=h1\",\"label=a=b,c\"\n";
        assert_eq!(fleet(rows.to_owned()), lines);
        assert_eq!(
            ganeti("\"g|u1|preferred|a,b|\"\n\n\"n1\"|\"4096\"\n".to_owned()),
            "g|u1|preferred|a,b|\n\nn1|4096\n"
        );
    }
}
