//! Names similar to an unknown one, for the hint "did you mean".

use dunlin_model::{Kind, Name};

use crate::{Rejected, State, Typed};

/// Number of suggested names: more is a list, not a hint.
pub const NEAR_MAX: usize = 3;

/// Edits (insert, delete, replace, swap neighbours) that turn `a` into `b`, upper and lower case alike.
#[must_use]
pub fn distance(a: &str, b: &str) -> usize {
    within(a, b, usize::MAX, &mut Rows::default()).unwrap_or(usize::MAX)
}

/// The last three rows of the table of edit distances, reused because one name may be compared with every other.
#[derive(Default)]
struct Rows([Vec<usize>; 3]);

/// The same, or None if there are more than `most` edits.
fn within(a: &str, b: &str, most: usize, Rows([before, above, row]): &mut Rows) -> Option<usize> {
    let (a, b) = (a.as_bytes(), b.as_bytes());
    if a.len().abs_diff(b.len()) > most {
        return None;
    }
    let same = |i: usize, j: usize| a[i].eq_ignore_ascii_case(&b[j]);
    above.clear();
    above.extend(0..=b.len());
    for i in 1..=a.len() {
        row.clear();
        row.push(i);
        for j in 1..=b.len() {
            let replace = above[j - 1] + usize::from(!same(i - 1, j - 1));
            let mut best = replace.min(above[j] + 1).min(row[j - 1] + 1);
            if i > 1 && j > 1 && same(i - 1, j - 2) && same(i - 2, j - 1) {
                best = best.min(before[j - 2] + 1);
            }
            row.push(best);
        }
        // No value in later rows can be lower than the lowest of this one and the one above.
        if row.iter().chain(above.iter()).all(|edits| *edits > most) {
            return None;
        }
        std::mem::swap(before, above);
        std::mem::swap(above, row);
    }
    above.last().copied().filter(|edits| *edits <= most)
}

impl State {
    /// Names of that kind that are nearly `text`, the nearest first.
    #[must_use]
    pub fn near_names(&self, kind: Kind, text: &str) -> Vec<Name> {
        let close = (text.len() / 3).max(1);
        let begins = |name: &str| {
            let head = name.as_bytes().get(..text.len());
            text.len() > 2 && head.is_some_and(|head| head.eq_ignore_ascii_case(text.as_bytes()))
        };
        let mut rows = Rows::default();
        let mut near = |name: &str| {
            let edits = within(text, name, close, &mut rows);
            edits.or_else(|| begins(name).then(|| distance(text, name)))
        };
        let mut found: Vec<(usize, &Name)> = self
            .objects_of(kind)
            .filter_map(|object| {
                let edits = object.alias().and_then(|alias| near(alias.as_str()));
                Some((edits.or_else(|| near(object.name().as_str()))?, object.name()))
            })
            .collect();
        found.sort();
        found.into_iter().take(NEAR_MAX).map(|(_, name)| name.clone()).collect()
    }

    /// The error for a name that no object has, with similar names.
    #[must_use]
    pub fn unknown(&self, kind: Kind, text: &str) -> Rejected {
        let near: Vec<String> = self.near_names(kind, text).iter().map(ToString::to_string).collect();
        let mut missing = Rejected::not_found(kind, text);
        if !near.is_empty() {
            missing = missing.hint(&format!("did you mean {}?", near.join(", ")));
            missing.details.near = near;
        }
        missing
    }

    /// The object of that type and name, or an error with similar names.
    pub fn find<T: Typed>(&self, name: &Name) -> Result<&T, Rejected> {
        self.named::<T>(name).ok_or_else(|| self.unknown(T::KIND, name.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a limit, the count ends early, and no result up to the limit differs.
    #[test]
    fn edits_are_counted_up_to_a_bound() {
        let names = ["", "a", "web", "wbe", "Web-1", "web-01", "database", "databases", "xyz"];
        for (a, b) in names.iter().flat_map(|a| names.iter().map(move |b| (*a, *b))) {
            let edits = distance(a, b);
            assert_eq!(edits, distance(b, a), "{a} {b}");
            for most in 0..10 {
                let found = within(a, b, most, &mut Rows::default());
                assert_eq!(found, (edits <= most).then_some(edits), "{a} {b} {most}");
            }
        }
        assert_eq!([distance("web", "wbe"), distance("WEB", "web-1"), distance("", "abc")], [1, 2, 3]);
    }
}
