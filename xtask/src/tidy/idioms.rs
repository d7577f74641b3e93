//! Checks for dense idioms that no lint of Clippy covers.

use super::{Finding, Source};
use anyhow::Result;
use regex::Regex;

/// A filter whose closure ignores its item.
const BLIND_FILTER: &str = r"\.filter\(\s*(?:move )?\|_\|";

/// A `let` that binds several names, up to the opening parenthesis of its value.
const TUPLE_LET: &str = r"(?m)^\s*let \((?:\s*(?:mut )?\w+,)+\s*(?:(?:mut )?\w+)?\s*\)(?::[^=;]+)? =\s+\(";

pub(super) fn check(sources: &[Source]) -> Result<Vec<Finding>> {
    let blind_filter = Regex::new(BLIND_FILTER)?;
    let tuple_let = Regex::new(TUPLE_LET)?;
    let mut findings = Vec::new();
    for Source { path, text } in sources {
        let mut report = |offset: usize, message: &str| {
            findings.push(Finding {
                location: format!("{path}:{}", text[..offset].lines().count()),
                message: message.to_owned(),
                fatal: true,
            });
        };
        for found in blind_filter.find_iter(text) {
            report(found.end(), "this filter ignores its item: use `if`");
        }
        for found in tuple_let.find_iter(text) {
            if ends_statement(&text[found.end()..]) {
                report(
                    found.end(),
                    "this `let` builds a tuple to take it apart: bind one name at a time",
                );
            }
        }
    }
    Ok(findings)
}

/// Returns whether a semicolon follows the parenthesis that closes the one before `rest`.
fn ends_statement(rest: &str) -> bool {
    let mut depth = 0_usize;
    for (offset, character) in rest.char_indices() {
        match character {
            '(' => depth += 1,
            ')' if depth == 0 => return rest[offset..].starts_with(");"),
            ')' => depth -= 1,
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_dense_idioms() {
        for (text, is_found) in [
            ("let (a, mut b) = (f(x), y);", true),
            ("let (a, b): (u8, u8) =\n    (x, y);", true),
            ("let (a, b) = pair();", false),
            ("let (a, b) = (0..4).map(f).unzip();", false),
            ("let (Some(a), Some(b)) = (x, y) else { return };", false),
            (concat!("x.filter(", "|_| is_wanted)"), true),
            ("x.filter(|it| it.is_wanted)", false),
        ] {
            let source = Source {
                path: "core/src/a.rs".to_owned(),
                text: text.to_owned(),
            };
            assert_eq!(!check(&[source]).unwrap().is_empty(), is_found, "{text}");
        }
    }
}
