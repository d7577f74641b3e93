//! Glob patterns for ignore files, COPY sources and `${name#pattern}`.
//!
//! All use one NFA matcher, so matching takes at most pattern length times text length steps.

use crate::error::{Problem, quote};
use std::{iter::Peekable, str::Chars};

/// Maximum pattern length, the same as that of a path.
pub const MAX_PATTERN_CHARS: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    One(char),
    /// `[a-c]`: the ranges, and whether the class is negated.
    Class(Vec<(char, char)>, bool),
    /// `?`
    Any,
    /// `*`
    Many,
    /// `?` and `*` within one path component.
    AnyInComponent,
    ManyInComponent,
    /// The start of `**/`. The next token is always `Directories`; this one makes it optional.
    MaybeDirectories,
    /// Any characters up to and including a slash.
    Directories,
}

impl Token {
    fn accepts(&self, c: char) -> bool {
        match self {
            Self::One(literal) => *literal == c,
            Self::Class(ranges, negated) => {
                c != '/' && ranges.iter().any(|(from, to)| (*from..=*to).contains(&c)) != *negated
            }
            Self::Any | Self::Many | Self::Directories => true,
            Self::AnyInComponent | Self::ManyInComponent => c != '/',
            Self::MaybeDirectories => false,
        }
    }
}

/// A compiled pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Glob(Vec<Token>);

impl Glob {
    /// Compiles a shell pattern within `${…}`: `*`, `?` and backslash escapes.
    pub(crate) fn from_shell(pattern: &str) -> Result<Self, Problem> {
        check_length(pattern)?;
        let mut tokens = Vec::new();
        let mut chars = pattern.chars();
        while let Some(next) = chars.next() {
            tokens.push(match next {
                '*' => Token::Many,
                '?' => Token::Any,
                '\\' => match chars.next() {
                    Some(escaped @ ('*' | '?' | '\\' | '}' | '/')) => Token::One(escaped),
                    _ => {
                        let pattern = quote(pattern);
                        return Err(format!(
                            "a backslash in the pattern {pattern} escapes nothing; remove it"
                        ));
                    }
                },
                other => Token::One(other),
            });
        }
        Ok(Self(tokens))
    }

    /// Returns the length of the longest or the shortest matching prefix of `text`.
    pub(crate) fn match_prefix(&self, text: &[char], longest: bool) -> Option<usize> {
        let mut found = None;
        self.run(text, |length| {
            found = Some(length);
            longest
        });
        found
    }

    /// Returns the pattern for matching reversed text.
    pub(crate) fn reversed(&self) -> Self {
        Self(self.0.iter().rev().cloned().collect())
    }

    /// Returns, for each position in `text`, whether a match starts there.
    pub(crate) fn match_starts(&self, text: &[char]) -> Vec<bool> {
        let mut reversed = self.reversed();
        // A match may be followed by any text. Reversed, that text comes first, so start the pattern with
        // `*`.
        reversed.0.insert(0, Token::Many);
        let backwards: Vec<char> = text.iter().rev().copied().collect();
        let mut starts = vec![false; text.len() + 1];
        reversed.run(&backwards, |length| {
            starts[text.len() - length] = true;
            true
        });
        starts
    }

    /// Calls `report` with the length of each matching prefix, in ascending order, until it returns false.
    fn run(&self, text: &[char], mut report: impl FnMut(usize) -> bool) {
        let end = self.0.len();
        let mut states = vec![false; end + 1];
        let mut after = vec![false; end + 1];
        self.enter(&mut states, 0);
        for length in 0..=text.len() {
            if states[end] && !report(length) {
                return;
            }
            let Some(next) = text.get(length) else { return };
            after.fill(false);
            for (at, token) in self.0.iter().enumerate() {
                if states[at] && token.accepts(*next) {
                    self.step(&mut after, at, *next);
                }
            }
            if !after.contains(&true) {
                return;
            }
            std::mem::swap(&mut states, &mut after);
        }
    }

    /// Marks the states reached after the token at `at` has consumed a character.
    fn step(&self, states: &mut [bool], at: usize, consumed: char) {
        match self.0[at] {
            Token::Many | Token::ManyInComponent => self.enter(states, at),
            Token::Directories => {
                states[at] = true;
                if consumed == '/' {
                    self.enter(states, at + 1);
                }
            }
            _ => self.enter(states, at + 1),
        }
    }

    /// Marks state `at` and those reachable from it without consuming input.
    fn enter(&self, states: &mut [bool], mut at: usize) {
        while !std::mem::replace(&mut states[at], true) {
            at += match self.0.get(at) {
                Some(Token::Many | Token::ManyInComponent) => 1,
                Some(Token::MaybeDirectories) => {
                    states[at + 1] = true;
                    2
                }
                _ => return,
            };
        }
    }
}

fn check_length(pattern: &str) -> Result<(), Problem> {
    if pattern.chars().nth(MAX_PATTERN_CHARS).is_some() {
        let pattern = quote(pattern);
        return Err(format!(
            "a pattern has at most {MAX_PATTERN_CHARS} characters; shorten {pattern}"
        ));
    }
    Ok(())
}

