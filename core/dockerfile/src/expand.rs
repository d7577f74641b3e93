//! Expands `$name` and `${name…}` in the words of an instruction, and removes quotes and escapes.
//!
//! Supports BuildKit's modifiers: `-`, `+` and `?` with or without a colon, `#`, `##`, `%`, `%%`, `/` and
//! `//`. An unset variable is empty.

use crate::{
    error::{Problem, quote},
    glob::Glob,
};
use std::{collections::BTreeMap, iter::Peekable, str::Chars};

/// Variables by name.
pub(crate) type Variables = BTreeMap<String, String>;

/// Maximum size of an expanded value: Linux's limit for one argument or variable.
pub const MAX_VALUE_BYTES: usize = 128 << 10;

/// Maximum nesting depth of `${a:-${b:-…}}`. Real files use two or three levels.
pub const MAX_NESTING: usize = 32;

/// Maximum product of value length and pattern length, which bounds matching to milliseconds.
const MAX_PATTERN_WORK: usize = 1 << 22;

/// Expands the words of one instruction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expander<'a> {
    pub(crate) variables: &'a Variables,
    pub(crate) escape: char,
}

impl Expander<'_> {
    /// Expands the variables in a word and removes its quotes.
    pub(crate) fn word(&self, text: &str) -> Result<String, Problem> {
        let reader = Reader {
            variables: self.variables,
            escape: self.escape,
            quotes: true,
            max_bytes: MAX_VALUE_BYTES,
        };
        reader.read(text)
    }

    /// Expands the body of a here-document, in which quotes are literal.
    pub(crate) fn content(&self, text: &str) -> Result<String, Problem> {
        let reader = Reader {
            variables: self.variables,
            escape: '\\',
            quotes: false,
            max_bytes: crate::MAX_FILE_BYTES,
        };
        reader.read(text)
    }
}

struct Reader<'a> {
    variables: &'a Variables,
    escape: char,
    quotes: bool,
    max_bytes: usize,
}

/// How to parse one section of a word, such as the default value in `${a:-b}`: the character that ends it,
/// whether escapes are kept (for a glob pattern), and its nesting depth.
#[derive(Clone, Copy)]
struct Section {
    end: Option<char>,
    keeps_escapes: bool,
    depth: usize,
}

type Text<'t> = Peekable<Chars<'t>>;

