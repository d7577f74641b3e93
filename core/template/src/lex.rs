//! Splits one template action into tokens, following Go's text/template.
//!
//! Stops at the first character that cannot occur in an action, including a brace, so text full of another
//! program's braces is still read in roughly linear time.

use crate::{Literal, Syntax};
use std::fmt;

/// A token of an action.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token<'t> {
    /// A keyword or function name: `if`, `printf`.
    Word(&'t str),
    /// The field names of `.A.B`; empty for a lone dot.
    Fields(Vec<&'t str>),
    /// `$x.A.B`; the name is empty for `$`.
    Variable(&'t str, Vec<&'t str>),
    /// The field names that directly follow a closing parenthesis.
    GroupFields(Vec<&'t str>),
    Literal(Literal),
    /// `|`, `(`, `)`, `,`, `=`, and `:` for `:=`.
    Punct(char),
}

impl fmt::Display for Token<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Word(word) => write!(f, "{word}"),
            Self::Fields(names) | Self::GroupFields(names) => write!(f, ".{}", names.join(".")),
            Self::Variable(name, _) => write!(f, "${name}"),
            Self::Literal(Literal::Nil) => write!(f, "nil"),
            Self::Literal(Literal::Bool(value)) => write!(f, "{value}"),
            Self::Literal(Literal::Int(number)) => write!(f, "{number}"),
            Self::Literal(Literal::Float(number)) => write!(f, "{number}"),
            Self::Literal(Literal::Text(text)) => write!(f, "{text:.40?}"),
            Self::Punct(':') => write!(f, ":="),
            Self::Punct(sign) => write!(f, "{sign}"),
        }
    }
}

/// The contents of one `{{ }}` pair.
#[derive(Clone, Debug)]
pub(crate) struct Action<'t> {
    /// Empty for a comment.
    pub(crate) tokens: Vec<Token<'t>>,
    /// Whether whitespace is trimmed on the left (`{{-`) and on the right (`-}}`).
    pub(crate) trims: (bool, bool),
    /// Offset just after the closing braces.
    pub(crate) end: usize,
}

/// Go's whitespace characters, inside and around actions.
pub(crate) const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

const UNCLOSED: &str = "unclosed action: expected }}";

/// Lexes the action whose opening braces are at `start`.
pub(crate) fn action(text: &str, start: usize, syntax: Syntax) -> Result<Action<'_>, String> {
    let inside = &text[start + 2..];
    let trims_left = inside
        .strip_prefix('-')
        .is_some_and(|rest| rest.starts_with(SPACE));
    let mut rest = if trims_left { &inside[1..] } else { inside };
    if syntax == Syntax::Extended && rest.trim_start_matches(SPACE).starts_with("}}") {
        return Err("expected a value, found none".to_owned());
    }
    let mut tokens = Vec::new();
    loop {
        let before = rest;
        rest = rest.trim_start_matches(SPACE);
        let trims_right = rest.starts_with("-}}") && rest.len() < before.len();
        let end = if trims_right {
            rest.strip_prefix("-}}")
        } else {
            rest.strip_prefix("}}")
        };
        if let Some(end) = end {
            return Ok(Action {
                tokens,
                trims: (trims_left, trims_right),
                end: text.len() - end.len(),
            });
        }
        if tokens.is_empty()
            && let Some(comment) = rest.strip_prefix("/*")
        {
            let (_, after) = comment.split_once("*/").ok_or(UNCLOSED)?;
            rest = after;
            continue;
        }
        let follows_group = tokens.last() == Some(&Token::Punct(')')) && rest.len() == before.len();
        let (token, after) = token(rest, syntax)?;
        tokens.push(match token {
            Token::Fields(names) if follows_group && syntax == Syntax::Extended => Token::GroupFields(names),
            token => token,
        });
        rest = after;
    }
}

