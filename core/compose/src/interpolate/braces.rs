//! Finds the brace that ends a `${…}` whose default value may contain other braces.

/// A way to pair braces.
#[derive(Clone, Copy, Debug)]
pub(super) enum BraceRule {
    /// Compose's: within one line, every brace counts unless it directly follows an opening one. If they do
    /// not balance, the line's last closing brace ends the variable.
    Compose,
    /// Every brace counts, across lines.
    Balanced,
    /// Only `${` opens a pair.
    VariablesOnly,
}

impl BraceRule {
    /// Returns the index of the brace that closes the one opened before `text`.
    pub(super) fn closing_brace(self, text: &str) -> Option<usize> {
        let mut depth = 1_usize;
        let mut last_closing = None;
        let mut after_opening = false;
        let mut after_dollar = false;
        for (index, byte) in text.bytes().enumerate() {
            let counts = match self {
                Self::Compose if byte == b'\n' => break,
                Self::Compose => !after_opening,
                Self::Balanced => true,
                Self::VariablesOnly => byte != b'{' || after_dollar,
            };
            match byte {
                b'{' if counts => depth += 1,
                b'}' if counts && depth == 1 => return Some(index),
                b'}' if counts => depth -= 1,
                _ => {}
            }
            if byte == b'}' {
                last_closing = Some(index);
            }
            after_opening = byte == b'{' && counts;
            after_dollar = byte == b'$' && !after_dollar;
        }
        if matches!(self, Self::Compose) {
            last_closing
        } else {
            None
        }
    }
}
