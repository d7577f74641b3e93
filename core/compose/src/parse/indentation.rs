//! Accepts multi-line brackets and quotes at any indentation, as go-yaml and therefore Docker do.
//!
//! The YAML specification and our parser require continuation lines to be indented more than their key. After
//! a parse error, such lines are padded, which changes no value, and the file is parsed again.

/// Pads under-indented continuation lines. Returns the new text and the padding per line, or `None` if no
/// line needs any.
pub(super) fn pad_continuations(text: &str) -> Option<(String, Vec<u32>)> {
    let mut scanner = Scanner::default();
    let mut out = String::with_capacity(text.len() + 64);
    let mut padding = Vec::new();
    for line in text.split_inclusive('\n') {
        let spaces = scanner.padding_for(line);
        out.extend(std::iter::repeat_n(' ', spaces));
        out.push_str(line);
        padding.push(u32::try_from(spaces).unwrap_or(u32::MAX));
        scanner.read(line);
    }
    padding.iter().any(|spaces| *spaces > 0).then_some((out, padding))
}

/// Tracks the quotes and brackets that are open at the end of a line.
#[derive(Default)]
struct Scanner {
    quote: Option<char>,
    brackets: usize,
    /// Minimum indentation of continuation lines.
    min_indent: usize,
    /// Inside a block scalar (`|` or `>`), the indentation that its lines must exceed.
    block_scalar: Option<usize>,
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start_matches([' ', '\t']).len()
}

impl Scanner {
    fn is_open(&self) -> bool {
        self.quote.is_some() || self.brackets > 0
    }

    fn padding_for(&self, line: &str) -> usize {
        if self.is_open() && !line.trim().is_empty() {
            self.min_indent.saturating_sub(indentation(line))
        } else {
            0
        }
    }

    fn read(&mut self, line: &str) {
        let mut start = indentation(line);
        if let Some(parent) = self.block_scalar {
            if line.trim().is_empty() || start > parent {
                return;
            }
            self.block_scalar = None;
        }
        if !self.is_open() {
            while line[start..].starts_with("- ") {
                start += 1 + indentation(&line[start + 1..]);
            }
            self.min_indent = start + 1;
        }
        let mut chars = line[start..].chars().peekable();
        // A quote or bracket is syntax only at the start of a value. Elsewhere it is ordinary text.
        let mut at_value_start = true;
        let mut after_space = true;
        while let Some(ch) = chars.next() {
            if let Some(quote) = self.quote {
                match ch {
                    '\\' if quote == '"' => drop(chars.next()),
                    '\'' if quote == '\'' && chars.peek() == Some(&'\'') => drop(chars.next()),
                    _ if ch == quote => self.quote = None,
                    _ => {}
                }
                (at_value_start, after_space) = (false, false);
                continue;
            }
            let ends = chars.peek().is_none_or(|next| next.is_whitespace());
            match ch {
                '#' if after_space => return,
                ' ' | '\t' | '\r' | '\n' => {}
                '"' | '\'' if at_value_start => self.quote = Some(ch),
                '[' | '{' if at_value_start => self.brackets += 1,
                ']' | '}' if self.brackets > 0 => {
                    self.brackets -= 1;
                    at_value_start = false;
                }
                ',' if self.brackets > 0 => at_value_start = true,
                ':' if ends || self.brackets > 0 => at_value_start = true,
                '|' | '>' if at_value_start && self.brackets == 0 => {
                    self.block_scalar = Some(self.min_indent - 1);
                    return;
                }
                // Skip a YAML tag or anchor. The value starts after it.
                '!' | '&' if at_value_start => while chars.next_if(|next| !next.is_whitespace()).is_some() {},
                _ => at_value_start = false,
            }
            after_space = ch.is_whitespace();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pads_only_continuation_lines() {
        for (text, expect) in [
            ("a: 1\nb: [x]\n", None),
            ("a: [\n1\n]\n", Some("a: [\n 1\n ]\n")),
            ("- a: {b: \"x\ny\"\n}\n", Some("- a: {b: \"x\n   y\"\n   }\n")),
            (
                "a: 'it''s\nso'\nb: it's [\nc: 1\n",
                Some("a: 'it''s\n so'\nb: it's [\nc: 1\n"),
            ),
            ("a: |\n  [ \"\nb: 1 # [\nc: 2\n", None),
            (
                "- a: |\n    [\n  b: [ # ]\n  ]\n",
                Some("- a: |\n    [\n  b: [ # ]\n   ]\n"),
            ),
            ("a: !t &x [\n\n]", Some("a: !t &x [\n\n ]")),
            ("a: \"\\\"\nb\"", Some("a: \"\\\"\n b\"")),
        ] {
            assert_eq!(
                pad_continuations(text).map(|(text, _)| text).as_deref(),
                expect,
                "{text}"
            );
        }
    }
}