fn token(text: &str, syntax: Syntax) -> Result<(Token<'_>, &str), String> {
    let first = text.chars().next().ok_or(UNCLOSED)?;
    match first {
        '"' => quoted(&text[1..], syntax),
        '`' => {
            let (raw, rest) = text[1..].split_once('`').ok_or(UNCLOSED)?;
            Ok((Token::Literal(Literal::Text(raw.to_owned())), rest))
        }
        '|' | '(' | ')' | ',' | '=' => Ok((Token::Punct(first), &text[1..])),
        ':' if text.starts_with(":=") => Ok((Token::Punct(':'), &text[2..])),
        '.' => {
            let (names, rest) = fields(text, syntax);
            Ok((Token::Fields(names), rest))
        }
        '$' => {
            let (name, rest) = name(&text[1..]);
            let (names, rest) = fields(rest, syntax);
            Ok((Token::Variable(name, names), rest))
        }
        '0'..='9' | '+' | '-' => number(text, syntax),
        _ if is_in_name(first) => {
            let (word, rest) = name(text);
            let token = match word {
                "true" | "false" => Token::Literal(Literal::Bool(word == "true")),
                "nil" if syntax == Syntax::Extended => Token::Literal(Literal::Nil),
                _ => Token::Word(word),
            };
            Ok((token, rest))
        }
        _ => Err(format!("unexpected character {first:?}")),
    }
}

fn is_in_name(c: char) -> bool {
    c == '_' || c.is_alphanumeric()
}

fn name(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c| !is_in_name(c)).unwrap_or(text.len()))
}

/// Lexes `.A.B` or a lone dot.
fn fields(text: &str, syntax: Syntax) -> (Vec<&str>, &str) {
    let mut names = Vec::new();
    let mut rest = text;
    while let Some(after) = rest.strip_prefix('.') {
        let (found, after) = name(after);
        if !found.is_empty() {
            names.push(found);
        } else if syntax == Syntax::Basic {
            // Accept a lone dot. A trailing dot is left for the next token, where it causes an error.
            return if names.is_empty() {
                (names, after)
            } else {
                (names, rest)
            };
        }
        rest = after;
    }
    (names, rest)
}

fn number(text: &str, syntax: Syntax) -> Result<(Token<'_>, &str), String> {
    let unsigned = text.trim_start_matches(['+', '-']);
    let (digits, rest) = name(unsigned);
    if syntax == Syntax::Extended
        && let Some(fraction) = rest.strip_prefix('.')
    {
        let (_, rest) = name(fraction);
        return match text[..text.len() - rest.len()].parse() {
            Ok(number) => Ok((Token::Literal(Literal::Float(number)), rest)),
            Err(_) => Err(format!("expected a number, found {text:.20}")),
        };
    }
    let plain = digits.replace('_', "").to_ascii_lowercase();
    let radix = [("0x", 16), ("0o", 8), ("0b", 2)];
    let found = radix
        .iter()
        .find_map(|(prefix, radix)| Some((plain.strip_prefix(prefix)?, *radix)));
    let (digits, radix) = found.unwrap_or((&plain, 10));
    let sign = &text[..text.len() - unsigned.len()];
    let value = i64::from_str_radix(digits, radix).ok();
    match value {
        Some(value) if sign.len() < 2 && !rest.starts_with('.') && !digits.starts_with(['+', '-']) => Ok((
            Token::Literal(Literal::Int(if sign == "-" { -value } else { value })),
            rest,
        )),
        _ => Err(format!("expected a whole number, found {text:.20}")),
    }
}

/// Lexes the rest of a double-quoted string, with Go's escapes.
fn quoted(text: &str, syntax: Syntax) -> Result<(Token<'_>, &str), String> {
    let mut chars = text.char_indices();
    let mut found = String::new();
    loop {
        let (at, c) = chars.next().ok_or(UNCLOSED)?;
        match c {
            '\n' if syntax == Syntax::Basic => return Err(UNCLOSED.to_owned()),
            '"' => return Ok((Token::Literal(Literal::Text(found)), &text[at + 1..])),
            '\\' => {
                let (at, escaped) = chars.next().ok_or(UNCLOSED)?;
                let digits = match escaped {
                    'x' => 2,
                    'u' => 4,
                    'U' => 8,
                    _ => 0,
                };
                if digits == 0 {
                    found.push(plain_escape(escaped));
                    continue;
                }
                let code = text.get(at + 1..at + 1 + digits);
                let code = code.and_then(|code| u32::from_str_radix(code, 16).ok());
                let char = code.and_then(char::from_u32);
                found.push(char.ok_or_else(|| {
                    format!("expected {digits} hexadecimal digits of a character after \\{escaped}")
                })?);
                chars.nth(digits - 1);
            }
            c => found.push(c),
        }
    }
}

fn plain_escape(c: char) -> char {
    match c {
        'n' => '\n',
        't' => '\t',
        'r' => '\r',
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'v' => '\x0b',
        other => other,
    }
}
