//! Parses env files (`.env`, `env_file` and `--env-file`) as the Compose specification defines them.
//!
//! Each line is `NAME=value` or `NAME: value`, optionally prefixed with `export`. Single quotes are literal,
//! double quotes allow escapes and variables, and both may span lines. A name without a value is taken from
//! the caller's environment. Later lines win. The `raw` format takes values verbatim.

use crate::interpolate::{InterpolateError, Interpolated, Lookup, MISPAIRED, interpolate};
use std::collections::BTreeMap;

/// A syntax error in an env file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct EnvFileError {
    pub line: u32,
    pub message: String,
}

/// Parses an env file. `lookup` provides the caller's variables. During interpolation, they take precedence
/// over those defined earlier in the file.
pub fn parse(
    text: &str,
    raw: bool,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<BTreeMap<String, String>, EnvFileError> {
    parse_after(text, raw, lookup, &BTreeMap::new()).map(|parsed| parsed.values)
}

/// A parsed env file.
#[derive(Clone, Debug, Default)]
pub(crate) struct ParsedEnvFile {
    pub(crate) values: BTreeMap<String, String>,
    /// Unset variables that its values refer to, with their line numbers.
    pub(crate) missing: Vec<(u32, String)>,
    /// Other warnings, with their line numbers.
    pub(crate) warnings: Vec<(u32, &'static str)>,
    /// Each assignment in order, with the variable whose value starts the assigned one.
    pub(crate) leading: Vec<(String, Option<String>)>,
}

/// Like [`parse`], for a file that follows others. Its values can refer to their variables, `inherited`.
pub(crate) fn parse_after(
    text: &str,
    raw: bool,
    lookup: &Lookup<'_>,
    inherited: &BTreeMap<String, String>,
) -> Result<ParsedEnvFile, EnvFileError> {
    let text = text
        .strip_prefix('\u{feff}')
        .unwrap_or(text)
        .replace("\r\n", "\n");
    let mut scanner = Scanner {
        rest: &text,
        line: 1,
        parsed: ParsedEnvFile::default(),
    };
    let mut values = BTreeMap::new();
    while !scanner.rest.is_empty() {
        let earlier = |name: &str| values.get(name).or_else(|| inherited.get(name)).cloned();
        match scanner.assignment(raw, &|name| lookup(name).or_else(|| earlier(name)))? {
            Some((name, Some(value))) => {
                scanner.parsed.leading.push((name.clone(), value.leading));
                values.insert(name, value.text);
            }
            Some((name, None)) => values.extend(lookup(&name).map(|value| (name, value))),
            None => {}
        }
    }
    Ok(ParsedEnvFile {
        values,
        ..scanner.parsed
    })
}

struct Scanner<'a> {
    rest: &'a str,
    line: u32,
    parsed: ParsedEnvFile,
}

type Assignment = Option<(String, Option<Interpolated>)>;

impl<'a> Scanner<'a> {
    fn fail(&self, message: impl Into<String>) -> EnvFileError {
        EnvFileError {
            line: self.line,
            message: message.into(),
        }
    }

    fn take_line(&mut self) -> &'a str {
        let (line, rest) = self.rest.split_once('\n').unwrap_or((self.rest, ""));
        self.rest = rest;
        self.line += 1;
        line.trim_end_matches('\r')
    }

    fn assignment(&mut self, raw: bool, lookup: &Lookup<'_>) -> Result<Assignment, EnvFileError> {
        let line = self.rest.split('\n').next().unwrap_or_default();
        let trimmed = line.trim();
        if trimmed.is_empty() || trimmed.starts_with('#') {
            self.take_line();
            return Ok(None);
        }
        let body = line.trim_start();
        let body = match body.strip_prefix("export") {
            Some(after) if !raw && after.starts_with([' ', '\t']) => after.trim_start(),
            _ => body,
        };
        let body_start = line.len() - body.len();
        let separator = match body.find('=') {
            Some(index) if raw => Some(index),
            _ => body.find(['=', ':']),
        };
        let name_length = separator.unwrap_or(body.len());
        let name = body[..name_length].trim();
        // A bare name may be followed by a comment.
        let bare = name_length == body.len();
        let name = if bare {
            name.split(" #").next().unwrap_or(name).trim()
        } else {
            name
        };
        check_name(name).map_err(|message| self.fail(message))?;
        if bare {
            self.take_line();
            return Ok(Some((name.to_owned(), None)));
        }
        let name = name.to_owned();
        self.rest = &self.rest[body_start + name_length + 1..];
        if raw {
            return Ok(Some((name, Some(literal(self.take_line())))));
        }
        Ok(Some((name, Some(self.value(lookup)?))))
    }

    fn value(&mut self, lookup: &Lookup<'_>) -> Result<Interpolated, EnvFileError> {
        let line = self.line;
        let ahead = self
            .rest
            .trim_start_matches(|c: char| c.is_whitespace() && c != '\n');
        match ahead.chars().next() {
            Some(quote @ ('"' | '\'')) => {
                self.rest = &ahead[1..];
                let inner = self.quoted(quote)?;
                self.finish_quoted_line()?;
                if quote == '\'' {
                    return Ok(literal(&inner.replace("\\'", "'")));
                }
                self.expand(&unescape(inner), line, lookup)
            }
            _ => {
                let text = self.take_line();
                let comment = [" #", "\t#"].iter().filter_map(|start| text.find(start)).min();
                self.expand(text[..comment.unwrap_or(text.len())].trim(), line, lookup)
            }
        }
    }

    /// Consumes text up to the closing quote, across lines.
    fn quoted(&mut self, quote: char) -> Result<&'a str, EnvFileError> {
        let mut escaped = false;
        for (index, ch) in self.rest.char_indices() {
            if escaped {
                escaped = false;
            } else if ch == '\\' {
                escaped = true;
            } else if ch == quote {
                let inner = &self.rest[..index];
                self.rest = &self.rest[index + 1..];
                self.line += u32::try_from(inner.matches('\n').count()).unwrap_or(0);
                return Ok(inner);
            }
        }
        Err(self.fail(format!("the quote {quote} is never closed")))
    }

    /// Consumes the rest of the line after a closing quote. As in Compose, a single word there is ignored.
    fn finish_quoted_line(&mut self) -> Result<(), EnvFileError> {
        let line = self.rest.split('\n').next().unwrap_or_default().trim();
        if !line.is_empty() && !line.starts_with('#') {
            if !line.chars().all(|c| c.is_alphanumeric() || "_.-".contains(c)) {
                return Err(self.fail("expected the end of the line after the closing quote"));
            }
            let message =
                "the text after the closing quote is not part of the value; move it inside the quotes";
            self.parsed.warnings.push((self.line, message));
        }
        self.take_line();
        Ok(())
    }

    fn expand(&mut self, text: &str, line: u32, lookup: &Lookup<'_>) -> Result<Interpolated, EnvFileError> {
        let message = match interpolate(text, lookup) {
            Ok(mut result) => {
                let missing = result.missing.drain(..);
                self.parsed.missing.extend(missing.map(|name| (line, name)));
                self.parsed
                    .warnings
                    .extend(result.mispaired.then_some((line, MISPAIRED)));
                return Ok(result);
            }
            Err(error @ InterpolateError::Malformed { .. }) => {
                format!("{error}, or put the value in single quotes")
            }
            Err(error) => error.to_string(),
        };
        Err(EnvFileError { line, message })
    }
}

