//! Splits a command line into words as a shell does, with quotes and backslashes but without expansion.

/// How line ends and a final backslash are treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WordStyle {
    /// The value of a flag. A backslash escapes a newline, and a final backslash is dropped.
    Flag,
    /// A string in a file. A backslash continues the line, a final backslash is kept, and a carriage return
    /// separates words.
    File,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Words {
    pub words: Vec<String>,
    /// The first unquoted shell operator. It has no special meaning here, which the user may not expect.
    pub operator: Option<char>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the quote {0} is never closed")]
pub struct UnclosedQuote(pub char);

/// Splits `text` at unquoted whitespace.
pub fn split_words(text: &str, style: WordStyle) -> Result<Words, UnclosedQuote> {
    let in_file = style == WordStyle::File;
    let mut words = Vec::new();
    let mut operator = None;
    let mut quote = None;
    let mut word: Option<String> = None;
    let mut chars = text.chars();
    while let Some(ch) = chars.next() {
        match (quote, ch) {
            (Some(open), _) if open == ch => quote = None,
            // In double quotes a shell keeps the backslash before most characters. Docker always drops it.
            (Some('"') | None, '\\') => match chars.next() {
                Some('\n') if in_file && quote.is_none() => {}
                None if in_file => word.get_or_insert_default().push('\\'),
                escaped => word.get_or_insert_default().extend(escaped),
            },
            (Some(_), _) => word.get_or_insert_default().push(ch),
            (None, '"' | '\'') => {
                quote = Some(ch);
                word.get_or_insert_default();
            }
            (None, ' ' | '\t' | '\n') => words.extend(word.take()),
            (None, '\r') if in_file => words.extend(word.take()),
            (None, _) => {
                operator = operator.or("&|;<>".contains(ch).then_some(ch));
                word.get_or_insert_default().push(ch);
            }
        }
    }
    words.extend(word);
    match quote {
        Some(open) => Err(UnclosedQuote(open)),
        None => Ok(Words { words, operator }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn quoted_words_parse_back(text in "[aä&'\"\\\\ \r\n]{0,16}") {
            for style in [WordStyle::Flag, WordStyle::File] {
                let Ok(Words { words, .. }) = split_words(&text, style) else { continue };
                let quoted: Vec<_> = words.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''"))).collect();
                let expected = Words { words, operator: None };
                proptest::prop_assert_eq!(split_words(&quoted.join(" "), style), Ok(expected));
            }
        }
    }

    #[test]
    fn detects_unquoted_shell_operators() {
        for (text, expect) in [
            ("prepare && serve", Some('&')),
            ("serve; rest", Some(';')),
            ("serve 2>&1", Some('>')),
            ("sh -c \"a && b\" '|' \\;", None),
        ] {
            assert_eq!(
                split_words(text, WordStyle::File).map(|split| split.operator),
                Ok(expect),
                "{text}"
            );
        }
    }

    #[test]
    fn splits_words_like_a_shell() {
        for (text, expect) in [
            ("", Ok(vec![])),
            ("a b  c", Ok(vec!["a", "b", "c"])),
            ("sh -c 'echo \"hi\" $X'", Ok(vec!["sh", "-c", "echo \"hi\" $X"])),
            (r#"a "b \" \n \\d" d\ e"#, Ok(vec!["a", r#"b " n \d"#, "d e"])),
            (r#"sh -c "a \ && b""#, Ok(vec!["sh", "-c", "a  && b"])),
            ("sh -c \"a \\\n b\"", Ok(vec!["sh", "-c", "a \n b"])),
            (r"a 'b\nc'", Ok(vec!["a", r"b\nc"])),
            ("a ''", Ok(vec!["a", ""])),
            ("a\"b\"'c'", Ok(vec!["abc"])),
            ("'x", Err(UnclosedQuote('\''))),
            ("\"x", Err(UnclosedQuote('"'))),
        ] {
            let expect = expect.map(|words: Vec<&str>| words.into_iter().map(str::to_owned).collect());
            assert_eq!(
                split_words(text, WordStyle::File).map(|split| split.words),
                expect,
                "{text}"
            );
        }
    }
}
