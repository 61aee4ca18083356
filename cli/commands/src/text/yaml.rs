//! Reads YAML, which includes JSON, within limits. The parser has none that hold: it reads a whole document before it looks at its depth,
//! in a time that grows with the square of the depth, and it copies what an alias stands for however long that is.

mod aliases;
mod nesting;
mod typed;

use dunlin_model::Invalid;

pub use self::typed::typed;

/// Deepest nesting of lists and objects. Objects of Dunlin have some 10 levels, and the parser itself refuses more than 128.
const DEPTH_MAX: usize = 100;
/// Most values and keys in one text: 64 MiB of what `get vm -o yaml` prints have 6 million.
const VALUES_MAX: usize = 8_000_000;
/// Most values and keys that aliases add to one text: 5,000 VMs can each have all of another.
const ALIASED_VALUES_MAX: usize = 1_000_000;
/// Most text that aliases add, bytes: as much as the longest file has.
const ALIASED_BYTES_MAX: usize = 64 << 20;

/// Refuses a text that is beyond a limit. Call this before the parser gets the text; other errors are left to that. `origin` is the name of
/// the text in an error.
pub fn refuse_excess(text: &str, origin: &str) -> Result<(), Invalid> {
    let values = nesting::count_values(text).map_err(|excess| match excess {
        nesting::Excess::Depth { line } => Invalid::new(
            origin,
            format!("is nested too deeply in line {line}"),
            format!("{DEPTH_MAX} levels"),
        ),
        nesting::Excess::Values => Invalid::new(
            origin,
            "has too many values",
            format!("{VALUES_MAX} in one file; use several files"),
        ),
    })?;
    // A value may be left out, and is not counted then.
    let values_max = 2 * values + ALIASED_VALUES_MAX;
    if text.contains('&')
        && text.contains('*')
        && aliases::exceed(text, values_max, text.len() + ALIASED_BYTES_MAX)
    {
        let allowed =
            format!("aliases that add up to {ALIASED_VALUES_MAX} values and {} MiB", ALIASED_BYTES_MAX >> 20);
        return Err(Invalid::new(origin, "becomes too large when its aliases are expanded", allowed));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dunlin_model::dice::Dice;

    use super::*;

    fn problem(text: &str) -> Option<String> {
        refuse_excess(text, "a.yaml").err().map(|refusal| refusal.problem)
    }

    #[test]
    fn deep_nesting_is_refused_however_it_is_written() {
        for level in [
            "[", "{\"a\":", "{a: ", "[\n", "[\"]\",", "[']]', ", "[ # ]\n", "[it's, ", "&a !t [", "- ",
            "[a#b,",
        ] {
            for before in ["", "a: |\n  \"\nb: ", "a: it's\n---\n", "- a: |\n  b: "] {
                let text = format!("{before}{}", level.repeat(100_000));
                assert!(
                    problem(&text).is_some_and(|problem| problem.contains("too deeply")),
                    "{before}{level}"
                );
            }
        }
        assert_eq!(
            problem(&format!("a:\n\n  {}", "[".repeat(101))).unwrap(),
            "is nested too deeply in line 3"
        );
        assert_eq!(problem(&format!("{}{}", "[".repeat(100), "]".repeat(100))), None);
    }

    #[test]
    fn brackets_in_texts_are_no_nesting() {
        let open = "[{".repeat(200);
        for text in [
            format!("a: \"\\\"{open}\""),
            format!("a: 'it''s {open}'"),
            format!("a: x{open} {open}"),
            format!("a: x\n  {open}\nb: 1"),
            format!("a: 1 # {open}"),
            format!("- a: |-\n\n    {open}\n\n     {open}\n  b: >\n    {open}"),
            format!("{{\"a\": \"{open}\"}}"),
            "- [a, {b: c}]\n".repeat(200),
        ] {
            serde_norway::from_str::<serde_norway::Value>(&text).unwrap();
            assert_eq!(problem(&text), None, "{text}");
        }
    }

    #[test]
    fn aliases_are_counted_as_what_they_stand_for() {
        let repeated = |value: &str, count| format!("a: &a {value}\nb: [{}]\n", "*a,".repeat(count));
        let long = "x".repeat(60_000);
        assert_eq!(problem(&repeated(&long, 1_000)), None);
        for text in [
            repeated(&long, 20_000),
            repeated(&format!("!tag {{? {long} : 1}}"), 20_000),
            format!("{}---\n", repeated(&long, 1_000)).repeat(2),
            repeated(&format!("[{}]", "[],".repeat(2_000)), 2_000),
        ] {
            assert!(problem(&text).unwrap().contains("aliases"));
        }
    }

    /// Any text is scanned to its end, and what the library writes is never taken for nesting.
    #[test]
    fn random_texts_pass() {
        let words = [
            "[[[[[[[[[[",
            "{",
            "]",
            "\"",
            "'",
            "\\",
            "#",
            " ",
            "\n",
            ": ",
            "- ",
            "|",
            "&a ",
            "*a",
            "\u{e4}",
            ",",
        ];
        let mut dice = Dice::new(1);
        for _ in 0..300 {
            let text: String = (0..dice.below(12)).map(|_| words[dice.below(words.len())]).collect();
            let _ = refuse_excess(&text, "a.yaml");
            let list = vec![serde_json::json!({"a": text, &text: [&text]}); 12];
            for written in [serde_norway::to_string(&list).unwrap(), serde_json::to_string(&list).unwrap()] {
                assert_eq!(problem(&written), None, "{written}");
            }
        }
    }
}