/// A pattern for whole paths: `*` and `?` within a component, `[a-c]`, and backslash escapes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathPattern(Glob);

impl PathPattern {
    /// Compiles a source pattern of COPY or ADD.
    ///
    /// # Errors
    /// Fails if a bracket expression is empty or unclosed, or the pattern is too long.
    pub fn new(pattern: &str) -> Result<Self, String> {
        Self::read(pattern, false)
    }

    /// Compiles a pattern of an ignore file or of `COPY --parents`, in which `**` matches any number of
    /// directories.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn with_directories(pattern: &str) -> Result<Self, String> {
        Self::read(pattern, true)
    }

    fn read(pattern: &str, directories: bool) -> Result<Self, Problem> {
        check_length(pattern)?;
        let mut tokens = Vec::new();
        let mut chars = pattern.chars().peekable();
        while let Some(next) = chars.next() {
            let token = match next {
                '*' if directories && chars.next_if_eq(&'*').is_some() => {
                    chars.next_if_eq(&'/');
                    if chars.peek().is_some() {
                        tokens.push(Token::MaybeDirectories);
                        Token::Directories
                    } else {
                        Token::Many
                    }
                }
                '*' => Token::ManyInComponent,
                '?' => Token::AnyInComponent,
                '[' => parse_class(&mut chars).ok_or_else(|| {
                    let pattern = quote(pattern);
                    format!("a bracket in {pattern} is empty or not closed; write \\[ for the character")
                })?,
                '\\' => Token::One(chars.next().unwrap_or('\\')),
                other => Token::One(other),
            };
            tokens.push(token);
        }
        Ok(Self(Glob(tokens)))
    }

    /// Returns whether the pattern matches the whole of `path`.
    #[must_use]
    pub fn matches(&self, path: &str) -> bool {
        let path: Vec<char> = path.chars().collect();
        self.matches_chars(&path)
    }

    pub(crate) fn matches_chars(&self, path: &[char]) -> bool {
        self.0.match_prefix(path, true) == Some(path.len())
    }

    /// Returns the literal path if the pattern has no wildcards.
    #[must_use]
    pub fn literal(&self) -> Option<String> {
        let chars = self.0.0.iter().map(|token| match token {
            Token::One(literal) => Some(*literal),
            _ => None,
        });
        chars.collect()
    }
}

/// Parses a bracket expression after its `[`.
fn parse_class(chars: &mut Peekable<Chars<'_>>) -> Option<Token> {
    let negated = chars.next_if_eq(&'^').is_some();
    let one = |chars: &mut Peekable<Chars<'_>>| match chars.next()? {
        '\\' => chars.next(),
        other => Some(other),
    };
    let mut ranges = Vec::new();
    while ranges.is_empty() || chars.next_if_eq(&']').is_none() {
        if ranges.is_empty() && chars.peek() == Some(&']') {
            return None;
        }
        let from = one(chars)?;
        let to = match chars.next_if_eq(&'-') {
            Some(_) => one(chars)?,
            None => from,
        };
        ranges.push((from, to));
    }
    Some(Token::Class(ranges, negated))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_paths() {
        for (pattern, yes, no) in [
            (
                "a/*.rs",
                vec!["a/b.rs", "a/.rs"],
                vec!["a/b/c.rs", "b.rs", "a/b.rsx"],
            ),
            ("**/*.rs", vec!["b.rs", "a/b/c.rs"], vec!["a/b.rsx"]),
            ("**/b", vec!["b", "a/b", "a/c/b"], vec!["ab", "a/cb"]),
            ("a/**/b", vec!["a/b", "a/c/d/b"], vec!["a/cb", "ab"]),
            ("a/**", vec!["a/b", "a/b/c"], vec!["b", "a"]),
            ("**", vec!["a", "a/b"], vec![]),
            ("a?[b-d]", vec!["axb", "axd"], vec!["a/b", "axe"]),
            ("[^a]", vec!["b"], vec!["a", "/"]),
            ("\\*[\\]]", vec!["*]"], vec!["a]"]),
            ("a.b+", vec!["a.b+"], vec!["axb+", "a.bb"]),
        ] {
            let glob = PathPattern::with_directories(pattern).unwrap();
            for path in yes {
                assert!(glob.matches(path), "{pattern} {path}");
            }
            for path in no {
                assert!(!glob.matches(path), "{pattern} {path}");
            }
        }
        for bad in ["[", "[]", "[a", "[a-"] {
            assert!(PathPattern::new(bad).is_err(), "{bad}");
        }
        assert!(PathPattern::new("**/a").unwrap().matches("b/a"));
        assert!(!PathPattern::new("**/a").unwrap().matches("b/c/a"));
        assert_eq!(
            PathPattern::new("a\\*b").unwrap().literal().as_deref(),
            Some("a*b")
        );
        assert_eq!(PathPattern::new("a*b").unwrap().literal(), None);
    }

    #[test]
    fn pathological_pattern_is_fast() {
        let pattern = PathPattern::with_directories(&"*a".repeat(1000)).unwrap();
        assert!(!pattern.matches(&"a".repeat(3000).replace("aaa", "aab")));
    }
}