impl Reader<'_> {
    fn read(&self, text: &str) -> Result<String, Problem> {
        let whole = Section {
            end: None,
            keeps_escapes: false,
            depth: 0,
        };
        self.read_section(&mut text.chars().peekable(), whole)
            .map_err(|problem| format!("{problem} in {}", quote(text)))
    }

    fn read_section(&self, text: &mut Text<'_>, section: Section) -> Result<String, Problem> {
        let mut out = String::new();
        while let Some(next) = text.next() {
            match next {
                end if Some(end) == section.end => return Ok(out),
                '$' => out.push_str(&self.variable(text, section.depth)?),
                '\'' if self.quotes => single_quoted(text, &mut out)?,
                '"' if self.quotes => self.double_quoted(text, section, &mut out)?,
                escape if escape == self.escape => {
                    if section.keeps_escapes {
                        out.push(escape);
                    }
                    out.extend(text.next());
                }
                other => out.push(other),
            }
            if out.len() > self.max_bytes {
                return Err(format!("a value grows beyond {} bytes", self.max_bytes));
            }
        }
        match section.end {
            None => Ok(out),
            Some(end) => Err(format!(
                "a ${{ has no {end:?} that ends it; write it, or \\$ for a dollar sign"
            )),
        }
    }

    /// Reads a double-quoted string, in which only `"`, `$` and the escape character can be escaped.
    fn double_quoted(&self, text: &mut Text<'_>, section: Section, out: &mut String) -> Result<(), Problem> {
        while let Some(next) = text.next() {
            match next {
                '"' => return Ok(()),
                '$' => out.push_str(&self.variable(text, section.depth)?),
                escape if escape == self.escape => {
                    let escaped = text.next_if(|next| matches!(next, '"' | '$') || *next == escape);
                    if section.keeps_escapes || escaped.is_none() {
                        out.push(escape);
                    }
                    out.extend(escaped);
                }
                other => out.push(other),
            }
            if out.len() > self.max_bytes {
                return Err(format!("a value grows beyond {} bytes", self.max_bytes));
            }
        }
        Err("a double quote is not closed; close it, or write \\\" for the character".to_owned())
    }

    /// Expands the substitution after a `$`.
    fn variable(&self, text: &mut Text<'_>, depth: usize) -> Result<String, Problem> {
        if text.next_if_eq(&'{').is_none() {
            let name = read_name(text);
            if name.is_empty() {
                return Ok("$".to_owned());
            }
            return Ok(self.variables.get(&name).cloned().unwrap_or_default());
        }
        if depth == MAX_NESTING {
            return Err(format!("${{…}} is nested more than {MAX_NESTING} levels deep"));
        }
        let name = read_name(text);
        let unusable = |found: &str| {
            format!(
                "${{{name}{found} is not a known substitution; expected ${{name}} or one of - + ? :- \
                 :+ :? # % / after the name"
            )
        };
        if name.is_empty() {
            return Err(unusable(""));
        }
        let value = self.variables.get(&name).map(String::as_str);
        let section = |end, keeps_escapes| Section {
            end: Some(end),
            keeps_escapes,
            depth: depth + 1,
        };
        let colon = text.next_if_eq(&':').is_some();
        let set = value.filter(|value| !colon || !value.is_empty());
        match text.next() {
            Some('}') if !colon => Ok(value.unwrap_or_default().to_owned()),
            Some('-') => {
                let other = self.read_section(text, section('}', false))?;
                Ok(set.map_or(other, str::to_owned))
            }
            Some('+') => {
                let other = self.read_section(text, section('}', false))?;
                Ok(set.map_or(String::new(), |_set| other))
            }
            Some('?') => {
                let message = self.read_section(text, section('}', false))?;
                set.map(str::to_owned).ok_or_else(|| match message.as_str() {
                    "" => format!("{name} has no value; give it one with ARG, ENV or --build-arg"),
                    message => format!("{name}: {message}"),
                })
            }
            Some(side @ ('#' | '%')) if !colon => {
                let longest = text.next_if_eq(&side).is_some();
                let pattern = self.read_section(text, section('}', true))?;
                strip_match(value.unwrap_or_default(), &pattern, side == '%', longest)
            }
            Some('/') if !colon => {
                let all = text.next_if_eq(&'/').is_some();
                let pattern = self.read_section(text, section('/', true))?;
                let other = self.read_section(text, section('}', true))?;
                self.replace_matches(value.unwrap_or_default(), &pattern, &other, all)
            }
            Some(other) => Err(unusable(&format!("{}{other}", if colon { ":" } else { "" }))),
            None => Err("a ${ has no '}' that ends it; write it, or \\$ for a dollar sign".to_owned()),
        }
    }

    fn replace_matches(&self, value: &str, pattern: &str, other: &str, all: bool) -> Result<String, Problem> {
        let value: Vec<char> = value.chars().collect();
        let glob = compile_pattern(pattern, &value)?;
        let starts = glob.match_starts(&value);
        let mut out = String::new();
        let mut at = 0;
        let mut searching = true;
        let mut matched = false;
        while at <= value.len() {
            let length = (searching && starts[at])
                .then(|| glob.match_prefix(&value[at..], true))
                .flatten();
            // An empty match directly after another match does not count.
            if let Some(length) = length.filter(|length| *length > 0 || !matched) {
                out.push_str(other);
                (at, searching, matched) = (at + length, all, true);
                if length > 0 {
                    continue;
                }
            }
            out.extend(value.get(at));
            (at, matched) = (at + 1, false);
            if out.len() > self.max_bytes {
                return Err(format!("a value grows beyond {} bytes", self.max_bytes));
            }
        }
        Ok(out)
    }
}

fn single_quoted(text: &mut Text<'_>, out: &mut String) -> Result<(), Problem> {
    for next in text {
        if next == '\'' {
            return Ok(());
        }
        out.push(next);
    }
    Err("a single quote is not closed; close it, or write \\' for the character".to_owned())
}

/// Reads a variable name: an identifier, a run of digits, or one of the shell's special parameters.
fn read_name(text: &mut Text<'_>) -> String {
    if let Some(special) = text.next_if(|next| matches!(next, '@' | '*' | '#' | '?' | '-' | '$' | '!')) {
        return special.to_string();
    }
    let number = text.peek().is_some_and(char::is_ascii_digit);
    let belongs = |next: &char| {
        if number {
            next.is_ascii_digit()
        } else {
            next.is_alphanumeric() || *next == '_'
        }
    };
    std::iter::from_fn(|| text.next_if(belongs)).collect()
}

