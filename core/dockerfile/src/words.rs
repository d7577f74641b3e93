//! Splits an instruction into its keyword, flags, and words or JSON list.
//!
//! Quotes and escapes within words are kept until expansion.

use crate::error::Problem;

/// Returns whether `c` separates words. Other Unicode whitespace does not.
pub(crate) fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\r' | '\u{b}' | '\u{c}')
}

/// Splits off the first word. Both parts are trimmed.
pub(crate) fn first_word(text: &str) -> (&str, &str) {
    let text = text.trim();
    text.split_once(is_blank)
        .map_or((text, ""), |(word, rest)| (word, rest.trim()))
}

/// Splits words without interpreting quotes, as for COPY, EXPOSE, FROM and VOLUME.
pub(crate) fn plain_words(text: &str) -> Vec<String> {
    text.split(is_blank)
        .filter(|word| !word.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Splits off the leading `--flag`s and removes their quotes. `--` ends the flags.
pub(crate) fn split_flags(text: &str) -> (Vec<String>, &str) {
    let mut flags = Vec::new();
    let mut rest = text.trim_start();
    while rest.starts_with("--") {
        let (flag, after) = read_flag(rest);
        rest = after.trim_start();
        if flag == "--" {
            break;
        }
        flags.push(flag);
    }
    (flags, rest)
}

fn read_flag(text: &str) -> (String, &str) {
    let mut word = String::new();
    let mut quote = None;
    let mut chars = text.char_indices();
    while let Some((at, next)) = chars.next() {
        match (quote, next) {
            (None, space) if space.is_whitespace() => return (word, &text[at..]),
            (None, '"' | '\'') => quote = Some(next),
            (Some(open), close) if open == close => quote = None,
            // A backslash escapes inside either kind of quote, regardless of the `escape` directive.
            (_, '\\') => word.extend(chars.next().map(|(_, escaped)| escaped)),
            _ => word.push(next),
        }
    }
    (word, "")
}

/// Splits words, keeping their quotes and escapes, as for ARG, ENV and LABEL.
pub(crate) fn quoted_words(text: &str, escape: char) -> Vec<&str> {
    let mut words = Vec::new();
    let mut start = None;
    let mut quote = None;
    let mut chars = text.char_indices();
    while let Some((at, next)) = chars.next() {
        if quote.is_none() && next.is_whitespace() {
            words.extend(start.take().map(|start: usize| &text[start..at]));
            continue;
        }
        start.get_or_insert(at);
        match (quote, next) {
            (Some(open), close) if open == close => quote = None,
            (None, '"' | '\'') => quote = Some(next),
            (None | Some('"'), next) if next == escape => {
                chars.next();
            }
            _ => {}
        }
    }
    words.extend(start.map(|start| &text[start..]));
    words
}

/// Parses a JSON list of strings. Returns `None` for invalid JSON, which is then a shell-form command.
pub(crate) fn json_list(text: &str) -> Result<Option<Vec<String>>, Problem> {
    if !text.trim_start().starts_with('[') {
        return Ok(None);
    }
    let Ok(list) = serde_json::from_str::<Vec<serde_json::Value>>(text) else {
        return Ok(None);
    };
    let strings = list.into_iter().map(|item| match item {
        serde_json::Value::String(text) => Ok(text),
        other => Err(format!(
            "a list in square brackets has strings only, found {other}; write it in double quotes"
        )),
    });
    strings.collect::<Result<_, _>>().map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_end_at_first_non_flag() {
        for (text, expect, rest) in [
            ("a --b", vec![], "a --b"),
            ("--a --b=c d", vec!["--a", "--b=c"], "d"),
            ("--a=\"b c\" 'd'", vec!["--a=b c"], "'d'"),
            ("--a=b\\ c d", vec!["--a=b c"], "d"),
            ("--a -- --b", vec!["--a"], "--b"),
            ("--a", vec!["--a"], ""),
        ] {
            assert_eq!(
                split_flags(text),
                (expect.iter().map(|s| (*s).to_owned()).collect(), rest),
                "{text}"
            );
        }
    }

    #[test]
    fn words_keep_their_quotes() {
        for (text, expect) in [
            ("a=b c=\"d e\" f='g \\'", vec!["a=b", "c=\"d e\"", "f='g \\'"]),
            ("a=b\\ c \"d\\\" e\"", vec!["a=b\\ c", "\"d\\\" e\""]),
            ("  a  ", vec!["a"]),
            ("a\\", vec!["a\\"]),
            ("", vec![]),
        ] {
            assert_eq!(quoted_words(text, '\\'), expect, "{text}");
        }
    }

    #[test]
    fn lists() {
        let list = |items: &[&str]| Ok(Some(items.iter().map(|item| (*item).to_owned()).collect()));
        assert_eq!(json_list("[\"a\", \"b c\"]"), list(&["a", "b c"]));
        assert_eq!(json_list("[]"), list(&[]));
        for shell in ["['a']", "[ -f x ] && y", "[\"a\"] b", "\"a\"", "[\"a\","] {
            assert_eq!(json_list(shell), Ok(None), "{shell}");
        }
        assert!(json_list("[\"a\", 1]").is_err());
        assert!(json_list("[[\"a\"]]").is_err());
    }
}