fn literal(text: &str) -> Interpolated {
    Interpolated {
        text: text.to_owned(),
        ..Interpolated::default()
    }
}

fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.contains(char::is_whitespace) || name.contains(['"', '\'', '\0']) {
        let shown: String = name.chars().take(40).collect();
        return Err(format!("expected NAME=value, found {shown:?}"));
    }
    Ok(())
}

/// Processes the escapes of a double-quoted value. `\$` becomes `$$`, which interpolation turns into `$`.
fn unescape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(ch) = chars.next() {
        if ch != '\\' {
            out.push(ch);
            continue;
        }
        match chars.next() {
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            Some('a') => out.push('\u{7}'),
            Some('b') => out.push('\u{8}'),
            Some('f') => out.push('\u{c}'),
            Some('v') => out.push('\u{b}'),
            Some('0') => match octal_escape(chars.as_str()) {
                Some((ch, rest)) => {
                    out.push(ch);
                    chars = rest.chars();
                }
                None => out.push_str("\\0"),
            },
            Some('$') => out.push_str("$$"),
            Some(other @ ('"' | '\\')) => out.push(other),
            Some(other) => {
                out.push('\\');
                out.push(other);
            }
            None => out.push('\\'),
        }
    }
    out
}

/// Splits the three octal digits that follow `\0` from `text`.
fn octal_escape(text: &str) -> Option<(char, &str)> {
    if text.starts_with('+') {
        return None;
    }
    let (digits, rest) = text.split_at_checked(3)?;
    Some((char::from(u8::from_str_radix(digits, 8).ok()?), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, raw: bool, expect: &str) {
        let lookup = |name: &str| (name == "HOME").then(|| "/root".to_owned());
        let got = match parse(text, raw, &lookup) {
            Ok(values) => values
                .iter()
                .map(|(name, value)| format!("{name}={value:?}"))
                .collect::<Vec<_>>()
                .join(" "),
            Err(error) => error.to_string(),
        };
        assert_eq!(got, expect, "{text}");
    }

    #[test]
    fn parses_lines() {
        for (text, expect) in [
            ("", ""),
            ("# note\n\n  \nA=1\r\nB=2", "A=\"1\" B=\"2\""),
            ("A=1\nA=2", "A=\"2\""),
            ("export A=1", "A=\"1\""),
            ("A: 1", "A=\"1\""),
            ("A = x y # note", "A=\"x y\""),
            ("A=x#y", "A=\"x#y\""),
            ("A=", "A=\"\""),
            ("A=#fff", "A=\"#fff\""),
            ("A= # note", "A=\"\""),
            ("A=x\t# one # two", "A=\"x\""),
            ("export\tA=1", "A=\"1\""),
            ("A=\"x\"y", "A=\"x\""),
            (r#"A="\0101\v\08""#, r#"A="A\u{b}\\08""#),
            ("A='x $HOME \\n # y' # note", "A=\"x $HOME \\\\n # y\""),
            ("A='it\\'s'", "A=\"it's\""),
            (
                "A=\"a\\nb\\t\\\"c\\\" \\$HOME $HOME\"",
                "A=\"a\\nb\\t\\\"c\\\" $HOME /root\"",
            ),
            ("A=\"one\ntwo\"\nB=1", "A=\"one\\ntwo\" B=\"1\""),
            ("A=1\nB=${A}${C:-3}", "A=\"1\" B=\"13\""),
            ("HOME", "HOME=\"/root\""),
            ("NOBODY", ""),
            ("U=http://a:b@c/?d=e", "U=\"http://a:b@c/?d=e\""),
            ("A=\"x", "line 1: the quote \" is never closed"),
            (
                "A=\"x\" y z",
                "line 1: expected the end of the line after the closing quote",
            ),
            (
                "B=1\nnot a name=2",
                "line 2: expected NAME=value, found \"not a name\"",
            ),
            ("A=a$ $(b)", "A=\"a$ $(b)\""),
            (
                "A=${b",
                "line 1: \"${b\" is not a valid variable; write $$ for a dollar sign, or put the value \
                 in single quotes",
            ),
            ("=x", "line 1: expected NAME=value, found \"\""),
        ] {
            check(text, false, expect);
        }
    }

    #[test]
    fn raw_values_are_verbatim() {
        check(
            "A=\"x\" $B # y\n#c\nB= 1",
            true,
            "A=\"\\\"x\\\" $B # y\" B=\" 1\"",
        );
    }
}