fn compile_pattern(pattern: &str, value: &[char]) -> Result<Glob, Problem> {
    if value.len().saturating_mul(pattern.len()) > MAX_PATTERN_WORK {
        return Err(format!(
            "the pattern {} is too long for a value of {} characters",
            quote(pattern),
            value.len()
        ));
    }
    Glob::from_shell(pattern)
}

/// Removes the prefix or suffix of `value` that `pattern` matches.
fn strip_match(value: &str, pattern: &str, at_end: bool, longest: bool) -> Result<String, Problem> {
    let mut value: Vec<char> = value.chars().collect();
    let mut glob = compile_pattern(pattern, &value)?;
    if at_end {
        value.reverse();
        glob = glob.reversed();
    }
    value.drain(..glob.match_prefix(&value, longest).unwrap_or(0));
    if at_end {
        value.reverse();
    }
    Ok(value.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> Result<String, Problem> {
        let pairs = [
            ("dir", "/home"),
            ("empty", ""),
            ("v", "1.22.3"),
            ("file", "/tmp/a/b.tar.gz"),
            ("p", "1.22"),
            ("ä", "x"),
        ];
        let variables = pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let expander = Expander {
            variables: &variables,
            escape: '\\',
        };
        expander.word(text)
    }

    #[test]
    fn quotes_and_escapes() {
        for (text, expect) in [
            ("a'b'c", "abc"),
            ("a\\'b", "a'b"),
            ("a\\tb", "atb"),
            ("\"a\\tb\\\\c\\\"d\\$e\"", "a\\tb\\c\"d$e"),
            ("'a\\'", "a\\"),
            ("a\\", "a"),
            ("'$dir'\"$dir\"$dir", "$dir/home/home"),
            ("\\${dir}", "${dir}"),
        ] {
            assert_eq!(expanded(text).as_deref(), Ok(expect), "{text}");
        }
    }

    #[test]
    fn substitutions() {
        for (text, expect) in [
            ("$dir.x$none.$", "/home.x.$"),
            ("$1x$@y$ä", "xyx"),
            ("${none:-a}${empty:-b}${empty-c}${dir:-d}", "ab/home"),
            ("${none:-${empty:-${dir}}}", "/home"),
            ("${none:+a}${empty:+b}${empty+c}${dir:+d}", "cd"),
            ("${dir?x}${empty?x}", "/home"),
            ("${none:-a b}}", "a b}"),
            ("${none:-\"a}b\"}", "a}b"),
            ("${v%.*}-${v%%.*}-${v#*.}-${v##*.}", "1.22-1-22.3-3"),
            ("${v#$p}", ".3"),
            ("${file##*/}", "b.tar.gz"),
            ("${file/t/x}-${file//t/x}", "/xmp/a/b.tar.gz-/xmp/a/b.xar.gz"),
            ("${file/\\/tmp/}", "/a/b.tar.gz"),
            ("${file/a*./A}", "/tmp/Agz"),
            ("${v//?/x}${none/a/b}", "xxxxxx"),
            ("${v/$empty/x}${p//$empty/-}", "x1.22.3-1-.-2-2-"),
        ] {
            assert_eq!(expanded(text).as_deref(), Ok(expect), "{text}");
        }
    }

    #[test]
    fn reports_errors() {
        for (text, expect) in [
            ("a'b", "single quote"),
            ("\"b", "double quote"),
            ("${dir", "'}'"),
            ("${dir:-x", "'}'"),
            ("${v/x}", "'/'"),
            ("${}", "not a known substitution"),
            ("${dir:=x}", "${dir:= is not a known"),
            ("${dir:#x}", "not a known"),
            ("${none:?say it}", "none: say it"),
            ("${empty:?}", "--build-arg"),
            ("${v#\\x}", "escapes nothing"),
            (
                &format!("{}{}", "${none:-".repeat(40), "}".repeat(40)),
                "is nested more than",
            ),
            (
                &"${file//?/$file$file$file$file$file$file$file$file}".repeat(2000),
                "grows beyond",
            ),
        ] {
            let problem = expanded(text).unwrap_err();
            assert!(problem.contains(expect), "{text}: {problem}");
        }
    }
}
