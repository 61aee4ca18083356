//! Finds the line and column of a byte without reading the document from its beginning each time.

use super::At;

/// Distance between the places that are kept, bytes: no search reads more.
const STEP_BYTES: usize = 256;

/// A text, and the place of every [`STEP_BYTES`]th byte.
#[derive(Debug)]
pub(super) struct Places<'a> {
    text: &'a [u8],
    kept: Vec<At>,
}

impl<'a> Places<'a> {
    pub(super) fn of(text: &'a str) -> Self {
        let mut kept = vec![At { line: 1, column: 1 }];
        for chunk in text.as_bytes().chunks(STEP_BYTES) {
            kept.push(after(kept[kept.len() - 1], chunk));
        }
        Self { text: text.as_bytes(), kept }
    }

    /// The place of the character that begins at `offset`.
    pub(super) fn at(&self, offset: usize) -> At {
        let offset = offset.min(self.text.len());
        let step = offset / STEP_BYTES;
        after(self.kept[step], &self.text[step * STEP_BYTES..offset])
    }
}

fn after(start: At, bytes: &[u8]) -> At {
    bytes.iter().fold(start, |at, byte| match byte {
        b'\n' => At { line: at.line + 1, column: 1 },
        // These continue a character in UTF-8.
        0x80..=0xbf => at,
        _ => At { column: at.column + 1, ..at },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_those_of_a_count_from_the_beginning() {
        let text = format!("a\n\n{}\n{}", "\u{20ac}x".repeat(300), "b\u{e4}\n".repeat(200));
        let places = Places::of(&text);
        for offset in (0..=text.len()).filter(|offset| text.is_char_boundary(*offset)) {
            assert_eq!(places.at(offset), crate::scan::at(&text, offset), "{offset}");
        }
    }
}
